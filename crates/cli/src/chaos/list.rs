//! `anchorhold chaos list`: scenarios, faults and failpoints.

use anchorhold_chaos::scenario::{FAILPOINTS, ROWS, Scenario};
use anchorhold_commands::context::output::{self, Format};
use clap::Args;
use serde::Serialize;

/// Flags of `chaos list`.
#[derive(Args, Debug)]
pub(super) struct ListArgs {
    /// List the faults instead
    #[arg(long)]
    faults: bool,
    /// List the failpoints instead: the places at which `crash_at` crashes a node
    #[arg(long, conflicts_with = "faults")]
    failpoints: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

/// A scenario, a fault or a failpoint.
#[derive(Default, Serialize)]
struct Item {
    name: &'static str,
    about: String,
    needs_chaos_build: bool,
    /// Of a scenario.
    #[serde(skip_serializing_if = "Option::is_none")]
    seconds_min: Option<f64>,
    /// Of a fault.
    #[serde(skip_serializing_if = "Option::is_none")]
    settings: Option<&'static [&'static str]>,
}

/// Lists scenarios, faults or failpoints.
///
/// # Errors
/// If a scenario that comes with this binary is not valid.
pub(super) fn run(args: &ListArgs) -> anyhow::Result<()> {
    if args.faults {
        let items = ROWS.iter().map(|row| Item {
            settings: Some(row.settings),
            ..Item::new(row.name, row.text, row.needs_hooks)
        });
        let header = ["FAULT", "SETTINGS", "NEEDS", "WHAT IT DOES"];
        return print(args.output, header, items.collect(), |item| {
            item.row(item.settings.unwrap_or_default().join(" "))
        });
    }
    if args.failpoints {
        let items = FAILPOINTS.iter().map(|(name, text)| Item::new(name, text, true));
        let header = ["FAILPOINT", "WHAT THE CODE DOES THERE"];
        return print(args.output, header, items.collect(), |item| {
            [item.name.to_owned(), item.about.clone()]
        });
    }
    let items = Scenario::shipped().map(scenario).collect::<anyhow::Result<_>>()?;
    print(args.output, ["SCENARIO", "TAKES", "NEEDS", "WHAT IT SHOWS"], items, |item| {
        item.row(format!("{:.0} s and more", item.seconds_min.unwrap_or_default()))
    })
}

fn scenario(name: &'static str) -> anyhow::Result<Item> {
    let (scenario, _) = Scenario::load(name)?;
    let lasts: f64 = scenario.phases.iter().map(|phase| phase.lasts.as_secs_f64()).sum();
    #[expect(clippy::cast_precision_loss, reason = "rounds are few")]
    let seconds_min = Some(lasts * scenario.rounds as f64);
    Ok(Item { seconds_min, ..Item::new(name, &scenario.about, scenario.needs_hooks()) })
}

fn print<const N: usize>(
    format: Format,
    header: [&str; N],
    items: Vec<Item>,
    row: impl Fn(&Item) -> [String; N],
) -> anyhow::Result<()> {
    output::print(format, &items, || output::table(header, items.iter().map(row)))
}

impl Item {
    fn new(name: &'static str, about: &str, needs_chaos_build: bool) -> Self {
        Self { name, about: about.to_owned(), needs_chaos_build, ..Self::default() }
    }

    fn row(&self, second: String) -> [String; 4] {
        let needs = if self.needs_chaos_build { "a dev build, or --profile chaos" } else { "" };
        [self.name.to_owned(), second, needs.to_owned(), self.about.clone()]
    }
}
