//! `anchorhold anchor rm`: by id, or by filter.
//!
//! By filter it counts the anchors, and then lists and deletes them page by page. Each delete
//! names the etag that was listed, so an anchor that changes in between, and may have left the filter,
//! stays. Nothing is remembered: another run finds what is left.
//!
//! By id it stops at the first id that names no anchor. So it reads many ids first, and deletes only
//! those before that one in a batch.

use std::collections::BTreeSet;
use std::time::Duration;

use anchorhold_client::v1::batch_get_anchors_result::Result as Got;
use anchorhold_client::{Client, ClientError, Reason, v1};
use anchorhold_proto::convert::anchor_from_wire;
use anchorhold_proto::limits::BATCH_ITEMS_MAX;
use anchorhold_proto::query::{Dialect, Expression};
use anchorhold_proto::text;
use anyhow::Context as _;
use clap::Args;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::query::ReadLevel;
use super::record::AnchorRecord;
use super::selection::{Selection, first_anchors, is_everything};
use crate::context::Context;
use crate::context::confirm::confirm;
use crate::context::exit::{Exit, Failure};
use crate::context::output::{self, Format, counted, tell};
use crate::context::progress::Progress;

/// How long the items of a batch are retried: through elections and a busy disk.
pub(super) const BATCH_DEADLINE: Duration = Duration::from_secs(60);
/// Between two tries of a batch, unless the node names a pause.
const PAUSE: Duration = Duration::from_millis(100);
/// Fewer ids are deleted one by one, because a batch needs a read first.
const BATCH_IDS_MIN: usize = 4;

#[derive(Args, Debug)]
pub(super) struct RemoveArgs {
    /// Anchor ids, or alias:TEXT
    #[arg(value_name = "ID")]
    ids: Vec<String>,
    /// Delete only if the anchor still has this etag
    #[arg(long, requires = "ids")]
    etag: Option<String>,
    #[command(flatten)]
    selection: Selection,
    /// Delete every anchor of the account
    #[arg(long)]
    all: bool,
    /// Count the anchors that match the filter and show the first ten, without deleting any
    #[arg(long, conflicts_with = "ids")]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

/// The result of `anchor rm` with ids.
#[derive(Default, Serialize)]
struct Removed {
    removed: Vec<String>,
}

impl Removed {
    fn record(&mut self, id: String, error: Option<ClientError>) -> anyhow::Result<()> {
        error.map_or(Ok(()), Err).with_context(|| format!("cannot remove {id}"))?;
        tell(&format!("removed {id}"));
        self.removed.push(id);
        Ok(())
    }
}

/// The result of `anchor rm` with a filter.
#[derive(Default, Serialize)]
pub(super) struct Filtered {
    pub(super) dry_run: bool,
    /// Anchors that passed the filter when they were counted.
    pub(super) matched: u64,
    pub(super) anchors_removed: u64,
    /// Anchors that stay because they changed after they were listed.
    anchors_changed: u64,
    /// Only in a dry run.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) first_anchors: Vec<AnchorRecord>,
}

impl Filtered {
    fn record(&mut self, errors: Vec<Option<ClientError>>) -> Result<(), ClientError> {
        let mut outcome = Ok(());
        for error in errors {
            match error {
                None => self.anchors_removed += 1,
                Some(error) if error.reason() == Some(Reason::EtagMismatch) => {
                    self.anchors_changed += 1;
                }
                // Somebody else has deleted it, or it has expired.
                Some(error) if error.reason() == Some(Reason::AnchorNotFound) => {}
                Some(error) => outcome = Err(error),
            }
        }
        outcome
    }
}

/// Runs `anchor rm`.
pub(super) async fn run(context: &Context, args: RemoveArgs) -> anyhow::Result<()> {
    let request = args.selection.request(ReadLevel::Linearizable)?;
    let ways = [!args.ids.is_empty(), !is_everything(&request), args.all];
    if ways.iter().filter(|is_given| **is_given).count() != 1 {
        let next = "give exactly one of: ids, a filter such as --tag or --within, or --all";
        return Err(Failure::new(Exit::Usage, "which anchors is not clear", next).into());
    }
    if !args.ids.is_empty() {
        return by_ids(context, args.ids, args.etag).await;
    }
    let client = context.client().await?;
    let matched = super::count::total(&client, request.clone()).await?;
    let mut result = Filtered { dry_run: args.dry_run, matched, ..Filtered::default() };
    if args.dry_run {
        let first_anchors = first_anchors(&client, request).await?;
        if context.output == Format::Table && matched != 0 {
            super::show(context, &first_anchors, false)?;
        }
        tell(&format!("{} would be removed; nothing was changed", counted(matched, "anchor")));
        return output::print_data(context.output, &Filtered { first_anchors, ..result });
    }
    if matched != 0 && !args.yes {
        confirm(&format!("remove {}", counted(matched, "anchor")), "yes").await?;
    }
    let client = client.with_deadline(BATCH_DEADLINE);
    let outcome =
        if matched == 0 { Ok(()) } else { by_filter(&client, request, &mut result).await };
    tell(&format!("removed {}", counted(result.anchors_removed, "anchor")));
    output::print_data(context.output, &result)?;
    outcome.context("not all anchors are removed; run it again to continue")?;
    if result.anchors_changed != 0 {
        let problem =
            format!("{} changed meanwhile and stayed", counted(result.anchors_changed, "anchor"));
        let next = "run it again to remove those that still pass the filter";
        return Err(Failure::new(Exit::Conflict, problem, next).into());
    }
    Ok(())
}

async fn by_filter(
    client: &Client,
    request: v1::ListAnchorsRequest,
    result: &mut Filtered,
) -> anyhow::Result<()> {
    let mut progress = Progress::new("anchors", result.matched);
    let expression = request.filter.as_ref().map(|it| it.expression.as_str());
    let expression = expression.filter(|it| !it.is_empty()).map(Expression::parse).transpose()?;
    let mut pages = client.list_all(request);
    while !pages.is_at_end() {
        let page = pages.next_page().await?;
        if let Some(expression) = &expression {
            check_matches(expression, &page)?;
        }
        let item =
            |anchor: v1::Anchor| v1::BatchDeleteAnchorsItem { id: anchor.id, etag: anchor.etag };
        let items: Vec<_> = page.into_iter().map(item).collect();
        let count = items.len() as u64;
        if count != 0 {
            result.record(delete_batch(client, items).await?)?;
            progress.add(count);
        }
    }
    Ok(())
}

/// Refuses the page of a node that has ignored the expression. A node that is too old for this command
/// lists every anchor instead. One that is not finalized yet heeds accents in a search.
fn check_matches(expression: &Expression, page: &[v1::Anchor]) -> anyhow::Result<()> {
    let previous = Expression::parse_in(Dialect::Previous, expression.text())?;
    for anchor in page {
        let anchor = anchor_from_wire(anchor.clone())?;
        let matches = expression.holds(&anchor) || previous.holds(&anchor);
        anyhow::ensure!(matches, "a node has ignored --where: it must run 0.8.0 or later");
    }
    Ok(())
}

/// Sends a batch under one request id until every item is settled, and returns each item's error.
async fn delete_batch(
    client: &Client,
    items: Vec<v1::BatchDeleteAnchorsItem>,
) -> Result<Vec<Option<ClientError>>, ClientError> {
    let request =
        v1::BatchDeleteAnchorsRequest { items, request_id: text::uuid_text(rand::random()) };
    let deadline = Instant::now() + BATCH_DEADLINE;
    let may_pass = |error: &&ClientError| {
        error.reason().is_some_and(Reason::is_transient) && Instant::now() < deadline
    };
    loop {
        let results = client.batch_delete_anchors(request.clone()).await?.results;
        let errors: Vec<_> =
            results.iter().map(|item| item.error.as_ref().map(ClientError::from)).collect();
        let Some(error) = errors.iter().flatten().find(may_pass) else { return Ok(errors) };
        sleep(error.retry_after().unwrap_or(PAUSE)).await;
    }
}

async fn by_ids(context: &Context, ids: Vec<String>, etag: Option<String>) -> anyhow::Result<()> {
    if etag.is_some() && 1 < ids.len() {
        return Err(
            Failure::new(Exit::Usage, "an etag belongs to one anchor", "give one id").into()
        );
    }
    let client = context.client().await?;
    let mut view = Removed::default();
    let removing = async {
        for ids in ids.chunks(BATCH_ITEMS_MAX) {
            let found = if ids.len() < BATCH_IDS_MIN { 0 } else { count_found(&client, ids).await };
            let (together, singly) = ids.split_at(found);
            if !together.is_empty() {
                remove_together(&client, together, &mut view).await?;
            }
            for id in singly {
                let (id, etag) = (id.clone(), etag.clone().unwrap_or_default());
                let request =
                    v1::DeleteAnchorRequest { id: id.clone(), etag, ..Default::default() };
                view.record(id, client.delete_anchor(request).await.err())?;
            }
        }
        anyhow::Ok(())
    };
    let outcome = removing.await;
    // Also after a failure: those that it lists are gone.
    output::print_data(context.output, &view)?;
    outcome
}

/// Counts the ids before the first that names no anchor, or the same as an earlier one.
async fn count_found(client: &Client, ids: &[String]) -> usize {
    let request = v1::BatchGetAnchorsRequest { ids: ids.to_vec(), read: None };
    // One malformed id fails the whole call. The single deletes then say which it is.
    let Ok(response) = client.batch_get_anchors(request).await else { return 0 };
    let mut seen = BTreeSet::new();
    let results = response.results.into_iter().take(ids.len());
    results
        .map(|it| matches!(it.result, Some(Got::Anchor(anchor)) if seen.insert(anchor.id.clone())))
        .take_while(|is_found| *is_found)
        .count()
}

/// Deletes anchors in one batch, records all that are gone, and returns the first error.
async fn remove_together(
    client: &Client,
    ids: &[String],
    view: &mut Removed,
) -> anyhow::Result<()> {
    let item = |id: &String| v1::BatchDeleteAnchorsItem { id: id.clone(), etag: String::new() };
    let errors = delete_batch(client, ids.iter().map(item).collect()).await.with_context(|| {
        format!("cannot remove {} from {} on", counted(ids.len() as u64, "anchor"), ids[0])
    })?;
    let mut outcome = Ok(());
    for (id, error) in ids.iter().zip(errors) {
        outcome = outcome.and(view.record(id.clone(), error));
    }
    outcome
}

#[cfg(test)]
mod tests {
    use anchorhold_model::{AccountNumber, AnchorId, RequestId, Version};
    use anchorhold_proto::convert::pose_from_wire;

    use super::*;

    #[test]
    fn a_page_with_an_anchor_that_does_not_match_is_not_deleted() {
        let pose = Some(v1::Pose::on_earth(1.0, 2.0, 3.0));
        let id =
            AnchorId::derive(AccountNumber(1), &pose_from_wire(pose).unwrap(), RequestId(1), 0, 0);
        let page = ["old", "new"].map(|tag| v1::Anchor {
            id: id.to_string(),
            etag: anchorhold_proto::etag::of_version(Version { incarnation: 1, revision: 1 }),
            pose,
            tags: vec![tag.to_owned()],
            creator: "Zoë".to_owned(),
            ..Default::default()
        });
        let expression = Expression::parse("tags:'old'").unwrap();
        check_matches(&expression, &page[..1]).unwrap();
        assert!(check_matches(&expression, &page).unwrap_err().to_string().contains("ignored"));
        for by_one_dialect in ["creator:'zoe'", "NOT creator:'zoe'"] {
            check_matches(&Expression::parse(by_one_dialect).unwrap(), &page).unwrap();
        }
    }
}
