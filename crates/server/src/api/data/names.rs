//! Turns the names in a request, ids and `alias:` references, into ids of the caller's account.
//!
//! An alias takes two reads: its claim, then the anchor that the claim names. It resolves only if that
//! anchor has the alias and the caller may see it; otherwise the answer is the same as for an alias that
//! nobody has. The method then goes on as for an id, with all of its checks.
//!
//! Resolving waits for shards, so a method validates its whole request first. Meanwhile an alias is
//! represented by its slot, an id that no anchor has.

use std::collections::{BTreeMap, BTreeSet};

use anchorhold_model::{AccountNumber, Alias, Anchor, AnchorId, OperationId, RequestId};
use anchorhold_proto::convert::{ALIAS_PREFIX, AnchorRef, ReadSpec, check_batch, read_from_wire};
use anchorhold_proto::{Failure, FieldError, Reason};

use super::reply::session_token;
use super::{confinement, visibility};
use crate::api::middleware::Call;
use crate::auth::own;
use crate::coordinator::Contributions;
use crate::coordinator::alias::Aliases;

/// Why names are resolved.
#[derive(Clone, Copy)]
pub(super) enum Purpose<'a> {
    /// To read, this fresh.
    Read(&'a ReadSpec),
    /// To write. With a request id, a retry finds the anchors of its first try, deleted ones too.
    Write(Option<RequestId>),
}

/// The id of the one anchor that a field names, and the shards that were asked.
pub(super) async fn resolve_one(
    call: &Call,
    (field, name): (&str, &str),
    purpose: Purpose<'_>,
) -> Result<(AnchorId, Contributions), Failure> {
    let name = AnchorRef::from_wire(name).map_err(|error| error.within(field))?;
    resolve_name(call, name, purpose).await
}

/// Checks the name in a field, and leaves an id there, so that the request can be converted.
pub(super) fn stand_in(
    account: AccountNumber,
    field: &str,
    text: &mut String,
) -> Result<AnchorRef, FieldError> {
    let name = AnchorRef::from_wire(text).map_err(|error| error.within(field))?;
    if let AnchorRef::Alias(alias) = &name {
        *text = alias.slot(account).to_string();
    }
    Ok(name)
}

/// As [`resolve_one`], for a name that is checked already.
pub(super) async fn resolve_name(
    call: &Call,
    name: AnchorRef,
    purpose: Purpose<'_>,
) -> Result<(AnchorId, Contributions), Failure> {
    if let AnchorRef::Id(id) = name {
        return Ok((own(call.account()?, id)?, Contributions::default()));
    }
    let (mut ids, seen) = Box::pin(resolve(call, &[name], purpose)).await?;
    let id = ids.pop().unwrap_or_else(|| Err(no_alias()));
    Ok((id.map_err(|failure| failure.having_seen(&session_token(&seen)))?, seen))
}

/// Checks the names of a batch; `field` gives the path of an item.
pub(super) fn parse<'a>(
    names: impl Iterator<Item = &'a String>,
    field: impl Fn(usize) -> String,
) -> Result<Vec<AnchorRef>, Failure> {
    let parse = |(item, name): (usize, &String)| {
        AnchorRef::from_wire(name).map_err(|error| error.within(field(item)).into())
    };
    names.enumerate().map(parse).collect()
}

/// An id or a failure for each name, in order, and the shards that were asked.
pub(super) async fn resolve(
    call: &Call,
    names: &[AnchorRef],
    purpose: Purpose<'_>,
) -> Result<(Vec<Result<AnchorId, Failure>>, Contributions), Failure> {
    resolve_items(call, &Vec::from_iter(names.iter().enumerate()), purpose).await
}

/// As [`resolve`], for some names of a batch, each with its place in the batch.
pub(super) async fn resolve_items(
    call: &Call,
    names: &[(usize, &AnchorRef)],
    purpose: Purpose<'_>,
) -> Result<(Vec<Result<AnchorId, Failure>>, Contributions), Failure> {
    let account = call.account()?;
    let (mut ids, mut wanted) = (Vec::with_capacity(names.len()), Vec::new());
    for (item, (_, name)) in names.iter().enumerate() {
        ids.push(match name {
            AnchorRef::Id(id) => own(account, *id),
            AnchorRef::Alias(alias) => {
                wanted.push((item, alias));
                Err(no_alias())
            }
        });
    }
    if wanted.is_empty() {
        return Ok((ids, Contributions::default()));
    }
    call.caller.check_may_discover("aliases")?;
    let latest = read_from_wire(None)?;
    let read = if let Purpose::Read(read) = purpose { read } else { &latest };
    let aliases = Aliases::new(&call.core, &call.deadline);
    let slots = wanted.iter().map(|(item, alias)| (*item, alias.slot(account)));
    let (claims, mut seen) = if let Purpose::Write(Some(request_id)) = purpose {
        let pins: Vec<_> =
            slots.map(|(item, slot)| (operation(request_id, names[item].0), slot)).collect();
        aliases.pin(&pins).await
    } else {
        let slots: Vec<_> = slots.map(|(_, slot)| slot).collect();
        aliases.look_up(&slots, read).await
    };
    let mut claimed = Vec::new();
    for ((item, alias), claim) in wanted.into_iter().zip(claims) {
        match claim {
            Ok(id) => claimed.extend(id.map(|id| (item, alias, id))),
            Err(failure) => ids[item] = Err(failure),
        }
    }
    let named: Vec<_> = claimed.iter().map(|(_, _, id)| *id).collect();
    // Not `Call::get_all`: a retry goes on to an anchor that is gone, but never to a hidden one.
    let (anchors, read_from) = call.core.get_all(&named, read, &call.deadline).await;
    // A confined caller does not learn in which shard an anchor is, or was; nobody does of a hidden one.
    let is_confined = call.caller.scope().is_some();
    if !is_confined {
        let hidden = anchors.iter().flatten().flatten().filter(|anchor| !call.caller.sees(anchor));
        let hidden: BTreeSet<_> = hidden.map(|anchor| anchor.id).collect();
        let shown = named.iter().filter(|id| !hidden.contains(id)).map(|id| id.key());
        seen.merge(&visibility::of_shards_with(&Vec::from_iter(shown), &read_from));
    }
    let may_be_retry = !is_confined && matches!(purpose, Purpose::Write(Some(_)));
    for ((item, alias, id), anchor) in claimed.into_iter().zip(anchors) {
        match anchor {
            Ok(Some(anchor)) if answers_to(call, &anchor, alias) => ids[item] = Ok(id),
            // The write finds nothing, or repeats the outcome of its first try.
            Ok(None) if may_be_retry => ids[item] = Ok(id),
            Ok(_) => {}
            Err(failure) => ids[item] = Err(failure),
        }
    }
    Ok((ids, seen))
}

fn answers_to(call: &Call, anchor: &Anchor, alias: &Alias) -> bool {
    anchor.alias.as_ref() == Some(alias)
        && call.caller.sees(anchor)
        && confinement::check_pose(call, &anchor.pose).is_ok()
}

/// The operation of an item of a batch, which has at most 1,000.
pub(super) fn operation(request_id: RequestId, item: usize) -> OperationId {
    OperationId { request_id, item: u32::try_from(item).unwrap_or(u32::MAX) }
}

/// The aliases of a search, which are replaced by ids before the request is converted.
#[derive(Default)]
pub(super) struct Replaced {
    /// By their slots.
    aliases: BTreeMap<AnchorId, AnchorRef>,
    /// The names as given, by the ids that stand for them.
    names: BTreeMap<String, String>,
    /// The shards that were asked.
    pub(super) seen: Contributions,
}

impl Replaced {
    /// Replaces the aliases among `names` by their slots. `field` gives the path of an item.
    pub(super) fn within(
        account: AccountNumber,
        names: &mut [String],
        field: impl Fn(usize) -> String,
    ) -> Result<Self, Failure> {
        let mut replaced = Self::default();
        // A batch that is too large is refused by the conversion.
        let has_alias = names.iter().any(|name| name.starts_with(ALIAS_PREFIX));
        if !has_alias || check_batch("ids", names.len()).is_err() {
            return Ok(replaced);
        }
        for (item, text) in names.iter_mut().enumerate() {
            if let AnchorRef::Alias(alias) = stand_in(account, &field(item), text)? {
                replaced.aliases.insert(alias.slot(account), AnchorRef::Alias(alias));
            }
        }
        Ok(replaced)
    }

    /// Replaces the slots among `ids` by the anchors that have the aliases. The slot of an alias that
    /// nobody has stays.
    pub(super) async fn resolve(
        &mut self,
        call: &Call,
        ids: &mut [AnchorId],
        read: &ReadSpec,
    ) -> Result<(), Failure> {
        if self.aliases.is_empty() {
            return Ok(());
        }
        let names: Vec<_> = self.aliases.values().cloned().collect();
        let (found, seen) = Box::pin(resolve(call, &names, Purpose::Read(read))).await?;
        self.seen = seen;
        let mut resolved = BTreeMap::new();
        for ((slot, name), id) in self.aliases.iter().zip(found) {
            let id = match id {
                Err(failure) if failure.reason == Reason::AnchorNotFound => *slot,
                id => id?,
            };
            resolved.insert(*slot, id);
            self.names.insert(id.to_string(), name.to_string());
        }
        for id in ids {
            *id = resolved.get(id).copied().unwrap_or(*id);
        }
        Ok(())
    }

    /// Gives an id in a response the name that the request had for it.
    pub(super) fn restore(&self, id: &mut String) {
        if let Some(name) = self.names.get(id) {
            id.clone_from(name);
        }
    }
}

fn no_alias() -> Failure {
    Failure::new(Reason::AnchorNotFound, "there is no anchor with this alias")
}
