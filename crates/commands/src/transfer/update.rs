//! `import --update`: compares the rows of a file with the anchors that have their aliases, and changes those.
//!
//! Invariants: an anchor that equals its row is not written, and a write names the etag that it was
//! compared with, so that no concurrent change of another part is lost. A row of an export undoes no write
//! that was made after the export.
//!
//! Not here: what a row changes (`anchorhold_files::Coverage`), creating the missing anchors (`send`),
//! warnings about similar names (`remarks`), sending the updates (`writes`).

mod remarks;
mod writes;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use anchorhold_client::v1::batch_get_anchors_result::Result as Got;
use anchorhold_client::{Client, ClientError, Reason, v1};
use anchorhold_files::{Coverage, Error, Exported, Plan, Reader, in_quotes};
use anchorhold_model::AnchorId;
use anchorhold_model::cover::DRIFT_M_MAX;
use anchorhold_proto::convert::{AnchorDraft, alias_ref};
use anyhow::{Context as _, bail};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde::Serialize;
use tokio::sync::mpsc;

use self::remarks::Remarks;
use crate::context::exit::{Exit, Failure};
use crate::context::progress::Progress;
use crate::transfer::import::{BATCH_ROWS, account_of};
use crate::transfer::source::Source;
use crate::transfer::validate::{BAD_KEPT_MAX, Scan, check};

/// Tries of a row whose anchor others keep changing, at most.
const TRIES_MAX: usize = 5;

/// What becomes of the good rows.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Changes {
    pub(super) created: u64,
    pub(super) updated: u64,
    pub(super) unchanged: u64,
    /// Rows of an export that are not applied, because their anchors were changed or deleted since.
    pub(super) outdated: u64,
}

/// The result of one pass.
#[derive(Default)]
pub(super) struct Compared {
    pub(super) changes: Changes,
    pub(super) expired: u64,
    pub(super) bad_rows: u64,
    /// The first of the rows that cannot change their anchors, with line and problem.
    pub(super) bad: Vec<(u64, String)>,
    /// The same for the outdated rows.
    pub(super) outdated: Vec<(u64, String)>,
    /// The aliases of the outdated rows whose anchors were deleted.
    pub(super) deleted: BTreeSet<String>,
    /// Only of a pass that does not write.
    pub(super) remarks: Remarks,
}

struct Row {
    line: u64,
    anchor: v1::Anchor,
    coverage: Coverage,
}

#[derive(Clone, PartialEq)]
enum Outcome {
    Missing,
    Updated,
    Unchanged,
    Expired,
    Outdated,
    Deleted,
    Bad(String),
}

/// What the comparison of a row with its anchor has found.
enum Verdict {
    Settled(Outcome),
    Differs {
        /// `None` if only the feature map differs.
        request: Option<Box<v1::UpdateAnchorRequest>>,
        /// The anchor's id, if it needs the row's feature map.
        map_of: Option<String>,
    },
}

impl Row {
    fn exported_id(&self) -> Option<String> {
        Some(self.coverage.exported()?.id?.to_string())
    }
}

/// Makes passes over one file.
pub(super) struct Updater<'a> {
    pub(super) client: &'a Client,
    pub(super) source: &'a Arc<Source>,
    pub(super) parallel: usize,
    /// Whether the etags of an export are ignored.
    pub(super) overwrites: bool,
    /// Whether an empty audience removes the stored one.
    pub(super) makes_public: bool,
}

impl Compared {
    fn count(&mut self, row: &Row, outcome: Outcome) {
        let keep = |first: &mut Vec<(u64, String)>, problem| {
            first.extend((first.len() < BAD_KEPT_MAX).then_some((row.line, problem)));
        };
        let alias = &row.anchor.alias;
        match outcome {
            Outcome::Missing => self.changes.created += 1,
            Outcome::Updated => self.changes.updated += 1,
            Outcome::Unchanged => self.changes.unchanged += 1,
            Outcome::Expired => self.expired += 1,
            Outcome::Outdated => {
                self.changes.outdated += 1;
                let problem =
                    format!("the anchor {} was changed after the export", in_quotes(alias));
                keep(&mut self.outdated, problem);
            }
            Outcome::Deleted => {
                self.changes.outdated += 1;
                self.deleted.insert(alias.clone());
                keep(
                    &mut self.outdated,
                    format!("the anchor {} was deleted after the export", in_quotes(alias)),
                );
            }
            Outcome::Bad(problem) => {
                self.bad_rows += 1;
                keep(&mut self.bad, problem);
            }
        }
    }
}

impl Updater<'_> {
    /// Compares every good row with its anchor. Changes the anchors only if `writes`.
    pub(super) async fn pass(&self, scanned: &Scan, writes: bool) -> anyhow::Result<Compared> {
        let what = if writes { "rows applied" } else { "rows compared" };
        let (mut progress, mut compared) = (Progress::new(what, scanned.rows), Compared::default());
        let (sender, mut batches) = mpsc::channel(2);
        let (source, plan) = (Arc::clone(self.source), scanned.survey.plan.clone());
        let reader = tokio::task::spawn_blocking(move || read_rows(&source, &plan, &sender));
        let mapping = &self.source.options.mapping;
        while let Some(rows) = batches.recv().await {
            let stored = self.stored(&rows).await?;
            for (row, old) in
                rows.iter().zip(&stored).filter_map(|(it, old)| Some((it, old.as_ref()?)))
            {
                if !writes {
                    compared.remarks.compare_names(
                        row,
                        old,
                        &row.coverage.merge(&row.anchor, old, mapping),
                    );
                }
            }
            let outcomes = self.settle(&rows, stored, writes).await?;
            let mut missing = Vec::new();
            for (row, outcome) in rows.iter().zip(outcomes) {
                if outcome == Outcome::Missing {
                    missing.push(row);
                } else {
                    compared.count(row, outcome);
                }
            }
            self.settle_missing(&missing, writes, &mut compared).await?;
            progress.add(rows.len() as u64);
        }
        if reader.await?.map_err(|error| self.source.error(error))? != scanned.survey.digest {
            let problem = format!("{} has changed while it was read", self.source.name);
            return Err(Failure::new(Exit::Conflict, problem, "run this again").into());
        }
        compared.outdated.sort();
        Ok(compared)
    }

    /// For each row the anchor that has its alias.
    async fn stored(&self, rows: &[Row]) -> anyhow::Result<Vec<Option<v1::Anchor>>> {
        get(self.client, rows.iter().map(|row| alias_ref(&row.anchor.alias)).collect()).await
    }

    /// Counts the rows whose alias no anchor has, and looks for the anchors that they may mean.
    async fn settle_missing(
        &self,
        rows: &[&Row],
        writes: bool,
        compared: &mut Compared,
    ) -> anyhow::Result<()> {
        let account = account_of(self.client)?;
        let is_own = |row: &&Row| {
            row.coverage.exported().and_then(|it| it.id).is_some_and(|id| id.account() == account)
        };
        let (exported, others): (Vec<&Row>, Vec<&Row>) = rows.iter().copied().partition(is_own);
        let by_id = get(self.client, exported.iter().filter_map(|it| it.exported_id()).collect());
        let by_id = exported.into_iter().zip(by_id.await?.into_iter().map(Some));
        let mut unknown = Vec::new();
        for (row, by_id) in by_id.chain(others.into_iter().map(|row| (row, None))) {
            let has_etag = row.coverage.exported().is_some_and(Exported::has_etag);
            let is_deleted = by_id == Some(None) && has_etag && !self.overwrites;
            match by_id.flatten() {
                Some(original) => compared.remarks.note_original(row, &original),
                None => unknown.push(row),
            }
            let outcome = match (row.anchor.pose, is_deleted) {
                (None, _) => Outcome::Bad(format!(
                    "no anchor has the alias {}, and a new one needs a position",
                    in_quotes(&row.anchor.alias)
                )),
                (Some(_), true) => Outcome::Deleted,
                (Some(_), false) => Outcome::Missing,
            };
            compared.count(row, outcome);
        }
        if !writes {
            compared.remarks.look_for_aliases(self.client, &unknown).await?;
        }
        Ok(())
    }

    /// The outcome of each row. Rows whose anchors others change meanwhile are compared again.
    async fn settle(
        &self,
        rows: &[Row],
        stored: Vec<Option<v1::Anchor>>,
        writes: bool,
    ) -> anyhow::Result<Vec<Outcome>> {
        let mut outcomes = vec![Outcome::Updated; rows.len()];
        let mut open: Vec<_> = stored.into_iter().enumerate().collect();
        for _ in 0..TRIES_MAX {
            let (mut sent, mut requests, mut maps) = (Vec::new(), Vec::new(), Vec::new());
            for (at, old) in open {
                match self.compare(&rows[at], old)? {
                    Verdict::Settled(outcome) => outcomes[at] = outcome,
                    Verdict::Differs { .. } if !writes => {}
                    Verdict::Differs { request: Some(request), map_of } => {
                        sent.push((at, map_of));
                        requests.push(*request);
                    }
                    Verdict::Differs { request: None, map_of } => {
                        maps.extend(map_of.map(|id| (&rows[at], id)));
                    }
                }
            }
            let (mut again, mut failure) = (Vec::new(), None);
            let errors = writes::update_all(self.client, requests, self.parallel).await?;
            for ((at, map_of), error) in sent.into_iter().zip(errors) {
                match error {
                    None => maps.extend(map_of.map(|id| (&rows[at], id))),
                    Some(error)
                        if matches!(
                            error.reason(),
                            Some(Reason::EtagMismatch | Reason::AnchorNotFound)
                        ) =>
                    {
                        again.push(at)
                    }
                    Some(error) => failure = failure.or(Some((error, rows[at].line))),
                }
            }
            // Also after a failure: the next run would take the updated rows for outdated ones.
            let maps: Vec<_> = maps.into_iter().map(|(row, id)| self.set_map(row, id)).collect();
            stream::iter(maps).buffered(self.parallel.max(1)).try_collect::<()>().await?;
            if let Some((error, line)) = failure {
                return Err(error).context(format!("line {line}"));
            }
            if again.is_empty() {
                return Ok(outcomes);
            }
            let names = again.iter().map(|at| alias_ref(&rows[*at].anchor.alias)).collect();
            open = again.into_iter().zip(get(self.client, names).await?).collect();
        }
        bail!(
            "line {}: others keep changing the anchor",
            open.first().map_or(0, |(at, _)| rows[*at].line)
        )
    }

    fn compare(&self, row: &Row, stored: Option<v1::Anchor>) -> anyhow::Result<Verdict> {
        let settled = |outcome| Ok(Verdict::Settled(outcome));
        let now = i64::try_from(UNIX_EPOCH.elapsed()?.as_secs())?;
        if row.anchor.expire_time.is_some_and(|at| at.seconds <= now) {
            return settled(Outcome::Expired);
        }
        let Some(old) = stored else { return settled(Outcome::Missing) };
        let new = row.coverage.merge(&row.anchor, &old, &self.source.options.mapping);
        let content = |map: &v1::FeatureMapSummary| (map.format.clone(), map.sha256.clone());
        let map = row.anchor.feature_map.as_ref().filter(|_| self.source.maps.is_some());
        let map = map.filter(|map| old.feature_map.as_ref().map(content) != Some(content(map)));
        let exported = row.coverage.exported().filter(|_| !self.overwrites);
        let differs = match differs(&old, &new) {
            // Also with an outdated etag: this file may have been imported before.
            Ok(false) if map.is_none() => return settled(Outcome::Unchanged),
            _ if exported.is_some_and(|it| it.is_outdated_by(&old)) => {
                return settled(Outcome::Outdated);
            }
            Ok(differs) => differs,
            Err(problem) => return settled(Outcome::Bad(problem)),
        };
        if new.audience.is_empty() && !old.audience.is_empty() && !self.makes_public {
            return settled(Outcome::Bad(format!(
                "the empty audience would make {} public; give --make-public, or keep the \
                 stored audiences with --column audience=",
                in_quotes(&old.alias)
            )));
        }
        // An empty orientation in the file clears the stored one, in either frame.
        let mut paths = vec!["*".to_owned(), "pose.geo.orientation".to_owned()];
        paths.extend((new.audience != old.audience).then(|| "audience".to_owned()));
        let update_mask = Some(prost_types::FieldMask { paths });
        let request =
            differs.then(|| Box::new(v1::UpdateAnchorRequest { update_mask, ..new.into() }));
        Ok(Verdict::Differs { request, map_of: map.map(|_| old.id) })
    }

    async fn set_map(&self, row: &Row, id: String) -> anyhow::Result<()> {
        let Some((directory, map)) = self.source.maps.as_ref().zip(row.anchor.feature_map.as_ref())
        else {
            return Ok(());
        };
        let line = || format!("line {}", row.line);
        let feature_map = Some(directory.read(map).with_context(line)?);
        let request = v1::SetFeatureMapRequest { id, feature_map, ..Default::default() };
        self.client.set_feature_map(request).await.map(drop).with_context(line)
    }
}

/// The anchor of each id or `alias:TEXT`, if it exists.
pub(super) async fn get(
    client: &Client,
    ids: Vec<String>,
) -> anyhow::Result<Vec<Option<v1::Anchor>>> {
    let mut anchors = Vec::new();
    for ids in ids.chunks(BATCH_ROWS) {
        let request = v1::BatchGetAnchorsRequest { ids: ids.to_vec(), read: None };
        let results = client.batch_get_anchors(request).await?.results;
        anyhow::ensure!(results.len() == ids.len(), "the node answered for other anchors");
        for result in results {
            anchors.push(match result.result {
                Some(Got::Anchor(anchor)) => Some(anchor),
                Some(Got::Error(error)) => match ClientError::from(&error) {
                    error if error.reason() == Some(Reason::AnchorNotFound) => None,
                    error => return Err(error.into()),
                },
                None => bail!("the node did not answer for {}", result.id),
            });
        }
    }
    Ok(anchors)
}

/// Whether two states of an anchor differ once they are stored, or why the new one cannot be.
fn differs(old: &v1::Anchor, new: &v1::Anchor) -> Result<bool, String> {
    const NEXT: &str = "delete it, and import the row as a new anchor";
    let draft = |anchor: &v1::Anchor| {
        let draft = AnchorDraft::from_wire(anchor.clone());
        draft.map_err(|error| format!("together with what its anchor has, {error}"))
    };
    let id = old.id.parse::<AnchorId>().map_err(|error| error.to_string())?;
    let (old, new) = (draft(old)?, draft(new)?);
    match id.home_distance_m(&new.pose) {
        None => Err(format!("the row moves its anchor to another space; {NEXT}")),
        Some(distance_m) if DRIFT_M_MAX < distance_m => Err(format!(
            "the row moves its anchor about {distance_m:.0} m from where it was created, beyond the \
             drift limit of {DRIFT_M_MAX} m; {NEXT}"
        )),
        Some(_) => Ok(old != new),
    }
}

/// Reads the good rows in batches, and returns the file's digest. Ends early if nobody receives them.
fn read_rows(
    source: &Source,
    plan: &Plan,
    batches: &mpsc::Sender<Vec<Row>>,
) -> Result<[u8; 32], Error> {
    let mut reader = Reader::new((source.open)()?, &source.options, plan)?;
    let mut rows = Vec::new();
    while let Some(row) = reader.next().transpose()? {
        let good = row.anchor.ok().filter(|it| check(it.clone()).is_ok());
        let coverage = reader.coverage().clone();
        rows.extend(good.map(|anchor| Row { line: row.line, anchor, coverage }));
        if rows.len() == BATCH_ROWS && batches.blocking_send(std::mem::take(&mut rows)).is_err() {
            break;
        }
    }
    if !rows.is_empty() {
        // Nobody listens only after an error, which is reported there.
        drop(batches.blocking_send(rows));
    }
    Ok(reader.digest())
}
