//! Answers that clients have yet to read: how many bytes they take, of all and of each holder.
//!
//! Over one connection a client can ask a thousand things and read no answer; all of them are kept for it.
//! So whoever leaves much unread is told no more while there is too much of it.
//!
//! Not here: who is refused (`fair_budget`), how much that is (`config`), what a client is told (`api`).

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use tonic::body::Body;

use super::fair_budget::{FairBudget, Holder, Share};

/// What an answer takes beside its bytes, about: a stream and a task.
const ANSWER_BYTES: usize = 2 << 10;

/// Counts an answer of so many bytes.
pub(crate) fn hold(unsent: &Arc<FairBudget>, holder: &Holder, bytes: usize) -> Share {
    unsent.take(holder, bytes + ANSWER_BYTES)
}

/// The same answer, counted until it is sent.
pub(crate) fn count(unsent: Arc<FairBudget>, holder: Holder, answer: Body) -> Body {
    until_sent(answer, move |part| hold(&unsent, &holder, part.len()))
}

/// The same answer; what `hold` gives for each part of it is dropped when that part is sent, or nobody waits
/// for it any more.
pub(crate) fn until_sent<Held: Send + 'static>(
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
    use anchorhold_model::AccountNumber;

    use super::*;

    const MOST: usize = 1 << 20;

    async fn next(answer: &mut Body) -> Bytes {
        answer.frame().await.unwrap().unwrap().into_data().unwrap()
    }

    #[tokio::test]
    async fn who_reads_nothing_is_told_no_more_and_others_are() {
        let [greedy, modest] = [1, 2].map(|number| Some(AccountNumber(number)));
        let unsent = Arc::new(FairBudget::default());
        let answer = |account, bytes: usize| {
            let answer = axum::body::Body::from(vec![7_u8; bytes]);
            count(Arc::clone(&unsent), Holder::keys_of(account), Body::new(answer))
        };
        let mut large = answer(greedy, MOST);
        assert!(unsent.has_room(&Holder::keys_of(greedy), MOST), "nothing is made yet");
        let part = next(&mut large).await;
        assert_eq!(part.len(), MOST);
        assert!(!unsent.has_room(&Holder::keys_of(greedy), MOST));
        let mut small = answer(modest, 1);
        let other_part = next(&mut small).await;
        assert!(
            unsent.has_room(&Holder::keys_of(modest), MOST)
                && unsent.has_room(&Holder::keys_of(None), MOST)
        );
        // A connection lets go of the answer first, or of what it holds of it.
        drop(large);
        let rest = part.slice(MOST - 1..);
        drop(part);
        assert!(!unsent.has_room(&Holder::keys_of(greedy), MOST));
        drop(rest);
        assert!(unsent.has_room(&Holder::keys_of(greedy), MOST));
        drop((small, other_part));
        assert!(unsent.is_unused(), "nothing is kept of accounts that rest");
    }

    #[tokio::test]
    async fn an_answer_that_was_copied_counts_until_more_is_asked_for() {
        let account = Some(AccountNumber(1));
        let unsent = Arc::new(FairBudget::default());
        let mut answer = count(
            Arc::clone(&unsent),
            Holder::keys_of(account),
            Body::new(axum::body::Body::from(vec![7_u8; MOST])),
        );
        drop(next(&mut answer).await);
        assert!(!unsent.has_room(&Holder::keys_of(account), MOST));
        drop(answer);
        assert!(unsent.has_room(&Holder::keys_of(account), MOST));
    }
}
