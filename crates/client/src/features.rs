//! Keeps a request from a cluster that would ignore a part of it.
//!
//! Over gRPC, release 0.2.0 skips the fields that it does not know: it would store a private anchor as
//! public, or list every anchor for a filter by creator. So such a request is sent only after
//! a node has listed the feature `format-4`. Release 0.6.0 skips expressions and orders, which need `format-8`.
//! Release 0.7.0 refuses the newer syntax of expressions as mistakes, and misreads a quoted key in `group_by`.

use anchorhold_proto::limits::{FEATURE_FORMAT_4, FEATURE_FORMAT_8, FEATURE_FORMAT_9};
use anchorhold_proto::query::{Expression, Grouping};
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
const FORMAT_8: Format = Format { name: FEATURE_FORMAT_8, release: "a release after 0.6.0" };
const FORMAT_9: Format = Format { name: FEATURE_FORMAT_9, release: "release 0.8.0" };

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
        return of_syntax(filter).or(Some((FORMAT_8, "a filter's expression")));
    }
    let creator = (!filter?.creator.is_empty()).then_some((FORMAT_4, "the filter by creator"));
    creator.or((!filter?.linked_to.is_empty()).then_some((FORMAT_4, "the filter by link")))
}

fn of_syntax(filter: Option<&v1::Filter>) -> Feature {
    let expression = Expression::parse(&filter?.expression).ok()?;
    expression.needs_format_9().then_some((FORMAT_9, "this expression's syntax"))
}

/// Also takes the quotes off the key in `group_by`, where every release then reads the same key.
pub(crate) fn of_count(request: &mut v1::CountAnchorsRequest) -> Feature {
    if let Some(key) = Grouping::quoted_key(&request.group_by) {
        let plain = format!("properties.{key}");
        if Grouping::quoted_key(&plain).is_some() {
            return Some((FORMAT_9, "grouping by a key that has quotes"));
        }
        request.group_by = plain;
    }
    of_syntax(request.filter.as_ref()).or(Some((FORMAT_8, "CountAnchors")))
}

pub(crate) fn of_listing(request: &v1::ListAnchorsRequest) -> Feature {
    let order = (!request.order_by.is_empty()).then_some((FORMAT_8, "an order"));
    let filter = request.filter.as_ref();
    order.map_or_else(|| of_filter(filter), |order| of_syntax(filter).or(Some(order)))
}

pub(crate) fn of_localize(request: &v1::LocalizeRequest) -> Feature {
    // A cluster without format 4 has no links to filter.
    let linked = request.linked_filter.as_ref().filter(|it| !it.expression.is_empty());
    let filter = request.filter.as_ref();
    linked.and_then(|_| of_syntax(filter)).or_else(|| of_filter(linked.or(filter)))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_count_is_sent_that_release_0_7_would_misread() {
        for (group_by, sent, format) in [
            ("properties.Asset Type", "properties.Asset Type", FEATURE_FORMAT_8),
            ("properties.\"Asset Type\"", "properties.Asset Type", FEATURE_FORMAT_8),
            ("properties.'\"a\"'", "properties.'\"a\"'", FEATURE_FORMAT_9),
        ] {
            let group_by = group_by.to_owned();
            let mut request = v1::CountAnchorsRequest { group_by, ..Default::default() };
            let (needed, _) = of_count(&mut request).unwrap();
            assert_eq!((request.group_by.as_str(), needed.name), (sent, format));
        }
    }
}
