//! What a scenario can say of a workload. Each default is written once, here.

use anchorhold_model::FEATURE_MAP_BYTES_MAX;
use anchorhold_proto::limits::{ACCOUNT_SHARDS_MAX, NEIGHBOURS_MAX, PAGE_SIZE_MAX};
use serde::{Deserialize, Serialize};

use crate::report::grouped;

/// Clients of a workload, at most; and as many weak readers.
pub const CLIENTS_MAX: u32 = 1_000;
/// Keys, or anchors that are created before the run, at most.
const ANCHORS_MAX: u32 = 100_000;
/// The longest time to live or clock offset: 30 days.
const TIME_MS_MAX: u64 = 30 * 86_400_000;
/// The staleness that the API allows, at most.
const STALENESS_MS_MAX: u64 = anchorhold_proto::limits::STALENESS_MAX.as_secs() * 1_000;

/// One workload of a scenario: `{ kind = "register", clients = 8, rate = 400 }`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
pub enum WorkloadConfig {
    /// Reads, writes and compare-and-set of few anchors.
    Register(RegisterConfig),
    /// Write-once anchors, some of which are deleted.
    Set(SetConfig),
    /// The nearest anchors, while anchors come and go.
    Nearest(NearestConfig),
    /// Anchors that expire.
    Expiry(ExpiryConfig),
    /// Sessions that read any replica.
    Session(SessionConfig),
    /// Lists by page, while anchors come and go.
    List(ListConfig),
    /// Writes, and watchers that mirror them.
    Watch(WatchConfig),
    /// The users of an AR app: maps, notes, watches, hosting and resolving.
    App(AppConfig),
}

macro_rules! configs {
    ($($(#[$doc:meta])+ $name:ident { $($(#[$field_doc:meta])+ $field:ident: $type:ty = $default:expr;)* })+) => {
        $(
            $(#[$doc])+
            #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
            #[serde(default, deny_unknown_fields)]
            pub struct $name {
                /// Clients, each with one operation at a time.
                pub clients: u32,
                /// Operations per second of all clients together, at most. 0 sets no bound.
                pub rate: f64,
                /// How long one operation may take, the SDK's retries included, in milliseconds.
                pub deadline_ms: u64,
                /// Shards to lay the workload's account out over.
                pub shards: u32,
                $($(#[$field_doc])+ pub $field: $type,)*
            }

            impl Default for $name {
                fn default() -> Self {
                    Self { clients: 4, rate: 100.0, deadline_ms: 10_000, shards: 4, $($field: $default),* }
                }
            }
        )+
    };
}

configs! {
    /// Reads, writes and compare-and-set of few anchors.
    RegisterConfig {
        /// Anchors that all clients share.
        keys: u32 = 64;
        /// Share of operations that read, in [0, 1).
        read_share: f64 = 0.45;
        /// Share of operations that write only if the anchor is as the client saw it last.
        compare_and_set_share: f64 = 0.2;
        /// More clients, which only read: at BOUNDED_STALENESS, and now and then at LOCAL, each read
        /// at one node.
        weak_readers: u32 = 2;
        /// The bound that BOUNDED_STALENESS reads ask for, in milliseconds.
        staleness_max_ms: u64 = 1_000;
    }

    /// Write-once anchors, some of which are deleted.
    SetConfig {
        /// Anchors that one request creates, [1, 1,000].
        batch: u32 = 1;
        /// Share of operations that delete an anchor, in [0, 1).
        delete_share: f64 = 0.05;
        /// Share of operations that read an anchor back, in [0, 1).
        read_share: f64 = 0.1;
    }

    /// The nearest anchors, while anchors come and go.
    NearestConfig {
        /// Anchors before the first question.
        anchors: u32 = 400;
        /// Anchors that a question asks for.
        k: u32 = 10;
        /// Share of operations that ask, in [0, 1); the others create and delete in turn.
        ask_share: f64 = 0.5;
    }

    /// Anchors that expire.
    ExpiryConfig {
        /// Least time to live, in milliseconds.
        live_ms_min: u64 = 500;
        /// Longest time to live, in milliseconds.
        live_ms_max: u64 = 5_000;
        /// How far the leader's clock may be off the harness's, in milliseconds. Within it an
        /// anchor may be there or not.
        clock_off_ms_max: u64 = 1_000;
    }

    /// Sessions that read any replica.
    SessionConfig {
        /// Anchors that all sessions share.
        keys: u32 = 16;
        /// Share of operations that read, in [0, 1).
        read_share: f64 = 0.7;
    }

    /// Lists by page, while anchors come and go.
    ListConfig {
        /// Anchors before the first list.
        anchors: u32 = 400;
        /// Anchors per page.
        page_size: u32 = 50;
        /// Share of operations that list everything, in [0, 1); the others create and delete.
        list_share: f64 = 0.1;
        /// Share of those that use an expression, an order or a count, in [0, 1). It needs format 8.
        query_share: f64 = 0.0;
    }

    /// Writes, and watchers that mirror them.
    WatchConfig {
        /// Watchers. Of every three, one has a filter and one keeps starting again.
        watchers: u32 = 3;
        /// Further watchers that are stopped for long, and catch up. They need format 10.
        consumers: u32 = 0;
        /// The longest time for which one of those is stopped.
        stop_ms_max: u64 = 120_000;
        /// Anchors that all clients update.
        keys: u32 = 4;
        /// Share of the new anchors that expire within seconds, in [0, 1).
        expire_share: f64 = 0.2;
    }

    /// The users of an AR app: maps, notes, watches, hosting and resolving.
    AppConfig {
        /// Share of operations that store or delete a map, in [0, 1). The others leave notes and look.
        map_share: f64 = 0.04;
        /// Anchors with maps that all users keep. Below it they add maps; then they replace and delete them.
        maps_max: u32 = 40;
        /// Further maps, which are stored before the run and read back after it.
        maps_at_start: u32 = 0;
        /// Bytes of the smallest map, at least 8.
        map_bytes_min: u32 = 50_000;
        /// Bytes of the largest map.
        map_bytes_max: u32 = 1 << 20;
        /// More users, who host an anchor in the rendered scene and resolve it every other second.
        hosts: u32 = 1;
    }
}

impl AppConfig {
    /// Whether a client only stores `maps_at_start`. Users come first, then hosts, then those.
    pub(crate) fn is_loader(&self, client: u32) -> bool {
        self.clients + self.hosts <= client
    }

    fn validate(&self) -> Result<(), String> {
        count("maps_max", self.maps_max, ANCHORS_MAX)?;
        at_most("maps_at_start", self.maps_at_start, ANCHORS_MAX)?;
        at_most("hosts", self.hosts, CLIENTS_MAX)?;
        at_most("map_bytes_max", self.map_bytes_max.into(), FEATURE_MAP_BYTES_MAX as u64)?;
        if !(8..=self.map_bytes_max).contains(&self.map_bytes_min) {
            return Err("map_bytes_min must be in [8, map_bytes_max]".to_owned());
        }
        in_unit(&[("map_share", self.map_share)])
    }
}

/// What every workload has.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Common {
    pub(super) clients: u32,
    pub(super) rate: f64,
    pub(super) deadline_ms: u64,
    pub(super) shards: u32,
}

macro_rules! common {
    ($config:expr, $($kind:ident)+) => {
        match $config {
            $(WorkloadConfig::$kind(c) => Common {
                clients: c.clients,
                rate: c.rate,
                deadline_ms: c.deadline_ms,
                shards: c.shards,
            },)+
        }
    };
}

impl WorkloadConfig {
    pub(super) fn common(&self) -> Common {
        common!(self, Register Set Nearest Expiry Session List Watch App)
    }

    /// The kind, as scenarios write it.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Register(_) => "register",
            Self::Set(_) => "set",
            Self::Nearest(_) => "nearest",
            Self::Expiry(_) => "expiry",
            Self::Session(_) => "session",
            Self::List(_) => "list",
            Self::Watch(_) => "watch",
            Self::App(_) => "app",
        }
    }

    /// Says what cannot be run, in words for the scenario's author.
    ///
    /// # Errors
    /// The first problem.
    pub fn validate(&self) -> Result<(), String> {
        let Common { clients, rate, deadline_ms, shards } = self.common();
        count("clients", clients, CLIENTS_MAX)?;
        count("shards", shards, ACCOUNT_SHARDS_MAX)?;
        if !rate.is_finite() || rate < 0.0 {
            return Err("rate must be 0 or more".to_owned());
        }
        if rate != 0.0 && !(1e-3..=1e7).contains(&rate) {
            return Err("rate must be in [0.001, 10,000,000], or 0 for no bound".to_owned());
        }
        if deadline_ms == 0 || 600_000 < deadline_ms {
            return Err("deadline_ms must be in [1, 600,000]".to_owned());
        }
        match self {
            Self::Register(c) => {
                count("keys", c.keys, ANCHORS_MAX)?;
                at_most("weak_readers", c.weak_readers, CLIENTS_MAX)?;
                at_most("staleness_max_ms", c.staleness_max_ms, STALENESS_MS_MAX)?;
                let sum = c.read_share + c.compare_and_set_share;
                in_unit(&[
                    ("read_share", c.read_share),
                    ("compare_and_set_share", c.compare_and_set_share),
                    ("read_share + compare_and_set_share", sum),
                ])
            }
            Self::Set(c) => {
                if !(1..=1_000).contains(&c.batch) {
                    return Err("batch must be in [1, 1,000]".to_owned());
                }
                let sum = c.delete_share + c.read_share;
                in_unit(&[
                    ("delete_share", c.delete_share),
                    ("read_share", c.read_share),
                    ("delete_share + read_share", sum),
                ])
            }
            Self::Nearest(c) => {
                count("k", c.k, NEIGHBOURS_MAX)?;
                at_most("anchors", c.anchors, ANCHORS_MAX)?;
                in_unit(&[("ask_share", c.ask_share)])
            }
            Self::Expiry(c) if c.live_ms_max < c.live_ms_min || c.live_ms_min == 0 => {
                Err("live_ms_min must be in [1, live_ms_max]".to_owned())
            }
            Self::Expiry(c) => {
                at_most("live_ms_max", c.live_ms_max, TIME_MS_MAX)?;
                at_most("clock_off_ms_max", c.clock_off_ms_max, TIME_MS_MAX)
            }
            Self::Session(c) => {
                count("keys", c.keys, ANCHORS_MAX)?;
                in_unit(&[("read_share", c.read_share)])
            }
            Self::List(c) => {
                count("page_size", c.page_size, PAGE_SIZE_MAX)?;
                at_most("anchors", c.anchors, ANCHORS_MAX)?;
                in_unit(&[("list_share", c.list_share), ("query_share", c.query_share)])
            }
            Self::Watch(c) => {
                count("watchers", c.watchers, CLIENTS_MAX)?;
                at_most("consumers", c.consumers, CLIENTS_MAX)?;
                at_most("stop_ms_max", c.stop_ms_max, TIME_MS_MAX)?;
                count("keys", c.keys, ANCHORS_MAX)?;
                in_unit(&[("expire_share", c.expire_share)])
            }
            Self::App(c) => c.validate(),
        }
    }
}

/// Refuses 0, and a setting above its bound.
pub(crate) fn count(name: &str, value: u32, max: u32) -> Result<(), String> {
    if value == 0 { Err(format!("{name} must be at least 1")) } else { at_most(name, value, max) }
}

/// Refuses a setting above its bound, with both numbers.
pub(crate) fn at_most<N: Into<u64>>(name: &str, value: N, max: N) -> Result<(), String> {
    let (value, max) = (value.into(), max.into());
    if max < value {
        return Err(format!("{name} is {}; it must be at most {}", grouped(value), grouped(max)));
    }
    Ok(())
}

fn in_unit(shares: &[(&str, f64)]) -> Result<(), String> {
    match shares.iter().find(|(_, share)| !(0.0..1.0).contains(share)) {
        Some((name, share)) => {
            Err(format!("{name} is {share}, not in [0, 1): something must write"))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<WorkloadConfig, serde_json::Error> {
        serde_json::from_str(text)
    }

    #[test]
    fn a_workload_is_named_by_its_kind_and_filled_up_with_defaults() {
        let config = parse(r#"{"kind": "register", "keys": 3}"#).unwrap();
        let expected = RegisterConfig { keys: 3, ..RegisterConfig::default() };
        assert_eq!(config, WorkloadConfig::Register(expected));
        assert_eq!(config.kind(), "register");
        assert_eq!(config.validate(), Ok(()));
    }

    #[test]
    fn a_field_that_no_workload_has_is_refused() {
        assert!(parse(r#"{"kind": "register", "key": 3}"#).is_err());
        assert!(parse(r#"{"kind": "regster"}"#).is_err());
    }

    #[test]
    fn every_whole_number_of_every_workload_has_a_bound() {
        for kind in ["register", "set", "nearest", "expiry", "session", "list", "watch", "app"] {
            let usual = parse(&format!(r#"{{"kind": "{kind}"}}"#)).unwrap();
            let usual = serde_json::to_value(usual).unwrap();
            for (name, _) in usual.as_object().unwrap().iter().filter(|(_, it)| it.is_u64()) {
                let huge = parse(&format!(r#"{{"kind": "{kind}", "{name}": {}}}"#, u32::MAX));
                let problem = huge.unwrap().validate().unwrap_err();
                assert!(problem.starts_with(name), "{kind}: {problem}");
            }
        }
        assert!(parse(r#"{"kind": "set", "rate": 1e-300}"#).unwrap().validate().is_err());
    }

    #[test]
    fn values_that_cannot_be_run_are_refused_in_words() {
        for (text, problem) in [
            (r#"{"kind": "set", "clients": 0}"#, "clients must be at least 1"),
            (
                r#"{"kind": "list", "list_share": 1.5}"#,
                "list_share is 1.5, not in [0, 1): something must write",
            ),
            (r#"{"kind": "session", "rate": -1}"#, "rate must be 0 or more"),
            (
                r#"{"kind": "expiry", "live_ms_min": 9000}"#,
                "live_ms_min must be in [1, live_ms_max]",
            ),
        ] {
            assert_eq!(parse(text).unwrap().validate(), Err(problem.to_owned()), "{text}");
        }
    }
}
