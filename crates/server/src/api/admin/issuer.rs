//! The methods of `AccountService` that are about the OIDC issuers that an account trusts.

use std::collections::BTreeMap;

use anchorhold_consensus::FORMAT_10;
use anchorhold_model::AccountNumber;
use anchorhold_model::catalog::{AccessChange, AccessRole, AccountAccess, CatalogCommand, Issuer};
use anchorhold_proto::convert::{access_role_from_wire, access_role_to_wire, request_id_from_wire};
use anchorhold_proto::{Failure, FieldError, admin_v1 as wire};

use super::catalog;
use super::cluster::count;
use super::finalize::require_finalized;
use crate::api::middleware::Call;
use crate::token::check_url;
use crate::token::key_sets::KeySets;

/// Bytes of a URL, an audience or a claim's name, at most.
const TEXT_BYTES_MAX: usize = 1_024;
const CA_BYTES_MAX: usize = 16 << 10;
/// Half of a creator's bytes.
const PREFIX_BYTES_MAX: usize = 64;
/// Values in a role map, and the bytes of each, at most.
const ROLE_MAP_MAX: usize = 64;
const ROLE_VALUE_BYTES_MAX: usize = 256;

pub(super) async fn set(
    call: Call,
    request: wire::SetIssuerRequest,
    key_sets: &KeySets,
) -> Result<wire::SetIssuerResponse, Failure> {
    let (account, request_id, widen) = (request.account, request.request_id.clone(), request.widen);
    let requested = Requested::from_wire(request)?;
    call.core.catch_up_with_catalog(&call.deadline).await?;
    let is_finalized = call.core.host.protocol().has_format(FORMAT_10);
    let catalog = call.core.catalog();
    let access = catalog.access.get(&AccountNumber(account));
    let trusted = access.map_or(&[][..], |access| &access.issuers);
    if is_finalized {
        requested.check_prefix(trusted)?;
    }
    let issuer = requested.complete(trusted, is_finalized);
    if is_finalized && !widen {
        check_limits_stay(&issuer, trusted)?;
    }
    if issuer.needs_format_10() {
        require_finalized(&call.core, FORMAT_10, "A subject prefix")?;
    }
    let change = AccessChange::SetIssuer(issuer.clone());
    propose(&call, account, &request_id, change).await?;
    let catalog = catalog::shown(&call, |catalog| {
        catalog.issuer(&issuer.url, &issuer.audience).is_some_and(|(_, known)| *known == issuer)
    })
    .await;
    let response = |signing_keys, fetch_error| wire::SetIssuerResponse {
        signing_keys,
        fetch_error,
        reject_bound_tokens: issuer.reject_bound_tokens,
        trusted_issuer: Some(trusted_to_wire(&issuer)),
    };
    // Only the catalog's settings may replace the cached keys: this may be an old request's retry.
    let Some((_, stored)) = catalog.issuer(&issuer.url, &issuer.audience) else {
        return Ok(response(0, "this node's catalog does not have the issuer".to_owned()));
    };
    let set = key_sets.of(stored);
    let Ok(keys) = tokio::time::timeout(call.deadline.remaining() / 2, set.fetch()).await else {
        return Ok(response(0, "the issuer did not answer in time".to_owned()));
    };
    Ok(response(count(keys.len()), keys.error.clone().unwrap_or_default()))
}

/// The issuer of a request, and which of its settings the request states.
struct Requested {
    issuer: Issuer,
    has_bound_token_rule: bool,
    /// Whether it says if tokens search and download maps.
    has_reach: bool,
    has_prefix: bool,
}

impl Requested {
    fn from_wire(request: wire::SetIssuerRequest) -> Result<Self, FieldError> {
        let plain = |issuer, own| wire::TrustedIssuer { issuer, own, ..Default::default() };
        let wire::SetIssuerRequest { issuer, own_issuer, known_ids_issuer, trusted_issuer, .. } =
            request;
        let (field, given) = match (issuer, own_issuer, known_ids_issuer, trusted_issuer) {
            (issuer @ Some(_), None, None, None) => ("issuer", plain(issuer, false)),
            (None, issuer @ Some(_), None, None) => ("own_issuer", plain(issuer, true)),
            (None, None, Some(it), None) => {
                let given = wire::TrustedIssuer { maps: Some(it.maps), ..plain(it.issuer, it.own) };
                ("known_ids_issuer.issuer", given)
            }
            (None, None, None, Some(given)) => ("trusted_issuer.issuer", given),
            (None, None, None, None) => return Err(FieldError::missing("issuer")),
            _ => {
                let problem = "set only one of `issuer`, `own_issuer`, `known_ids_issuer` and \
                               `trusted_issuer`";
                return Err(FieldError::invalid("issuer", problem));
            }
        };
        Ok(Self {
            has_bound_token_rule: given.issuer.iter().any(|it| it.reject_bound_tokens.is_some()),
            has_reach: given.search.is_some() || given.maps.is_some(),
            has_prefix: given.subject_prefix.is_some(),
            issuer: trusted_from_wire(given, field)?,
        })
    }

    /// Refuses a new URL beside another unless the request says whether they share their users: `sub` is
    /// unique only within an issuer (OpenID Connect Core section 5.7).
    fn check_prefix(&self, trusted: &[Issuer]) -> Result<(), FieldError> {
        let own = &self.issuer.subject_prefix;
        let overlaps = |known: &&Issuer| {
            let other = &known.subject_prefix;
            known.url != self.issuer.url
                && !(own.is_empty() || other.is_empty())
                && (own.starts_with(other) || other.starts_with(own))
        };
        if let Some(other) = trusted.iter().find(overlaps) {
            let problem = format!(
                "must not overlap the prefix of {}, whose users would be this issuer's too: give \
                 another (--subject-prefix)",
                other.url
            );
            return Err(FieldError::invalid("trusted_issuer.subject_prefix", problem));
        }
        let is_known = trusted.iter().any(|known| known.url == self.issuer.url);
        let Some(other) = trusted.first().filter(|_| !is_known && !self.has_prefix) else {
            return Ok(());
        };
        let problem = format!(
            "must be set, because the account also trusts {}, whose users can have the same \
             `sub`: give a prefix such as `partner:` (--subject-prefix), or an empty one if the \
             issuers share their users",
            other.url
        );
        Err(FieldError::invalid("trusted_issuer.subject_prefix", problem))
    }

    /// Fills in what is not stated from the account's `trusted` issuers, so that a script that predates a
    /// setting locks nobody out.
    fn complete(self, trusted: &[Issuer], is_finalized: bool) -> Issuer {
        let mut issuer = self.issuer;
        let known = replaced(&issuer, trusted);
        if !self.has_bound_token_rule {
            issuer.reject_bound_tokens = known.is_none_or(|known| known.reject_bound_tokens);
        }
        let of_url = known.or_else(|| trusted.iter().find(|known| known.url == issuer.url));
        if let Some(known) = of_url.filter(|_| !self.has_prefix) {
            issuer.subject_prefix.clone_from(&known.subject_prefix);
        }
        if !is_finalized {
            // As in release 0.8.0, where tokens search by default, and then download maps too.
            issuer.known_ids &= self.has_reach;
            issuer.maps |= !issuer.known_ids;
        } else if let Some(known) = known.filter(|_| !self.has_reach) {
            (issuer.known_ids, issuer.maps) = (known.known_ids, known.maps);
        }
        issuer
    }
}

fn replaced<'a>(issuer: &Issuer, trusted: &'a [Issuer]) -> Option<&'a Issuer> {
    trusted.iter().find(|known| known.url == issuer.url && known.audience == issuer.audience)
}

/// Refuses settings that give tokens in use the anchors of others.
fn check_limits_stay(issuer: &Issuer, trusted: &[Issuer]) -> Result<(), FieldError> {
    let renames =
        |known: &Issuer| known.url == issuer.url && known.subject_prefix != issuer.subject_prefix;
    let lifted = match replaced(issuer, trusted) {
        _ if trusted.iter().any(renames) => {
            "become other subjects, with other anchors and blocks; to keep them, leave out \
             `subject_prefix` (--subject-prefix)"
        }
        Some(known) if known.own && !issuer.own => {
            "change the anchors of others; to keep that limit, set `own` (--own) again"
        }
        Some(known) if known.known_ids && !issuer.known_ids => {
            "find the anchors of others; to keep that limit, leave out `search` (--search)"
        }
        Some(_) | None => return Ok(()),
    };
    let problem = format!("must be set (--widen) to let the issuer's tokens {lifted}");
    Err(FieldError::invalid("widen", problem))
}

pub(super) async fn delete(
    call: Call,
    request: wire::DeleteIssuerRequest,
) -> Result<wire::DeleteIssuerResponse, Failure> {
    check_length("url", &request.url, TEXT_BYTES_MAX)?;
    check_length("audience", &request.audience, TEXT_BYTES_MAX)?;
    let change = AccessChange::DeleteIssuer { url: request.url, audience: request.audience };
    let revoked = propose(&call, request.account, &request.request_id, change).await;
    catalog::confirm_revocation(&call, revoked, request.allow_unconfirmed).await?;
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

/// Errors name the issuer's own fields below `field`.
pub(super) fn trusted_from_wire(
    given: wire::TrustedIssuer,
    field: &str,
) -> Result<Issuer, FieldError> {
    let (known_ids, maps) = (!given.search(), given.maps());
    let subject_prefix = given.subject_prefix.unwrap_or_default();
    check_length("trusted_issuer.subject_prefix", &subject_prefix, PREFIX_BYTES_MAX)?;
    let issuer = given.issuer.ok_or_else(|| FieldError::missing(field))?;
    let issuer = from_wire(issuer, given.own).map_err(|error| error.within(field))?;
    Ok(Issuer { known_ids, maps, subject_prefix, ..issuer })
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
        maps: true,
        reject_bound_tokens: reject_bound_tokens.unwrap_or(false),
        subject_prefix: String::new(),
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
    let chosen = access.issuers.iter().filter(|it| it.own == own && !it.known_ids);
    chosen.filter(|it| !it.needs_format_10()).map(to_wire).collect()
}

/// Its issuers for known ids, which are in neither of those lists.
pub(super) fn listed_for_known_ids(access: &AccountAccess) -> Vec<wire::KnownIdsIssuer> {
    let chosen = access.issuers.iter().filter(|it| it.known_ids && !it.needs_format_10());
    chosen
        .map(|it| wire::KnownIdsIssuer { issuer: Some(to_wire(it)), own: it.own, maps: it.maps })
        .collect()
}

/// Its issuers that none of those lists can describe.
pub(super) fn listed_further(access: &AccountAccess) -> Option<wire::TrustedIssuers> {
    let chosen = access.issuers.iter().filter(|it| it.needs_format_10());
    let issuers: Vec<_> = chosen.map(trusted_to_wire).collect();
    (!issuers.is_empty()).then_some(wire::TrustedIssuers { issuers })
}

fn trusted_to_wire(issuer: &Issuer) -> wire::TrustedIssuer {
    wire::TrustedIssuer {
        issuer: Some(to_wire(issuer)),
        own: issuer.own,
        search: Some(!issuer.known_ids),
        maps: Some(issuer.maps),
        subject_prefix: Some(issuer.subject_prefix.clone()),
    }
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
        subject_prefix: _,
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
