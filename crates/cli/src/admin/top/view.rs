//! Adds the nodes' recent calls up by account and by shard.

use std::collections::BTreeMap;
use std::time::Duration;

use anchorhold_client::admin_v1::{CallCounts, GetCallStatsResponse, Node};
use anchorhold_commands::context::output;
use anchorhold_model::{NodeId, ShardId};
use serde::Serialize;

/// What `top` shows. Accounts and shards are ordered by their rate, the busiest first.
#[derive(Serialize)]
pub(super) struct TopView {
    total: Figures,
    nodes: Vec<NodeRow>,
    accounts: Vec<AccountRow>,
    shards: Vec<ShardRow>,
    subjects: Vec<SubjectRow>,
    methods: Vec<MethodRow>,
}

#[derive(Serialize)]
struct NodeRow {
    node_id: u64,
    region: String,
    zone: String,
    /// Why its calls are missing.
    error: Option<String>,
    open_calls: Option<u64>,
    limit: Option<u64>,
    #[serde(flatten)]
    figures: Option<Figures>,
}

#[derive(Serialize)]
struct AccountRow {
    number: u32,
    name: String,
    #[serde(flatten)]
    figures: Figures,
}

#[derive(Serialize)]
struct SubjectRow {
    account: u32,
    subject: String,
    #[serde(flatten)]
    figures: Figures,
}

#[derive(Serialize)]
struct MethodRow {
    method: String,
    #[serde(flatten)]
    figures: Figures,
}

#[derive(Serialize)]
struct ShardRow {
    shard_id: u64,
    #[serde(flatten)]
    figures: Figures,
}

#[derive(Clone, Copy, Serialize)]
struct Figures {
    calls_per_second: f64,
    errors_per_second: f64,
    /// The errors that are OVERLOADED.
    overloaded_per_second: f64,
    p50_ms: Option<f64>,
    p99_ms: Option<f64>,
}

/// Calls per second. Each node has its own window, so counts are divided before they are added.
#[derive(Default)]
struct Rates {
    calls: f64,
    errors: f64,
    overloaded: f64,
    /// By the upper bound of their latency, in microseconds.
    latencies: BTreeMap<u32, f64>,
}

impl TopView {
    pub(super) fn of(answers: Vec<(&Node, Result<GetCallStatsResponse, String>)>) -> Self {
        let (mut total, mut nodes) = (Rates::default(), Vec::new());
        let mut accounts = BTreeMap::<u32, (String, Rates)>::new();
        let mut shards = BTreeMap::<u64, Rates>::new();
        let mut subjects = BTreeMap::<(u32, String), Rates>::new();
        let mut methods = BTreeMap::<String, Rates>::new();
        for (node, answer) in answers {
            nodes.push(NodeRow::of(node, &answer));
            let Ok(stats) = &answer else { continue };
            total.add(stats, stats.total.as_ref());
            for row in &stats.accounts {
                let (name, rates) = accounts.entry(row.account).or_default();
                if name.is_empty() {
                    name.clone_from(&row.name);
                }
                rates.add(stats, row.counts.as_ref());
            }
            for row in &stats.subjects {
                let rates = subjects.entry((row.account, row.subject.clone())).or_default();
                rates.add(stats, row.counts.as_ref());
            }
            for row in &stats.methods {
                methods.entry(row.method.clone()).or_default().add(stats, row.counts.as_ref());
            }
            for row in &stats.shards {
                shards.entry(row.shard_id).or_default().add(stats, row.counts.as_ref());
            }
        }
        let mut accounts: Vec<_> = accounts.into_iter().collect();
        accounts.sort_by(|(_, (_, one)), (_, (_, other))| other.calls.total_cmp(&one.calls));
        let account = |(number, (name, rates)): (u32, (String, Rates))| AccountRow {
            number,
            name,
            figures: rates.figures(),
        };
        let subject = |((account, subject), figures)| SubjectRow { account, subject, figures };
        Self {
            total: total.figures(),
            nodes,
            accounts: accounts.into_iter().map(account).collect(),
            shards: busiest(shards)
                .map(|(shard_id, figures)| ShardRow { shard_id, figures })
                .collect(),
            subjects: busiest(subjects).map(subject).collect(),
            methods: busiest(methods)
                .map(|(method, figures)| MethodRow { method, figures })
                .collect(),
        }
    }

    pub(super) fn is_unanswered(&self) -> bool {
        self.nodes.iter().all(|node| node.error.is_some())
    }

    /// The tables, with at most `rows` of each kind but nodes.
    pub(super) fn text(&self, rows: usize) -> String {
        let header = |kind| [kind, "CALLS/S", "ERRORS/S", "OVERLOADED/S", "P50 MS", "P99 MS"];
        let nodes = self.nodes.iter().map(|node| {
            cells(format!("{} {}/{}", NodeId(node.node_id), node.region, node.zone), node.figures)
        });
        let nodes = nodes.chain([cells("all".to_owned(), Some(self.total))]);
        let accounts = self.accounts.iter().take(rows).map(|row| {
            let name = if row.name.is_empty() { row.number.to_string() } else { row.name.clone() };
            cells(name, Some(row.figures))
        });
        let shards = self.shards.iter().take(rows);
        let shards = shards.map(|row| cells(ShardId(row.shard_id).to_string(), Some(row.figures)));
        let mut parts = vec![output::table(header("NODE"), nodes)];
        if !self.accounts.is_empty() {
            parts.push(output::table(header("ACCOUNT"), accounts));
        }
        if !self.subjects.is_empty() {
            let subjects = self.subjects.iter().take(rows).map(|row| {
                let account =
                    self.accounts.iter().find(|it| it.number == row.account && !it.name.is_empty());
                let account = account.map_or(row.account.to_string(), |it| it.name.clone());
                cells(format!("{account}/{}", row.subject), Some(row.figures))
            });
            parts.push(output::table(header("SUBJECT"), subjects));
        }
        if !self.methods.is_empty() {
            let methods = self.methods.iter().take(rows);
            let methods = methods.map(|row| cells(row.method.clone(), Some(row.figures)));
            parts.push(output::table(header("METHOD"), methods));
        }
        if !self.shards.is_empty() {
            parts.push(output::table(header("SHARD"), shards));
        }
        parts.extend(self.nodes.iter().filter_map(|node| {
            let name = format!("{} is missing:", NodeId(node.node_id));
            Some(output::facts(&[(&name, node.error.clone()?)]))
        }));
        parts.join("\n\n")
    }
}

fn busiest<Key>(rows: BTreeMap<Key, Rates>) -> impl Iterator<Item = (Key, Figures)> {
    let mut rows: Vec<_> = rows.into_iter().collect();
    rows.sort_by(|(_, one), (_, other)| other.calls.total_cmp(&one.calls));
    rows.into_iter().map(|(key, rates)| (key, rates.figures()))
}

fn cells(name: String, figures: Option<Figures>) -> [String; 6] {
    let cell = |value: fn(Figures) -> Option<f64>| match figures.and_then(value) {
        None => "-".to_owned(),
        Some(value) if value == 0.0 || 10.0 <= value => format!("{value:.0}"),
        Some(value) => format!("{value:.1}"),
    };
    [
        name,
        cell(|it| Some(it.calls_per_second)),
        cell(|it| Some(it.errors_per_second)),
        cell(|it| Some(it.overloaded_per_second)),
        cell(|it| it.p50_ms),
        cell(|it| it.p99_ms),
    ]
}

impl NodeRow {
    fn of(node: &Node, answer: &Result<GetCallStatsResponse, String>) -> Self {
        let stats = answer.as_ref().ok();
        Self {
            node_id: node.node_id,
            region: node.region.clone(),
            zone: node.zone.clone(),
            error: answer.as_ref().err().cloned(),
            open_calls: stats.map(|stats| stats.open_calls),
            limit: stats.map(|stats| stats.limit),
            figures: stats.map(|stats| {
                let mut rates = Rates::default();
                rates.add(stats, stats.total.as_ref());
                rates.figures()
            }),
        }
    }
}

impl Rates {
    fn add(&mut self, stats: &GetCallStatsResponse, counts: Option<&CallCounts>) {
        let Some(counts) = counts else { return };
        let window = stats.window.and_then(|window| Duration::try_from(window).ok());
        // A node that has just started has seen too little for a rate.
        let seconds = window.unwrap_or_default().as_secs_f64().max(1.0);
        self.calls += counts.calls as f64 / seconds;
        self.errors += counts.errors as f64 / seconds;
        self.overloaded += counts.overloaded as f64 / seconds;
        let buckets = stats.latency_bounds_us.iter().zip(&counts.latency_counts);
        for (bound, count) in buckets.filter(|(_, count)| **count != 0) {
            *self.latencies.entry(*bound).or_default() += f64::from(*count) / seconds;
        }
    }

    /// The least bound that this share of the calls has met.
    fn percentile_ms(&self, share: f64) -> Option<f64> {
        let (wanted, mut seen) = (share * self.latencies.values().sum::<f64>(), 0.0);
        let (bound_us, _) = self.latencies.iter().find(|(_, rate)| {
            seen += **rate;
            wanted <= seen
        })?;
        Some(f64::from(*bound_us) / 1_000.0)
    }

    fn figures(&self) -> Figures {
        let rounded = |rate: f64| (rate * 100.0).round() / 100.0;
        Figures {
            calls_per_second: rounded(self.calls),
            errors_per_second: rounded(self.errors),
            overloaded_per_second: rounded(self.overloaded),
            p50_ms: self.percentile_ms(0.5),
            p99_ms: self.percentile_ms(0.99),
        }
    }
}

#[cfg(test)]
mod tests {
    use anchorhold_client::admin_v1::{AccountCalls, ShardCalls};

    use super::*;

    /// A node at which one account has made calls of up to 1 ms and of up to 50 ms, to one shard.
    fn stats(window_s: i64, account: u32, [fast, slow]: [u32; 2]) -> GetCallStatsResponse {
        let (calls, latency_counts) = ((fast + slow).into(), vec![fast, slow]);
        let counts = Some(CallCounts { calls, errors: 10, overloaded: 0, latency_counts });
        let name = format!("app-{account}");
        GetCallStatsResponse {
            window: Some(prost_types::Duration { seconds: window_s, nanos: 0 }),
            latency_bounds_us: vec![1_000, 50_000],
            total: counts.clone(),
            accounts: vec![AccountCalls { account, name, counts: counts.clone() }],
            shards: vec![ShardCalls { shard_id: ShardId::new(1, 4).0, counts }],
            ..GetCallStatsResponse::default()
        }
    }

    #[test]
    fn rates_are_added_over_the_nodes_and_a_silent_one_is_named() {
        let node = |counter| Node {
            node_id: NodeId::new(1, counter).0,
            region: "r".to_owned(),
            zone: "z".to_owned(),
            ..Node::default()
        };
        let nodes = [1, 2, 3, 4].map(node);
        let answers = [
            Ok(stats(10, 1, [20, 0])),
            Ok(stats(5, 2, [400, 0])),
            Ok(stats(10, 2, [0, 500])),
            Err("no\nanswer".to_owned()),
        ];
        let view = TopView::of(nodes.iter().zip(answers).collect());
        let text = view.text(1);
        let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
        let rows = text.lines().filter(|line| !line.is_empty() && !line.contains("CALLS/S"));
        let expected = [
            "n1 r/z 2.0 1.0 0 1.0 1.0",
            "n2 r/z 80 2.0 0 1.0 1.0",
            "n3 r/z 50 1.0 0 50 50",
            "n4 r/z - - - - -",
            "all 132 4.0 0 1.0 50",
            "app-2 130 3.0 0 1.0 50",
            "s4 132 4.0 0 1.0 50",
            r"n4 is missing: no\nanswer",
        ];
        assert_eq!(rows.map(words).collect::<Vec<_>>(), expected, "{text}");
        assert!(!view.is_unanswered());
    }
}
