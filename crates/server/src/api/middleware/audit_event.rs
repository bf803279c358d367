//! What the audit log is told about a call. Only the fields that are named here reach it.

use anchorhold_model::catalog::CatalogState;
use anchorhold_proto::{Credential, Failure, Reason, reason_of};
use serde_json::{Map, Value};
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use super::Door;
use super::authorize::Attempt;
use crate::audit::{AuditLog, Event};
use crate::auth::Caller;

pub(crate) type Fields = Map<String, Value>;

/// Characters of a text that are logged, at most.
pub(crate) const TEXT_LENGTH_MAX: usize = 1_024;

impl Door {
    /// Logs a failure if it refuses a credential.
    pub(crate) fn audit_refusal(
        &self,
        attempt: Attempt,
        failure: &Failure,
        caller: impl FnOnce() -> Fields,
    ) {
        let Some(log) = &self.audit else { return };
        if matches!(failure.reason.code(), Code::Unauthenticated | Code::PermissionDenied) {
            log.refusal(|| event(attempt, failure.reason.as_str(), caller()));
        }
    }
}

/// An administrator's call that is running. It is logged when it is dropped: an action may take effect
/// although its caller has left.
pub(crate) struct Action<'a> {
    log: &'a AuditLog,
    event: Event,
}

impl<'a> Action<'a> {
    pub(crate) fn begin(log: &'a AuditLog, attempt: Attempt, who: &Caller, target: Fields) -> Self {
        let event = Event { target, ..event(attempt, "CANCELLED", caller(who)) };
        Self { log, event }
    }

    pub(crate) fn finish(mut self, created: Result<Fields, &Status>) {
        match created {
            Ok(created) => {
                self.event.result = "OK";
                self.event.target.extend(created);
            }
            Err(status) => {
                self.event.result = reason_of(status).unwrap_or(Reason::Internal).as_str()
            }
        }
    }
}

impl Drop for Action<'_> {
    fn drop(&mut self) {
        self.log.action(&self.event);
    }
}

pub(crate) fn event(attempt: Attempt, result: &'static str, caller: Fields) -> Event {
    let (method, remote) = (attempt.rule.method, attempt.remote);
    Event { method, result, remote, caller, target: Fields::new() }
}

/// Builds fields, and leaves out what is not set.
macro_rules! fields {
    ($($name:ident: $value:expr),* $(,)?) => {{
        let mut fields = $crate::api::middleware::audit_event::Fields::new();
        $($crate::api::middleware::audit_event::insert(
            &mut fields,
            stringify!($name),
            serde_json::Value::from($value),
        );)*
        fields
    }};
}

pub(crate) use fields;

pub(crate) fn insert(fields: &mut Fields, name: &str, mut value: Value) {
    if let Value::String(text) = &mut value {
        *text = text.chars().take(TEXT_LENGTH_MAX).collect();
    }
    if !value.is_null() && value != "" {
        fields.insert(name.to_owned(), value);
    }
}

/// A caller whose credential is valid.
pub(crate) fn caller(caller: &Caller) -> Fields {
    match caller {
        Caller::Admin => fields!(admin: true),
        Caller::NamedAdmin(admin) => {
            fields!(admin: true, key_name: admin.name.as_str(), role: admin.role.as_str())
        }
        Caller::Account { number, key_id } => fields!(account: number.0, key_id: key_id.as_str()),
        Caller::Granted(grant) => fields! {
            account: grant.account.0,
            key_id: grant.key_id.as_str(),
            role: grant.role.as_str(),
            subject: grant.subject.as_deref(),
            issuer: grant.issuer.as_deref(),
            own: grant.own.then_some(true),
            known_ids: grant.known_ids.then_some(true),
            maps: (grant.maps && grant.subject.is_some()).then_some(true),
        },
    }
}

/// What a refused credential claims to be. A key id is named only if it is valid: a mangled key may have
/// its secret in that place.
pub(crate) fn claimed_caller(catalog: &CatalogState, metadata: &MetadataMap) -> Fields {
    match Credential::of_metadata(metadata) {
        Ok(Credential::Admin { .. }) => fields!(credential: "admin_key"),
        Ok(Credential::Account { key_id, .. }) => {
            let account = catalog.account_by_key_id(key_id).map(|account| account.account.0);
            fields!(credential: "api_key", account: account, key_id: account.map(|_| key_id))
        }
        Err(_) if anchorhold_proto::credential::token_of_metadata(metadata).is_some() => {
            fields!(credential: "token")
        }
        Err(_) => Fields::new(),
    }
}
