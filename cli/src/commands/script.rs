//! Parses the script of `holdfast stm txn` and `holdfast state txn`. Each step is one `expect`, `put`, `add` or `del`.

use crate::files::Input;
use crate::output::{Code, Failure, Outcome};

/// Maximum size of a script, in bytes. Fits the largest commit: 2 × 4,096 keys of 1 KiB and 8 MiB of values.
const SCRIPT_BYTES_MAX: u64 = 32 << 20;
/// Maximum number of characters that an error message quotes from a bad step.
const QUOTED_MAX: usize = 200;

/// What differs between the two kinds of script. `K` names the value or the variable of a step.
pub(super) struct Grammar<K> {
    /// The help of each error.
    pub(super) steps: &'static str,
    /// Whether `add` is a verb.
    pub(super) has_add: bool,
    /// What an `expect` compares.
    pub(super) number: &'static str,
    /// Parses what follows the verb. Also returns the remaining text.
    pub(super) split_key: fn(&str) -> Outcome<(K, &str)>,
}

pub(super) enum Action<'a> {
    /// 0 means that the key must not exist.
    Expect(u64),
    /// All text behind the key, unchecked.
    Put(&'a str),
    /// All text behind the key, unchecked.
    Add(&'a str),
    Delete,
}

/// Returns the steps: the arguments, or the lines of stdin if there are none or only `-`.
pub(super) fn read(arguments: &[String]) -> Outcome<Vec<String>> {
    if !arguments.is_empty() && arguments != ["-"] {
        return Ok(arguments.to_vec());
    }
    Ok(Input::stdin()?.text(SCRIPT_BYTES_MAX)?.lines().map(str::to_owned).collect())
}

impl<K> Grammar<K> {
    /// Converts each step with `convert`. An error names its step.
    pub(super) fn parse<'a, T>(
        &self,
        steps: impl Iterator<Item = &'a str>,
        convert: impl Fn(K, Action<'a>) -> Outcome<T>,
    ) -> Outcome<Vec<T>> {
        let numbered = (1..).zip(steps.map(without_comments)).filter(|(_, step)| !step.is_empty());
        let converted = numbered.map(|(number, step)| {
            self.step(step).and_then(|(key, action)| convert(key, action)).map_err(|failure| {
                let what = format!("step {number} of the transaction: {}", failure.what);
                Failure { what, ..failure }
            })
        });
        let all = converted.collect::<Outcome<Vec<T>>>()?;
        if all.is_empty() {
            return Err(Failure::new(Code::Usage, "the transaction has no steps")
                .cause("its input is empty, or has only comments")
                .help(self.steps));
        }
        Ok(all)
    }

    /// The error for a step that has `found` where `what` must hold.
    pub(super) fn bad_step(&self, what: &str, found: &str) -> Failure {
        let found: String = found.chars().take(QUOTED_MAX).collect();
        Failure::new(Code::Usage, format!("{what}, and not {found:?}")).help(self.steps)
    }

    fn step<'a>(&self, step: &'a str) -> Outcome<(K, Action<'a>)> {
        let Some((verb, rest)) = step.split_once(char::is_whitespace) else {
            return Err(self.bad_step("a step is a verb and a key", step));
        };
        let (key, rest) = (self.split_key)(rest.trim_start())?;
        let action = match (verb, rest.trim()) {
            ("expect", "absent") => Action::Expect(0),
            ("expect", number) => Action::Expect(number.parse().map_err(|_| {
                self.bad_step(&format!("a {} is a number, or absent", self.number), number)
            })?),
            ("put" | "set", value) => Action::Put(value),
            ("add", number) if self.has_add => Action::Add(number),
            ("del" | "rm" | "delete" | "remove", "") => Action::Delete,
            ("del" | "rm" | "delete" | "remove", more) => {
                return Err(self.bad_step("nothing comes behind the key", more));
            }
            (verb, _) => {
                let verbs =
                    if self.has_add { "expect, put, add or del" } else { "expect, put or del" };
                return Err(self.bad_step(&format!("a step is {verbs}"), verb));
            }
        };
        Ok((key, action))
    }
}

/// Strips the leading `#` comments from a step. Each comment ends at a line break, even inside one shell argument.
fn without_comments(step: &str) -> &str {
    let mut step = step.trim();
    while step.starts_with('#') {
        step = step.split_once(['\n', '\r']).map_or("", |(_, rest)| rest.trim_start());
    }
    step
}
