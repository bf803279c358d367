//! The role and the groups that the claims of an issuer's token give.

use std::collections::BTreeSet;

use anchorhold_model::catalog::{AccessRole, Issuer};
use anchorhold_proto::convert::is_group_name;
use serde_json::Value;

/// The claims whose text is a list of words (RFC 6749 section 3.3).
const SCOPES: [&str; 3] = ["scope", "scopes", "scp"];

/// The highest role that the role claim names, or the default.
pub(super) fn role(issuer: &Issuer, claims: &Value) -> Option<AccessRole> {
    let named = issuer.role_claim.as_deref().and_then(|path| {
        // The name of a group may have spaces: `former admins` is not `admins`.
        let has_words = issuer.role_map.is_empty() || SCOPES.contains(&path);
        match claims.get(path).or_else(|| member(claims, path))? {
            Value::String(text) if has_words => {
                text.split(' ').filter_map(|it| of_name(issuer, it)).max()
            }
            Value::Array(items) => items.iter().filter_map(|item| of_value(issuer, item)).max(),
            other @ (Value::Null
            | Value::Bool(_)
            | Value::Number(_)
            | Value::String(_)
            | Value::Object(_)) => of_value(issuer, other),
        }
    });
    named.or(issuer.default_role)
}

/// The names in the groups claim: a text, a whole number, a list of these, or the keys of an object.
/// The second set has those that cannot be a group's name.
pub(super) fn groups(issuer: &Issuer, claims: &Value) -> (BTreeSet<String>, BTreeSet<String>) {
    let path = issuer.groups_claim.as_deref();
    let Some(claim) = path.and_then(|path| claims.get(path).or_else(|| member(claims, path)))
    else {
        return (BTreeSet::new(), BTreeSet::new());
    };
    let values = claim.as_array().map_or(std::slice::from_ref(claim), Vec::as_slice);
    let names = values.iter().flat_map(|value| match value {
        Value::String(name) => vec![name.clone()],
        Value::Number(number) if !number.is_f64() => vec![number.to_string()],
        // In a list, an object describes one group, and its keys are no names.
        Value::Object(members) if claim.is_object() => {
            let held = members.iter().filter(|(_, value)| !value.is_null() && **value != false);
            held.map(|(name, _)| name.clone()).collect()
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => {
            Vec::new()
        }
    });
    names.partition(|name| is_group_name(name))
}

/// The value at a path. Any dot may separate two names, or be part of one.
fn member<'a>(object: &'a Value, path: &str) -> Option<&'a Value> {
    let nested = |(at, _)| member(object.get(&path[..at])?, &path[at + 1..]);
    path.match_indices('.').find_map(nested).or_else(|| object.get(path))
}

fn of_value(issuer: &Issuer, value: &Value) -> Option<AccessRole> {
    match value {
        Value::String(name) => of_name(issuer, name),
        Value::Bool(_) | Value::Number(_) => of_name(issuer, &value.to_string()),
        Value::Object(members) => {
            let granted = members.iter().filter(|(_, value)| is_grant(value));
            granted.filter_map(|(name, _)| of_name(issuer, name)).max()
        }
        Value::Null | Value::Array(_) => None,
    }
}

/// Whether the key of this value is a role of the subject. `"owner": false` and `"owner": "bob"` are not.
fn is_grant(value: &Value) -> bool {
    *value == true || value.is_object() || value.as_array().is_some_and(|list| !list.is_empty())
}

fn of_name(issuer: &Issuer, name: &str) -> Option<AccessRole> {
    if issuer.role_map.is_empty() {
        AccessRole::from_name(name)
    } else {
        issuer.role_map.get(name).copied()
    }
}
