//! What the `backup` commands print.

use std::collections::BTreeSet;
use std::time::Duration;

use anchorhold_backup::manifest::{AnchorFile, Header, LeftOut, Manifest};
use anchorhold_backup::{
    AccountReport, Backup, Created, Existing, Fate, Listed, Omissions, Point, Problem,
    RestoreOptions, Restored, Status, time_text,
};
use serde::Serialize;
use serde_json::json;

use crate::context::exit::{Exit, Failure};
use crate::context::output::{self, Format, counted, thousands};

/// A point that ended longer before `--at` gets a warning.
const GAP_MAX: Duration = Duration::from_secs(3_600);

/// A backup in a few figures.
#[derive(Default, Serialize)]
struct Summary {
    name: String,
    /// `finished`, `unfinished` or `unreadable`.
    state: &'static str,
    begin_time: Option<String>,
    cluster_id: Option<String>,
    /// Set if one account was asked for.
    only_account: Option<String>,
    accounts: Vec<String>,
    left_out: Vec<LeftOut>,
    shards: u64,
    anchors: u64,
    feature_maps: u64,
    /// Of anchors and maps, whether or not other backups share the maps.
    bytes: u64,
    /// Why it is unreadable.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
}

impl Summary {
    fn begun(name: &str, header: &Header) -> Self {
        Self {
            name: name.to_owned(),
            state: "unfinished",
            begin_time: Some(time_text(header.begin_time_ms)),
            cluster_id: Some(header.cluster_id.clone()),
            only_account: header.only_account.clone(),
            ..Self::default()
        }
    }

    fn finished(name: &str, manifest: &Manifest) -> Self {
        let sum =
            |of: fn(&AnchorFile) -> u64| manifest.files().map(of).fold(0, u64::saturating_add);
        Self {
            state: "finished",
            accounts: manifest.accounts.iter().map(|account| account.name.clone()).collect(),
            left_out: manifest.left_out.clone(),
            shards: manifest.accounts.iter().map(|account| account.shards.len() as u64).sum(),
            anchors: sum(|file| file.anchors),
            feature_maps: sum(|file| file.feature_maps),
            bytes: sum(|file| file.bytes.saturating_add(file.feature_map_bytes)),
            ..Self::begun(name, &manifest.header)
        }
    }

    fn contents(&self) -> String {
        format!(
            "{}, {}, {}, {}",
            counted(self.accounts.len() as u64, "account"),
            counted(self.anchors, "anchor"),
            counted(self.feature_maps, "feature map"),
            output::bytes(self.bytes)
        )
    }

    fn row(&self) -> [String; 6] {
        let (name, state) = (self.name.clone(), self.state.to_owned());
        if self.state != "finished" {
            let none = || "-".to_owned();
            return [
                name,
                state,
                self.only_account.clone().unwrap_or_else(none),
                none(),
                none(),
                none(),
            ];
        }
        let accounts = match (&self.only_account, self.accounts.len(), self.left_out.len()) {
            (Some(account), ..) => account.clone(),
            (None, held, 0) => format!("all {held}"),
            (None, held, left_out) => format!("{held} of {}", held + left_out),
        };
        let (anchors, maps) = (thousands(self.anchors), thousands(self.feature_maps));
        [name, state, accounts, anchors, maps, output::bytes(self.bytes)]
    }
}

/// Says which state a restore has chosen for the time `at_ms`.
pub(super) fn tell_point(Point { backup, period, accounts, .. }: &Point, at_ms: Option<u64>) {
    let time = time_text(period.end_time_ms);
    output::tell(&format!("reading the backup {} as of {time}", backup.name));
    let gap = Duration::from_secs(at_ms.unwrap_or(0).saturating_sub(period.end_time_ms) / 1_000);
    if GAP_MAX < gap {
        output::tell(&format!(
            "warning: this point ended {} before --at, and is the last one before it: it lacks the \
             changes of that time",
            humantime::format_duration(gap)
        ));
    }
    for (name, own) in accounts.iter().filter(|(_, own)| *own < period) {
        let time = time_text(own.end_time_ms);
        output::tell(&format!("warning: the account {name} has no point after {time}"));
    }
}

/// Prints the new backup. Fails if it lacks an account that is not exempt.
pub(super) fn created(format: Format, created: &Created) -> anyhow::Result<()> {
    #[derive(Serialize)]
    struct Shown<'a> {
        #[serde(flatten)]
        summary: &'a Summary,
        shards_resumed: u64,
        feature_maps_written: u64,
    }
    let Created { ref backup, shards_resumed, feature_maps_written } = *created;
    let summary = &Summary::finished(&backup.name, &backup.manifest);
    tell_left_out_accounts(&backup.manifest);
    output::print(format, &Shown { summary, shards_resumed, feature_maps_written }, || {
        output::facts(&[
            ("backup", backup.name.clone()),
            ("holds", summary.contents()),
            ("new maps", thousands(feature_maps_written)),
        ])
    })?;
    let lacking = backup.manifest.left_out.iter().filter(|it| !it.is_exempt()).count();
    if lacking == 0 {
        return Ok(());
    }
    let problem = format!("the backup lacks {}, named above", counted(lacking as u64, "account"));
    let next = "it holds the other accounts; remove each cause, and back up again";
    Err(Failure::new(Exit::Conflict, problem, next).into())
}

pub(super) fn tell_left_out_accounts(manifest: &Manifest) {
    for left_out @ LeftOut { account, reason } in &manifest.left_out {
        let level = if left_out.is_exempt() { "" } else { "warning: " };
        output::tell(&format!("{level}not in this backup: the account {account} {reason}"));
    }
}

pub(super) fn listed(format: Format, listed: &[Listed]) -> anyhow::Result<()> {
    let summary = |Listed { name, status }: &Listed| match status {
        Status::Finished(manifest) => Summary::finished(name, manifest),
        Status::Unfinished(header) => Summary::begun(name, header),
        Status::Unreadable(error) => {
            output::tell(&format!("warning: {error}"));
            let (name, problem) = (name.clone(), Some(error.to_string()));
            Summary { name, state: "unreadable", problem, ..Summary::default() }
        }
    };
    let summaries: Vec<Summary> = listed.iter().map(summary).collect();
    output::print(format, &summaries, || {
        let clusters =
            BTreeSet::from_iter(summaries.iter().filter_map(|it| it.cluster_id.as_ref()));
        if clusters.len() <= 1 {
            let header = ["BACKUP", "STATE", "ACCOUNTS", "ANCHORS", "MAPS", "SIZE"];
            return output::table(header, summaries.iter().map(Summary::row));
        }
        let rows = summaries.iter().map(|summary| {
            let [name, state, accounts, anchors, maps, size] = summary.row();
            let cluster = summary.cluster_id.as_deref().unwrap_or("-").to_owned();
            [name, state, accounts, anchors, maps, size, cluster]
        });
        output::table(["BACKUP", "STATE", "ACCOUNTS", "ANCHORS", "MAPS", "SIZE", "CLUSTER"], rows)
    })
}

pub(super) fn verified(
    format: Format,
    Backup { name, manifest }: &Backup,
    increments: usize,
) -> anyhow::Result<()> {
    let summary = Summary::finished(name, manifest);
    tell_left_out_accounts(manifest);
    let value = json!({"intact": true, "backup": summary, "increments": increments, "damaged": []});
    output::print(format, &value, || {
        let increments = ("increments", thousands(increments as u64));
        output::facts(&[("intact", name.clone()), ("holds", summary.contents()), increments])
    })
}

/// The result of `verify` for programs. People read the error.
pub(super) fn damaged(format: Format, problems: &[Problem]) -> anyhow::Result<()> {
    output::print_data(format, &json!({"intact": false, "damaged": problems}))
}

/// The error that names damaged files, one on each line.
pub(super) fn damage(problems: &[Problem]) -> Failure {
    let line = |problem: &Problem| {
        format!("\n  {}", anchorhold_client::escape_controls(&problem.to_string()))
    };
    let problem =
        format!("the backup is damaged:{}", problems.iter().map(line).collect::<String>());
    let is_map = |it: &Problem| it.file.starts_with("maps/") || it.file.starts_with("retired/");
    let next = if problems.iter().any(Problem::is_archived) {
        "move the archived files back to a storage class that can be read, and change the bucket's \
         lifecycle rule; `backup restore --allow-missing-maps` restores around archived feature maps"
    } else if problems.iter().all(is_map) {
        "if the cluster still has these feature maps, remove the damaged files and run `anchorhold \
         backup create`; otherwise `backup restore --allow-missing-maps` restores everything else"
    } else {
        "use another backup (`anchorhold backup list`) or an earlier --at; remove a damaged file \
         under maps/, so that the next backup writes it again"
    };
    Failure::new(Exit::Damaged, problem, next)
}

/// Prints the counts. Fails if an anchor that should have been written was not.
pub(super) fn restored(
    format: Format,
    point: &Point,
    (Restored { accounts }, omissions): &(Restored, Omissions),
    options: &RestoreOptions,
) -> anyhow::Result<()> {
    let row = |AccountReport { name, created, counts, .. }: &AccountReport| {
        [
            name.clone(),
            if *created { "restored" } else { "kept" }.to_owned(),
            thousands(counts.restored),
            thousands(counts.overwritten),
            thousands(counts.unchanged),
            thousands(counts.kept),
            thousands(counts.expired),
            thousands(counts.changed + counts.alias_taken),
            thousands(counts.erased),
        ]
    };
    let with_time = |account: &AccountReport| {
        let (mut value, period) = (json!(account), point.accounts.get(&account.name));
        value["point_time"] = json!(period.map(|period| time_text(period.end_time_ms)));
        value
    };
    let value = json!({
        "backup": point.backup.name,
        "cluster_id": point.backup.manifest.header.cluster_id,
        "point_time": time_text(point.period.end_time_ms),
        "point_begin_time": time_text(point.period.begin_time_ms),
        "dry_run": options.dry_run,
        "without_map": omissions.without_map,
        "without_map_ids": omissions.without_map_ids,
        "accounts": accounts.iter().map(with_time).collect::<Vec<_>>(),
    });
    output::print(format, &value, || {
        let header = [
            "ACCOUNT",
            "KEYS",
            "RESTORED",
            "OVERWRITTEN",
            "UNCHANGED",
            "KEPT",
            "EXPIRED",
            "CONFLICTS",
            "ERASED",
        ];
        output::table(header, accounts.iter().map(row))
    })?;
    if options.dry_run {
        output::tell("dry run: nothing was written");
    } else if options.existing != Existing::MapsOnly {
        warn_of_old_times(accounts);
    }
    tell_left_out(accounts, options);
    let exceptions = tell_exceptions(accounts, omissions);
    tell_omissions(omissions).and(exceptions)
}

/// Names the existing accounts that have changed, because a poll by `update_time` does not see that.
fn warn_of_old_times(accounts: &[AccountReport]) {
    for AccountReport { name, created, counts, .. } in accounts {
        if !created && counts.restored + counts.overwritten != 0 {
            output::tell(&format!(
                "warning: restored anchors keep their times, so programs that read the account {name} \
                 by update_time or --changed-since must read everything again"
            ));
        }
    }
}

/// Fails if `--maps-only` had no map to write for one of its anchors.
pub(super) fn check_maps_repaired(Restored { accounts }: &Restored) -> anyhow::Result<()> {
    let kept: u64 = accounts.iter().map(|account| account.counts.kept).sum();
    if kept == 0 {
        return Ok(());
    }
    let problem =
        format!("this point lacks the current feature map of {}", counted(kept, "anchor"));
    let next = "upload such a map again, or restore its anchor as the backup has it, with --overwrite \
                --id ID in place of --maps-only";
    Err(Failure::new(Exit::Conflict, problem, next).into())
}

/// Counts the lost feature maps. Fails if a wrong clock has kept anchors out.
fn tell_omissions(omissions: &Omissions) -> anyhow::Result<()> {
    if omissions.without_map != 0 {
        let anchors = counted(omissions.without_map, "anchor");
        output::tell(&format!(
            "warning: the backup has no feature map for {anchors}, listed above; once the files can be \
             read, --overwrite --id ID brings a map back"
        ));
    }
    let Some(time) = omissions.shard_time else { return Ok(()) };
    let problem = format!(
        "anchors were not restored that expire before their shard's time, {}, which is ahead \
         because a node's clock is or was wrong",
        time_text(time.0)
    );
    let next = "follow \"A clock was ahead\" in docs/operate/troubleshooting.md";
    Err(Failure::new(Exit::Conflict, problem, next).into())
}

/// Counts the anchors that the flags have left out, and names those that would restore them.
fn tell_left_out(accounts: &[AccountReport], options: &RestoreOptions) {
    let expired = accounts.iter().map(|account| account.counts.expired).sum();
    if expired != 0 && !options.clear_expire_time {
        let anchors = counted(expired, "anchor");
        output::tell(&format!(
            "left out {anchors} whose expiry has passed; --clear-expire-time restores such without one"
        ));
    }
    let kept = accounts.iter().map(|account| account.counts.kept).sum();
    if kept != 0 && options.existing != Existing::MapsOnly {
        let anchors = counted(kept, "anchor");
        output::tell(&format!(
            "kept {anchors} that the backup has in another version; --overwrite replaces such, if the \
             backup's feature map can be read"
        ));
    }
    let erased = accounts.iter().map(|account| account.counts.erased).sum();
    if erased != 0 {
        let anchors = counted(erased, "anchor");
        output::tell(&format!(
            "left out {anchors} of erased subjects; --include-erased restores such"
        ));
    }
}

/// Says which anchors were not restored. Fails if one of them should have been.
fn tell_exceptions(accounts: &[AccountReport], omissions: &Omissions) -> anyhow::Result<()> {
    for (id, fate) in accounts.iter().flat_map(|account| &account.counts.differences) {
        if *fate == Fate::Changed {
            output::tell(&format!("{id}: a client changed it during the restore"));
        }
    }
    for (id, alias) in &omissions.taken_aliases {
        output::tell(&format!(
            "{id}: another anchor has its alias {}",
            anchorhold_files::in_quotes(alias)
        ));
    }
    let conflicts = accounts.iter().map(|it| it.counts.changed + it.counts.alias_taken).sum();
    if conflicts == 0 {
        return Ok(());
    }
    let problem = format!("the restore has finished with {}", counted(conflicts, "conflict"));
    let next = "to get the backup's version of an anchor, restore again with --overwrite --id ID and \
                without --missing-only. An alias cannot be changed: if another anchor has it, keep that \
                anchor, or delete it first with `anchorhold anchor rm alias:TEXT` and its account's key";
    Err(Failure::new(Exit::Conflict, problem, next).into())
}
