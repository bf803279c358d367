//! Refuses a request id that is used again for another place or another anchor.
//!
//! A shard remembers a request id under the key that was written, so it notices reuse only there. The
//! same id with a pose a few meters away has another key, and would create a second anchor. A client
//! therefore remembers where each id wrote. Other content for the same key is left to the shard,
//! which knows what counts as equal.
//!
//! Only ids that the caller knows are kept: its own, and those that an error has told it.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use anchorhold_model::apply::OPERATION_KEEP_MS;
use anchorhold_proto::{Failure, Reason, ReceivedFailure, text, v1};
use parking_lot::Mutex;
use prost::Message;
use tokio::time::Instant;

use crate::ClientError;

/// Ids that are remembered, at most: about 10 MB. The oldest is forgotten first.
const REMEMBERED_MAX: usize = 100_000;
/// As long as nodes remember an id.
const KEEP: Duration = Duration::from_millis(OPERATION_KEEP_MS);

/// What a write touches.
#[derive(Clone, Copy)]
pub(crate) enum Subject<'a> {
    /// New anchors, whose ids follow from their poses.
    Places(&'a [v1::Anchor]),
    /// New anchors that keep their ids.
    Restored(&'a [v1::Anchor]),
    /// The anchor with this id or alias.
    Anchor(&'a str),
    /// The anchors of updates and upserts.
    Updated(&'a [v1::UpdateAnchorRequest]),
    /// The anchors of a batch of deletes.
    Deleted(&'a [v1::BatchDeleteAnchorsItem]),
}

/// The request ids of a client and its clones.
#[derive(Default)]
pub(crate) struct RequestIds(Mutex<Remembered>);

#[derive(Default)]
struct Remembered {
    uses: BTreeMap<u128, Use>,
    oldest_first: VecDeque<(Instant, u128)>,
}

struct Use {
    subject: u64,
    since: Instant,
    /// Calls with this id that are open or may have written.
    calls: usize,
}

impl Subject<'_> {
    fn digest(self) -> u64 {
        let mut hasher = DefaultHasher::new();
        match self {
            Self::Places(anchors) => anchors
                .iter()
                .for_each(|anchor| anchor.pose.map(|it| it.encode_to_vec()).hash(&mut hasher)),
            Self::Restored(anchors) => {
                anchors.iter().for_each(|anchor| text::uuid_number(&anchor.id).hash(&mut hasher));
            }
            Self::Anchor(id) => text::uuid_number(id).ok_or(id).hash(&mut hasher),
            Self::Updated(requests) => {
                for anchor in requests.iter().filter_map(|request| request.anchor.as_ref()) {
                    Self::Anchor(if anchor.id.is_empty() { &anchor.alias } else { &anchor.id })
                        .digest()
                        .hash(&mut hasher);
                }
            }
            Self::Deleted(items) => {
                items.iter().for_each(|item| Self::Anchor(&item.id).digest().hash(&mut hasher));
            }
        }
        hasher.finish()
    }
}

impl RequestIds {
    /// Binds an id to a subject. One that is no UUID is left for the node to refuse.
    ///
    /// # Errors
    /// REQUEST_ID_REUSED if it is bound to another subject.
    pub(crate) fn claim(&self, request_id: &str, subject: Subject<'_>) -> Result<(), ClientError> {
        let Some(id) = text::uuid_number(request_id) else { return Ok(()) };
        let (subject, now) = (subject.digest(), Instant::now());
        let Remembered { uses, oldest_first } = &mut *self.0.lock();
        while let Some(&(since, old)) = oldest_first.front()
            && (KEEP <= now - since || REMEMBERED_MAX < oldest_first.len())
        {
            oldest_first.pop_front();
            // It may have been released and claimed again since.
            if uses.get(&old).is_some_and(|known| known.since == since) {
                uses.remove(&old);
            }
        }
        let known = uses.entry(id).or_insert_with(|| {
            oldest_first.push_back((now, id));
            Use { subject, since: now, calls: 0 }
        });
        if known.subject != subject {
            let message = format!(
                "request id {request_id} was used for another pose or another anchor, so nothing \
                 was sent; repeat a write unchanged, or give it a new id"
            );
            let status = Failure::new(Reason::RequestIdReused, message).into();
            return Err(ClientError::of(ReceivedFailure::of_status(&status), 0));
        }
        known.calls += 1;
        Ok(())
    }

    /// Takes a claim back after a call that certainly wrote nothing: the corrected request may use
    /// the id, as it may on a node.
    pub(crate) fn release(&self, request_id: &str) {
        let Some(id) = text::uuid_number(request_id) else { return };
        let uses = &mut self.0.lock().uses;
        let Some(known) = uses.get_mut(&id) else { return };
        known.calls -= 1;
        if known.calls == 0 {
            uses.remove(&id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_memory_is_bounded_in_time_and_size() {
        let (ids, id) = (RequestIds::default(), text::uuid_text);
        let (one, other) = (id(1), id(2));
        let claim = |number, anchor: &str| ids.claim(&id(number), Subject::Anchor(anchor)).is_ok();
        assert!(claim(0, &one) && !claim(0, &other));
        tokio::time::advance(KEEP).await;
        assert!(claim(0, &other));
        assert!((1..=REMEMBERED_MAX as u128).all(|number| claim(number, &one)));
        assert!(!claim(1, &other) && claim(0, &one));
    }
}
