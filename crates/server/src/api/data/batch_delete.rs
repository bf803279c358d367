//! `BatchDeleteAnchors`.

use anchorhold_model::{Outcome, Write};
use anchorhold_proto::convert::{check_batch, request_id_from_wire};
use anchorhold_proto::{Failure, Reason, etag, v1};

use super::confinement;
use super::names::{self, Purpose};
use super::reply::{serving, session_token};
use crate::api::middleware::Call;
use crate::api::middleware::audit_delete::Deletes;
use crate::coordinator::RoutedWrite;
use crate::coordinator::failure::refused;

pub(super) async fn batch_delete(
    call: Call,
    request: v1::BatchDeleteAnchorsRequest,
) -> Result<v1::BatchDeleteAnchorsResponse, Failure> {
    let given = request_id_from_wire(&request.request_id)?;
    let (items, request_id) = (request.items, call.request_id(given));
    check_batch("items", items.len())?;
    call.charge(items.len());
    let parsed = names::parse(items.iter().map(|it| &it.id), |item| format!("items[{item}].id"))?;
    let mut versions = Vec::with_capacity(items.len());
    for (item, one) in items.iter().enumerate() {
        let version = etag::to_version(&one.etag);
        versions.push(version.map_err(|error| error.within(format_args!("items[{item}]")))?);
    }
    let (mut ids, _) = names::resolve(&call, &parsed, Purpose::Write(given)).await?;
    confinement::check_deletes(&call, &mut ids).await?;
    let mut writes = Vec::with_capacity(ids.len());
    for (item, (id, if_version)) in ids.iter().zip(versions).enumerate() {
        let Ok(id) = id else { continue };
        let (operation, write) =
            (names::operation(request_id, item), Write::Delete { id: *id, if_version });
        let write = confinement::guarded(&call, *id, write);
        writes.push(RoutedWrite { key: id.key(), operation, write });
    }
    let audited = Deletes::begin(&call, &writes);
    let (outcomes, contributions) = call.core.write_all(writes, &call.deadline).await;
    if let Some(deletes) = audited {
        deletes.finish(&outcomes);
    }
    let mut outcomes = outcomes.into_iter();
    let results = items.into_iter().zip(ids).map(|(item, id)| {
        let error = id.and_then(|_| deleted(outcomes.next())).err().map(Into::into);
        v1::BatchDeleteAnchorsResult { id: item.id, error }
    });
    Ok(v1::BatchDeleteAnchorsResponse {
        results: results.collect(),
        serving: Some(serving(&call.core, &contributions)),
        session_token: session_token(&contributions),
    })
}

fn deleted(outcome: Option<Result<Outcome, Failure>>) -> Result<(), Failure> {
    match outcome.transpose()? {
        Some(Outcome::Deleted { .. }) => Ok(()),
        Some(Outcome::Rejected(rejection)) => Err(refused(&rejection)),
        Some(_) | None => Err(Failure::new(Reason::Internal, "unexpected response to a delete")),
    }
}
