//! Decides whether an export is the account's own, when its ids have the account's number.
//!
//! A file does not name its cluster, and an account of another one may have the same number. So the account's
//! contents decide. That also covers an account that was restored into a new cluster.

use std::collections::BTreeSet;
use std::sync::Arc;

use anchorhold_client::{Client, ClientError, v1};
use anchorhold_files::{Error, Plan, Reader};
use anchorhold_model::catalog::subject_hash;
use anchorhold_proto::text::to_hex;
use tokio::sync::mpsc;
use tonic::Code;

use crate::transfer::import::BATCH_ROWS;
use crate::transfer::source::Source;
use crate::transfer::update::get;

/// Why the export counts as the account's own, if it does.
pub(super) async fn sign_of_own_export(
    client: &Client,
    source: &Arc<Source>,
    plan: &Plan,
) -> anyhow::Result<Option<&'static str>> {
    if is_emptied(client).await? {
        return Ok(Some("the account's anchors were all deleted"));
    }
    let erased = erased_subjects(client).await?;
    let (sender, mut batches) = mpsc::channel(2);
    let (read, plan) = (Arc::clone(source), plan.clone());
    let reader = tokio::task::spawn_blocking(move || read_rows(&read, &plan, &sender));
    let mut has_ids = false;
    while let Some(rows) = batches.recv().await {
        let mut creators = rows.iter().map(|it| &it.creator).filter(|it| !it.is_empty());
        match &erased {
            Some(erased) if creators.any(|it| erased.contains(&to_hex(&subject_hash(it)))) => {
                return Ok(Some("the account has erased a creator of its anchors"));
            }
            None if creators.next().is_some() => {
                return Ok(Some("only an owner's key can check whether its creators were erased"));
            }
            Some(_) | None => {}
        }
        has_ids |= !rows.is_empty();
        let stored = get(client, rows.into_iter().map(|anchor| anchor.id).collect()).await?;
        if stored.iter().any(Option::is_some) {
            return Ok(Some("the account has some of its anchors"));
        }
    }
    reader.await?.map_err(|error| source.error(error))?;
    Ok((!has_ids).then_some("its ids cannot be read"))
}

/// Whether the account has had anchors, and has none now.
async fn is_emptied(client: &Client) -> Result<bool, ClientError> {
    let mut request = v1::ListAnchorsRequest { page_size: 1, ..Default::default() };
    let mut was_written = false;
    loop {
        let page = client.list_anchors(request.clone()).await?;
        was_written |= page.serving.iter().flat_map(|it| &it.shards).any(|it| it.revision != 0);
        if !page.anchors.is_empty() || page.next_page_token.is_empty() {
            return Ok(was_written && page.anchors.is_empty());
        }
        request.page_token = page.next_page_token;
    }
}

/// The hexadecimal hashes of the erased subjects, or `None` if the credential may not list them.
async fn erased_subjects(client: &Client) -> Result<Option<BTreeSet<String>>, ClientError> {
    let (mut erased, mut request) = (BTreeSet::new(), v1::ListSubjectsRequest::default());
    loop {
        let page = match client.list_subjects(request.clone()).await {
            Err(error) if error.code() == Code::PermissionDenied => return Ok(None),
            page => page?,
        };
        erased.extend(page.subjects.into_iter().filter_map(|it| it.erase_time.map(|_| it.hash)));
        if page.next_page_token.is_empty() {
            return Ok(Some(erased));
        }
        request.page_token = page.next_page_token;
    }
}

/// Sends the good rows that have an id, with it, until nobody listens.
fn read_rows(
    source: &Source,
    plan: &Plan,
    batches: &mpsc::Sender<Vec<v1::Anchor>>,
) -> Result<(), Error> {
    let mut options = source.options.clone();
    options.mapping.keeps_ids = true;
    let mut reader = Reader::new((source.open)()?, &options, plan)?;
    let mut rows = Vec::new();
    while let Some(row) = reader.next().transpose()? {
        rows.extend(row.anchor.ok().filter(|anchor| !anchor.id.is_empty()));
        if rows.len() == BATCH_ROWS && batches.blocking_send(std::mem::take(&mut rows)).is_err() {
            return Ok(());
        }
    }
    drop(batches.blocking_send(rows));
    Ok(())
}
