//! Groups the commands in `raftgate --help` by task.

/// Each heading, with its commands.
const GROUPS: [(&str, &str); 8] = [
    ("Get started", "demo init serve"),
    (
        "Configure",
        "route deploy apply diff get delete certificate consumer endpoint",
    ),
    (
        "Check and undo changes",
        "check lint script trial verify dismiss history undo rollback",
    ),
    (
        "Observe and control traffic",
        "status requests top tail block unblock explain watch usage cache logout",
    ),
    (
        "Run the cluster",
        "cluster restart keepalived backup restore recover certs secrets",
    ),
    (
        "Manage access to the admin API",
        "access account token whoami",
    ),
    ("Migrate", "ingress compare"),
    ("Get help", "describe schema completions help"),
];

/// Replaces the list of commands, for which clap has only one heading.
pub(super) fn with_grouped_help(command: clap::Command) -> clap::Command {
    let header = command.get_styles().get_header();
    let literal = command.get_styles().get_literal();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for name in names.split(' ') {
            let about = command
                .find_subcommand(name)
                .and_then(clap::Command::get_about);
            let about = about.map_or("Show the help of a command".to_owned(), ToString::to_string);
            template += &format!("  {literal}{name:11}{literal:#}  {about}\n");
        }
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    command.help_template(template)
}

#[cfg(test)]
mod tests {
    use itertools::{Itertools as _, assert_equal};

    use super::*;

    #[test]
    fn every_command_is_in_one_group() {
        let mut command = crate::arguments::Arguments::definition();
        assert!(
            command
                .render_help()
                .to_string()
                .contains("Get started:\n  demo         Start")
        );
        let shown = command
            .get_subcommands()
            .filter(|command| !command.is_hide_set());
        assert_equal(
            shown.map(clap::Command::get_name).sorted(),
            GROUPS
                .iter()
                .flat_map(|(_, names)| names.split(' '))
                .sorted(),
        );
    }
}
