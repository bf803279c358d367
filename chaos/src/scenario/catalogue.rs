//! The fault catalogue: every fault there is, what it can be told, and what it takes.

use std::collections::BTreeMap;

/// A row of the catalogue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// SIGKILL; healed by a start.
    Kill,
    /// Links fall silent, then SIGKILL, and what was not synced is gone; healed by a start.
    PowerLoss,
    /// SIGSTOP; healed by SIGCONT.
    Pause,
    /// SIGSTOP and SIGCONT in turn: the node has a share of its processor time.
    Starve,
    /// Told to stop, as an operator does; healed by a start.
    Stop,
    /// Stopped and started one after the other, each when the one before is ready.
    Roll,
    /// Killed, its disk emptied, started again as nobody.
    Wipe,
    /// A copy of its directory is started beside it, and again once it is killed; healed by a start.
    Copy,
    /// Killed, some bits of a file flipped, started again.
    BitFlip,
    /// Killed, the end of a file cut off, started again.
    TornTail,
    /// Silence to and from everybody.
    Isolate,
    /// Silence from everybody.
    OneWayIn,
    /// Silence to everybody.
    OneWayOut,
    /// Two halves of the nodes do not hear each other; clients hear both.
    Halves,
    /// The same, but one node hears both halves.
    Bridge,
    /// Each node hears only its two neighbours.
    Ring,
    /// Isolated, and not, and isolated again.
    Flap,
    /// Clients cannot reach it; other nodes can.
    ClientsOnly,
    /// Other nodes cannot reach it; clients can.
    PeersOnly,
    /// Connections to it are refused; open ones stay.
    Refuse,
    /// Its connections are reset, over and over.
    Reset,
    /// Its links have a delay, jitter or little bandwidth.
    Slow,
    /// Its links lose packets.
    Lossy,
    /// Large packets between it and the other nodes vanish.
    DropLarge,
    /// Large packets from the other nodes vanish.
    DropLargeIn,
    /// Large packets to the other nodes vanish.
    DropLargeOut,
    /// All connections between the targets and the other nodes share one bandwidth limit.
    Narrow,
    /// Its open connections to other nodes fall silent; new ones work.
    DeadConnections,
    /// Its wall clock jumps.
    ClockJump,
    /// Its clocks run fast.
    ClockDrift,
    /// Its disk is full.
    DiskFull,
    /// Writes to its disk fail.
    DiskWriteError,
    /// Syncs of its disk fail.
    DiskSyncError,
    /// Its disk takes its time.
    DiskStall,
    /// It ends itself where its code reaches a failpoint; healed by a start.
    CrashAt,
}

/// What a scenario says of a fault, defaults filled in. Which of them count is the kind's business.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct FaultSettings {
    /// Delay of each direction, in milliseconds.
    pub delay_ms: f64,
    /// Jitter of each direction, in milliseconds.
    pub jitter_ms: f64,
    /// Bandwidth of each direction in bytes a second; 0 sets no bound, or 10 Mbit/s for `narrow`.
    pub bytes_per_second: f64,
    /// Share of packets lost, in [0, 1].
    pub loss: f64,
    /// Time of one turn of what goes in turns, in milliseconds.
    pub period_ms: f64,
    /// Share of processor time that is left, in (0, 1).
    pub share: f64,
    /// Time in which the stops of a starved node grow to their full length, in milliseconds.
    pub ramp_ms: f64,
    /// How far the clock jumps, in milliseconds, either way.
    pub by_ms: f64,
    /// How much faster clocks run, 0.01 is one percent.
    pub rate: f64,
    /// How much longer each disk call takes, in milliseconds.
    pub stall_ms: f64,
    /// Bits flipped, or bytes cut off.
    pub count: f64,
    /// Which file is damaged.
    pub file: DamagedFile,
    /// The failpoint at which the node ends.
    pub point: &'static str,
}

/// Which file of a node is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DamagedFile {
    /// A segment of the log.
    Log,
    /// A snapshot.
    Snapshot,
    /// A file of the state engine.
    State,
}

/// The one place where these are written down.
impl Default for FaultSettings {
    fn default() -> Self {
        Self {
            delay_ms: 40.0,
            jitter_ms: 10.0,
            bytes_per_second: 0.0,
            loss: 0.05,
            period_ms: 1_000.0,
            share: 0.1,
            ramp_ms: 0.0,
            by_ms: 60_000.0,
            rate: 0.05,
            stall_ms: 1_000.0,
            count: 3.0,
            file: DamagedFile::Log,
            point: "apply.committed",
        }
    }
}

/// What a row needs and takes.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// The fault.
    pub kind: FaultKind,
    /// As scenarios write it.
    pub name: &'static str,
    /// What it does, for people.
    pub text: &'static str,
    /// Settings that it takes beside target and times.
    pub settings: &'static [&'static str],
    /// Whether the node must be one that can be broken on command.
    pub needs_hooks: bool,
}

macro_rules! rows {
    ($($kind:ident $name:literal [$($setting:literal)*] $hooks:literal $text:literal;)+) => {
        /// All rows, in the order in which they are shown.
        pub const ROWS: &[Row] = &[$(Row {
            kind: FaultKind::$kind,
            name: $name,
            text: $text,
            settings: &[$($setting),*],
            needs_hooks: $hooks,
        }),+];

        impl FaultKind {
            /// Its row.
            pub fn row(self) -> &'static Row {
                // As many rows as variants, in their order: a test compares.
                &ROWS[self as usize]
            }
        }
    };
}

rows! {
    Kill "kill" [] false "The node is killed with SIGKILL, and later restarted.";
    PowerLoss "power_loss" [] true "The node's links go silent, it is killed, and its unsynced writes are lost. It is later restarted.";
    Pause "pause" [] false "The node is frozen with SIGSTOP, and later resumed with SIGCONT.";
    Starve "starve" ["share" "period_ms" "ramp_ms"] false "The node is repeatedly frozen and resumed, so that it gets only a share of its CPU time.";
    Stop "stop" [] false "The node is shut down gracefully, and later restarted.";
    Roll "roll" [] false "The nodes are restarted one at a time, each when the previous one is ready.";
    Wipe "wipe" [] false "The node is killed, its data is deleted, and it is restarted with a new node id.";
    Copy "copy" [] false "A copy of the node's data directory is started beside it, and again after the node is killed. It must exit both times. The node is later restarted.";
    BitFlip "bit_flip" ["count" "file"] false "The node is killed, bits in one of its files are flipped, and it is restarted.";
    TornTail "torn_tail" ["count" "file"] false "The node is killed, one of its files is truncated, and it is restarted. The log loses only unsynced data, which needs a dev or chaos build.";
    Isolate "isolate" [] false "The node is partitioned from all other nodes and from clients.";
    OneWayIn "one_way_in" [] false "The node can send, but receives nothing.";
    OneWayOut "one_way_out" [] false "The node can receive, but nothing that it sends arrives.";
    Halves "halves" [] false "The targets are partitioned from the other nodes. Clients reach both sides.";
    Bridge "bridge" [] false "Two groups of nodes are partitioned from each other, but one node reaches both.";
    Ring "ring" [] false "The nodes form a ring, in which each reaches only its neighbors. Three nodes form a line.";
    Flap "flap" ["period_ms"] false "The node is repeatedly isolated and reconnected.";
    ClientsOnly "clients_only" [] false "The node is partitioned from clients, but other nodes still reach it.";
    PeersOnly "peers_only" [] false "The node is partitioned from the other nodes, but clients still reach it.";
    Refuse "refuse" [] false "New connections to the node are refused. Open connections keep working.";
    Reset "reset" ["period_ms"] false "All of the node's connections are reset repeatedly.";
    Slow "slow" ["delay_ms" "jitter_ms" "bytes_per_second"] false "The node's links get a delay, jitter or a bandwidth limit.";
    Lossy "lossy" ["loss"] false "The node's links lose packets, so that its connections wait for retransmissions.";
    DropLarge "drop_large" [] false "Packets of over 1,450 bytes vanish between the targets and the other nodes, as with a wrong MTU.";
    DropLargeIn "drop_large_in" [] false "Packets of over 1,450 bytes vanish on their way from the other nodes to the targets.";
    DropLargeOut "drop_large_out" [] false "Packets of over 1,450 bytes vanish on their way from the targets to the other nodes.";
    Narrow "narrow" ["bytes_per_second"] false "All connections between the targets and the other nodes share one link, of 10 Mbit/s by default.";
    DeadConnections "dead_connections" [] false "The node's open connections to other nodes go silent, as behind a firewall that lost its state. New connections work.";
    ClockJump "clock_jump" ["by_ms"] true "The node's wall clock jumps, and jumps back when the fault ends.";
    ClockDrift "clock_drift" ["rate"] true "The node's wall clock and monotonic clock run fast.";
    DiskFull "disk_full" [] true "The node's disk has no space left for the log.";
    DiskWriteError "disk_write_error" [] true "Writes to the node's log fail. The node must exit.";
    DiskSyncError "disk_sync_error" [] true "Fsyncs of the node's log fail. The node must exit.";
    DiskStall "disk_stall" ["stall_ms"] true "Each of the node's disk writes and fsyncs is delayed.";
    CrashAt "crash_at" ["point"] true "The node crashes when it next reaches the given failpoint, and is later restarted.";
}

impl FaultKind {
    /// Why a node may end by itself while such a fault is on, or soon after; `None` if it may not.
    /// Damage to its files is a reason too: of which nodes is said by the fault's event.
    pub fn ends_node(self) -> Option<&'static str> {
        const REASONS: [(FaultKind, &str); 3] = [
            (FaultKind::DiskWriteError, "writes of its log failed"),
            (FaultKind::DiskSyncError, "syncs of its log failed"),
            (FaultKind::CrashAt, "it was to end at a failpoint"),
        ];
        REASONS.iter().find(|(kind, _)| *kind == self).map(|(_, reason)| *reason)
    }
}

impl Row {
    /// The row of a name.
    pub fn named(name: &str) -> Option<&'static Self> {
        ROWS.iter().find(|row| row.name == name)
    }
}

impl FaultSettings {
    /// Takes a number over by its name.
    ///
    /// # Errors
    /// What is allowed instead.
    pub(super) fn set(&mut self, name: &str, value: f64) -> Result<(), String> {
        let (slot, low, high, unit) = match name {
            "delay_ms" => (&mut self.delay_ms, 0.0, 60_000.0, "milliseconds"),
            "jitter_ms" => (&mut self.jitter_ms, 0.0, 60_000.0, "milliseconds"),
            "bytes_per_second" => (&mut self.bytes_per_second, 0.0, 1e12, "bytes a second"),
            "loss" => (&mut self.loss, 0.0, 1.0, "a share"),
            "period_ms" => (&mut self.period_ms, 10.0, 600_000.0, "milliseconds"),
            "share" => (&mut self.share, 0.01, 0.99, "a share"),
            "ramp_ms" => (&mut self.ramp_ms, 0.0, 600_000.0, "milliseconds"),
            "by_ms" => (&mut self.by_ms, -1e9, 1e9, "milliseconds"),
            "rate" => (&mut self.rate, 0.0, 1.0, "a share"),
            "stall_ms" => (&mut self.stall_ms, 1.0, 600_000.0, "milliseconds"),
            "count" => (&mut self.count, 1.0, 1e6, "bits or bytes"),
            _ => return Err(format!("there is no setting `{name}`")),
        };
        if !(low..=high).contains(&value) {
            return Err(format!("{name} is {value}; it is {unit} from {low} to {high}"));
        }
        *slot = value;
        Ok(())
    }
}

impl DamagedFile {
    /// As scenarios write them.
    pub(super) const NAMES: [(&'static str, Self); 3] =
        [("log", Self::Log), ("snapshot", Self::Snapshot), ("state", Self::State)];

    /// The directory below the node's.
    pub fn directory(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::Snapshot => "snapshots",
            Self::State => "state",
        }
    }
}

/// The rows that were hit, and how often, out of names.
pub fn coverage<'a>(hit: impl Iterator<Item = &'a str>) -> BTreeMap<&'static str, u32> {
    let mut counts: BTreeMap<&'static str, u32> = ROWS.iter().map(|row| (row.name, 0)).collect();
    for name in hit {
        if let Some(row) = Row::named(name) {
            *counts.entry(row.name).or_default() += 1;
        }
    }
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_has_its_own_row() {
        for (index, row) in ROWS.iter().enumerate() {
            assert_eq!(row.kind as usize, index, "{}", row.name);
            assert_eq!(row.kind.row().name, row.name);
        }
        // The last variant: with one more, this no longer compiles into the truth.
        assert_eq!(FaultKind::CrashAt as usize + 1, ROWS.len());
    }

    #[test]
    fn a_setting_out_of_its_range_is_refused_with_the_range() {
        let mut settings = FaultSettings::default();
        settings.set("loss", 0.5).unwrap();
        assert_eq!(
            settings.set("loss", 1.5).unwrap_err(),
            "loss is 1.5; it is a share from 0 to 1"
        );
        for row in ROWS {
            for name in row.settings.iter().filter(|name| !["file", "point"].contains(name)) {
                assert!(!settings.set(name, f64::NAN).unwrap_err().contains("no setting"));
            }
        }
    }

    #[test]
    fn rows_that_were_never_hit_are_counted_as_zero() {
        let counts = coverage(["kill", "kill", "pause"].into_iter());
        assert_eq!((counts["kill"], counts["pause"], counts["ring"]), (2, 1, 0));
        assert_eq!(counts.len(), ROWS.len());
    }
}
