//! Room for reads that look at many records.
//!
//! Each keeps a thread busy, and nothing else would be answered if there were enough of them. One
//! account has half of the room at most: what it waits for by itself keeps nobody else waiting.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use anchorhold_model::AccountNumber;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

/// The places of one node.
pub struct ScanRoom {
    /// All of them.
    pub places: Semaphore,
    /// How many of them one account may take.
    share: usize,
    /// What is left to each account of its share. Gone when nobody has or wants a place of it.
    shares: Mutex<BTreeMap<AccountNumber, Weak<Semaphore>>>,
}

/// A place that is taken, until it is dropped.
pub(crate) struct ScanPlace<'a> {
    _of_node: SemaphorePermit<'a>,
    _of_account: OwnedSemaphorePermit,
}

impl ScanRoom {
    /// Room for so many reads.
    pub fn new(places: usize) -> Self {
        let share = (places / 2).max(1);
        Self { places: Semaphore::new(places), share, shares: Mutex::default() }
    }

    /// A place for an account, if there is one at once.
    pub(crate) fn try_take(&self, account: AccountNumber) -> Option<ScanPlace<'_>> {
        let of_account = self.share_of(account).try_acquire_owned().ok()?;
        let of_node = self.places.try_acquire().ok()?;
        Some(ScanPlace { _of_node: of_node, _of_account: of_account })
    }

    /// Waits for a place. `None` if there is no more room at all, which never happens.
    pub(crate) async fn take(&self, account: AccountNumber) -> Option<ScanPlace<'_>> {
        // First that of the account: who waits for it holds nothing that others could use.
        let of_account = self.share_of(account).acquire_owned().await.ok()?;
        let of_node = self.places.acquire().await.ok()?;
        Some(ScanPlace { _of_node: of_node, _of_account: of_account })
    }

    fn share_of(&self, account: AccountNumber) -> Arc<Semaphore> {
        let mut shares = self.shares.lock();
        if let Some(share) = shares.get(&account).and_then(Weak::upgrade) {
            return share;
        }
        shares.retain(|_, share| share.strong_count() != 0);
        let share = Arc::new(Semaphore::new(self.share));
        shares.insert(account, Arc::downgrade(&share));
        share
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_account_takes_half_of_the_room_and_leaves_the_rest_to_others() {
        let room = ScanRoom::new(4);
        let [greedy, modest] = [1, 2].map(AccountNumber);
        let mut taken: Vec<_> = std::iter::from_fn(|| room.try_take(greedy)).collect();
        assert_eq!(taken.len(), 2);
        assert!(room.try_take(modest).is_some());
        drop(taken.pop());
        assert!(room.try_take(greedy).is_some());
        drop(taken);
        assert_eq!(room.places.available_permits(), 4);
        assert!(ScanRoom::new(1).try_take(greedy).is_some());
    }
}
