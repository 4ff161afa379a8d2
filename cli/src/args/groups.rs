//! The headings of `holdfast --help`. Clap has only one for all commands, so each group is rendered as its own list.

use clap::Command;

/// The generator of the reference knows a group by the word "Commands".
const GROUPS: [(&str, &[&str]); 5] = [
    ("Commands to try Holdfast on this machine", &["up", "demo", "local", "ps", "logs", "down"]),
    ("Commands to set up a cluster", &["trust", "serve", "init", "clients", "config"]),
    (
        "Commands to operate a cluster",
        &["status", "top", "ui", "doctor", "members", "backup", "restore", "recover", "bench"],
    ),
    (
        "Commands for masters, locks and data",
        &["master", "changesource", "lock", "state", "stm", "object", "namespace", "watch"],
    ),
    ("Commands for other needs", &["form", "join", "completions", "help", "version"]),
];

/// Replaces the list of commands in the help of `root` with the groups.
pub(super) fn grouped(root: Command) -> Command {
    let width = root.get_subcommands().map(|it| it.get_name().len()).max().unwrap_or(0);
    let lists = GROUPS.map(|(heading, names)| {
        let rows = names.iter().map(|name| {
            let about = root.find_subcommand(name).and_then(Command::get_about);
            Command::new(format!("{name:width$}")).about(about.cloned().unwrap_or_default())
        });
        let mut list = Command::new("holdfast")
            .subcommands(rows)
            .subcommand_help_heading(heading)
            .disable_help_flag(true)
            .disable_help_subcommand(true)
            .max_term_width(super::WIDTH_MAX)
            .help_template("{all-args}");
        list.render_help().ansi().to_string()
    });
    let lists = lists.join("\n");
    root.mut_subcommands(|command| command.hide(true))
        .override_usage("holdfast [OPTIONS] <COMMAND>")
        .help_template(format!(
            "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{lists}\n{{all-args}}{{after-help}}"
        ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::early;

    #[test]
    fn each_command_is_in_one_group() {
        let root = early::command();
        let visible = root.get_subcommands().filter(|it| !it.is_hide_set());
        let mut all: Vec<_> = visible.map(Command::get_name).collect();
        let mut listed = GROUPS.map(|(_, names)| names).concat();
        all.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, all);
    }
}
