//! The methods of `AccountService` that are about the OIDC issuers that an account trusts.

use anchorhold_model::AccountNumber;
use anchorhold_model::catalog::{AccessChange, AccountAccess, CatalogCommand, Issuer};
use anchorhold_proto::convert::{access_role_from_wire, access_role_to_wire, request_id_from_wire};
use anchorhold_proto::{Failure, FieldError, admin_v1 as wire};

use super::cluster::count;
use super::finalize::require_finalized;
use super::{Call, account};
use crate::token::check_url;
use crate::token::key_sets::KeySets;

/// Bytes of a URL, an audience or a claim's name, at most.
const TEXT_BYTES_MAX: usize = 1_024;
const CA_BYTES_MAX: usize = 16 << 10;

pub(super) async fn set(
    call: Call,
    request: wire::SetIssuerRequest,
    key_sets: &KeySets,
) -> Result<wire::SetIssuerResponse, Failure> {
    let issuer = match (request.issuer, request.own_issuer) {
        (Some(issuer), None) => from_wire(issuer, false).map_err(|error| error.within("issuer")),
        (None, Some(issuer)) => from_wire(issuer, true).map_err(|error| error.within("own_issuer")),
        (None, None) => Err(FieldError::missing("issuer")),
        (Some(_), Some(_)) => {
            Err(FieldError::invalid("issuer", "must be unset if `own_issuer` is set"))
        }
    }?;
    check_format(&call, &issuer)?;
    let change = AccessChange::SetIssuer(issuer.clone());
    propose(&call, request.account, &request.request_id, change).await?;
    let catalog = account::shown(&call, |catalog| {
        catalog.issuer(&issuer.url, &issuer.audience).is_some_and(|(_, known)| *known == issuer)
    })
    .await;
    // Only the catalog's settings may replace the cached keys: this may be an old request's retry.
    let Some((_, issuer)) = catalog.issuer(&issuer.url, &issuer.audience) else {
        let fetch_error = "this node's catalog does not have the issuer".to_owned();
        return Ok(wire::SetIssuerResponse { signing_keys: 0, fetch_error });
    };
    let set = key_sets.of(issuer);
    let Ok(keys) = tokio::time::timeout(call.deadline.remaining() / 2, set.fetch()).await else {
        let fetch_error = "the issuer did not answer in time".to_owned();
        return Ok(wire::SetIssuerResponse { signing_keys: 0, fetch_error });
    };
    let fetch_error = keys.error.clone().unwrap_or_default();
    Ok(wire::SetIssuerResponse { signing_keys: count(keys.len()), fetch_error })
}

pub(super) async fn delete(
    call: Call,
    request: wire::DeleteIssuerRequest,
) -> Result<wire::DeleteIssuerResponse, Failure> {
    check_length("url", &request.url, TEXT_BYTES_MAX)?;
    check_length("audience", &request.audience, TEXT_BYTES_MAX)?;
    let change = AccessChange::DeleteIssuer { url: request.url, audience: request.audience };
    propose(&call, request.account, &request.request_id, change).await?;
    Ok(wire::DeleteIssuerResponse {})
}

async fn propose(
    call: &Call,
    account: u32,
    request_id: &str,
    change: AccessChange,
) -> Result<(), Failure> {
    let request_id = Some(call.request_id(request_id_from_wire(request_id)?));
    let command =
        CatalogCommand::ChangeAccess { request_id, account: AccountNumber(account), change };
    account::propose(call, command).await.map(drop)
}

/// Refuses an issuer that the previous release cannot read, until the upgrade is finalized.
pub(super) fn check_format(call: &Call, issuer: &Issuer) -> Result<(), Failure> {
    if issuer.own { require_finalized(&call.core, "Issuers with --own") } else { Ok(()) }
}

pub(super) fn from_wire(issuer: wire::Issuer, own: bool) -> Result<Issuer, FieldError> {
    let wire::Issuer { url, audience, jwks_url, ca_pem, role_claim, default_role } = issuer;
    for (field, text) in [
        ("url", &url),
        ("audience", &audience),
        ("jwks_url", &jwks_url),
        ("role_claim", &role_claim),
    ] {
        check_length(field, text, TEXT_BYTES_MAX)?;
    }
    check_length("ca_pem", &ca_pem, CA_BYTES_MAX)?;
    check_url(&url).map_err(|rule| FieldError::invalid("url", rule))?;
    if audience.is_empty() {
        return Err(FieldError::missing("audience"));
    }
    let given = |text: String| Some(text).filter(|text| !text.is_empty());
    let (jwks_url, ca_pem, role_claim) = (given(jwks_url), given(ca_pem), given(role_claim));
    if let Some(url) = &jwks_url {
        check_url(url).map_err(|rule| FieldError::invalid("jwks_url", rule))?;
    }
    if let Some(pem) = &ca_pem
        && (pem.contains("PRIVATE KEY")
            || anchorhold_tls::Connector::from_pem(pem.as_bytes()).is_err())
    {
        return Err(FieldError::invalid("ca_pem", "must be certificates as PEM, without a key"));
    }
    let default_role = access_role_from_wire("default_role", default_role)?;
    if role_claim.is_none() && default_role.is_none() {
        return Err(FieldError::invalid("role_claim", "must be set unless `default_role` is"));
    }
    Ok(Issuer { url, audience, jwks_url, ca_pem, role_claim, default_role, own })
}

/// An account's issuers with or without the rule `own`, which the wire keeps in two lists.
pub(super) fn listed(access: &AccountAccess, own: bool) -> Vec<wire::Issuer> {
    access.issuers.iter().filter(|issuer| issuer.own == own).map(to_wire).collect()
}

fn to_wire(issuer: &Issuer) -> wire::Issuer {
    let Issuer { url, audience, jwks_url, ca_pem, role_claim, default_role, own: _ } =
        issuer.clone();
    wire::Issuer {
        url,
        audience,
        jwks_url: jwks_url.unwrap_or_default(),
        ca_pem: ca_pem.unwrap_or_default(),
        role_claim: role_claim.unwrap_or_default(),
        default_role: default_role.map(access_role_to_wire).unwrap_or_default().into(),
    }
}

fn check_length(field: &str, text: &str, bytes_max: usize) -> Result<(), FieldError> {
    if bytes_max < text.len() {
        return Err(FieldError::invalid(field, format!("must have at most {bytes_max} bytes")));
    }
    Ok(())
}
