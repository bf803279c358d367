//! The groups in which `anchorhold --help` lists the commands.
//!
//! clap has one heading for all subcommands, so the groups go into the help's template.

use std::fmt::Write as _;

use clap::Command;

/// The everyday commands come first. Scripts that read the help know a group by the word `commands`.
const GROUPS: [(&str, &[&str]); 6] = [
    ("Everyday commands", &["demo", "anchor", "locate", "localize", "import", "export"]),
    ("Access commands", &["account", "token", "subject", "context"]),
    ("Setup commands", &["start", "init", "config", "cert", "completions", "man"]),
    ("Operating commands", &["cluster", "top", "backup", "node", "zone", "region", "debug"]),
    ("Placement commands", &["shard", "operator", "scheduler", "plan"]),
    ("Testing commands", &["chaos", "bench"]),
];

/// Makes the help of `root` list its commands in groups.
pub(crate) fn add(root: Command, columns_max: usize) -> Command {
    let header = *root.get_styles().get_header();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    // For each command, the heading that stands before it.
    let mut headings = GROUPS.iter().flat_map(|(heading, names)| {
        (0..names.len()).map(move |index| (index == 0).then_some(heading))
    });
    for line in list(&root, columns_max).lines() {
        // A wrapped summary goes on further right.
        let begins_command = line.strip_prefix("  ").is_some_and(|rest| !rest.starts_with(' '));
        if begins_command && let Some(heading) = headings.next().flatten() {
            let _ = writeln!(template, "\n{header}{heading}:{header:#}");
        }
        let _ = writeln!(template, "{line}");
    }
    let _ = write!(template, "\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    root.help_template(template)
}

/// All commands in the order of the groups, as clap styles, aligns and wraps them.
fn list(root: &Command, columns_max: usize) -> String {
    let summaries = GROUPS.iter().flat_map(|(_, names)| *names).map(|name| {
        let about = root.find_subcommand(name).and_then(Command::get_about);
        Command::new(*name).about(about.cloned().unwrap_or_default())
    });
    let mut all = Command::new("all")
        .subcommands(summaries)
        .disable_help_subcommand(true)
        .max_term_width(columns_max)
        .help_template("{subcommands}");
    all.render_help().ansi().to_string()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::Cli;

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let root = Cli::command();
        let mut commands = Vec::from_iter(root.get_subcommands().map(Command::get_name));
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);
    }

    #[test]
    fn the_help_lists_each_command_under_its_heading() {
        let help = add(Cli::command(), 100).render_help().to_string();
        let mut sections = help.split("\n\n").skip(2);
        for (heading, names) in GROUPS {
            let (first, rest) = sections.next().unwrap().split_once(":\n").unwrap();
            let listed = rest.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
            let listed = Vec::from_iter(listed.filter(|name| !name.is_empty()));
            assert_eq!((first, listed.as_slice()), (heading, names), "{help}");
        }
        assert!(sections.next().unwrap().starts_with("Options:\n  -h, --help"), "{help}");
        assert!(sections.next().unwrap().starts_with("Exit codes:"), "{help}");
    }
}
