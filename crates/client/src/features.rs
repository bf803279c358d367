//! Keeps a request from a cluster that would ignore a part of it.
//!
//! Over gRPC, release 0.2.0 skips the fields that it does not know: it would store a private anchor as
//! public, or list every anchor for a filter by creator. So such a request is sent only after
//! a node has listed the feature `format-4`. Release 0.6.0 skips expressions and orders, which need `format-8`.

use anchorhold_proto::limits::{FEATURE_FORMAT_4, FEATURE_FORMAT_8};
use anchorhold_proto::{Failure, Reason, admin_v1, v1};

use crate::routes::Target;
use crate::transfer::Deadline;
use crate::transport::{Call, Transport};
use crate::{ClientError, method};

/// A data format that requests depend on.
#[derive(Clone, Copy)]
pub(crate) struct Format {
    /// As `GetServerInfo` lists it.
    name: &'static str,
    /// For people.
    release: &'static str,
}

pub(crate) const FORMAT_4: Format = Format { name: FEATURE_FORMAT_4, release: "release 0.3.0" };
pub(crate) const FORMAT_8: Format =
    Format { name: FEATURE_FORMAT_8, release: "a release after 0.6.0" };

/// The newest format that a request needs, and what for; `None` if any will do.
pub(crate) type Feature = Option<(Format, &'static str)>;

pub(crate) fn of_anchors<'a>(anchors: impl IntoIterator<Item = &'a v1::Anchor>) -> Feature {
    anchors.into_iter().find_map(|anchor| {
        let audience = (!anchor.audience.is_empty()).then_some((FORMAT_4, "an audience"));
        audience.or((!anchor.links.is_empty()).then_some((FORMAT_4, "a link")))
    })
}

pub(crate) fn of_issuers<'a>(issuers: impl IntoIterator<Item = &'a admin_v1::Issuer>) -> Feature {
    issuers
        .into_iter()
        .any(|issuer| !issuer.groups_claim.is_empty())
        .then_some((FORMAT_4, "a groups claim"))
}

pub(crate) fn of_filter(filter: Option<&v1::Filter>) -> Feature {
    if !filter?.expression.is_empty() {
        return Some((FORMAT_8, "a filter's expression"));
    }
    let creator = (!filter?.creator.is_empty()).then_some((FORMAT_4, "the filter by creator"));
    creator.or((!filter?.linked_to.is_empty()).then_some((FORMAT_4, "the filter by link")))
}

pub(crate) fn of_listing(request: &v1::ListAnchorsRequest) -> Feature {
    let order = (!request.order_by.is_empty()).then_some((FORMAT_8, "an order"));
    order.or(of_filter(request.filter.as_ref()))
}

pub(crate) fn of_localize(request: &v1::LocalizeRequest) -> Feature {
    // A cluster without format 4 has no links to filter.
    let linked = request.linked_filter.as_ref().filter(|it| !it.expression.is_empty());
    of_filter(linked.or(request.filter.as_ref()))
}

pub(crate) fn of_quota(quota: Option<admin_v1::Quota>) -> Feature {
    let is_new = quota.is_some_and(|it| it.creator_anchors.is_some() || it.creator_bytes.is_some());
    is_new.then_some((FORMAT_4, "a limit for each creator"))
}

pub(crate) fn of_token(request: &v1::CreateTokenRequest) -> Feature {
    let kind = request.scope.and_then(|scope| scope.kind);
    let is_new =
        !request.groups.is_empty() || matches!(kind, Some(v1::token_scope::Kind::KnownIds(_)));
    is_new.then_some((FORMAT_4, "a token with groups or for known ids"))
}

pub(crate) fn of_restored_account(request: &admin_v1::BeginRestoreRequest) -> Feature {
    let account = request.account.as_ref()?;
    of_issuers(account.issuers.iter().chain(&account.own_issuers)).or(of_quota(account.quota))
}

/// Whether all nodes know a format. It asks a node until one has said so.
pub(crate) async fn has_format(
    transport: &std::sync::Arc<Transport>,
    format: Format,
    deadline: Deadline,
) -> Result<bool, ClientError> {
    if transport.cluster().has_format(format.name) {
        return Ok(true);
    }
    let (method, body) = (method::GET_SERVER_INFO, bytes::Bytes::new());
    let call = Call { method, target: Target::Any, body, request_id: None, deadline };
    let info: admin_v1::GetServerInfoResponse = Box::pin(transport.call(call)).await?;
    let has_it = info.features.iter().any(|it| it == format.name);
    if has_it {
        transport.cluster().note_format(format.name);
    }
    Ok(has_it)
}

/// Returns once the cluster is known to have the feature.
///
/// # Errors
/// NOT_FINALIZED, or why no node answers. Nothing was sent.
pub(crate) async fn require(
    transport: &std::sync::Arc<Transport>,
    feature: Feature,
    deadline: Deadline,
) -> Result<(), ClientError> {
    let Some((format, feature)) = feature else { return Ok(()) };
    if has_format(transport, format, deadline).await? {
        return Ok(());
    }
    let message = format!(
        "{feature} needs {}: upgrade all nodes, then run `anchorhold cluster finalize`",
        format.release
    );
    Err(ClientError::refused(Failure::new(Reason::NotFinalized, message)))
}
