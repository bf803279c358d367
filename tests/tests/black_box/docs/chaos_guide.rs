//! Checks the harness's guide and its reference page against the code.

use anchorhold_chaos::judge::{BUDGETS, Invariant};
use anchorhold_chaos::scenario::{ROWS, Scenario};
use anchorhold_chaos::workload::WorkloadConfig;
use serde_json::{Value, json};

use super::read;

const GUIDE: &str = "chaos/README.md";
const WORDS_MAX: usize = 2_000;

/// The text of the guide's first block in this language.
fn block(language: &str) -> String {
    let guide = read(GUIDE);
    let (_, rest) = guide.split_once(&format!("```{language}\n")).unwrap();
    rest.split_once("```").unwrap().0.to_owned()
}

#[test]
fn the_guide_is_short() {
    let words = read(GUIDE).split_whitespace().count();
    assert!(words <= WORDS_MAX, "{GUIDE} has {words} words");
}

#[test]
fn the_guide_shows_the_example_app_and_a_valid_scenario() {
    assert!(read("chaos/examples/app.sh").ends_with(&block("sh")));
    Scenario::parse(GUIDE, &block("toml")).unwrap();
}

/// A row is "| `kind` | `setting` | default | meaning |". Without a kind it continues the row above.
#[test]
fn the_guide_lists_every_setting_of_every_workload_with_its_default() {
    let guide = read(GUIDE);
    let (_, table) = guide.split_once("| workload | setting | default | meaning |\n").unwrap();
    let (mut listed, mut kind) = (json!({}), "");
    for row in table.lines().skip(1).take_while(|line| line.starts_with('|')) {
        let cells: Vec<_> = row.split('|').map(|cell| cell.trim().trim_matches('`')).collect();
        kind = if cells[1].is_empty() { kind } else { cells[1] };
        listed[kind][cells[2]] = json!(cells[3].replace(',', "").parse::<f64>().unwrap());
    }
    let of_all = listed.as_object_mut().unwrap().remove("all").unwrap();
    let parse = |kind: &str| serde_json::from_value::<WorkloadConfig>(json!({ "kind": kind }));
    let refusal = parse("").unwrap_err().to_string();
    let kinds = refusal.split_once("expected").unwrap().1.split('`').skip(1).step_by(2);
    let mut known = json!({});
    for kind in kinds {
        let defaults = serde_json::to_value(parse(kind).unwrap()).unwrap();
        for (name, value) in defaults.as_object().unwrap().iter().filter(|it| it.0 != "kind") {
            let value = Value::from(value.as_f64().unwrap());
            match of_all.get(name) {
                Some(common) => assert_eq!(*common, value, "{kind}: {name}"),
                None => known[kind][name] = value,
            }
        }
    }
    assert_eq!(listed, known);
}

#[test]
fn the_reference_names_every_fault_measure_and_invariant() {
    let page = read("docs/reference/chaos.md");
    let faults = ROWS.iter().map(|row| row.name);
    let measures = BUDGETS.iter().map(|budget| budget.name);
    let names = faults.chain(measures).chain(Invariant::ALL.iter().map(|one| one.name()));
    let missing: Vec<_> = names.filter(|name| !page.contains(&format!("`{name}`"))).collect();
    assert!(missing.is_empty(), "{missing:?}");
}
