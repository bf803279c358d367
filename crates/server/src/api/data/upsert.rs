//! Upserts: updates by alias that create the anchor if none has the alias.
//!
//! An upsert is a series of attempts, each an operation of its own:
//!
//! ```text
//! read the alias's holder ─▶ PinUpsert at the slot ─▶ update it, or create ─▶ done
//!   ▲                                                   │ the holder is gone, or another create won
//!   └──────── next attempt ◀── abandoned ── Abandon at the anchor ── it had taken effect ─▶ done
//! ```
//!
//! Invariant: at most one attempt takes effect. All tries of an attempt go to the target that was
//! pinned first, and the next attempt begins only when that target has rejected this one for good.
//! A retry starts at the first attempt, and so follows the same path.

use std::collections::BTreeMap;

use anchorhold_consensus::FORMAT_10;
use anchorhold_model::alias::upsert_digest;
use anchorhold_model::{
    AccountNumber, Alias, AliasStep, AnchorId, Key, OperationId, Outcome, Rejection, RequestId,
    Write,
};
use anchorhold_proto::convert::{ReadLevel, ReadSpec, alias_ref};
use anchorhold_proto::limits::BATCH_ITEMS_MAX;
use anchorhold_proto::{Failure, FieldError, Reason, SessionToken, v1};

use super::anchor::{Change, NewAnchor, changed, checked_writes, lost};
use super::reply::{serving, session_token};
use super::{confinement, names, quota, visibility};
use crate::api::admin::require_finalized;
use crate::api::middleware::Call;
use crate::coordinator::alias::{Aliases, busy};
use crate::coordinator::{Contributions, RoutedWrite};

/// Attempts of one upsert, at most. Each is lost only to another client's create or delete.
const ATTEMPTS_MAX: usize = 64;

/// An upsert whose request is checked.
pub(super) struct Upsert {
    alias: Alias,
    slot: AnchorId,
    new: NewAnchor,
    change: Change,
    digest: u64,
}

/// What an update or an upsert did.
pub(super) struct Updated {
    /// `None` if this is a retry, and the anchor is gone since.
    pub(super) anchor: Option<v1::Anchor>,
    pub(super) is_created: bool,
}

/// One attempt of an upsert.
struct Attempt {
    /// The upsert's place in its batch.
    item: usize,
    upsert: Upsert,
    operation: OperationId,
    /// The id that it would create.
    new_id: AnchorId,
    /// The anchor that it updates; `None` if it creates one.
    holder: Option<AnchorId>,
    /// Whether an anchor that the caller may not see has the alias.
    is_held_by_hidden: bool,
}

/// The upserts of one call.
struct Upserts<'a> {
    call: &'a Call,
    results: Vec<(usize, Result<Updated, Failure>)>,
    contributions: Contributions,
}

pub(super) async fn upsert(
    call: Call,
    request: v1::UpdateAnchorRequest,
) -> Result<v1::UpdateAnchorResponse, Failure> {
    require_finalized(&call.core, FORMAT_10, "upserts")?;
    let upsert = Upsert::from_wire(&call, call.account()?, request)?;
    let given = upsert.change.update.request_id;
    let (mut results, contributions) = upsert_all(&call, given, vec![(0, upsert)]).await;
    let Updated { anchor, is_created } = results.pop().ok_or_else(lost)?.1?;
    Ok(v1::UpdateAnchorResponse {
        anchor,
        serving: Some(serving(&call.core, &contributions)),
        session_token: session_token(&contributions),
        created: Some(is_created),
    })
}

/// Does upserts, each given with its place in its batch. The results have those places, in any order.
pub(super) async fn upsert_all(
    call: &Call,
    given: Option<RequestId>,
    upserts: Vec<(usize, Upsert)>,
) -> (Vec<(usize, Result<Updated, Failure>)>, Contributions) {
    let mut all = Upserts { call, results: Vec::new(), contributions: Contributions::default() };
    let (request_id, mut open) = (call.request_id(given), Vec::new());
    for (item, upsert) in upserts {
        match upsert.new.allowed(call) {
            Ok(new) => open.push((item, Upsert { new, ..upsert })),
            Err(failure) => all.results.push((item, Err(failure))),
        }
    }
    for number in 0..ATTEMPTS_MAX {
        if open.is_empty() {
            break;
        }
        let attempts = open.into_iter().map(|(item, upsert)| {
            let operation = names::operation(request_id, number * BATCH_ITEMS_MAX + item);
            let (account, pose) = (upsert.slot.account(), &upsert.new.draft.pose);
            let new_id = AnchorId::derive(account, pose, request_id, operation.item, 0);
            Attempt { item, upsert, operation, new_id, holder: None, is_held_by_hidden: false }
        });
        let attempts = all.find_holders(attempts.collect()).await;
        let attempts = all.pin(attempts).await;
        let beaten = all.write(attempts).await;
        open = all.abandon(beaten).await.into_iter().map(|it| (it.item, it.upsert)).collect();
    }
    all.results.extend(open.into_iter().map(|(item, _)| (item, Err(busy()))));
    (all.results, all.contributions)
}

impl Upsert {
    /// The anchor is named by its alias and has no id, so a node that does not know `allow_missing`
    /// refuses the request, and never takes it for a plain update.
    pub(super) fn from_wire(
        call: &Call,
        account: AccountNumber,
        mut request: v1::UpdateAnchorRequest,
    ) -> Result<Self, FieldError> {
        let anchor = request.anchor.as_mut().ok_or_else(|| FieldError::missing("anchor"))?;
        if !anchor.id.is_empty() {
            let problem = "must be empty with `allow_missing`: name the anchor by `anchor.alias`";
            return Err(FieldError::invalid("anchor.id", problem));
        }
        if !anchor.etag.is_empty() {
            let problem = "must be empty with `allow_missing`: use a plain update to compare etags";
            return Err(FieldError::invalid("anchor.etag", problem));
        }
        let new = NewAnchor::from_wire(Some(anchor.clone()))?;
        let alias = new.alias.clone().ok_or_else(|| FieldError::missing("anchor.alias"))?;
        anchor.id = alias_ref(alias.as_str());
        let (slot, change) = (alias.slot(account), Change::from_wire(call, account, request)?);
        let digest = upsert_digest(&new.anchor(slot), &change.write(slot));
        Ok(Self { alias, slot, new, change, digest })
    }
}

impl Attempt {
    fn target(&self) -> AnchorId {
        self.holder.unwrap_or(self.new_id)
    }
}

impl Upserts<'_> {
    fn aliases(&self) -> Aliases<'_> {
        Aliases::new(&self.call.core, &self.call.deadline)
    }

    /// Ends the attempts whose step failed. Returns the others, each with its step's value.
    fn go_on<T>(
        &mut self,
        attempts: Vec<Attempt>,
        steps: Vec<Result<T, Failure>>,
    ) -> Vec<(Attempt, T)> {
        let mut steps = steps.into_iter();
        let mut open = Vec::with_capacity(attempts.len());
        for attempt in attempts {
            match steps.next().unwrap_or_else(|| Err(lost())) {
                Ok(value) => open.push((attempt, value)),
                Err(failure) => self.results.push((attempt.item, Err(failure))),
            }
        }
        open
    }

    fn finish(&mut self, attempt: &Attempt, outcome: Result<Outcome, Failure>) {
        let anchor = outcome.and_then(|outcome| changed(self.call, outcome));
        let is_created = attempt.holder.is_none();
        self.results.push((attempt.item, anchor.map(|anchor| Updated { anchor, is_created })));
    }

    /// Reads which anchors have the aliases now.
    async fn find_holders(&mut self, attempts: Vec<Attempt>) -> Vec<Attempt> {
        let call = self.call;
        let latest = ReadSpec { level: ReadLevel::Linearizable, session: SessionToken::default() };
        let slots: Vec<_> = attempts.iter().map(|it| it.upsert.slot).collect();
        let (claims, _) = self.aliases().look_up(&slots, &latest).await;
        let (mut open, mut claimed, mut ids) = (Vec::new(), Vec::new(), Vec::new());
        for (attempt, id) in self.go_on(attempts, claims) {
            // Its own anchor is that of an earlier try, whose pin a failover may have lost.
            match id.filter(|id| *id != attempt.new_id) {
                Some(id) => {
                    claimed.push(attempt);
                    ids.push(id);
                }
                None => open.push(attempt),
            }
        }
        let (anchors, _) = call.core.get_all(&ids, &latest, &call.deadline).await;
        for (mut attempt, anchor) in self.go_on(claimed, anchors) {
            if let Some(anchor) =
                anchor.filter(|it| it.alias.as_ref() == Some(&attempt.upsert.alias))
            {
                attempt.is_held_by_hidden = !call.caller.sees(&anchor);
                attempt.holder = (!attempt.is_held_by_hidden).then_some(anchor.id);
            }
            open.push(attempt);
        }
        open
    }

    /// Gives each attempt the target of its first try.
    async fn pin(&mut self, attempts: Vec<Attempt>) -> Vec<Attempt> {
        let steps = attempts.iter().map(|it| {
            let Upsert { slot, digest, .. } = it.upsert;
            (it.operation, AliasStep::PinUpsert { slot, digest, anchor: it.holder })
        });
        let steps: Vec<_> = steps.collect();
        let (pinned, written) = self.aliases().take_pins(steps).await;
        // So that the session finds the anchor by its alias, also if another client has created it.
        self.contributions.merge(&written);
        let pinned = self.go_on(attempts, pinned).into_iter();
        pinned.map(|(attempt, holder)| Attempt { holder, ..attempt }).collect()
    }

    /// Sends the updates and creates. Returns the attempts that another client has beaten.
    async fn write(&mut self, attempts: Vec<Attempt>) -> Vec<Attempt> {
        let call = self.call;
        let changes = attempts.iter().filter_map(|it| Some((&it.upsert.change, it.holder?)));
        let changes: Vec<_> = changes.collect();
        let updates = checked_writes(call, &changes).await;
        let mut updates = updates.unwrap_or_else(|it| vec![Err(it); changes.len()]).into_iter();
        let writes = attempts.iter().map(|it| match it.holder {
            Some(id) => {
                let write = updates.next().unwrap_or_else(|| Err(lost()))?;
                Ok((confinement::guarded(call, id, write), None))
            }
            None => Ok((it.upsert.new.write(it.new_id), Some(it.upsert.alias.clone()))),
        });
        let writes: Vec<_> = writes.collect();
        let routed = self.go_on(attempts, writes).into_iter().map(|(attempt, (write, alias))| {
            let routed =
                RoutedWrite { key: attempt.target().key(), operation: attempt.operation, write };
            (attempt, (routed, alias))
        });
        let (attempts, writes): (Vec<Attempt>, Vec<_>) = routed.unzip();
        let (outcomes, written) = quota::write_all(call, writes).await;
        self.note(&attempts, &written);
        let (mut beaten, mut refused) = (Vec::new(), Vec::new());
        for (attempt, outcome) in attempts.into_iter().zip(outcomes) {
            let is_taken = outcome.as_ref().is_err_and(|it| it.reason == Reason::AliasExists);
            if is_taken && attempt.is_held_by_hidden {
                self.finish(&attempt, Err(visibility::alias_of_hidden()));
            } else if is_taken || outcome.as_ref().is_ok_and(needs_other_target) {
                beaten.push(attempt);
            } else if let Err(failure @ Failure { reason: Reason::QuotaExceeded, .. }) = outcome {
                refused.push((attempt, failure));
            } else {
                self.finish(&attempt, outcome);
            }
        }
        if !refused.is_empty() {
            beaten.extend(self.beaten_among(refused).await);
        }
        beaten
    }

    /// A quota refuses a write before any shard can tell that it is beaten. Returns the attempts whose
    /// alias has another holder than their pin, and ends the others with their refusal.
    async fn beaten_among(&mut self, refused: Vec<(Attempt, Failure)>) -> Vec<Attempt> {
        let (mut pins, mut unread, mut beaten) = (BTreeMap::new(), Vec::new(), Vec::new());
        for (attempt, failure) in refused {
            pins.insert(attempt.item, (attempt.holder, failure));
            unread.push(Attempt { holder: None, ..attempt });
        }
        for attempt in self.find_holders(unread).await {
            match pins.remove(&attempt.item) {
                Some((holder, _)) if holder != attempt.holder => {
                    beaten.push(Attempt { holder, ..attempt });
                }
                Some((_, failure)) => self.finish(&attempt, Err(failure)),
                None => self.finish(&attempt, Err(lost())),
            }
        }
        beaten
    }

    /// Ends attempts for good. Returns those that have not taken effect in another try.
    async fn abandon(&mut self, attempts: Vec<Attempt>) -> Vec<Attempt> {
        let writes = attempts.iter().map(|it| {
            let write = Write::Alias(AliasStep::Abandon { anchor: it.target() });
            RoutedWrite { key: it.target().key(), operation: it.operation, write }
        });
        let writes: Vec<_> = writes.collect();
        let (outcomes, written) = self.call.core.write_all(writes, &self.call.deadline).await;
        self.note(&attempts, &written);
        let mut abandoned = Vec::new();
        for (attempt, outcome) in attempts.into_iter().zip(outcomes) {
            if matches!(outcome, Ok(Outcome::Rejected(Rejection::Abandoned))) {
                abandoned.push(attempt);
            } else {
                self.finish(&attempt, outcome);
            }
        }
        abandoned
    }

    /// Notes the shards of the attempts' own slots and anchors. Another could be that of a hidden anchor.
    fn note(&mut self, attempts: &[Attempt], written: &Contributions) {
        let keys = attempts.iter().flat_map(|it| [it.upsert.slot.key(), it.target().key()]);
        let keys: Vec<Key> = keys.collect();
        self.contributions.merge(&visibility::of_shards_with(&keys, written));
    }
}

/// Whether the anchor to update is gone, the id to create is taken, or another try has given up.
fn needs_other_target(outcome: &Outcome) -> bool {
    use Rejection::{Abandoned, AnchorExists, AnchorNotFound};
    matches!(outcome, Outcome::Rejected(AnchorNotFound | AnchorExists | Abandoned))
}
