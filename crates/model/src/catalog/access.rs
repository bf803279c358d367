//! An account's credentials beside its two primary keys: named keys, the public keys of its tokens,
//! and the OIDC issuers that it trusts.
//!
//! Invariants: a key id is unique in the cluster; an issuer and audience belong to one account; a token
//! key exists only while its API key is valid. Nothing here is a secret.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{ApiKey, CatalogChange, CatalogOutcome, CatalogRejection, Draft, check_name};
use crate::AccountNumber;

/// Named keys of one account, at most.
pub const NAMED_KEYS_MAX: usize = 100;
/// Issuers that one account trusts, at most.
pub const ISSUERS_MAX: usize = 8;

/// What a credential may do with its account's anchors. Each role includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum AccessRole {
    /// Reads, searches and localizes.
    Reader,
    /// Also creates and updates.
    Contributor,
    /// Also deletes.
    Owner,
}

impl AccessRole {
    /// Its name in tokens, logs and on the command line.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Reader => "reader",
            Self::Contributor => "contributor",
            Self::Owner => "owner",
        }
    }

    /// The role with this name.
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Reader, Self::Contributor, Self::Owner]
            .into_iter()
            .find(|role| role.as_str() == name)
    }
}

/// An API key with a name and a role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedKey {
    /// Its id and hash.
    pub key: ApiKey,
    /// What it is used for. Two keys may share a name while one replaces the other.
    pub name: String,
    /// What it may do.
    pub role: AccessRole,
}

/// An OpenID Connect issuer whose tokens an account accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issuer {
    /// The `iss` claim of its tokens.
    pub url: String,
    /// The `aud` claim of the tokens that are meant for this account.
    pub audience: String,
    /// Where its keys are; `None` to read that from its discovery document.
    pub jwks_url: Option<String>,
    /// The CAs of its HTTPS server; `None` for the system's.
    pub ca_pem: Option<String>,
    /// The claim that names the role.
    pub role_claim: Option<String>,
    /// The role of a token that names none; `None` to refuse it.
    pub default_role: Option<AccessRole>,
    /// Whether its tokens change only the anchors whose creator is their subject.
    pub own: bool,
    /// The role that each value of the role claim gives; empty for the roles' own names.
    pub role_map: BTreeMap<String, AccessRole>,
    /// The claim that names a token's groups.
    pub groups_claim: Option<String>,
    /// Whether its tokens reach only the anchors whose ids they know.
    pub known_ids: bool,
    /// Whether they may download feature maps.
    pub maps: bool,
    /// Whether tokens that are bound to a key (`cnf`) are rejected.
    pub reject_bound_tokens: bool,
    /// Goes before the `sub` claim, so that the users of two issuers have different subjects.
    pub subject_prefix: String,
}

/// The last position of an encoded [`Issuer`]. The first two variants have the bytes of the `Option` that
/// stood there, so the later fields travel wherever an issuer does: in rows, entries and peer messages.
#[derive(Serialize, Deserialize)]
enum IssuerTail {
    NoDefaultRole,
    DefaultRole(AccessRole),
    Own(Option<AccessRole>),
    Mapped {
        own: bool,
        default_role: Option<AccessRole>,
        role_map: BTreeMap<String, AccessRole>,
    },
    Grouped(bool, Option<AccessRole>, BTreeMap<String, AccessRole>, Option<String>),
    KnownIds(bool, Option<AccessRole>, BTreeMap<String, AccessRole>, Option<String>),
    KnownIdsWithMaps(bool, Option<AccessRole>, BTreeMap<String, AccessRole>, Option<String>),
    /// The last two are `known_ids` and `maps`.
    Bound(bool, Option<AccessRole>, BTreeMap<String, AccessRole>, Option<String>, bool, bool),
    /// Since data format 10.
    Full {
        own: bool,
        default_role: Option<AccessRole>,
        role_map: BTreeMap<String, AccessRole>,
        groups_claim: Option<String>,
        known_ids: bool,
        maps: bool,
        reject_bound_tokens: bool,
        subject_prefix: String,
    },
}

impl Serialize for Issuer {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self {
            url,
            audience,
            jwks_url,
            ca_pem,
            role_claim,
            default_role,
            own,
            role_map,
            groups_claim,
            known_ids,
            maps,
            reject_bound_tokens,
            subject_prefix,
        } = self;
        let tail = match (*own, *default_role) {
            (own, default_role) if self.needs_format_10() => IssuerTail::Full {
                own,
                default_role,
                role_map: role_map.clone(),
                groups_claim: groups_claim.clone(),
                known_ids: *known_ids,
                maps: *maps,
                reject_bound_tokens: *reject_bound_tokens,
                subject_prefix: subject_prefix.clone(),
            },
            (own, default_role) if *reject_bound_tokens => IssuerTail::Bound(
                own,
                default_role,
                role_map.clone(),
                groups_claim.clone(),
                *known_ids,
                *known_ids && *maps,
            ),
            (own, default_role) if *known_ids && *maps => IssuerTail::KnownIdsWithMaps(
                own,
                default_role,
                role_map.clone(),
                groups_claim.clone(),
            ),
            (own, default_role) if *known_ids => {
                IssuerTail::KnownIds(own, default_role, role_map.clone(), groups_claim.clone())
            }
            (own, default_role) if groups_claim.is_some() => {
                IssuerTail::Grouped(own, default_role, role_map.clone(), groups_claim.clone())
            }
            (own, default_role) if !role_map.is_empty() => {
                IssuerTail::Mapped { own, default_role, role_map: role_map.clone() }
            }
            (false, None) => IssuerTail::NoDefaultRole,
            (false, Some(role)) => IssuerTail::DefaultRole(role),
            (true, role) => IssuerTail::Own(role),
        };
        (url, audience, jwks_url, ca_pem, role_claim, tail).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Issuer {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (url, audience, jwks_url, ca_pem, role_claim, tail) =
            Deserialize::deserialize(deserializer)?;
        let (known_ids, maps, reject_bound_tokens) = match tail {
            IssuerTail::NoDefaultRole
            | IssuerTail::DefaultRole(_)
            | IssuerTail::Own(_)
            | IssuerTail::Mapped { .. }
            | IssuerTail::Grouped(..) => (false, true, false),
            IssuerTail::KnownIds(..) => (true, false, false),
            IssuerTail::KnownIdsWithMaps(..) => (true, true, false),
            IssuerTail::Bound(.., known_ids, maps) => (known_ids, maps || !known_ids, true),
            IssuerTail::Full { known_ids, maps, reject_bound_tokens, .. } => {
                (known_ids, maps, reject_bound_tokens)
            }
        };
        let (mut groups_claim, mut subject_prefix) = (None, String::new());
        let (own, default_role, role_map) = match tail {
            IssuerTail::NoDefaultRole => (false, None, BTreeMap::new()),
            IssuerTail::DefaultRole(role) => (false, Some(role), BTreeMap::new()),
            IssuerTail::Own(role) => (true, role, BTreeMap::new()),
            IssuerTail::Mapped { own, default_role, role_map } => (own, default_role, role_map),
            IssuerTail::Grouped(own, default_role, role_map, claim)
            | IssuerTail::KnownIds(own, default_role, role_map, claim)
            | IssuerTail::KnownIdsWithMaps(own, default_role, role_map, claim)
            | IssuerTail::Bound(own, default_role, role_map, claim, ..) => {
                groups_claim = claim;
                (own, default_role, role_map)
            }
            IssuerTail::Full {
                own,
                default_role,
                role_map,
                groups_claim: claim,
                subject_prefix: prefix,
                ..
            } => {
                (groups_claim, subject_prefix) = (claim, prefix);
                (own, default_role, role_map)
            }
        };
        Ok(Self {
            url,
            audience,
            jwks_url,
            ca_pem,
            role_claim,
            default_role,
            own,
            role_map,
            groups_claim,
            known_ids,
            maps,
            reject_bound_tokens,
            subject_prefix,
        })
    }
}

impl Issuer {
    /// Whether earlier data formats cannot hold it. They have no prefix, and tokens that search get maps.
    pub fn needs_format_10(&self) -> bool {
        !self.subject_prefix.is_empty() || !(self.known_ids || self.maps)
    }

    fn is(&self, url: &str, audience: &str) -> bool {
        self.url == url && self.audience == audience
    }
}

/// The catalog's row of an account's further credentials. An account without any has no row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountAccess {
    /// Whose.
    pub account: AccountNumber,
    /// Oldest first.
    pub named_keys: Vec<NamedKey>,
    /// The Ed25519 public key that verifies the tokens of an API key, by key id.
    pub token_keys: BTreeMap<String, [u8; 32]>,
    /// Oldest first.
    pub issuers: Vec<Issuer>,
}

impl AccountAccess {
    /// An account's row without any credential.
    pub fn empty(account: AccountNumber) -> Self {
        Self { account, named_keys: Vec::new(), token_keys: BTreeMap::new(), issuers: Vec::new() }
    }

    /// Whether it holds nothing.
    pub fn is_empty(&self) -> bool {
        self.named_keys.is_empty() && self.token_keys.is_empty() && self.issuers.is_empty()
    }
}

/// A change of an account's further credentials. `RevokeKey` revokes named keys too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessChange {
    /// Add a named key.
    AddKey(NamedKey),
    /// Record the public key of an API key's tokens.
    SetTokenKey {
        /// The API key.
        key_id: String,
        /// Ed25519.
        public_key: [u8; 32],
    },
    /// Trust an issuer, or replace the one with the same URL and audience.
    SetIssuer(Issuer),
    /// Stop trusting an issuer.
    DeleteIssuer {
        /// Its URL.
        url: String,
        /// Its audience.
        audience: String,
    },
    /// Refuse a subject's tokens, in place of an earlier block.
    Block {
        /// Whose.
        subject: super::SubjectHash,
        /// For how long; 0 lifts the block.
        duration_ms: u64,
    },
    /// Take the blocks and erasures that outrank the account's own.
    MergeSubjects {
        /// When each block ends.
        blocks: Vec<(super::SubjectHash, crate::Timestamp)>,
        /// The erasures.
        erasures: Vec<(super::SubjectHash, super::Erasure)>,
    },
}

impl Draft<'_> {
    pub(super) fn change_access(
        &mut self,
        account: AccountNumber,
        change: &AccessChange,
    ) -> Result<CatalogOutcome, CatalogRejection> {
        self.account(account)?;
        let before = self.state.access.get(&account);
        let mut access = before.cloned().unwrap_or_else(|| AccountAccess::empty(account));
        let mut outcome = CatalogOutcome::AccessChanged;
        match change {
            AccessChange::AddKey(named) => {
                self.add_named_key(&mut access, named)?;
                outcome = CatalogOutcome::KeyAdded { revoked: None };
            }
            AccessChange::SetTokenKey { key_id, public_key } => {
                let owner = self.state.account_by_key_id(key_id);
                if owner.is_none_or(|owner| owner.account != account) {
                    return Err(CatalogRejection::KeyNotFound);
                }
                access.token_keys.insert(key_id.clone(), *public_key);
            }
            AccessChange::Block { subject, duration_ms } => {
                return self.block(account, *subject, *duration_ms);
            }
            AccessChange::MergeSubjects { blocks, erasures } => {
                return Ok(self.merge_subjects(account, blocks, erasures));
            }
            AccessChange::SetIssuer(issuer) => self.set_issuer(&mut access, issuer)?,
            AccessChange::DeleteIssuer { url, audience } => {
                let position = access.issuers.iter().position(|issuer| issuer.is(url, audience));
                access.issuers.remove(position.ok_or(CatalogRejection::IssuerNotFound)?);
            }
        }
        if before != Some(&access) {
            self.changes.push(CatalogChange::Access(access));
        }
        Ok(outcome)
    }

    /// Removes what the account's row holds of a revoked key.
    pub(super) fn forget_key(&mut self, account: AccountNumber, key_id: &str) {
        let Some(before) = self.state.access.get(&account) else { return };
        let mut access = before.clone();
        access.named_keys.retain(|named| named.key.key_id != key_id);
        access.token_keys.remove(key_id);
        if access != *before {
            self.changes.push(CatalogChange::Access(access));
        }
    }

    pub(super) fn add_named_key(
        &self,
        access: &mut AccountAccess,
        named: &NamedKey,
    ) -> Result<(), CatalogRejection> {
        check_name(&named.name)?;
        if !self.is_free_key_id(&named.key.key_id) {
            return Err(CatalogRejection::InvalidKeyId);
        }
        if NAMED_KEYS_MAX <= access.named_keys.len() {
            return Err(CatalogRejection::TooManyKeys { keys: access.named_keys.len() });
        }
        let key = ApiKey { create_time: self.time, ..named.key.clone() };
        access.named_keys.push(NamedKey { key, ..named.clone() });
        Ok(())
    }

    pub(super) fn set_issuer(
        &self,
        access: &mut AccountAccess,
        issuer: &Issuer,
    ) -> Result<(), CatalogRejection> {
        let Issuer { url, audience, .. } = issuer;
        if let Some(known) = access.issuers.iter_mut().find(|known| known.is(url, audience)) {
            *known = issuer.clone();
        } else if let Some((account, _)) = self.state.issuer(url, audience) {
            return Err(CatalogRejection::AudienceTaken { account });
        } else if ISSUERS_MAX <= access.issuers.len() {
            return Err(CatalogRejection::TooManyIssuers);
        } else {
            access.issuers.push(issuer.clone());
        }
        Ok(())
    }
}
