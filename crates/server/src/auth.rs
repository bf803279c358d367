//! Who calls, and whether they may: the one step between the wire and everything else.
//!
//! Input is a request's metadata and the catalog, output is a [`Caller`] or a typed refusal. A key's
//! secret is 128 random bits or more, so one SHA-256 of it is as good as a slow hash, and it costs
//! less than a microsecond: there is no cache, because one would keep secrets in memory to save
//! less than its own lock costs. Hashes are compared in constant time.
//!
//! An id of another account is refused with WRONG_ACCOUNT before anything is read: whether such an
//! anchor exists is not told.
//!
//! Not here: verifying tokens (`token`), and the step that applies all this to a call (`api`).

mod admin;
pub(crate) mod policy;

use std::collections::BTreeSet;
use std::sync::Arc;

use anchorhold_model::catalog::{AccessRole, AccountState, CatalogState, subject_hash};
use anchorhold_model::{AccountNumber, Anchor, AnchorId, Timestamp, Viewer};
use anchorhold_proto::convert::Scope;
use anchorhold_proto::credential::token_of_metadata;
use anchorhold_proto::text::array_from_hex;
pub use anchorhold_proto::text::to_hex;
use anchorhold_proto::{Credential, Failure, Reason};
use arc_swap::ArcSwap;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;
use tonic::metadata::MetadataMap;

use self::policy::Permission;

pub(crate) use self::admin::AcceptedKey;
pub use self::admin::{AdminRole, NamedAdmin};

/// Who calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    /// The cluster's operators.
    Admin,
    /// A tenant with a primary key, which is an owner.
    Account {
        /// Its number.
        number: AccountNumber,
        /// The public part of the key that was shown.
        key_id: String,
    },
    /// A tenant with a named key or a token.
    Granted(Arc<Grant>),
    /// An administrator with a named key.
    NamedAdmin(Arc<NamedAdmin>),
}

/// What a named key or a token allows.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Grant {
    /// The account.
    pub account: AccountNumber,
    /// What it may do there.
    pub role: AccessRole,
    /// The id of the key, or of the key that created the token; empty for an issuer's token.
    pub key_id: String,
    /// The URL of the OIDC issuer that signed the token.
    pub issuer: Option<String>,
    /// A token's subject.
    pub subject: Option<Arc<str>>,
    /// When a token expires.
    pub expire_time: Option<Timestamp>,
    /// What a token is confined to.
    pub scope: Option<Scope>,
    /// Whether a token changes only the anchors whose creator is its subject.
    pub own: bool,
    /// Whether a token reaches only the anchors whose ids it knows.
    pub known_ids: bool,
    /// Whether it may download feature maps.
    pub maps: bool,
    /// A token's subject and groups, which decide the restricted anchors that it sees.
    pub viewer: Option<Arc<Viewer>>,
    /// Where the groups of an issuer's token were looked for.
    pub groups_claim: Option<String>,
    /// The values of that claim that cannot be a group's name.
    pub dropped_groups: BTreeSet<String>,
}

/// The role that the calls of a credential are checked against: a contributor that changes only its own
/// anchors may also delete them.
pub(crate) fn effective_role(role: AccessRole, own: bool) -> AccessRole {
    if own && role == AccessRole::Contributor { AccessRole::Owner } else { role }
}

impl Grant {
    pub(crate) fn of_key(account: AccountNumber, key_id: &str, role: AccessRole) -> Self {
        let key_id = key_id.to_owned();
        Self {
            account,
            role,
            key_id,
            issuer: None,
            subject: None,
            expire_time: None,
            scope: None,
            own: false,
            known_ids: false,
            maps: true,
            viewer: None,
            groups_claim: None,
            dropped_groups: BTreeSet::new(),
        }
    }

    /// The same for the subject of a token.
    pub(crate) fn held_by(self, subject: Arc<str>, groups: BTreeSet<String>) -> Self {
        let viewer = Arc::new(Viewer { subject: subject.to_string(), groups });
        Self { subject: Some(subject), viewer: Some(viewer), ..self }
    }
}

/// Whose calls a method takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// Accounts only: there is no account to act on otherwise.
    Accounts,
    /// Operators only.
    Operators,
    /// Any valid key.
    Anyone,
}

/// What keys are checked against beside the catalog.
#[derive(Clone, Debug, Default)]
pub struct Access {
    admin: Arc<ArcSwap<Vec<AcceptedKey>>>,
}

impl Access {
    /// `admin`: SHA-256 of the operators' key; without one nobody is an operator.
    pub fn new(admin: Option<[u8; 32]>) -> Self {
        Self::of(admin.map(|digest| AcceptedKey { digest, holder: None }).into_iter().collect())
    }

    pub(crate) fn of(admin_keys: Vec<AcceptedKey>) -> Self {
        Self { admin: Arc::new(ArcSwap::from_pointee(admin_keys)) }
    }

    /// Accepts these admin keys from now on, and no others.
    pub(crate) fn replace_admin_keys(&self, admin_keys: Vec<AcceptedKey>) {
        self.admin.store(Arc::new(admin_keys));
    }

    /// Decides who calls, by a key.
    ///
    /// # Errors
    /// CREDENTIAL_MISSING, CREDENTIAL_INVALID, or PERMISSION_DENIED for an account that is disabled, or being restored.
    pub fn identify(
        &self,
        catalog: &CatalogState,
        metadata: &MetadataMap,
    ) -> Result<Caller, Failure> {
        let invalid = || Failure::new(Reason::CredentialInvalid, "the key is unknown or revoked");
        match Credential::of_metadata(metadata)? {
            Credential::Admin { secret } => {
                let (keys, shown) = (self.admin.load(), admin_digest(secret));
                if keys.is_empty() {
                    let message = "this node was started without an operators' key";
                    return Err(Failure::new(Reason::CredentialInvalid, message));
                }
                let key = keys.iter().find(|key| is_equal(&key.digest, &shown));
                key.map(AcceptedKey::caller).ok_or_else(invalid)
            }
            Credential::Account { key_id, secret } => {
                let account = catalog.account_by_key_id(key_id).ok_or_else(invalid)?;
                let number = account.account;
                let named = catalog.named_key(number, key_id);
                let key = account.keys.iter().find(|key| key.key_id == key_id);
                let key = key.or(named.map(|named| &named.key)).ok_or_else(invalid)?;
                if !is_equal(&key.hash, &account_digest(key_id, secret)) {
                    return Err(invalid());
                }
                check_active(catalog, number)?;
                Ok(match named {
                    Some(named) => {
                        Caller::Granted(Arc::new(Grant::of_key(number, key_id, named.role)))
                    }
                    None => Caller::Account { number, key_id: key_id.to_owned() },
                })
            }
        }
    }
}

/// Refuses the credentials of an account that is disabled.
pub(crate) fn check_active(catalog: &CatalogState, account: AccountNumber) -> Result<(), Failure> {
    match catalog.accounts.get(&account).map(|account| account.state) {
        Some(AccountState::Active) => Ok(()),
        Some(AccountState::Restoring { .. }) => {
            Err(Failure::new(Reason::PermissionDenied, "the account is being restored"))
        }
        Some(_) | None => Err(Failure::new(Reason::PermissionDenied, "the account is disabled")),
    }
}

/// Refuses a subject that its account has blocked.
pub(crate) fn check_unblocked(
    catalog: &CatalogState,
    (account, subject): (AccountNumber, &str),
    now: Timestamp,
) -> Result<(), Failure> {
    let end = || catalog.blocks.get(&(account, subject_hash(subject)));
    if catalog.blocks.is_empty() || end().is_none_or(|end| *end <= now) {
        return Ok(());
    }
    Err(Failure::new(Reason::SubjectBlocked, "the account has blocked the token's subject"))
}

/// Whether a request has an API key or a token, which are checked against the catalog.
pub(crate) fn is_of_account(metadata: &MetadataMap) -> bool {
    matches!(Credential::of_metadata(metadata), Ok(Credential::Account { .. }))
        || token_of_metadata(metadata).is_some()
}

/// Whether a newer catalog could decide otherwise than the one that led to this refusal.
pub fn is_matter_of_catalog(failure: &Failure, metadata: &MetadataMap) -> bool {
    is_of_account(metadata)
        && matches!(failure.reason, Reason::CredentialInvalid | Reason::PermissionDenied)
}

impl Caller {
    /// Decides whether a method takes the call.
    ///
    /// # Errors
    /// PERMISSION_DENIED.
    pub fn admit(&self, audience: Audience) -> Result<(), Failure> {
        match (self, audience) {
            (_, Audience::Anyone)
            | (Self::Account { .. } | Self::Granted(_), Audience::Accounts)
            | (Self::Admin | Self::NamedAdmin(_), Audience::Operators) => Ok(()),
            (Self::Admin | Self::NamedAdmin(_), Audience::Accounts) => Err(Failure::new(
                Reason::PermissionDenied,
                "this needs the key of an account; the operators' key belongs to none",
            )),
            (Self::Account { .. } | Self::Granted(_), Audience::Operators) => {
                Err(Failure::new(Reason::PermissionDenied, "this needs the operators' key"))
            }
        }
    }

    /// Decides whether the caller has the permission that a method requires.
    pub(crate) fn check(&self, permission: Permission) -> Result<(), Failure> {
        let denied = |message: String| Err(Failure::new(Reason::PermissionDenied, message));
        match (permission, self.grant()) {
            (Permission::AnyCredential, _) => Ok(()),
            (Permission::Admin(needed), _) => match self.admin_role() {
                Some(role) if role < needed => denied(format!(
                    "this needs an admin key with the role {}, and this key has the role {}",
                    needed.as_str(),
                    role.as_str()
                )),
                Some(_) | None => self.admit(Audience::Operators),
            },
            (Permission::Role(needed), Some(grant)) if self.role() < Some(needed) => {
                denied(format!(
                    "this needs the role {}, and the credential has the role {}",
                    needed.as_str(),
                    grant.role.as_str()
                ))
            }
            (Permission::ApiKey | Permission::OwnerKey, Some(grant)) if grant.subject.is_some() => {
                denied("this needs an API key, not a token".to_owned())
            }
            (Permission::OwnerOrAdminKey, _) if self.admin_role().is_some() => Ok(()),
            (Permission::OwnerOrAdminKey, _) => self.check(Permission::OwnerKey),
            (Permission::OwnerKey, _) => self.check(Permission::Role(AccessRole::Owner)),
            (Permission::Role(_) | Permission::ApiKey, _) => self.admit(Audience::Accounts),
        }
    }

    /// The role of the caller's admin key.
    pub fn admin_role(&self) -> Option<AdminRole> {
        match self {
            Self::Admin => Some(AdminRole::Admin),
            Self::NamedAdmin(admin) => Some(admin.role),
            Self::Account { .. } | Self::Granted(_) => None,
        }
    }

    /// What a named key or a token allows.
    pub fn grant(&self) -> Option<&Grant> {
        match self {
            Self::Granted(grant) => Some(grant),
            Self::Admin | Self::NamedAdmin(_) | Self::Account { .. } => None,
        }
    }

    /// The role that the caller acts with in its account; `None` for the admin key.
    pub fn role(&self) -> Option<AccessRole> {
        match self {
            Self::Admin | Self::NamedAdmin(_) => None,
            Self::Account { .. } => Some(AccessRole::Owner),
            Self::Granted(grant) => Some(effective_role(grant.role, grant.own)),
        }
    }

    /// The account and the subject of the caller's token.
    pub(crate) fn subject(&self) -> Option<(AccountNumber, &Arc<str>)> {
        let grant = self.grant()?;
        Some((grant.account, grant.subject.as_ref()?))
    }

    /// Refuses a token whose subject was blocked since its call was authorized.
    pub(crate) fn check_unblocked(
        &self,
        catalog: &CatalogState,
        now: Timestamp,
    ) -> Result<(), Failure> {
        self.subject()
            .map_or(Ok(()), |(account, subject)| check_unblocked(catalog, (account, subject), now))
    }

    /// The account and the subject as a key of a map.
    pub(crate) fn subject_key(&self) -> Option<(AccountNumber, Arc<str>)> {
        self.subject().map(|(account, subject)| (account, Arc::clone(subject)))
    }

    /// The subject of a token that changes only its own anchors.
    pub(crate) fn own_subject(&self) -> Option<&str> {
        self.grant().filter(|grant| grant.own)?.subject.as_deref()
    }

    /// The holder of the caller's token; `None` for a key, which sees every anchor.
    pub(crate) fn viewer(&self) -> Option<&Arc<Viewer>> {
        self.grant()?.viewer.as_ref()
    }

    /// Whether an anchor exists for the caller.
    pub(crate) fn sees(&self, anchor: &Anchor) -> bool {
        self.viewer().is_none_or(|viewer| viewer.sees(anchor))
    }

    /// Whether the caller's token reaches only the anchors whose ids it knows.
    pub(crate) fn is_for_known_ids(&self) -> bool {
        self.grant().is_some_and(|grant| grant.known_ids)
    }

    /// Refuses a token for known ids, which cannot use `what`.
    pub(crate) fn check_may_discover(&self, what: &str) -> Result<(), Failure> {
        if !self.is_for_known_ids() {
            return Ok(());
        }
        let message = format!(
            "a token for known ids cannot use {what}: create it, or set its issuer, with `search` \
             (--search)"
        );
        Err(Failure::new(Reason::PermissionDenied, message))
    }

    /// Refuses a token that may not download maps, which `what` hands out.
    pub(crate) fn check_may_download(&self, what: &str) -> Result<(), Failure> {
        if self.grant().is_none_or(|grant| grant.maps) {
            return Ok(());
        }
        let message = format!(
            "this token cannot use {what}: create it, or set its issuer, with `maps` (--maps)"
        );
        Err(Failure::new(Reason::PermissionDenied, message))
    }

    /// What the caller's token is confined to.
    pub fn scope(&self) -> Option<Scope> {
        self.grant()?.scope
    }

    /// The account that the call acts on.
    ///
    /// # Errors
    /// PERMISSION_DENIED for operators.
    pub fn account(&self) -> Result<AccountNumber, Failure> {
        match self {
            Self::Account { number, .. } => Ok(*number),
            Self::Granted(grant) => Ok(grant.account),
            Self::Admin | Self::NamedAdmin(_) => {
                Err(Failure::new(Reason::PermissionDenied, "this needs the key of an account"))
            }
        }
    }
}

/// Refuses an id of another account.
///
/// # Errors
/// WRONG_ACCOUNT.
pub fn own(account: AccountNumber, id: AnchorId) -> Result<AnchorId, Failure> {
    if id.account() == account {
        return Ok(id);
    }
    Err(Failure::new(Reason::WrongAccount, "the anchor id belongs to another account"))
}

/// The text of an account's key.
pub fn account_key(key_id: &str, secret: &str) -> String {
    format!("ahk_{key_id}_{secret}")
}

/// What the catalog keeps of an account's key.
pub fn account_digest(key_id: &str, secret: &str) -> [u8; 32] {
    digest(account_key(key_id, secret).as_bytes())
}

fn admin_digest(secret: &str) -> [u8; 32] {
    digest(format!("aha_{secret}").as_bytes())
}

fn is_equal(a: &[u8; 32], b: &[u8; 32]) -> bool {
    a.ct_eq(b).into()
}

/// SHA-256.
pub fn digest(bytes: &[u8]) -> [u8; 32] {
    Sha256::digest(bytes).into()
}

/// 32 bytes from 64 hexadecimal digits in either case.
pub fn from_hex(text: &str) -> Option<[u8; 32]> {
    array_from_hex(text)
}

#[cfg(test)]
mod tests {
    use anchorhold_model::catalog::{AccountRecord, ApiKey, CatalogChange, DEFAULT_CLASS};

    use super::*;

    const SECRET: &str = "0123456789abcdef";

    fn key(key_id: &str) -> ApiKey {
        let hash = account_digest(key_id, SECRET);
        ApiKey { key_id: key_id.to_owned(), hash, create_time: Timestamp(0) }
    }

    fn catalog(state: AccountState) -> CatalogState {
        let mut catalog = CatalogState::default();
        catalog.absorb(&CatalogChange::Account(AccountRecord {
            account: AccountNumber(7),
            name: "seven".to_owned(),
            class: DEFAULT_CLASS,
            state,
            keys: vec![key("old"), key("new")],
            create_time: Timestamp(0),
        }));
        catalog
    }

    fn outcome(state: AccountState, text: &str, audience: Audience) -> Result<Caller, Reason> {
        let access = Access::new(Some(digest(b"aha_operators0000secret")));
        let mut metadata = MetadataMap::new();
        metadata.insert("authorization", format!("Bearer {text}").parse().unwrap());
        let caller = access.identify(&catalog(state), &metadata);
        let admitted = caller.and_then(|caller| caller.admit(audience).map(|()| caller));
        admitted.map_err(|failure| failure.reason)
    }

    #[test]
    fn both_keys_of_an_account_are_valid_and_others_are_not() {
        let ask = |text: &str| outcome(AccountState::Active, text, Audience::Accounts);
        for key_id in ["old", "new"] {
            let caller = ask(&account_key(key_id, SECRET)).unwrap();
            assert_eq!(caller.account().unwrap(), AccountNumber(7));
        }
        assert_eq!(ask("ahk_old_0123456789abcdeX"), Err(Reason::CredentialInvalid));
        assert_eq!(ask("ahk_none_0123456789abcdef"), Err(Reason::CredentialInvalid));
        assert_eq!(ask("nonsense"), Err(Reason::CredentialInvalid));
    }

    #[test]
    fn a_disabled_account_is_refused() {
        let refused =
            outcome(AccountState::Disabled, &account_key("old", SECRET), Audience::Accounts);
        assert_eq!(refused, Err(Reason::PermissionDenied));
    }

    #[test]
    fn operators_and_accounts_do_not_open_each_others_doors() {
        let active = AccountState::Active;
        let (operators, account) = ("aha_operators0000secret", account_key("old", SECRET));
        assert_eq!(outcome(active, operators, Audience::Operators), Ok(Caller::Admin));
        assert_eq!(outcome(active, operators, Audience::Anyone), Ok(Caller::Admin));
        let denied = Err(Reason::PermissionDenied);
        assert_eq!(outcome(active, operators, Audience::Accounts), denied);
        assert_eq!(outcome(active, &account, Audience::Operators), denied);
        let wrong = outcome(active, "aha_operators0000secreX", Audience::Operators);
        assert_eq!(wrong, Err(Reason::CredentialInvalid));
    }

    #[test]
    fn hexadecimal_comes_back() {
        let digest = digest(b"x");
        assert_eq!(from_hex(&to_hex(&digest)), Some(digest));
        assert_eq!(from_hex(&to_hex(&digest).to_uppercase()), Some(digest));
        assert_eq!(from_hex("00"), None);
        assert_eq!(from_hex(&"é".repeat(32)), None);
    }
}
