//! Parses the script of `holdfast stm txn`. Each step of a script is one `expect`, `put` or `del`.

use holdfast_client::stm::{Codec, Content, Plan};

use super::key::{bad_key, split_key};
use crate::commands::state::value::check_json;
use crate::output::{Code, Failure, Outcome};

/// Maximum number of characters that an error message quotes from a bad step.
const QUOTED_MAX: usize = 200;
const STEPS: &str = "steps are: expect KEY VERSION, expect KEY absent, put KEY JSON, del KEY";

/// Converts the steps of a script to the comparisons and writes of one transaction.
pub(super) fn plan<'a>(steps: impl Iterator<Item = &'a str>) -> Outcome<Plan> {
    let mut plan = Plan::new();
    for (number, step) in (1..).zip(steps.map(without_comments)) {
        if step.is_empty() {
            continue;
        }
        plan = add_step(plan, step).map_err(|failure| {
            let what = format!("step {number} of the transaction: {}", failure.what);
            Failure { what, ..failure }
        })?;
    }
    if plan == Plan::new() {
        return Err(Failure::new(Code::Usage, "the transaction has no steps")
            .cause("its input is empty, or has only comments")
            .help(STEPS));
    }
    Ok(plan)
}

/// Strips the leading `#` comments from a step. Each comment ends at a line break, even inside one shell argument.
fn without_comments(step: &str) -> &str {
    let mut step = step.trim();
    while step.starts_with('#') {
        step = step.split_once(['\n', '\r']).map_or("", |(_, rest)| rest.trim_start());
    }
    step
}

fn add_step(plan: Plan, step: &str) -> Outcome<Plan> {
    let Some((verb, rest)) = step.split_once(char::is_whitespace) else {
        return Err(bad_step("a step is a verb and a key", step));
    };
    let (key, rest) = split_key(rest.trim_start()).map_err(bad_key)?;
    let rest = rest.trim();
    match (verb, rest) {
        ("expect", "absent") => Ok(plan.expect_version(key, 0)),
        ("expect", version) => match version.parse() {
            Ok(version) => Ok(plan.expect_version(key, version)),
            Err(_) => Err(bad_step("a version is a number, or absent", version)),
        },
        ("put" | "set", value) => {
            check_json(
                value.as_bytes(),
                "bytes are written one by one: holdfast stm put --codec bytes",
            )?;
            Ok(plan.put(key, Content::new(Codec::Json, value.as_bytes())))
        }
        ("del" | "rm" | "delete" | "remove", "") => Ok(plan.delete(key)),
        ("del" | "rm" | "delete" | "remove", more) => {
            Err(bad_step("nothing comes behind the key", more))
        }
        (verb, _) => Err(bad_step("a step is expect, put or del", verb)),
    }
}

fn bad_step(what: &str, found: &str) -> Failure {
    let found: String = found.chars().take(QUOTED_MAX).collect();
    Failure::new(Code::Usage, format!("{what}, and not {found:?}")).help(STEPS)
}

#[cfg(test)]
mod tests {

    use holdfast_client::stm::Key;

    use super::*;
    use crate::output::Exit;

    fn key(word: &str) -> Key {
        word.parse().unwrap()
    }

    /// An empty script, or one whose step is swallowed by a comment, must not report "committed".
    #[test]
    fn no_step_is_lost_in_a_comment_and_one_is_needed() {
        assert_eq!(plan(["# a\r# b\ndel x"].into_iter()), Ok(Plan::new().delete(key("x"))));
        for script in ["", "\n \n", "# put x 1"] {
            assert_eq!(plan(script.lines()).unwrap_err().what, "the transaction has no steps");
        }
    }

    #[test]
    fn a_script_is_comparisons_and_writes() {
        let script = "# move ten\nexpect alice 3\nexpect ('b', 1) absent\n\n  put alice {\"n\": 90}\n\
                      put ('b', 1) 10\ndel 'old one'\n";
        let expected = Plan::new()
            .expect_version(key("alice"), 3)
            .expect_version(key("('b', 1)"), 0)
            .put(key("alice"), Content::new(Codec::Json, "{\"n\": 90}".as_bytes()))
            .put(key("('b', 1)"), Content::new(Codec::Json, "10".as_bytes()))
            .delete(key("'old one'"));
        assert_eq!(plan(script.lines()).unwrap(), expected);
        for (step, what) in [
            ("take x 1", "a step is expect, put or del, and not \"take\""),
            ("expect x y", "a version is a number, or absent, and not \"y\""),
            ("del", "a step is a verb and a key, and not \"del\""),
            ("del x y", "nothing comes behind the key, and not \"y\""),
            ("put x hello", "the value is not JSON: hello"),
            (
                "put 007 1",
                "\"007\" may be a text or a number: write '007' for the text (\"'007'\" in a shell), 7 for the \
                 number",
            ),
            ("put ('x' 1", "not a key, at character 6: expected a comma, found '1'"),
        ] {
            let failure = plan(["expect a 1", step].into_iter()).unwrap_err();
            assert_eq!(failure.what, format!("step 2 of the transaction: {what}"));
            assert_eq!(failure.code.exit(), Exit::Usage);
        }
    }
}
