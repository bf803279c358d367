//! Generates `docs/reference/cli.md` from what `--help` prints for every command of the binary.

use std::cmp::Reverse;
use std::fmt::Write as _;
use std::process::Command;

use anchorhold_tests::binary;

use super::check_generated;

const HEAD: &str = "\
# Commands

One binary runs a node, administers a cluster, and reads and writes anchors. Results go to standard
output, progress and hints to standard error. `--help` prints the same text as this page.
A subcommand also takes the flags of the command above it.
[Concepts](../concepts.md#terms) explains the terms.
";

/// The heading in `--help` of the flags that all commands share which talk to a cluster.
const SHARED: &str = "Cluster";
/// What `--help` says of each `--output`. The page says it once.
const FORMATS: &str = "Possible values: table: Human-readable. May change between versions; json: JSON. \
    Fields are added, never renamed or removed; yaml: YAML, with the same fields as JSON";
/// A flag that this many commands have is described once.
const COMMON_USES_MIN: usize = 3;
/// An item begins at most this far from the margin; its description goes on further right.
const ITEM_INDENT_MAX: usize = 6;

/// What `--help` says of one command.
#[derive(Clone, Default)]
struct Help {
    about: String,
    usage: String,
    sections: Vec<Section>,
    /// Free text after the sections.
    epilogue: String,
}

#[derive(Clone, PartialEq)]
struct Section {
    heading: String,
    /// Name and description.
    items: Vec<(String, String)>,
}

#[test]
fn the_page_of_commands_lists_every_one_with_its_flags() {
    let shared = Help::of("anchorhold cluster").section(SHARED).unwrap().clone();
    let mut commands = Vec::new();
    collect(&mut commands, "anchorhold", &Help::default());
    let common = common_flags(&commands);
    let mut page = String::from(HEAD);
    for (command, help) in &commands {
        write_command(&mut page, command, help, &shared, &common);
    }
    page.push_str("\n## Common flags\n\nA command takes those that it names.\n");
    write_table(&mut page, &common);
    page.push_str("\n## Connection flags\n\nEvery command that talks to a cluster takes these.\n");
    write_table(&mut page, &shared);
    check_generated("docs/reference/cli.md", &page);
}

/// Adds a command without the flags that its parent has, then those below it.
fn collect(commands: &mut Vec<(String, Help)>, command: &str, parent: &Help) {
    let help = Help::of(command);
    let mut own = help.clone();
    for section in own.sections.iter_mut().filter(|it| !it.lists_commands()) {
        let inherited = parent.section(&section.heading);
        section.items.retain(|item| !inherited.is_some_and(|it| it.items.contains(item)));
    }
    commands.push((command.to_owned(), own));
    for (name, _) in help.sections.iter().filter(|it| it.lists_commands()).flat_map(|it| &it.items)
    {
        collect(commands, &subcommand(command, name), &help);
    }
}

/// The flags that several commands describe alike. Of those with one name, it is the most frequent.
fn common_flags(commands: &[(String, Help)]) -> Section {
    let sections = commands.iter().flat_map(|(_, help)| &help.sections);
    let flags = sections.filter(|it| it.heading != SHARED).flat_map(|it| &it.items);
    let flags: Vec<_> = flags.filter(|(name, _)| name.starts_with('-')).collect();
    let uses = |flag: &(String, String)| flags.iter().filter(|it| **it == flag).count();
    let frequent = flags.iter().copied().filter(|flag| uses(flag) >= COMMON_USES_MIN);
    let mut items: Vec<_> = frequent.cloned().collect();
    items.sort_by_key(|flag| (long_name(flag).to_owned(), Reverse(uses(flag))));
    items.dedup_by_key(|flag| long_name(flag).to_owned());
    Section { heading: "Options".to_owned(), items }
}

/// `--output` of `-o, --output <FORM>`.
fn long_name((names, _): &(String, String)) -> &str {
    names.split(' ').find(|word| word.starts_with("--")).unwrap_or(names)
}

fn write_command(
    page: &mut String,
    command: &str,
    help: &Help,
    shared: &Section,
    common: &Section,
) {
    let level = "#".repeat(command.split(' ').count().max(2));
    let (about, usage) = (escaped(help.about.trim()), help.usage.trim());
    write!(page, "\n{level} {command}\n\n{about}\n\n```text\n{usage}\n```\n").unwrap();
    let mut named = Vec::new();
    for section @ Section { heading, items } in help.sections.iter().filter(|it| *it != shared) {
        if section.lists_commands() {
            write_subcommands(page, command, section);
            continue;
        }
        let (known, items) = items.iter().cloned().partition(|item| common.items.contains(item));
        write_table(page, &Section { heading: heading.clone(), items });
        named.extend(known.iter().map(|flag| format!("`{}`", long_name(flag))));
    }
    if !named.is_empty() {
        write!(page, "\n[Common flags](#common-flags): {}.\n", named.join(", ")).unwrap();
    }
    if help.sections.contains(shared) {
        page.push_str("\nTakes the [connection flags](#connection-flags).\n");
    }
    if !help.epilogue.is_empty() {
        write!(page, "\n```text\n{}```\n", help.epilogue).unwrap();
    }
}

/// The command line of a subcommand, which `--help` lists with its aliases: `explain, --explain`.
fn subcommand(command: &str, names: &str) -> String {
    format!("{command} {}", names.split_once(',').map_or(names, |(name, _)| name))
}

/// Lists only the names, because each links to a section that begins with its summary.
fn write_subcommands(page: &mut String, command: &str, Section { heading, items }: &Section) {
    let links = items.iter().map(|(name, summary)| {
        let link = format!("[`{name}`](#{})", subcommand(command, name).replace(' ', "-"));
        // A command's own help does not name its aliases.
        match summary.split_once("[alias").and_then(|(_, rest)| rest.split_once(": ")) {
            Some((_, aliases)) => format!("{link} (or `{}`)", aliases.trim_end_matches(']')),
            None => link,
        }
    });
    write!(page, "\n{heading}: {}.\n", links.collect::<Vec<_>>().join(", ")).unwrap();
}

fn write_table(page: &mut String, Section { heading, items }: &Section) {
    if items.is_empty() {
        return;
    }
    let column = if heading == SHARED { "options" } else { heading };
    write!(page, "\n| {} | meaning |\n|---|---|\n", column.to_lowercase()).unwrap();
    for (name, description) in items {
        let name = format!("`{name}`");
        // `--help` shows the value of a variable after its name, and here there is none.
        let mut description = description.replace("=]", "]");
        if heading != SHARED {
            description = description.replace(FORMATS, "[Table, JSON or YAML](#connection-flags)");
        }
        let [name, description] =
            [name, escaped(&description)].map(|cell| cell.replace('|', "\\|"));
        writeln!(page, "| {name} | {description} |").unwrap();
    }
}

/// Keeps Markdown from taking plain text for markup. Code spans stay as they are.
fn escaped(text: &str) -> String {
    let parts = text.split('`').enumerate().map(|(index, part)| match index % 2 {
        0 => part.replace('<', "\\<").replace('*', "\\*"),
        _ => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join("`")
}

impl Help {
    /// Asks the binary. With no variables and no terminal, the text is the same on every machine.
    fn of(command: &str) -> Self {
        let output = Command::new(binary::anchorhold().unwrap())
            .args(command.split(' ').skip(1))
            .arg("--help")
            .env_clear()
            .output()
            .unwrap();
        assert!(output.status.success(), "{command} --help: {output:?}");
        Self::parse(&String::from_utf8(output.stdout).unwrap())
    }

    fn parse(text: &str) -> Self {
        let (about, rest) = text.split_once("Usage: ").unwrap();
        let (usage, rest) = rest.split_once("\n\n").unwrap();
        let usage = usage.lines().map(str::trim).collect::<Vec<_>>().join("\n");
        let mut help = Self { about: about.to_owned(), usage, ..Self::default() };
        for line in rest.lines() {
            let is_indented = line.is_empty() || line.starts_with(' ');
            let heading = line.strip_suffix(':').filter(|words| words.split(' ').count() <= 3);
            match (help.epilogue.is_empty(), is_indented, heading) {
                (true, true, _) => help.sections.last_mut().unwrap().add(line),
                (true, false, Some(heading)) if heading != "Examples" => {
                    help.sections.push(Section { heading: heading.to_owned(), items: Vec::new() });
                }
                _ => writeln!(help.epilogue, "{line}").unwrap(),
            }
        }
        for section in &mut help.sections {
            section.items.retain(|(name, _)| name != "help" && name != "-h, --help");
        }
        help
    }

    fn section(&self, heading: &str) -> Option<&Section> {
        self.sections.iter().find(|section| section.heading == heading)
    }
}

impl Section {
    /// The binary's own help has several such sections, such as `Everyday commands`.
    fn lists_commands(&self) -> bool {
        self.heading.to_lowercase().ends_with("commands")
    }

    /// Takes a line that begins an item or continues the description of the last one.
    fn add(&mut self, line: &str) {
        let text = line.trim();
        if text.is_empty() {
            return;
        }
        if line.len() - line.trim_start().len() <= ITEM_INDENT_MAX {
            let (name, description) = text.split_once("  ").unwrap_or((text, ""));
            self.items.push((name.to_owned(), description.trim().to_owned()));
            return;
        }
        let (_, description) = self.items.last_mut().unwrap();
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        // The possible values of a flag come as a list, after a paragraph without a full stop.
        let (gap, text) = match text.strip_prefix("- ") {
            Some(value) => (if description.ends_with(':') { " " } else { "; " }, value),
            None if description.is_empty() => ("", text.as_str()),
            None if text == "Possible values:" && !description.ends_with('.') => (". ", &*text),
            None => (" ", text.as_str()),
        };
        write!(description, "{gap}{text}").unwrap();
    }
}
