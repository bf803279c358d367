//! Results on standard output, as a table for people or as data for programs; words on standard error.
//!
//! Invariant: no control character of a value reaches the terminal. A table cell, a fact and a message
//! of [`tell`] are one line each, whatever they hold. Text of several lines keeps its line breaks only,
//! so values go into it through those, or through [`escape_controls`].

use std::io::{self, Write};

use anchorhold_client::{ClientError, escape_controls, is_display_control, v1};
use anchorhold_model::NodeId;
pub use anchorhold_proto::text::{counted, thousands};
use clap::ValueEnum;
use comfy_table::{ContentArrangement, Table, presets};
use serde::Serialize;

use super::exit::{Exit, Failure};

/// The form of results.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Human-readable. May change between versions.
    #[default]
    Table,
    /// JSON. Fields are added, never renamed or removed.
    Json,
    /// YAML, with the same fields as JSON.
    Yaml,
}

/// What a table without rows shows.
const NO_ROWS: &str = "(none)";

/// Prints a result: `value` for programs, `table` for people.
///
/// # Errors
/// If standard output cannot be written.
pub fn print<T: Serialize>(
    format: Format,
    value: &T,
    table: impl FnOnce() -> String,
) -> anyhow::Result<()> {
    print_text(&render(format, value, table)?)
}

/// Prints the result of a command that has told people everything through [`narrate`].
///
/// # Errors
/// If standard output cannot be written.
pub fn print_data<T: Serialize>(format: Format, value: &T) -> anyhow::Result<()> {
    if format == Format::Table { Ok(()) } else { print(format, value, String::new) }
}

/// Prints a part of a long command's result for people: on standard error if data was asked for.
///
/// # Errors
/// If standard output cannot be written.
pub fn narrate(format: Format, text: &str) -> anyhow::Result<()> {
    if format == Format::Table {
        return print_text(text);
    }
    tell_lines(text);
    Ok(())
}

/// Prints text, where `println!` would panic once nobody reads any more.
///
/// # Errors
/// If standard output cannot be written.
pub fn print_text(text: &str) -> anyhow::Result<()> {
    match write_line(&escape_lines(text)) {
        // `| head` has seen enough.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => Ok(result?),
    }
}

/// One record of a result that has no end, with its line break: a line of JSON, which is a document of
/// YAML too.
///
/// # Errors
/// If the value cannot be serialized.
pub fn data_line<T: Serialize>(format: Format, value: &T) -> anyhow::Result<String> {
    let start = if format == Format::Yaml { "--- " } else { "" };
    Ok(format!("{start}{}\n", escape_controls(&serde_json::to_string(value)?)))
}

/// Prints the next lines, if there are any, of a result that has no end. False once nobody reads it.
///
/// # Errors
/// If standard output cannot be written.
pub fn print_more(lines: &str) -> anyhow::Result<bool> {
    match (!lines.is_empty()).then(|| write_line(&escape_lines(lines))) {
        Some(Err(error)) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        Some(Err(error)) => Err(error.into()),
        Some(Ok(())) | None => Ok(true),
    }
}

/// Prints one list page by page, so that its length takes no memory. Each page of a table has its own widths.
pub struct PagedList {
    format: Format,
    /// The last line of the pages so far, which JSON ends with a comma if more follows.
    last_line: Option<String>,
}

impl PagedList {
    /// A list of which nothing is printed yet.
    pub fn new(format: Format) -> Self {
        Self { format, last_line: None }
    }

    /// Prints a page, for people as `table`. False once nobody reads it.
    ///
    /// # Errors
    /// If standard output cannot be written.
    pub fn add<T: Serialize>(
        &mut self,
        items: &[T],
        table: impl FnOnce() -> String,
    ) -> anyhow::Result<bool> {
        if items.is_empty() {
            return Ok(true);
        }
        let mut page = render(self.format, &items, table)?;
        if self.format == Format::Yaml && page.starts_with('[') {
            // `render` fell back to JSON, whose brackets cannot continue a list.
            let item = |item| Ok(format!("- {}", data_line(Format::Json, item)?));
            page = items.iter().map(item).collect::<anyhow::Result<_>>()?;
        }
        let page = page
            .trim_end()
            .strip_suffix("\n]")
            .filter(|_| self.format == Format::Json)
            .unwrap_or(page.trim_end());
        let without_head = page.split_once('\n').map_or("", |(_, rest)| rest);
        let text = match (self.last_line.take(), self.format) {
            (None, _) => page.to_owned(),
            (Some(last), Format::Table) => format!("{last}\n{without_head}"),
            (Some(last), Format::Json) => format!("{last},\n{without_head}"),
            (Some(last), Format::Yaml) => format!("{last}\n{page}"),
        };
        let (lines, last) = text.rsplit_once('\n').unwrap_or(("", &text));
        self.last_line = Some(last.to_owned());
        print_more(lines)
    }

    /// Prints the end of the list.
    ///
    /// # Errors
    /// If standard output cannot be written.
    pub fn finish(self) -> anyhow::Result<()> {
        match self.last_line {
            None => print(self.format, &Vec::<()>::new(), || NO_ROWS.to_owned()),
            Some(last) if self.format == Format::Json => print_text(&format!("{last}\n]")),
            Some(last) => print_text(&last),
        }
    }
}

/// Says one line on standard error, where `eprintln!` would panic: a terminal that was closed takes no
/// words. A line break in it is shown escaped.
pub fn tell(words: &str) {
    drop(writeln!(io::stderr(), "{}", escape_controls(words)));
}

/// Checks that all nodes have a revocation, a block or an erasure. `repeat` names what to run otherwise.
/// Commands set `allow_unconfirmed` and call this, so that they print their result first, and so that they also
/// fail before an upgrade is finalized.
///
/// # Errors
/// [`Exit::Unavailable`] if some have not confirmed it.
pub fn check_confirmed(
    response: Result<v1::ConfirmAccessResponse, ClientError>,
    repeat: &str,
) -> Result<(), Failure> {
    let detail = match response.map(|response| response.unconfirmed_node_ids) {
        Ok(nodes) if nodes.is_empty() => return Ok(()),
        Ok(nodes) => {
            let nodes: Vec<String> = nodes.iter().map(|node| NodeId(*node).to_string()).collect();
            format!(" by {}", nodes.join(", "))
        }
        Err(error) => format!(" ({error})"),
    };
    let problem = format!(
        "the change is stored, but not confirmed{detail}; a node that is cut off from the others \
         accepts the credential until it is back"
    );
    let next = format!(
        "run {repeat} once those nodes are back or removed; see `anchorhold cluster status`"
    );
    Err(Failure::new(Exit::Unavailable, problem, next))
}

/// As [`tell`], for a text whose line breaks are the program's own.
pub fn tell_lines(text: &str) {
    drop(writeln!(io::stderr(), "{}", escape_lines(text)));
}

/// An error with its causes. Only a cause can have several lines, such as the quoted line of a file or
/// the next step, and these are indented: none can pass for a message of its own.
pub fn error_text(error: &anyhow::Error) -> String {
    let link = |link: &(dyn std::error::Error + 'static)| match link.source() {
        Some(_) => escape_controls(&link.to_string()).into_owned(),
        None => escape_lines(link.to_string().trim_end()),
    };
    let text = error.chain().map(link).collect::<Vec<_>>().join(": ");
    // All by the same amount, so that a marker stays below its column.
    let is_indented = text.lines().skip(1).all(|line| line.starts_with("  "));
    if is_indented { text } else { text.replace('\n', "\n  ") }
}

fn escape_lines(text: &str) -> String {
    text.split('\n').map(escape_controls).collect::<Vec<_>>().join("\n")
}

fn render<T: Serialize>(
    format: Format,
    value: &T,
    table: impl FnOnce() -> String,
) -> anyhow::Result<String> {
    Ok(match format {
        Format::Table => table(),
        Format::Json => json(value)?,
        Format::Yaml => {
            let yaml = serde_saphyr::to_string(value)?;
            // The emitter leaves some controls in scalars that know no escapes. JSON is YAML too.
            let has_controls = yaml.contains(|it| it != '\n' && is_display_control(it));
            if has_controls { json(value)? } else { yaml }
        }
    })
}

/// serde_json escapes C0 only. The other controls occur within strings, where our escapes are JSON's.
fn json<T: Serialize>(value: &T) -> serde_json::Result<String> {
    Ok(escape_lines(&serde_json::to_string_pretty(value)?))
}

fn write_line(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.trim_end().as_bytes())?;
    out.write_all(b"\n")?;
    out.flush()
}

/// A table with these columns: no lines between them, so that it can be read and cut.
pub fn table<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(header);
    let mut is_empty = true;
    for row in rows {
        table.add_row(row.map(|cell| escape_controls(&cell).into_owned()));
        is_empty = false;
    }
    if is_empty { NO_ROWS.to_owned() } else { trimmed(&table.to_string()) }
}

/// Lines of `name  value`, names padded.
pub fn facts(facts: &[(&str, String)]) -> String {
    let facts = facts.iter().map(|(name, value)| (escape_controls(name), escape_controls(value)));
    let width = facts.clone().map(|(name, _)| name.chars().count()).max().unwrap_or(0);
    let lines = facts.map(|(name, value)| format!("{name:width$}  {value}"));
    lines.collect::<Vec<_>>().join("\n")
}

/// Without blanks at the ends of lines, and without the one that the preset begins lines with.
fn trimmed(text: &str) -> String {
    let lines = text.lines().map(|line| line.strip_prefix(' ').unwrap_or(line).trim_end());
    lines.collect::<Vec<_>>().join("\n")
}

/// A number of bytes with a binary unit.
pub fn bytes(count: u64) -> String {
    const UNITS: [&str; 4] = ["B", "KiB", "MiB", "GiB"];
    #[expect(clippy::cast_precision_loss, reason = "three digits are shown")]
    let mut value = count as f64;
    let mut unit = 0;
    while 1024.0 <= value && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 { format!("{count} B") } else { format!("{value:.1} {}", UNITS[unit]) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Serialize)]
    struct Sample {
        name: &'static str,
        note: &'static str,
        tags: Vec<&'static str>,
        height_m: Option<f64>,
    }

    /// Values that a naive emitter would turn into something else.
    const SAMPLE: fn() -> Vec<Sample> = || {
        vec![
            Sample { name: "no", note: "a: b # c", tags: vec!["x", "1e3"], height_m: Some(1.5) },
            Sample { name: "", note: "two\nlines", tags: vec![], height_m: None },
        ]
    };

    #[test]
    fn json_and_yaml_hold_the_same_values() {
        let json = render(Format::Json, &SAMPLE(), String::new).unwrap();
        let expected: serde_json::Value = serde_json::to_value(SAMPLE()).unwrap();
        assert_eq!(serde_json::from_str::<serde_json::Value>(&json).unwrap(), expected);
        let yaml = render(Format::Yaml, &SAMPLE(), String::new).unwrap();
        let read: serde_json::Value = serde_saphyr::from_str(&yaml).unwrap();
        assert_eq!(read, expected, "{yaml}");
    }

    #[test]
    fn a_table_has_a_header_and_no_trailing_blanks() {
        let rows = [["a1".to_owned(), "up".to_owned()], ["b12".to_owned(), String::new()]];
        assert_eq!(table(["NODE", "STATE"], rows.into_iter()), "NODE  STATE\na1    up\nb12");
        assert_eq!(table(["NODE"], std::iter::empty()), "(none)");
    }

    /// One of each kind of control: C0, DEL, C1, separators and bidirectional overrides.
    const HOSTILE: &str = "a\n\r\t\x1b[2J\x7f\u{9b}\u{2028}\u{202e}\u{2066}é";
    const SHOWN: &str = r"a\n\r\t\u001b[2J\u007f\u009b\u2028\u202e\u2066é";

    #[test]
    fn a_value_cannot_forge_a_row_or_control_the_terminal() {
        assert_eq!(table(["A"], [[HOSTILE.to_owned()]].into_iter()), format!("A\n{SHOWN}"));
        assert_eq!(facts(&[(HOSTILE, HOSTILE.to_owned())]), format!("{SHOWN}  {SHOWN}"));
        let error = anyhow::anyhow!("line 1\nerror: \x07").context(HOSTILE);
        assert_eq!(error_text(&error), format!("{SHOWN}: line 1\n  error: \\u0007"));
    }

    #[test]
    fn json_and_yaml_send_no_controls_and_come_back_the_same() {
        let singles = HOSTILE.chars().map(|control| format!("x{control}y"));
        for text in singles.chain([HOSTILE.to_owned(), "it's \\\u{202e}\n\tz\n".to_owned()]) {
            let value = serde_json::json!({ text.clone(): [text] });
            let printed = |format| {
                let printed = render(format, &value, String::new).unwrap();
                assert_eq!(printed, escape_lines(&printed));
                printed
            };
            let json: serde_json::Value = serde_json::from_str(&printed(Format::Json)).unwrap();
            let yaml: serde_json::Value = serde_saphyr::from_str(&printed(Format::Yaml)).unwrap();
            assert_eq!((&json, &yaml), (&value, &value));
        }
    }

    #[test]
    fn bytes_have_binary_units() {
        assert_eq!(bytes(1_023), "1023 B");
        assert_eq!(bytes(1_536), "1.5 KiB");
    }
}
