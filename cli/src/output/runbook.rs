//! The runbook, which explains each error code. It is embedded in the binary so that `holdfast help CODE` works
//! offline.

/// The runbook text. `runbook.txt` is a symlink to `docs/operating/runbook.md`, which has one section for each error code.
const RUNBOOK: &str = include_str!("runbook.txt");
/// The same for the codes of `holdfast-buildbot`, through a symlink to `docs/buildbot/errors.md`.
const BUILDBOT: &str = include_str!("buildbot_errors.txt");

/// Returns the section on `code`, including its heading. A code that both commands use has two sections.
pub(crate) fn section(code: &str) -> Option<String> {
    let of_buildbot = find(BUILDBOT, code)
        .map(|section| section.replacen('\n', " (from holdfast-buildbot)\n", 1));
    match (find(RUNBOOK, code), of_buildbot) {
        (Some(own), Some(other)) => Some(format!(
            "Two commands use this code. Follow only the part for the one that printed it.\n\n\
             {own}\n\n{other}"
        )),
        (own, other) => own.map(str::to_owned).or(other),
    }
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
                find(RUNBOOK, code.name()).unwrap_or_else(|| panic!("no section {}", code.name()));
            assert!(section.contains("**What to do.**"), "{}", code.name());
            assert!(section.contains("**What it means.**"), "{}", code.name());
            let exit = format!("Exit code {}.", code.exit().number());
            assert!(section.contains(&exit), "{} does not say {exit}", code.name());
        }
    }

    #[test]
    fn every_section_is_a_code() {
        for name in RUNBOOK.lines().filter_map(|line| line.strip_prefix("## ")) {
            assert!(Code::from_name(name).is_some(), "{name} is no code");
        }
    }

    /// Python's `test_runbook.py` compares the sections of `holdfast-buildbot` with its codes.
    #[test]
    fn a_code_is_explained_for_each_command_that_uses_it() {
        let headings = |code| {
            let text = section(code).unwrap_or_default();
            text.lines().filter_map(|line| line.strip_prefix("## ")).collect::<Vec<_>>().join(", ")
        };
        assert_eq!(headings("no-quorum"), "no-quorum");
        assert_eq!(headings("old-schema"), "old-schema (from holdfast-buildbot)");
        assert_eq!(headings("usage"), "usage, usage (from holdfast-buildbot)");
        assert_eq!(section("no-code"), None);
    }

    #[test]
    fn a_section_ends_where_the_next_begins() {
        const TEXT: &str = "# x\n\n## a\none\n\n## ab\ntwo\n";
        assert_eq!(find(TEXT, "a"), Some("## a\none"));
        assert_eq!(find(TEXT, "ab"), Some("## ab\ntwo"));
        assert_eq!(find(TEXT, "b"), None);
    }
}
