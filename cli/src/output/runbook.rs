//! The runbook, which explains each error code. It is embedded in the binary so that `holdfast help CODE` works
//! offline.

/// The runbook text. `runbook.txt` is a symlink to `docs/operating/runbook.md`, which has one section for each error code.
const RUNBOOK: &str = include_str!("runbook.txt");

/// Returns the runbook's section on `code`, including its heading. The codes of `holdfast-buildbot` have sections too.
pub(crate) fn section(code: &str) -> Option<&'static str> {
    find(RUNBOOK, code)
}

fn find(text: &'static str, name: &str) -> Option<&'static str> {
    let heading = format!("## {name}\n");
    let begin = match text.starts_with(&heading) {
        true => 0,
        false => text.find(&format!("\n{heading}"))? + 1,
    };
    let section = &text[begin..];
    let end = section[heading.len()..].find("\n## ").map_or(section.len(), |e| e + heading.len());
    Some(section[..end].trim_end())
}

#[cfg(test)]
mod tests {
    //! Tests that the runbook explains every code, and nothing else.
    use super::*;
    use crate::output::Code;

    #[test]
    fn every_code_has_a_section_that_says_what_to_do() {
        for code in Code::ALL {
            let section =
                section(code.name()).unwrap_or_else(|| panic!("no section {}", code.name()));
            assert!(section.contains("**What to do.**"), "{}", code.name());
            assert!(section.contains("**What it means.**"), "{}", code.name());
            let exit = format!("Exit code {}.", code.exit().number());
            assert!(section.contains(&exit), "{} does not say {exit}", code.name());
        }
    }

    #[test]
    fn every_section_is_a_code() {
        for name in RUNBOOK.lines().filter_map(|line| line.strip_prefix("## ")) {
            // Python's `test_runbook.py` compares these with the codes of that command.
            let is_of_buildbot = section(name).unwrap().contains("### From holdfast-buildbot");
            assert!(is_of_buildbot || Code::from_name(name).is_some(), "{name} is no code");
        }
    }

    #[test]
    fn a_section_ends_where_the_next_begins() {
        const TEXT: &str = "# x\n\n## a\none\n\n## ab\ntwo\n";
        assert_eq!(find(TEXT, "a"), Some("## a\none"));
        assert_eq!(find(TEXT, "ab"), Some("## ab\ntwo"));
        assert_eq!(find(TEXT, "b"), None);
    }
}
