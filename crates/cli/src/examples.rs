//! The Examples sections in the help and the man pages of the most used commands.

use clap::Command;

/// What an example does, and the arguments that follow the command's name.
type Example = (&'static str, &'static str);

/// Each printed line must fit 80 columns, because a wrapped command cannot be pasted.
const EXAMPLES: [(&str, &[Example]); 10] = [
    (
        "demo",
        &[
            ("Start three zones on this machine. Other commands then use this demo.", ""),
            ("Start an empty node for an app's tests, and print its address and key.", "--empty"),
            ("Kill a zone, verify that nothing was lost, and exit.", "--once"),
            ("Start two paired regions, and keep their data.", "--regions 2 --data-dir demo-data"),
        ],
    ),
    (
        "start",
        &[
            ("Run a node with the settings in a file.", "--config anchorhold.toml"),
            (
                "Run a node in zone b, and join the cluster of another node.",
                "--config anchorhold.toml --zone b --join node-a:6481",
            ),
            ("Print the default settings.", "--print-config"),
        ],
    ),
    (
        "cluster status",
        &[
            ("Show the health of the selected context, or of the local demo.", ""),
            (
                "Exit with code 3 if the cluster is unhealthy or could not lose a zone.",
                "--check --admin-key-file admin.key",
            ),
        ],
    ),
    (
        "account create",
        &[
            ("Create an account, and print its API key.", "my-app"),
            ("Create an account whose home is the region north.", "north-app --region north"),
        ],
    ),
    (
        "token create",
        &[
            ("Let a user search for anchors for 15 minutes.", "ann --search --lifetime 15m"),
            (
                "Let a phone write its own anchors, and read others whose ids it knows.",
                "phone-17 --own",
            ),
        ],
    ),
    (
        "anchor create",
        &[
            (
                "Create an anchor on Earth, with a name of your own.",
                "--lat 47.3779 --lon 8.5403 --height 455 --alias door",
            ),
            (
                "Create an anchor in a local space, and let it expire in a week.",
                "--space 1 --x 2.5 --y 4 --z 1 --expire-time 7d",
            ),
        ],
    ),
    (
        "locate",
        &[
            (
                "Find the three anchors nearest to a latitude and longitude.",
                "--near 47.3779,8.5403 -k 3",
            ),
            (
                "Find the nearest anchors that have a tag, within 500 m.",
                "--near 47.3779,8.5403 --radius-m 500 --tag entrance",
            ),
            ("Print all anchors in a rectangle as JSON.", "--within 47.3,8.4,47.5,8.6 -o json"),
            ("Find anchors within 50 m of a route.", "--along route.geojson --radius-m 50"),
        ],
    ),
    (
        "import",
        &[
            ("Check a file without writing anything.", "places.csv --dry-run"),
            ("Import it, and give every anchor a tag.", "places.csv --tag zurich"),
            (
                "Create or update anchors by the ids in the column asset_no.",
                "assets.csv --column alias=asset_no --update",
            ),
        ],
    ),
    (
        "backup restore",
        &[
            ("Restore the newest backup in a directory into a new cluster.", "./backups"),
            (
                "Bring back an account's deleted anchors, as they were 15 minutes ago.",
                "./backups --account my-app --at 15m --missing-only",
            ),
        ],
    ),
    (
        "chaos run",
        &[
            ("Kill, partition and freeze a node of a test cluster, in about a minute.", "smoke"),
            ("Run one round of a scenario with a fixed seed.", "zone-loss --rounds 1 --seed 7"),
            ("Run your own test while each zone is lost.", "zone-loss --app ./test.sh"),
        ],
    ),
];

/// Appends the examples to the help of the commands below `root`.
pub(crate) fn add(root: Command) -> Command {
    root.mut_subcommands(|command| add_below("", command))
}

fn add_below(parent: &str, command: Command) -> Command {
    let path = format!("{parent}{}", command.get_name());
    let Some((_, examples)) = EXAMPLES.iter().find(|(name, _)| *name == path) else {
        return command.mut_subcommands(|below| add_below(&format!("{path} "), below));
    };
    let examples = examples.iter().map(|(purpose, arguments)| {
        format!("  # {purpose}\n  anchorhold {path} {arguments}").trim_end().to_owned()
    });
    let section = format!("Examples:\n{}", examples.collect::<Vec<_>>().join("\n\n"));
    // `--help` prints the long text instead of the short one, if a command has both.
    match command.get_after_long_help().map(|text| format!("{text}\n\n{section}")) {
        Some(long) => command.after_long_help(long).after_help(section),
        None => command.after_help(section),
    }
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, Parser as _};

    use super::*;
    use crate::Cli;

    fn help(line: &str) -> String {
        let root = add(Cli::command()).term_width(80);
        root.try_get_matches_from(line.split(' ')).unwrap_err().to_string()
    }

    #[test]
    fn every_example_parses_and_is_printed_on_one_line() {
        for (path, examples) in EXAMPLES {
            let helps = ["-h", "--help"].map(|flag| help(&format!("anchorhold {path} {flag}")));
            for (purpose, arguments) in examples {
                let line = format!("anchorhold {path} {arguments}");
                if let Err(error) = Cli::try_parse_from(line.split_whitespace()) {
                    panic!("{line}: {error}");
                }
                let printed = format!("  # {purpose}\n  {}\n", line.trim_end());
                for help in &helps {
                    assert!(help.contains(&printed), "{printed} is not in {help}");
                }
            }
        }
    }

    #[test]
    fn the_examples_follow_a_commands_own_closing_text() {
        let help = help("anchorhold import --help");
        assert!(help.find("Columns (CSV)").unwrap() < help.find("Examples:").unwrap());
    }
}
