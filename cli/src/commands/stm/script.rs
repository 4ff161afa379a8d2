//! Converts the script of `holdfast stm txn` to a plan.

use holdfast_client::stm::{Codec, Content, Key, Plan};

use super::key::{bad_key, split_key};
use crate::commands::script::{Action, Grammar};
use crate::commands::state::value::check_json;
use crate::output::Outcome;

const GRAMMAR: Grammar<Key> = Grammar {
    steps: "steps are: expect KEY VERSION, expect KEY absent, put KEY JSON, del KEY",
    has_add: false,
    number: "version",
    split_key: |text| split_key(text).map_err(bad_key),
};

/// Converts the steps of a script to the comparisons and writes of one transaction.
pub(super) fn plan<'a>(steps: impl Iterator<Item = &'a str>) -> Outcome<Plan> {
    let steps = GRAMMAR.parse(steps, |key, action| {
        if let Action::Put(value) = action {
            let instead = "bytes are written one by one: holdfast stm put --codec bytes";
            check_json(value.as_bytes(), instead)?;
        }
        Ok((key, action))
    })?;
    Ok(steps.into_iter().fold(Plan::new(), |plan, (key, action)| match action {
        Action::Expect(version) => plan.expect_version(key, version),
        Action::Put(value) => plan.put(key, Content::new(Codec::Json, value.as_bytes())),
        Action::Add(_) => unreachable!("the grammar has no add"),
        Action::Delete => plan.delete(key),
    }))
}

#[cfg(test)]
mod tests {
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
