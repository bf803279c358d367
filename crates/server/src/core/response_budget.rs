//! Answers that clients have yet to read: how many bytes they take, of all and of one account.
//!
//! Over one connection a client can ask a thousand things and read no answer; all of them are kept for it.
//! So whoever leaves much unread is told no more while there is too much of it.
//!
//! Not here: how much that is (`config`), what a client is told (`api`).

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anchorhold_model::AccountNumber;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use tonic::body::Body;

/// Who has at most this part of what all may leave unread is always answered: what nobody reads may stay for
/// ever, and must not keep others waiting as long.
const LITTLE_SHARE: usize = 64;
/// What an answer takes beside its bytes, about: a stream and a task.
const ANSWER_BYTES: usize = 2 << 10;

/// Bytes of answers that clients have yet to read.
#[derive(Default)]
pub struct Unsent {
    all: AtomicUsize,
    /// Of each account that has any.
    of: Mutex<BTreeMap<AccountNumber, usize>>,
}

/// Some of these bytes, until it is dropped.
pub struct Share {
    unsent: Arc<Unsent>,
    account: Option<AccountNumber>,
    bytes: usize,
}

impl Unsent {
    /// Whether there is room for another answer to an account; `None` for operators. `most` is how many bytes
    /// all may leave unread.
    pub fn has_room(&self, account: Option<AccountNumber>, most: usize) -> bool {
        if self.all.load(Ordering::Relaxed) < most {
            return true;
        }
        let of = self.of.lock();
        let own = account.and_then(|account| of.get(&account));
        own.is_none_or(|own| *own <= most / LITTLE_SHARE)
    }

    /// The same answer, counted until it is sent.
    pub fn count(self: &Arc<Self>, account: Option<AccountNumber>, answer: Body) -> Body {
        let unsent = Arc::clone(self);
        until_sent(answer, move |part| unsent.take(account, part.len()))
    }

    /// Counts an answer of so many bytes.
    pub fn take(self: &Arc<Self>, account: Option<AccountNumber>, bytes: usize) -> Share {
        let bytes = bytes + ANSWER_BYTES;
        self.all.fetch_add(bytes, Ordering::Relaxed);
        if let Some(account) = account {
            *self.of.lock().entry(account).or_default() += bytes;
        }
        Share { unsent: Arc::clone(self), account, bytes }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.unsent.all.fetch_sub(self.bytes, Ordering::Relaxed);
        let Some(account) = self.account else { return };
        let mut of = self.unsent.of.lock();
        if let Entry::Occupied(mut own) = of.entry(account) {
            *own.get_mut() -= self.bytes;
            if *own.get() == 0 {
                own.remove();
            }
        }
    }
}

/// The same answer; what `hold` gives for each part of it is dropped when that part is sent, or nobody waits
/// for it any more.
pub fn until_sent<Held: Send + 'static>(
    answer: Body,
    mut hold: impl FnMut(&Bytes) -> Held + Send + 'static,
) -> Body {
    // HTTP/2 keeps a part itself. HTTP/1 keeps a copy, and asks for the next part when little of it is left.
    let mut last = Bytes::new();
    Body::new(answer.map_frame(move |frame| {
        frame.map_data(|bytes| {
            let held = hold(&bytes);
            last = Bytes::from_owner(Part { bytes, _held: held });
            last.clone()
        })
    }))
}

struct Part<Held> {
    bytes: Bytes,
    _held: Held,
}

impl<Held> AsRef<[u8]> for Part<Held> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOST: usize = 1 << 20;

    async fn next(answer: &mut Body) -> Bytes {
        answer.frame().await.unwrap().unwrap().into_data().unwrap()
    }

    #[tokio::test]
    async fn who_reads_nothing_is_told_no_more_and_others_are() {
        let [greedy, modest] = [1, 2].map(|number| Some(AccountNumber(number)));
        let unsent = Arc::new(Unsent::default());
        let answer = |account, bytes: usize| {
            let answer = axum::body::Body::from(vec![7_u8; bytes]);
            unsent.count(account, Body::new(answer))
        };
        let mut large = answer(greedy, MOST);
        assert!(unsent.has_room(greedy, MOST), "nothing is made yet");
        let part = next(&mut large).await;
        assert_eq!(part.len(), MOST);
        assert!(!unsent.has_room(greedy, MOST));
        let mut small = answer(modest, 1);
        let other_part = next(&mut small).await;
        assert!(unsent.has_room(modest, MOST) && unsent.has_room(None, MOST));
        // A connection lets go of the answer first, or of what it holds of it.
        drop(large);
        let rest = part.slice(MOST - 1..);
        drop(part);
        assert!(!unsent.has_room(greedy, MOST));
        drop(rest);
        assert!(unsent.has_room(greedy, MOST));
        drop((small, other_part));
        assert_eq!(unsent.all.load(Ordering::Relaxed), 0);
        assert!(unsent.of.lock().is_empty(), "nothing is kept of accounts that rest");
    }

    #[tokio::test]
    async fn an_answer_that_was_copied_counts_until_more_is_asked_for() {
        let account = Some(AccountNumber(1));
        let unsent = Arc::new(Unsent::default());
        let mut answer = unsent.count(account, Body::new(axum::body::Body::from(vec![7_u8; MOST])));
        drop(next(&mut answer).await);
        assert!(!unsent.has_room(account, MOST));
        drop(answer);
        assert!(unsent.has_room(account, MOST));
    }
}
