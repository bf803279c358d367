//! The methods of `AccountService` that are about the OIDC issuers that an account trusts.

use std::collections::BTreeMap;

use anchorhold_model::AccountNumber;
use anchorhold_model::catalog::{AccessChange, AccessRole, AccountAccess, CatalogCommand, Issuer};
use anchorhold_proto::convert::{access_role_from_wire, access_role_to_wire, request_id_from_wire};
use anchorhold_proto::{Failure, FieldError, admin_v1 as wire};

use super::catalog;
use super::cluster::count;
use crate::api::middleware::Call;
use crate::token::check_url;
use crate::token::key_sets::KeySets;

/// Bytes of a URL, an audience or a claim's name, at most.
const TEXT_BYTES_MAX: usize = 1_024;
const CA_BYTES_MAX: usize = 16 << 10;
/// Values in a role map, and the bytes of each, at most.
const ROLE_MAP_MAX: usize = 64;
const ROLE_VALUE_BYTES_MAX: usize = 256;

pub(super) async fn set(
    call: Call,
    request: wire::SetIssuerRequest,
    key_sets: &KeySets,
) -> Result<wire::SetIssuerResponse, Failure> {
    let for_known_ids = request.known_ids_issuer.as_ref().and_then(|it| it.issuer.as_ref());
    let given = request.issuer.as_ref().or(request.own_issuer.as_ref()).or(for_known_ids);
    let has_bound_token_rule = given.is_some_and(|it| it.reject_bound_tokens.is_some());
    let mut issuer = match (request.issuer, request.own_issuer, request.known_ids_issuer) {
        (Some(issuer), None, None) => from_wire(issuer, false).map_err(|it| it.within("issuer")),
        (None, Some(issuer), None) => from_wire(issuer, true).map_err(|it| it.within("own_issuer")),
        (None, None, Some(issuer)) => {
            known_ids_from_wire(issuer).map_err(|it| it.within("known_ids_issuer"))
        }
        (None, None, None) => Err(FieldError::missing("issuer")),
        _ => Err(FieldError::invalid(
            "issuer",
            "set only one of `issuer`, `own_issuer` and `known_ids_issuer`",
        )),
    }?;
    if !has_bound_token_rule {
        // A trusted issuer keeps its rule, so a script that predates the rule locks nobody out.
        call.core.catch_up_with_catalog(&call.deadline).await?;
        let catalog = call.core.catalog();
        let known = catalog.issuer(&issuer.url, &issuer.audience);
        issuer.reject_bound_tokens = known.is_none_or(|(_, known)| known.reject_bound_tokens);
    }
    let reject_bound_tokens = issuer.reject_bound_tokens;
    let change = AccessChange::SetIssuer(issuer.clone());
    propose(&call, request.account, &request.request_id, change).await?;
    let catalog = catalog::shown(&call, |catalog| {
        catalog.issuer(&issuer.url, &issuer.audience).is_some_and(|(_, known)| *known == issuer)
    })
    .await;
    // Only the catalog's settings may replace the cached keys: this may be an old request's retry.
    let Some((_, issuer)) = catalog.issuer(&issuer.url, &issuer.audience) else {
        let fetch_error = "this node's catalog does not have the issuer".to_owned();
        return Ok(wire::SetIssuerResponse { signing_keys: 0, fetch_error, reject_bound_tokens });
    };
    let set = key_sets.of(issuer);
    let Ok(keys) = tokio::time::timeout(call.deadline.remaining() / 2, set.fetch()).await else {
        let fetch_error = "the issuer did not answer in time".to_owned();
        return Ok(wire::SetIssuerResponse { signing_keys: 0, fetch_error, reject_bound_tokens });
    };
    let fetch_error = keys.error.clone().unwrap_or_default();
    Ok(wire::SetIssuerResponse {
        signing_keys: count(keys.len()),
        fetch_error,
        reject_bound_tokens,
    })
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
    catalog::propose(call, command).await.map(drop)
}

pub(super) fn known_ids_from_wire(given: wire::KnownIdsIssuer) -> Result<Issuer, FieldError> {
    let issuer = given.issuer.ok_or_else(|| FieldError::missing("issuer"))?;
    let issuer = from_wire(issuer, given.own).map_err(|error| error.within("issuer"))?;
    Ok(Issuer { known_ids: true, maps: given.maps, ..issuer })
}

pub(super) fn from_wire(issuer: wire::Issuer, own: bool) -> Result<Issuer, FieldError> {
    let wire::Issuer {
        url,
        audience,
        jwks_url,
        ca_pem,
        role_claim,
        default_role,
        role_map,
        groups_claim,
        reject_bound_tokens,
    } = issuer;
    for (field, text) in [
        ("url", &url),
        ("audience", &audience),
        ("jwks_url", &jwks_url),
        ("role_claim", &role_claim),
        ("groups_claim", &groups_claim),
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
    if role_claim.is_none() && !role_map.is_empty() {
        return Err(FieldError::invalid("role_claim", "must be set if `role_map` is"));
    }
    let role_map = role_map_from_wire(role_map)?;
    let groups_claim = given(groups_claim);
    Ok(Issuer {
        url,
        audience,
        jwks_url,
        ca_pem,
        role_claim,
        default_role,
        own,
        role_map,
        groups_claim,
        known_ids: false,
        maps: false,
        reject_bound_tokens: reject_bound_tokens.unwrap_or(false),
    })
}

fn role_map_from_wire(
    mappings: Vec<wire::RoleMapping>,
) -> Result<BTreeMap<String, AccessRole>, FieldError> {
    if ROLE_MAP_MAX < mappings.len() {
        let rule = format!("must have at most {ROLE_MAP_MAX} values");
        return Err(FieldError::invalid("role_map", rule));
    }
    let mut role_map = BTreeMap::new();
    for (index, wire::RoleMapping { value, role }) in mappings.into_iter().enumerate() {
        let [value_field, role_field] =
            ["value", "role"].map(|it| format!("role_map[{index}].{it}"));
        check_length(&value_field, &value, ROLE_VALUE_BYTES_MAX)?;
        if value.is_empty() {
            return Err(FieldError::missing(&value_field));
        }
        let role = access_role_from_wire(&role_field, role)?;
        let role = role.ok_or_else(|| FieldError::missing(&role_field))?;
        if role_map.insert(value, role).is_some_and(|other| other != role) {
            return Err(FieldError::invalid(&value_field, "is mapped to another role already"));
        }
    }
    Ok(role_map)
}

/// An account's issuers with or without the rule `own`, which the wire keeps in two lists.
pub(super) fn listed(access: &AccountAccess, own: bool) -> Vec<wire::Issuer> {
    access.issuers.iter().filter(|it| it.own == own && !it.known_ids).map(to_wire).collect()
}

/// Its issuers for known ids, which are in neither of those lists.
pub(super) fn listed_for_known_ids(access: &AccountAccess) -> Vec<wire::KnownIdsIssuer> {
    let chosen = access.issuers.iter().filter(|issuer| issuer.known_ids);
    chosen
        .map(|it| wire::KnownIdsIssuer { issuer: Some(to_wire(it)), own: it.own, maps: it.maps })
        .collect()
}

fn to_wire(issuer: &Issuer) -> wire::Issuer {
    let Issuer {
        url,
        audience,
        jwks_url,
        ca_pem,
        role_claim,
        default_role,
        own: _,
        known_ids: _,
        maps: _,
        role_map,
        groups_claim,
        reject_bound_tokens,
    } = issuer.clone();
    let mapping =
        |(value, role)| wire::RoleMapping { value, role: access_role_to_wire(role).into() };
    wire::Issuer {
        url,
        audience,
        jwks_url: jwks_url.unwrap_or_default(),
        ca_pem: ca_pem.unwrap_or_default(),
        role_claim: role_claim.unwrap_or_default(),
        default_role: default_role.map(access_role_to_wire).unwrap_or_default().into(),
        role_map: role_map.into_iter().map(mapping).collect(),
        groups_claim: groups_claim.unwrap_or_default(),
        reject_bound_tokens: reject_bound_tokens.then_some(true),
    }
}

fn check_length(field: &str, text: &str, bytes_max: usize) -> Result<(), FieldError> {
    if bytes_max < text.len() {
        return Err(FieldError::invalid(field, format!("must have at most {bytes_max} bytes")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_map_needs_a_claim_and_one_role_for_each_value() {
        let problem = |role_claim: &str, pairs: &[(&str, i32)]| {
            let mapping = |(value, role): &(&str, i32)| wire::RoleMapping {
                value: (*value).into(),
                role: *role,
            };
            let issuer = wire::Issuer {
                url: "https://id.example".into(),
                audience: "app".into(),
                role_claim: role_claim.into(),
                default_role: 1,
                role_map: pairs.iter().map(mapping).collect(),
                ..Default::default()
            };
            from_wire(issuer, false).unwrap_err().to_string()
        };
        assert!(problem("", &[("a", 1)]).contains("role_claim"));
        assert!(problem("groups", &[("a", 1), ("a", 2)]).contains("role_map[1].value"));
        assert!(problem("groups", &[("", 1)]).contains("role_map[0].value"));
        assert!(problem("groups", &[("a", 0)]).contains("role_map[0].role"));
        assert!(problem("groups", &[("a", 1); 65]).contains("at most 64"));
    }
}
