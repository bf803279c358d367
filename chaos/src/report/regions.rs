//! The report's part on regions, and its tables for the terminal and the page.

use std::collections::BTreeMap;

use anchorhold_client::escape_controls;
use serde::{Deserialize, Serialize};

use super::text::{counted, duration, grouped, moment};
use super::{Second, Spread};
use crate::judge::BUDGETS;

/// What a run on several regions showed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RegionReport {
    /// The regions, in the topology's order.
    pub regions: Vec<String>,
    /// The region of each zone.
    pub zones: BTreeMap<String, String>,
    /// For each phase, the shards that each of `regions` led at its end.
    pub leaders: Vec<(String, Vec<u32>)>,
    /// Each failover.
    pub failovers: Vec<FailoverResult>,
    /// Each switchover that was waited for.
    pub switchovers: Vec<SwitchoverResult>,
    /// The measures of regions that have a value, by their names in [`BUDGETS`].
    pub figures: Vec<(String, Spread)>,
}

/// One failover: what it was allowed to lose, and what it lost.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FailoverResult {
    /// The cluster epoch that it began.
    pub epoch: u32,
    /// The region that was lost.
    pub region: String,
    /// The region that took over.
    pub served_by: String,
    /// When it was first applied, in nanoseconds since the run's start.
    pub asked_ns: u64,
    /// Shards that it took over.
    pub shards: u32,
    /// Calls with `apply` that it took.
    pub attempts: u32,
    /// The node that was killed while it ran the failover.
    pub killed: Option<String>,
    /// From the first `apply` until every shard had taken a write; `None` if one never did.
    pub writable_ms: Option<f64>,
    /// The earliest last sync time of an account, in milliseconds since 1970.
    pub last_sync_unix_ms: Option<u64>,
    /// Writes that the lost region acknowledged after their account's last sync time.
    pub promised_writes: u64,
    /// From the earliest last sync time until the last of them.
    pub promised_ms: f64,
    /// Creates and deletes among them that were lost. Updates are not counted.
    pub lost_writes: u64,
    /// From the first lost write until the lost region's last acknowledgement.
    pub lost_ms: f64,
    /// Lost creates that the salvage export holds; `None` if none was made.
    pub salvaged: Option<u64>,
}

/// One switchover.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SwitchoverResult {
    /// The region whose accounts moved.
    pub region: String,
    /// The region that served them afterwards.
    pub to: String,
    /// When it was asked for, in nanoseconds since the run's start.
    pub asked_ns: u64,
    /// Until all shards were served there.
    pub took_ms: f64,
    /// Whether no fault was on meanwhile.
    pub is_undisturbed: bool,
    /// The longest time in which a write waited for one shard.
    pub pause_ms: Option<f64>,
    /// Writes and linearizable reads for which the SDK returned an error.
    pub errors: u64,
    /// Snapshots that nodes received meanwhile.
    pub snapshots: u64,
}

/// Text in rows and columns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    /// What it shows.
    pub title: &'static str,
    /// The header, then the rows.
    pub rows: Vec<Vec<String>>,
}

impl RegionReport {
    /// The shards that a region led in a second.
    pub fn leaders_in(&self, region: &str, second: &Second) -> u32 {
        let is_inside = |zone: &String| self.zones.get(zone).is_some_and(|of| of == region);
        second.leaders.iter().filter(|(zone, _)| is_inside(zone)).map(|(_, led)| led).sum()
    }

    /// Everything for people. A table without rows is left out.
    pub fn tables(&self) -> Vec<Table> {
        let regions = self.regions.iter().map(String::as_str);
        let leaders = self.leaders.iter().map(|(phase, led)| {
            [phase.clone()].into_iter().chain(led.iter().map(u32::to_string)).collect()
        });
        let failover = ["failover", "at", "shards", "calls", "writable after"];
        let loss = ["promised loss, at most", "true loss", "salvaged"];
        let switchover = ["switchover", "at", "took", "longest pause", "SDK errors", "snapshots"];
        let tables = [
            table("Leaders by region", ["at the end of"].into_iter().chain(regions), leaders),
            table(
                "Failovers",
                failover.into_iter().chain(loss),
                self.failovers.iter().map(FailoverResult::row),
            ),
            table("Switchovers", switchover, self.switchovers.iter().map(SwitchoverResult::row)),
            table("Figures", ["measure", "count", "median", "largest"], self.figure_rows()),
        ];
        tables.into_iter().filter(|table| 1 < table.rows.len()).collect()
    }

    fn figure_rows(&self) -> Vec<Vec<String>> {
        let row = |text: &str, spread: &Spread, unit: &dyn Fn(f64) -> String| {
            vec![text.to_owned(), spread.count.to_string(), unit(spread.p50), unit(spread.max)]
        };
        let times = self.figures.iter().map(|(name, spread)| {
            let budget = BUDGETS.iter().find(|budget| budget.name == name);
            row(budget.map_or(name, |budget| budget.text), spread, &duration)
        });
        let calm = self.switchovers.iter().filter(|one| one.is_undisturbed);
        let errors = Spread::of(calm.map(|one| one.errors as f64).collect()).map(|spread| {
            row("SDK errors in a switchover without faults", &spread, &|count| count.to_string())
        });
        times.chain(errors).collect()
    }
}

fn table<'a>(
    title: &'static str,
    header: impl IntoIterator<Item = &'a str>,
    rows: impl IntoIterator<Item = Vec<String>>,
) -> Table {
    let header = header.into_iter().map(str::to_owned).collect();
    Table { title, rows: [header].into_iter().chain(rows).collect() }
}

fn or_dash(text: Option<String>) -> String {
    text.unwrap_or_else(|| "–".to_owned())
}

impl FailoverResult {
    fn row(&self) -> Vec<String> {
        let loss = |writes, ms| format!("{} in {}", counted(writes, "write"), duration(ms));
        let killed = self.killed.as_ref().map(|node| format!(" ({node} killed)"));
        vec![
            format!("{}: {} to {}", self.epoch, self.region, self.served_by),
            moment(self.asked_ns),
            self.shards.to_string(),
            format!("{}{}", self.attempts, killed.unwrap_or_default()),
            or_dash(self.writable_ms.map(duration)),
            loss(self.promised_writes, self.promised_ms),
            loss(self.lost_writes, self.lost_ms),
            or_dash(self.salvaged.map(grouped)),
        ]
    }
}

impl SwitchoverResult {
    fn row(&self) -> Vec<String> {
        let fault = if self.is_undisturbed { "" } else { ", under a fault" };
        vec![
            format!("{} to {}{fault}", self.region, self.to),
            moment(self.asked_ns),
            duration(self.took_ms),
            or_dash(self.pause_ms.map(duration)),
            grouped(self.errors),
            grouped(self.snapshots),
        ]
    }
}

impl Table {
    /// The title, then the rows in aligned columns.
    pub fn text(&self) -> String {
        let width = |column: usize| {
            let cells = self.rows.iter().filter_map(|row| row.get(column));
            cells.map(|cell| cell.chars().count()).max().unwrap_or_default()
        };
        let line = |row: &Vec<String>| {
            let cells = row.iter().enumerate();
            let cells = cells
                .map(|(column, cell)| format!("{:1$}  ", escape_controls(cell), width(column)));
            format!("\n  {}", cells.collect::<String>().trim_end())
        };
        format!("{}{}", self.title, self.rows.iter().map(line).collect::<String>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaders_are_summed_by_region_and_empty_tables_are_left_out() {
        let zones = [("a", "north"), ("b", "north"), ("d", "south")];
        let report = RegionReport {
            regions: vec!["north".to_owned(), "south".to_owned()],
            zones: zones.map(|(zone, region)| (zone.to_owned(), region.to_owned())).into(),
            leaders: vec![("warm".to_owned(), vec![12, 0])],
            ..RegionReport::default()
        };
        let leaders = [("a", 2), ("b", 3), ("d", 7)].map(|(zone, led)| (zone.to_owned(), led));
        let second = Second { leaders: leaders.into(), ..Second::default() };
        assert_eq!(report.leaders_in("north", &second), 5);
        let text: Vec<String> = report.tables().iter().map(Table::text).collect();
        let expected =
            "Leaders by region\n  at the end of  north  south\n  warm           12     0";
        assert_eq!(text, [expected]);
    }
}
