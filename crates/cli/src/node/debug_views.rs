//! What `anchorhold debug` shows, whether it has looked itself or asked a node.

use anchorhold_commands::context::exit::{Exit, Failure};
use anchorhold_commands::context::output::{self, Format, bytes, counted, thousands};
use anchorhold_model::ShardId;
use anchorhold_server::maintenance::inspect::Damage;
use serde::{Deserialize, Serialize};

#[derive(Serialize)]
pub(super) struct GroupView {
    pub(super) shard: u64,
    pub(super) incarnation: u32,
    pub(super) term: Option<u64>,
    pub(super) voted_for: Option<u64>,
    pub(super) purged_index: Option<u64>,
    pub(super) first_index: Option<u64>,
    pub(super) last_index: Option<u64>,
    pub(super) entries: u64,
    pub(super) bytes: u64,
    /// What damage has cost it and its peers have not given back yet.
    pub(super) lost: Option<String>,
}

#[derive(Serialize)]
pub(super) struct EntryView {
    pub(super) index: u64,
    pub(super) term: u64,
    pub(super) kind: String,
    pub(super) commands: u64,
    pub(super) time: Option<String>,
    pub(super) bytes: u64,
}

/// What of a log a verdict speaks of.
#[derive(Clone, Copy, Default, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Checked {
    /// All that a start reads: entries, frames, votes and seals.
    #[default]
    Everything,
    /// What a running node can read again.
    LiveEntries,
}

#[derive(Default, Serialize)]
pub(super) struct LogVerdict {
    pub(super) intact: bool,
    pub(super) checked: Checked,
    pub(super) segments: u64,
    pub(super) disk_bytes: u64,
    pub(super) groups: usize,
    pub(super) entries: u64,
    pub(super) entry_bytes: u64,
    pub(super) damage: Option<Damage>,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct StateVerdict {
    pub(super) intact: bool,
    pub(super) anchors: u64,
    pub(super) operations: u64,
    pub(super) catalog_rows: u64,
    pub(super) bytes: u64,
    pub(super) replicas: Vec<ReplicaView>,
    pub(super) damage: Option<Damage>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct ReplicaView {
    pub(super) shard: u64,
    pub(super) applied_index: Option<u64>,
    pub(super) anchors: u64,
    pub(super) is_installing: bool,
}

#[derive(Serialize)]
pub(super) struct SnapshotView {
    pub(super) file: String,
    pub(super) intact: bool,
    pub(super) shard: Option<u64>,
    pub(super) incarnation: Option<u32>,
    pub(super) index: Option<u64>,
    pub(super) rows: u64,
    pub(super) anchors: Option<u64>,
    pub(super) bytes: u64,
    pub(super) digest: Option<String>,
    pub(super) damage: Option<Damage>,
}

/// The error that ends a command that found damage.
pub(super) fn damaged(damage: &Damage) -> anyhow::Error {
    Failure::new(Exit::Damaged, damage.what.clone(), damage.next.clone()).into()
}

fn shown(number: Option<u64>) -> String {
    number.map_or("-".to_owned(), |number| number.to_string())
}

fn verdict(damage: Option<&Damage>) -> anyhow::Result<()> {
    damage.map_or(Ok(()), |damage| Err(damaged(damage)))
}

/// Prints the groups of a log.
pub(super) fn print_groups(output: Format, views: &[GroupView]) -> anyhow::Result<()> {
    output::print(output, &views, || {
        let header =
            ["SHARD", "INCARNATION", "TERM", "VOTE", "PURGED", "FIRST", "LAST", "ENTRIES", "SIZE"];
        let rows = views.iter().map(|view| {
            [
                ShardId(view.shard).to_string(),
                view.incarnation.to_string(),
                shown(view.term),
                shown(view.voted_for),
                shown(view.purged_index),
                shown(view.first_index),
                shown(view.last_index),
                thousands(view.entries),
                bytes(view.bytes),
            ]
        });
        let lost = views.iter().filter_map(|view| {
            let lost = view.lost.as_ref()?;
            Some(format!("\nthe replica of shard {} {lost}", ShardId(view.shard)))
        });
        output::table(header, rows) + &lost.collect::<String>()
    })
}

/// Prints the entries of a group.
pub(super) fn print_entries(output: Format, views: &[EntryView]) -> anyhow::Result<()> {
    output::print(output, &views, || {
        let rows = views.iter().map(|view| {
            [
                view.index.to_string(),
                view.term.to_string(),
                view.kind.clone(),
                view.commands.to_string(),
                view.time.clone().unwrap_or_else(|| "-".to_owned()),
                view.bytes.to_string(),
            ]
        });
        output::table(["INDEX", "TERM", "KIND", "COMMANDS", "TIME", "BYTES"], rows)
    })
}

impl LogVerdict {
    /// Prints it.
    ///
    /// # Errors
    /// If there is damage.
    pub(super) fn print(&self, output: Format) -> anyhow::Result<()> {
        output::print(output, self, || self.words())?;
        verdict(self.damage.as_ref())
    }

    fn words(&self) -> String {
        if self.damage.is_some() {
            return "DAMAGED".to_owned();
        }
        let (entries, groups, size) = (
            counted(self.entries, "entry"),
            counted(self.groups as u64, "group"),
            bytes(self.entry_bytes),
        );
        match self.checked {
            Checked::Everything => format!(
                "intact: {entries} of {groups}, {size}; every checksum of {} matches",
                counted(self.segments, "segment")
            ),
            Checked::LiveEntries => format!(
                "live entries intact: {entries} of {groups}, {size}\n\
                 Frames, votes and seals were not read: for those, stop the node and use --data-dir."
            ),
        }
    }
}

impl StateVerdict {
    /// One of a state that is not what was written.
    pub(super) fn damaged(damage: Damage) -> Self {
        Self { damage: Some(damage), ..Self::default() }
    }

    /// Prints it.
    ///
    /// # Errors
    /// If there is damage.
    pub(super) fn print(&self, output: Format) -> anyhow::Result<()> {
        output::print(output, self, || self.table())?;
        verdict(self.damage.as_ref())
    }

    fn table(&self) -> String {
        if !self.intact {
            return "DAMAGED".to_owned();
        }
        let rows = self.replicas.iter().map(|replica| {
            [
                ShardId(replica.shard).to_string(),
                shown(replica.applied_index),
                thousands(replica.anchors),
                if replica.is_installing { "loading a snapshot" } else { "ok" }.to_owned(),
            ]
        });
        format!(
            "intact: {}, {}, {}\n{}",
            counted(self.anchors, "anchor"),
            counted(self.operations, "remembered request id"),
            bytes(self.bytes),
            output::table(["SHARD", "APPLIED", "ANCHORS", "STATE"], rows)
        )
    }
}

/// Prints the snapshot files.
///
/// # Errors
/// If one is damaged.
pub(super) fn print_snapshots(output: Format, views: &[SnapshotView]) -> anyhow::Result<()> {
    output::print(output, &views, || {
        let header = ["FILE", "STATE", "SHARD", "INDEX", "ROWS", "ANCHORS", "SIZE", "DIGEST"];
        output::table(header, views.iter().map(SnapshotView::row))
    })?;
    verdict(views.iter().find_map(|view| view.damage.as_ref()))
}

impl SnapshotView {
    fn row(&self) -> [String; 8] {
        let digest = self.digest.as_deref().unwrap_or("-");
        [
            self.file.clone(),
            if self.intact { "intact" } else { "DAMAGED" }.to_owned(),
            self.shard.map_or("-".to_owned(), |shard| ShardId(shard).to_string()),
            shown(self.index),
            thousands(self.rows),
            shown(self.anchors),
            bytes(self.bytes),
            digest.chars().take(16).collect(),
        ]
    }
}
