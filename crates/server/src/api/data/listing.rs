//! `ListAnchors` and `CountAnchors`.

use std::sync::Arc;

use anchorhold_model::{Anchor, Key};
use anchorhold_proto::convert::{Encoded, ListSpec, count_from_wire, list_from_wire};
use anchorhold_proto::{Failure, PageToken, QueryHash, v1};

use super::reply::{serving, session_token_of_read};
use super::{confinement, linked};
use crate::api::middleware::{Call, response_limit};
use crate::coordinator::{self, Contributions, PageQuery, ordered, scoped_page};

pub(super) async fn list(
    call: Call,
    request: v1::ListAnchorsRequest,
) -> Result<Encoded<v1::ListAnchorsResponse>, Failure> {
    let known_digest = request.known_digest.clone();
    let spec = list_from_wire(call.account()?.0, request)?;
    linked::check_listing(&call, &spec.filter, &spec.read).await?;
    let (order, hash) = (spec.order, spec.query);
    let mut query = confined_query(&call, spec)?;
    let is_confined = query.filter.scope.is_some() || call.caller.is_for_known_ids();
    let (anchors, token, contributions) = match order {
        None => page_by_id(&call, &mut query, is_confined, hash).await?,
        Some(order) => {
            let page =
                ordered::page(&call.core, &query, order, is_confined, &call.deadline).await?;
            let token = page.next.map(|next| next.encode(hash));
            (page.anchors.into_values().collect(), token, page.contributions)
        }
    };
    call.check_unread()?;
    let rest = v1::ListAnchorsResponse {
        serving: Some(serving(&call.core, &contributions)),
        session_token: session_token_of_read(&query.read.session, &contributions),
        ..Default::default()
    };
    let mut response = Encoded::listed(anchors.iter().map(Arc::as_ref), rest);
    let kept = response_limit::fit_page(&mut response, call.response_bytes_max);
    response.rest.next_page_token = if anchors.len() <= kept {
        token.unwrap_or_default()
    } else {
        let last = &anchors[kept - 1];
        match order {
            None => token_after(last.id.key(), hash),
            Some((order, _)) => order.key(last).encode(hash),
        }
    };
    if query.filter.linked_to.is_some() {
        linked::add_digest(known_digest.as_deref(), &mut response);
    }
    Ok(response)
}

pub(super) async fn count(
    call: Call,
    request: v1::CountAnchorsRequest,
) -> Result<v1::CountAnchorsResponse, Failure> {
    let (spec, grouping) = count_from_wire(call.account()?.0, request)?;
    let hash = spec.query;
    let query = confined_query(&call, spec)?;
    let page = coordinator::count::page(&call.core, &query, &grouping, &call.deadline).await?;
    call.check_unread()?;
    Ok(v1::CountAnchorsResponse {
        next_page_token: page.next.map(|next| token_after(next, hash)).unwrap_or_default(),
        serving: Some(serving(&call.core, &page.contributions)),
        session_token: session_token_of_read(&query.read.session, &page.contributions),
        ..page.counts.into_wire()
    })
}

/// Limits a listing to what the caller may see.
fn confined_query(call: &Call, mut spec: ListSpec) -> Result<PageQuery, Failure> {
    confinement::check_region(call, spec.space, spec.region.as_ref())?;
    call.confine("filter", &mut spec.filter)?;
    Ok(PageQuery {
        account: call.account()?,
        space: spec.space,
        region: spec.region,
        filter: spec.filter,
        after: spec.page_token.map(|token| Key(token.after)),
        limit: spec.page_size,
        read: spec.read,
        passes_over: false,
    })
}

/// A page's anchors, the token of the next one, and who served.
async fn page_by_id(
    call: &Call,
    query: &mut PageQuery,
    is_confined: bool,
    hash: QueryHash,
) -> Result<(Vec<Arc<Anchor>>, Option<String>, Contributions), Failure> {
    let page = scoped_page(&call.core, query, None, is_confined, &call.deadline).await;
    let next = match page.failure {
        None => page.next,
        // What was found is a page of its own; the next one meets the failure again, or not.
        Some((_, failure)) => Some(page.anchors.last().ok_or(failure)?.id.key()),
    };
    Ok((page.anchors, next.map(|next| token_after(next, hash)), page.contributions))
}

fn token_after(key: Key, hash: QueryHash) -> String {
    PageToken { after: key.0 }.encode(hash)
}
