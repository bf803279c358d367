//! Generates `docs/reference/metrics.md` from the names and help texts in the server's `telemetry` module.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::links::pages;
use super::{check_generated, read};

const SOURCE: &str = "crates/server/src/telemetry.rs";

const HEAD: &str = "\
# Metrics

Each node serves these at `/metrics` on its HTTP port, in the Prometheus text format and without a key.
They describe that node, unless the meaning says otherwise. A series appears when it gets its first
value. [Monitoring](../operate/monitoring.md#prometheus) has the alert rules, and [Concepts](../concepts.md#terms)
explains the terms.

| metric | type | labels | meaning |
|---|---|---|---|
";

const FOLLOW: &str = "crates/commands/src/transfer/backup/follow.rs";

/// The macros that give a metric its help text, and the type that each stands for.
const DESCRIBERS: [(&str, &str); 3] =
    [("counter!(", "counter"), ("gauge!(", "gauge"), ("histogram!(", "histogram")];

struct Metric {
    kind: &'static str,
    labels: Vec<String>,
    help: String,
}

#[test]
fn the_page_of_metrics_lists_every_one() {
    let mut page = String::from(HEAD);
    for (name, Metric { kind, labels, help }) in metrics() {
        writeln!(page, "| `{name}` | {kind} | {} | {help} |", labels.join(", ")).unwrap();
    }
    check_generated("docs/reference/metrics.md", &page);
}

#[test]
fn every_metric_that_a_page_names_is_measured() {
    let known = metrics();
    // Crates are named in the same way.
    let is_crate =
        |word: &str| read("Cargo.lock").contains(&format!("name = \"{}\"", word.replace('_', "-")));
    let mut count = 0;
    for path in pages().iter().filter(|path| *path != "docs/reference/metrics.md") {
        let page = read(path);
        let words = page.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
        // A name that ends in `_` stands before a `*`, for a family of metrics.
        for word in words.filter(|word| word.starts_with("anchorhold_") && !word.ends_with('_')) {
            let name = word.trim_end_matches("_bucket");
            count += usize::from(known.contains_key(name));
            // Those are properties.
            let is_other =
                is_crate(word) || ["anchorhold_alias", "anchorhold_lost_alias"].contains(&word);
            // `backup follow` serves metrics of its own.
            let is_other = is_other || read(FOLLOW).contains(&format!("\"{word}\""));
            assert!(known.contains_key(name) || is_other, "{path}: {word} is not measured");
        }
    }
    assert!(5 < count, "{count} names found");
}

/// All metrics by name. Labels are what follows "by" in the comment of the name's constant.
fn metrics() -> BTreeMap<String, Metric> {
    let source = read(SOURCE);
    let (_, names) = source.split_once("pub mod name {").unwrap();
    let (names, described) = names.split_once("fn describe()").unwrap();
    let mut metrics = BTreeMap::new();
    for item in names.split_inclusive("\";") {
        let Some((comment, definition)) = item.split_once("pub const ") else { continue };
        let (constant, _) = definition.split_once(':').unwrap();
        let labels = comment.trim().trim_end_matches('.').split_once(" by ");
        let labels = labels.into_iter().flat_map(|(_, labels)| labels.split(" and "));
        let labels = labels.map(|label| format!("`{label}`")).collect();
        let (before, after) = described
            .split_once(&format!("name::{constant},"))
            .unwrap_or_else(|| panic!("{SOURCE}: {constant} has no help text"));
        let describer = DESCRIBERS.iter().find(|(call, _)| before.trim_end().ends_with(call));
        let metric = Metric { kind: describer.unwrap().1, labels, help: first_string(after) };
        metrics.insert(first_string(definition), metric);
    }
    metrics
}

/// The content of the first string literal in a piece of source, with its continued lines joined.
fn first_string(source: &str) -> String {
    source.split('"').nth(1).unwrap().split("\\\n").map(str::trim_start).collect()
}
