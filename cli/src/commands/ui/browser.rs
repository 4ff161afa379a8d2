//! Starts the user's browser.

use std::process::Stdio;

use tokio::process::Command;

use crate::output::Output;

/// Returns the commands that may start a browser. `BROWSER` is a colon-separated list of them, as for xdg-open.
pub(super) fn commands(variable: impl Fn(&str) -> Option<String>) -> Vec<String> {
    if let Some(list) = variable("BROWSER") {
        return list.split(':').map(str::to_owned).collect();
    }
    // Use xdg-open only on a local display. Without a display, xdg-open would start a text browser. Over SSH, the
    // window would either open on the wrong machine or be slow to open.
    let has_display = variable("DISPLAY").or_else(|| variable("WAYLAND_DISPLAY")).is_some();
    let is_here = has_display && variable("SSH_CONNECTION").is_none();
    is_here.then(|| "xdg-open".to_owned()).into_iter().collect()
}

/// Runs the commands until one succeeds.
pub(super) async fn open(commands: Vec<String>, link: String, output: Output) {
    for command in commands {
        let words = words(&command, &link);
        // Start the browser in its own process group, so that it survives the Ctrl-C that ends this command.
        let mut browser = Command::new(&words[0]);
        browser.args(&words[1..]).process_group(0);
        let ended =
            browser.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status();
        let cause = match ended.await {
            Ok(status) if status.success() => return,
            Ok(status) => status.to_string(),
            Err(error) => error.to_string(),
        };
        output.note(&format!(
            "cannot start the browser {command:?} ({cause}); open the link yourself"
        ));
    }
}

/// Splits a command into one or more words. The link replaces `%s`, or is appended if there is no `%s`.
fn words(command: &str, link: &str) -> Vec<String> {
    // If the whole command is a file's path, do not split it at spaces. Windows browsers under WSL have such paths.
    let mut words: Vec<String> =
        match command.trim().is_empty() || std::path::Path::new(command).is_file() {
            true => vec![command.to_owned()],
            false => command.split_whitespace().map(|word| word.replace("%s", link)).collect(),
        };
    if !command.contains("%s") {
        words.push(link.to_owned());
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_browser_is_started_where_the_user_would_see_it() {
        for (environment, expected) in [
            ("", &[][..]),
            ("DISPLAY=:0", &["xdg-open"]),
            ("WAYLAND_DISPLAY=w", &["xdg-open"]),
            ("DISPLAY=:10,SSH_CONNECTION=a", &[]),
            ("BROWSER=one:two -x,SSH_CONNECTION=a", &["one", "two -x"]),
        ] {
            let variable = |name: &str| {
                let mut pairs = environment.split(',').filter_map(|pair| pair.split_once('='));
                pairs.find(|pair| pair.0 == name).map(|pair| pair.1.to_owned())
            };
            assert_eq!(commands(variable), expected, "{environment}");
        }
        assert_eq!(words("two -x", "L"), ["two", "-x", "L"]);
        assert_eq!(words("two --url=%s -x", "L"), ["two", "--url=L", "-x"]);
        assert_eq!(words("", "L"), ["", "L"]);
    }
}
