//! `anchorhold import`: stores the anchors of a file, each exactly once.
//!
//! Two passes. The first reads everything, finds bad rows before anything is written, and draws the
//! sample that a new account is cut by. It also sorts the rows. The second sends batches: of a large
//! file the sorted rows, of a small one the file in its order. A batch's request id is derived
//! from the file's contents and the batch's number, so a batch that is sent again has one effect;
//! the progress file says what need not be sent again. A file whose rows all have an id to keep, or an
//! alias, needs neither: it is sent whole, and the cluster says what it has already.

use std::path::PathBuf;
use std::time::Duration;

use anchorhold_client::{AdminClient, Client, ClientConfig, ClientError, Reason, admin_v1, v1};
use anchorhold_files::{Mapping, counted};
use anchorhold_model::{AccountNumber, Alias, AnchorId, Pose, RequestId};
use anchorhold_proto::text::to_hex;
use anyhow::Context as _;
use clap::Args;
use serde::Serialize;
use sha2::{Digest, Sha256};

use crate::anchor::query::pair;
use crate::context::exit::{Exit, Failure};
use crate::context::output::{self, tell, thousands};
use crate::context::{ClientArgs, Context};
use crate::transfer::checkpoint::{ImportIdentity, Ledger, was_begun_with_guess};
use crate::transfer::map_dir::MapDir;
use crate::transfer::origin::sign_of_own_export;
use crate::transfer::reading::{HELP, ReadingArgs};
use crate::transfer::report;
use crate::transfer::send::{Sender, Sent, begun_earlier};
use crate::transfer::source::Source;
use crate::transfer::update::{Changes, Updater};
use crate::transfer::validate::{Scan, scan_sorting};

/// `anchorhold import`.
#[derive(Args, Debug)]
#[command(after_long_help = HELP)]
pub struct ImportArgs {
    #[command(flatten)]
    client: ClientArgs,
    /// The file, or - for standard input
    file: PathBuf,
    /// A property for every anchor; may be given several times
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair)]
    property: Vec<(String, String)>,
    /// A tag for every anchor; may be given several times
    #[arg(long)]
    tag: Vec<String>,
    /// Read feature maps from this directory, written by `export` [default: FILE.maps]
    #[arg(long, value_name = "DIR")]
    feature_maps: Option<PathBuf>,
    /// Store the anchors without the feature maps that their rows name
    #[arg(long, conflicts_with = "feature_maps")]
    no_feature_maps: bool,
    /// Store the account's own export again, as new anchors. Erasures do not apply to them
    #[arg(long, conflicts_with_all = ["keep_ids", "update"])]
    copy: bool,
    /// Restore an export: anchors keep their exported ids, and existing anchors are left unchanged.
    /// Sends the whole file each time
    #[arg(long)]
    keep_ids: bool,
    /// With --keep-ids, copy the export of another account: put this account's number into its ids and
    /// links. Whoever knows an old id then knows the new one, and the other account's erasures do not apply
    #[arg(long, requires = "keep_ids")]
    renumber: bool,
    /// Change the anchors that have the rows' aliases, and create the others. What the file has no
    /// column for stays as it is
    #[arg(long, conflicts_with_all = ["keep_ids", "progress_file"])]
    update: bool,
    /// With --update, also apply the rows of an export whose anchors were changed or deleted since.
    /// Erasures do not apply to it: it also creates the anchors of erased users again
    #[arg(long, requires = "update")]
    overwrite: bool,
    /// With --update, let an empty audience remove the stored one, which makes the anchor public
    #[arg(long, requires = "update")]
    make_public: bool,
    /// Skip invalid rows instead of rejecting the whole file
    #[arg(long)]
    skip_bad: bool,
    /// Read and check the file and write nothing
    #[arg(long)]
    dry_run: bool,
    /// Pre-split an empty account into this many shards, at the quantiles of this file; needs the
    /// admin key [default: one for each 100,000 anchors]
    #[arg(long)]
    shards: Option<u32>,
    /// Number of batches sent concurrently
    #[arg(long, default_value_t = 16)]
    parallel: usize,
    /// Send a large file in its own order, which is slower but needs no room in TMPDIR
    #[arg(long)]
    no_sort: bool,
    /// Checkpoint file for resuming [default: beside the input file; for a pipe, in the current
    /// directory]
    #[arg(long, value_name = "FILE")]
    progress_file: Option<PathBuf>,
    #[command(flatten)]
    reading: ReadingArgs,
}

/// Anchors in one batch. Part of what names an import: another number makes other request ids.
pub(crate) const BATCH_ROWS: usize = 500;
/// Fewer rows are sent in the order of the file: their batches are all under way at once.
const SORTED_ROWS_MIN: u64 = 8_000;
/// Anchors for which one more shard is made.
const SHARD_ROWS: u64 = 100_000;
/// Shards made without being asked for, at most.
const SHARDS_MAX: u64 = 64;
/// How long one batch may be retried: through elections and a busy disk.
pub(super) const BATCH_DEADLINE: Duration = Duration::from_secs(60);
/// How long a connection may be silent. What asks whether the node is still there waits behind all that was
/// sent before: a megabyte, which takes so long at 1 Mbit/s.
const KEEPALIVE: Duration = Duration::from_secs(8);
/// How long one try of a batch may take. A node that runs out of time answers with failed items. The
/// client sees no timeout in that, so it does not give the next try more time.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);

/// What an import did.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Imported {
    /// Anchors of the file that are stored now.
    pub(crate) anchors: u64,
    /// Of these, stored by an earlier run.
    pub(crate) stored_before: u64,
    /// Bad rows left out.
    pub(crate) rows_skipped: u64,
    /// Of these, anchors whose creator was erased.
    pub(crate) erased: u64,
    /// Seconds that sending took.
    pub(crate) seconds: f64,
    /// Anchors sent per second.
    pub(crate) anchors_per_second: f64,
}

/// Runs `anchorhold import`.
///
/// # Errors
/// If the file or a row is bad, or the cluster refuses; the message says how to go on.
pub(crate) async fn run(args: ImportArgs) -> anyhow::Result<()> {
    let context = Context::resolve(&args.client)?;
    let account = if args.renumber { Some(account_of(&context.client().await?)?) } else { None };
    let source = std::sync::Arc::new(args.source(account)?);
    let scanned = tokio::task::spawn_blocking({
        let source = source.clone();
        let sorts = !(args.no_sort || args.dry_run || args.keep_ids || args.update);
        move || scan_sorting(&source, sorts)
    });
    let scanned = scanned.await??;
    report::tell_reading(&source, &scanned);
    if !args.update || !args.skip_bad {
        report::check_rows(&source, &scanned, args.skip_bad)?;
    }
    report::check_maps(&source, &scanned, args.no_feature_maps)?;
    args.check_own_export(&context, &source, &scanned).await?;
    if args.dry_run && !args.update {
        return report::print_dry_run(context.output, &scanned, None);
    }
    let client = Client::connect(for_batches(context.client_config(1)?)).await?;
    let client = client.with_deadline(BATCH_DEADLINE);
    if args.update {
        return update(&context, client, &args, source, scanned).await;
    }
    if args.keep_ids {
        return restore(&context, client, &args, source, &scanned).await;
    }
    if scanned.aliases != 0 && scanned.aliases == scanned.rows {
        lay_out(&context, &client, &scanned, args.shards).await?;
        let started = tokio::time::Instant::now();
        let sender = Sender::new(client, rand::random(), args.parallel)?.by_alias();
        let sender = sender.sorting(args.sorts(&scanned));
        let sent = sender.send(source.clone(), &scanned, None).await;
        let sent = sent.map_err(|error| broken_off(error, &source, "imported"))?;
        report_left_out(sent);
        return print(&context, &scanned, sent, started.elapsed());
    }
    let (mut ledger, digest) = args.ledger(&context, &client, &source, &scanned).await?;
    // An earlier run may have stored the anchors without their maps.
    if ledger.is_complete() && scanned.maps == 0 {
        let path = ledger.path().display();
        tell(&format!("{} was imported before, as {path} says; nothing to do", source.name));
        tell(
            "to store its anchors a second time, give them a --tag or --property of their own, and \
             name another --progress-file",
        );
        let sent = Sent { stored_before: scanned.rows, ..Sent::default() };
        return print(&context, &scanned, sent, Duration::ZERO);
    }
    if ledger.is_new() {
        lay_out(&context, &client, &scanned, args.shards).await?;
    }
    let started = tokio::time::Instant::now();
    let sender = Sender::new(client, digest, args.parallel)?;
    let sender = sender.sorting(ledger.is_sorted());
    let sent = sender.send(source.clone(), &scanned, Some(&mut ledger)).await;
    let sent = sent.map_err(|error| broken_off(error, &source, "imported"))?;
    ledger.note_complete()?;
    report_left_out(sent);
    print(&context, &scanned, sent, started.elapsed())
}

/// Gives a client the timeouts for sending batches.
pub fn for_batches(mut config: ClientConfig) -> ClientConfig {
    config.retry.keepalive = KEEPALIVE;
    config.retry.attempt_timeout = ATTEMPT_TIMEOUT;
    config
}

/// What an import with `--update` did.
#[derive(Serialize)]
struct Updated {
    #[serde(flatten)]
    imported: Imported,
    #[serde(flatten)]
    changes: Changes,
}

/// Compares all rows before it writes any, so that one that moves its anchor too far is a bad row.
async fn update(
    context: &Context,
    client: Client,
    args: &ImportArgs,
    source: std::sync::Arc<Source>,
    mut scanned: Scan,
) -> anyhow::Result<()> {
    let started = tokio::time::Instant::now();
    let (parallel, overwrites, makes_public) = (args.parallel, args.overwrite, args.make_public);
    let updater = Updater { client: &client, source: &source, parallel, overwrites, makes_public };
    let mut compared = updater.pass(&scanned, false).await?;
    let (rows, mut changes) = (scanned.rows, compared.changes);
    for notice in compared.remarks.notices() {
        tell(&format!("warning: {}: {notice}", source.name));
        scanned.survey.notices.push(notice);
    }
    scanned.rows -= compared.bad_rows;
    scanned.bad_rows += compared.bad_rows;
    scanned.bad.append(&mut compared.bad);
    scanned.bad.sort();
    report::check_rows(&source, &scanned, args.skip_bad)?;
    let mut sent = Sent { expired: compared.expired, ..Sent::default() };
    report_left_out(sent);
    if !args.dry_run && changes.updated != 0 {
        let applied = updater.pass(&scanned, true).await;
        compared = applied.map_err(|error| broken_off(error, &source, "imported"))?;
        changes = compared.changes;
    }
    if args.dry_run {
        scanned.rows -= changes.outdated;
        report::print_dry_run(context.output, &scanned, Some(changes))?;
        return report::check_outdated(&source, &compared);
    }
    if changes.created == rows {
        lay_out(context, &client, &scanned, args.shards).await?;
    }
    if changes.created != 0 {
        let sender = Sender::new(client, rand::random(), parallel)?.by_alias();
        let sender = sender.sorting(args.sorts(&scanned));
        let deleted = std::mem::take(&mut compared.deleted);
        let created = sender.without(deleted).send(source.clone(), &scanned, None).await;
        let created = created.map_err(|error| broken_off(error, &source, "imported"))?;
        changes.created = created.rows.saturating_sub(created.stored_before + created.expired);
    }
    sent.stored_before = changes.unchanged;
    scanned.rows = scanned.rows.saturating_sub(changes.outdated);
    let imported = Imported::new(&scanned, sent, started.elapsed());
    output::print(context.output, &Updated { imported, changes }, || {
        let mut facts = vec![
            ("created", thousands(changes.created)),
            ("updated", thousands(changes.updated)),
            ("unchanged", thousands(changes.unchanged)),
        ];
        facts.extend((changes.outdated != 0).then(|| ("outdated", thousands(changes.outdated))));
        facts.push(("rows left out", thousands(imported.rows_skipped)));
        facts.push(("time", format!("{:.2} s", imported.seconds)));
        output::facts(&facts)
    })?;
    report::check_outdated(&source, &compared)
}

/// Sends everything: what is there already stays as it is, so nothing need be remembered.
async fn restore(
    context: &Context,
    client: Client,
    args: &ImportArgs,
    source: std::sync::Arc<Source>,
    scanned: &Scan,
) -> anyhow::Result<()> {
    let account = account_of(&client)?;
    let id = scanned.first.first().and_then(|anchor| anchor.id.parse::<AnchorId>().ok());
    if let Some(owner) = id.map(AnchorId::account).filter(|owner| *owner != account) {
        let problem = format!(
            "the anchors of {} are of account {}, and the key is that of account {}",
            source.name, owner.0, account.0
        );
        let next = "add --renumber to copy them, or use a key of that account; `anchorhold account \
                    create NAME --number N` makes one";
        return Err(Failure::new(Exit::Usage, problem, next).into());
    }
    lay_out(context, &client, scanned, args.shards).await?;
    let started = tokio::time::Instant::now();
    let sender = Sender::new(client, rand::random(), args.parallel)?.keeping_ids();
    let sent = sender.send(source.clone(), scanned, None).await;
    let sent = sent.map_err(|error| broken_off(error, &source, "restored"))?;
    report_left_out(sent);
    print(context, scanned, sent, started.elapsed())?;
    if sent.alias_conflicts != 0 {
        let count = counted(sent.alias_conflicts, "anchor");
        let problem = format!("{count} not restored: an anchor with another id has the alias");
        let next = "remove the other anchors and run this again, or add --column alias= to restore \
                    without aliases";
        return Err(Failure::new(Exit::Conflict, problem, next).into());
    }
    if sent.not_yet_gone != 0 {
        let count = thousands(sent.not_yet_gone);
        let problem = format!("{count} anchors have expired in the cluster within the last day");
        let next = "they can be restored a day after they expired; run this again then";
        return Err(Failure::new(Exit::Conflict, problem, next).into());
    }
    Ok(())
}

impl ImportArgs {
    fn source(&self, account: Option<AccountNumber>) -> anyhow::Result<Source> {
        let options = self.reading.options(Mapping {
            properties: self.property.iter().cloned().collect(),
            tags: self.tag.clone(),
            keeps_ids: self.keep_ids,
            account,
            updates: self.update,
            ..Mapping::default()
        });
        let source = Source::of_path(&self.file, options)?;
        let maps = self.feature_maps.as_deref().map(MapDir::open).or(source.maps);
        Ok(Source { maps: maps.filter(|_| !self.no_feature_maps), ..source })
    }

    /// Refuses the account's own export, unless a flag says what is to become of it.
    async fn check_own_export(
        &self,
        context: &Context,
        source: &std::sync::Arc<Source>,
        scanned: &Scan,
    ) -> anyhow::Result<()> {
        let accounts = &scanned.survey.accounts;
        if self.keep_ids || self.update || self.copy || accounts.is_empty() {
            return Ok(());
        }
        let client = match context.client().await {
            Ok(client) => client,
            // A dry run works without a cluster.
            Err(_) if self.dry_run => {
                tell(
                    "without a cluster, it is not checked whether this is the account's own export",
                );
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        let account = account_of(&client)?;
        if !accounts.contains(&account) {
            return Ok(());
        }
        let Some(sign) = sign_of_own_export(&client, source, &scanned.survey.plan).await? else {
            return Ok(());
        };
        let problem = format!(
            "{} is an export of account {}, as is the key, and {sign}. Anchors may be doubled and \
             erased ones may return, so nothing was imported",
            source.name, account.0
        );
        let next = "give --keep-ids to restore missing anchors, --update to apply edits, or --copy to \
                    store them as new anchors";
        Err(Failure::new(Exit::Usage, problem, next).into())
    }

    /// Whether a new import is sorted. One with `--keep-ids` never is: an export is in order.
    fn sorts(&self, scanned: &Scan) -> bool {
        !self.no_sort && SORTED_ROWS_MIN <= scanned.rows
    }

    /// The progress file, and the digest from which the request ids are derived.
    async fn ledger(
        &self,
        context: &Context,
        client: &Client,
        source: &Source,
        scanned: &Scan,
    ) -> anyhow::Result<(Ledger, [u8; 32])> {
        let current = identity(context.cluster_id().await?, account_of(client)?, scanned);
        let with = |digest: &[u8; 32]| ImportIdentity { digest: to_hex(digest), ..current.clone() };
        let path = |digest: &[u8; 32]| self.progress_path(source, &with(digest));
        let was_begun = |digest: &[u8; 32]| was_begun_with_guess(&path(digest), &with(digest));
        // An import that began with a guessed encoding goes on under its digest of then.
        let earlier = scanned.survey.digest_without_encoding.filter(was_begun);
        // Any other new flag makes another import, and that of a pipe would get a new progress file.
        let other = scanned.survey.earlier_digests.iter().find(|digest| was_begun(digest));
        if let Some(other) =
            other.filter(|_| earlier.is_none() && !was_begun(&scanned.survey.digest))
        {
            return Err(begun_earlier(source, &path(other)).into());
        }
        let digest = earlier.unwrap_or(scanned.survey.digest);
        let identity = with(&digest).with_order(self.sorts(scanned));
        Ok((Ledger::open(&self.progress_path(source, &identity), &identity)?, digest))
    }

    fn progress_path(&self, source: &Source, identity: &ImportIdentity) -> PathBuf {
        self.progress_file.clone().unwrap_or_else(|| {
            let mut name = match source.is_pipe {
                true => format!("import-{}", &identity.digest[..12]).into(),
                false => self.file.clone().into_os_string(),
            };
            let cluster: String = identity.cluster.chars().take(8).collect();
            name.push(format!(".{cluster}-{}.progress", identity.account));
            PathBuf::from(name)
        })
    }
}

/// Says that another run goes on, unless the error says what to do.
fn broken_off(error: anyhow::Error, source: &Source, what: &str) -> anyhow::Error {
    if error.is::<Failure>() {
        return error;
    }
    error.context(format!("{} is not {what} completely; run it again to continue", source.name))
}

fn report_left_out(sent: Sent) {
    if sent.expired != 0 {
        tell(&format!("{} left out: the expiry has passed", counted(sent.expired, "anchor")));
    }
    if sent.erased != 0 {
        let count = counted(sent.erased, "anchor");
        tell(&format!(
            "{count} left out: the creator was erased, and no later create_time is given"
        ));
    }
    if sent.known_aliases != 0 {
        let count = counted(sent.known_aliases, "row");
        tell(&format!(
            "{count} not stored again: an anchor has the alias already, and stays as it is"
        ));
    }
    if sent.without_map != 0 {
        tell(&format!(
            "no feature map was set for {} changed since being stored; `anchorhold anchor map put` \
             sets the one that the file names",
            counted(sent.without_map, "anchor")
        ));
    }
}

/// What an import is.
pub fn identity(cluster: String, account: AccountNumber, scanned: &Scan) -> ImportIdentity {
    let digest = to_hex(&scanned.survey.digest);
    ImportIdentity { cluster, account: account.0, digest, batch_rows: BATCH_ROWS }
}

/// The number of the account that a client works for.
///
/// # Errors
/// If the client has learnt no routes.
pub fn account_of(client: &Client) -> anyhow::Result<AccountNumber> {
    client.account().map(AccountNumber).context("the node did not say whose key this is")
}

/// Cuts an account that holds nothing yet, if that was asked for or is worth it.
///
/// # Errors
/// If it was asked for and cannot be done.
pub(crate) async fn lay_out(
    context: &Context,
    client: &Client,
    scanned: &Scan,
    wanted: Option<u32>,
) -> anyhow::Result<()> {
    let fitting = scanned.rows.div_ceil(SHARD_ROWS).clamp(1, SHARDS_MAX);
    let shards = wanted.unwrap_or(u32::try_from(fitting).unwrap_or(1));
    if wanted.is_none() && (shards == 1 || !context.has_admin_key()) {
        return Ok(());
    }
    // The sample may be large, too.
    let admin = context.admin()?.with_deadline(BATCH_DEADLINE);
    match cut(&admin, account_of(client)?, scanned, shards).await {
        Ok(count) => output::tell(&format!("laid out over {count} shards")),
        Err(error) if error.reason() == Some(Reason::AccountNotEmpty) => {
            if wanted.is_some() {
                output::tell(&format!("--shards has no effect: {}", error.message()));
            }
        }
        // The key may be another cluster's, and nobody asked for a layout.
        Err(error) if wanted.is_none() && error.code() == tonic::Code::Unauthenticated => {
            output::tell(&format!("not laid out over {shards} shards: {}", error.message()));
        }
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// Cuts an account at the quantiles of a sample; returns the number of shards.
///
/// # Errors
/// As the cluster says; ACCOUNT_NOT_EMPTY if it holds anchors.
pub async fn cut(
    admin: &AdminClient,
    account: AccountNumber,
    scanned: &Scan,
    shards: u32,
) -> Result<usize, ClientError> {
    // Aliases spread evenly over keys of their own, and take about half the room of an anchor.
    let aliases = scanned.sample.len() as u64 * scanned.aliases / scanned.rows.max(1) / 2;
    let aliases = (0..aliases).filter_map(|number| number.to_string().parse::<Alias>().ok());
    let slots = aliases.map(|alias| alias.slot(account).to_bytes().to_vec());
    let keys = scanned.sample.iter().map(|pose| key(account, pose)).chain(slots);
    let keys = keys.map(Into::into).collect();
    let sample = admin_v1::LayoutSample { keys, shards };
    let request = admin_v1::LayOutAccountRequest {
        account: account.0,
        layout: Some(admin_v1::lay_out_account_request::Layout::Sample(sample)),
        ..Default::default()
    };
    Ok(admin.lay_out_account(request).await?.shard_ids.len())
}

/// Where an anchor with this pose would be stored.
fn key(account: AccountNumber, pose: &Pose) -> Vec<u8> {
    AnchorId::derive(account, pose, RequestId(0), 0, 0).to_bytes().to_vec()
}

fn print(context: &Context, scanned: &Scan, sent: Sent, elapsed: Duration) -> anyhow::Result<()> {
    let imported = Imported::new(scanned, sent, elapsed);
    output::print(context.output, &imported, || {
        let mut facts = vec![("anchors", thousands(imported.anchors))];
        if imported.stored_before != 0 {
            facts.push(("stored before", thousands(imported.stored_before)));
        }
        if imported.rows_skipped != 0 {
            facts.push(("rows left out", thousands(imported.rows_skipped)));
        }
        facts.push(("time", format!("{:.2} s", imported.seconds)));
        facts.push(("rate", format!("{:.0} anchors/s", imported.anchors_per_second)));
        output::facts(&facts)
    })
}

impl Imported {
    /// What was done in this time.
    pub(crate) fn new(scanned: &Scan, sent: Sent, elapsed: Duration) -> Self {
        let seconds = elapsed.as_secs_f64();
        let left_out = sent.expired + sent.not_yet_gone + sent.alias_conflicts + sent.erased;
        let anchors = scanned.rows.saturating_sub(left_out);
        #[expect(clippy::cast_precision_loss, reason = "shown with few digits")]
        let written = anchors.saturating_sub(sent.stored_before) as f64;
        Self {
            anchors,
            stored_before: sent.stored_before,
            rows_skipped: scanned.bad_rows + left_out,
            erased: sent.erased,
            seconds,
            anchors_per_second: if seconds == 0.0 { 0.0 } else { written / seconds },
        }
    }
}

/// The request id of one part of an import: the same for the same file, mapping and part.
pub(super) fn request_id(digest: &[u8; 32], part: &str, number: u64) -> RequestId {
    let mut hasher = Sha256::new();
    hasher.update(b"anchorhold import 1\0");
    hasher.update(digest);
    hasher.update(part.as_bytes());
    hasher.update(number.to_be_bytes());
    let hash: [u8; 32] = hasher.finalize().into();
    let number = hash.iter().take(16).fold(0_u128, |number, byte| number << 8 | u128::from(*byte));
    // A valid UUID of version 8, as every id of the project.
    RequestId(number & !(0xf << 76) & !(0x3 << 62) | 0x8 << 76 | 0x2 << 62)
}

/// A request id as the wire has it.
pub(super) fn uuid_text(request_id: RequestId) -> String {
    anchorhold_proto::text::uuid_text(request_id.0)
}

/// A batch of rows: what one request creates.
#[derive(Clone, Debug)]
pub(crate) struct Batch {
    pub(super) number: u64,
    pub(super) anchors: Vec<v1::Anchor>,
    /// Where each row stands in the file.
    pub(super) lines: Vec<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_ids_are_uuids_that_tell_file_part_and_number_apart() {
        let ids = [
            request_id(&[0; 32], "batch", 0),
            request_id(&[1; 32], "batch", 0),
            request_id(&[0; 32], "row", 0),
            request_id(&[0; 32], "batch", 1),
        ];
        assert_eq!(ids.iter().collect::<std::collections::BTreeSet<_>>().len(), 4);
        assert_eq!(ids[0], request_id(&[0; 32], "batch", 0));
        let text = uuid_text(ids[0]);
        assert_eq!((text.len(), &text[14..15]), (36, "8"), "{text}");
        let read = anchorhold_proto::convert::request_id_from_wire(&text).unwrap();
        assert_eq!(read, Some(ids[0]));
    }
}
