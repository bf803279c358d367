//! Bounds what runs at once: on the node, and of one account.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use anchorhold_model::AccountNumber;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// How many permits there are, and how many of them one account may hold.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    total: usize,
    account_max: usize,
}

impl Bounds {
    /// One account may hold three quarters.
    pub fn three_quarters_of(total: usize) -> Self {
        Self { total, account_max: total - total / 4 }
    }

    /// One account may hold half, and one at least.
    pub fn half_of(total: usize) -> Self {
        Self { total, account_max: (total / 2).max(1) }
    }
}

/// The permits for one kind of work. A caller without an account is bound by the total alone.
#[derive(Default)]
pub struct Permits {
    node: Lanes<()>,
    accounts: Lanes<AccountNumber>,
}

/// Held until it is dropped.
pub struct Permit {
    _of_node: OwnedSemaphorePermit,
    _of_account: Option<OwnedSemaphorePermit>,
}

/// Why there is no permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Full {
    /// All are held.
    Node,
    /// The account holds as many as it may.
    Account,
}

impl Permits {
    /// A permit, if there is one at once.
    ///
    /// # Errors
    /// [`Full`].
    pub fn try_acquire(
        &self,
        account: Option<AccountNumber>,
        bounds: Bounds,
    ) -> Result<Permit, Full> {
        let of_node = self.node.of((), bounds.total).try_acquire_owned().map_err(|_| Full::Node)?;
        let lane = account.map(|account| self.accounts.of(account, bounds.account_max));
        let of_account = lane.map(Semaphore::try_acquire_owned).transpose();
        Ok(Permit { _of_node: of_node, _of_account: of_account.map_err(|_| Full::Account)? })
    }

    /// Waits for a permit, in the order of arrival. `None` never happens: no lane is ever closed.
    pub async fn acquire(&self, account: Option<AccountNumber>, bounds: Bounds) -> Option<Permit> {
        // The account's first: who waits for it holds nothing that others could use.
        let of_account = match account {
            Some(account) => Some(self.accounts.enter(account, bounds.account_max).await?),
            None => None,
        };
        Some(Permit { _of_node: self.node.enter((), bounds.total).await?, _of_account: of_account })
    }

    /// How many are held.
    pub(crate) fn held(&self) -> usize {
        let lanes = self.node.0.lock();
        let held = |(lane, size): &Lane| Some(size - lane.upgrade()?.available_permits());
        lanes.get(&()).and_then(held).unwrap_or(0)
    }
}

/// A semaphore and its size.
type Lane = (Weak<Semaphore>, usize);

/// A semaphore for each key. It is gone when nobody holds or wants a permit of it.
pub(crate) struct Lanes<Key>(Mutex<BTreeMap<Key, Lane>>);

impl<Key> Default for Lanes<Key> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<Key: Ord> Lanes<Key> {
    /// Waits until fewer than `size` are in the key's lane. `None` never happens.
    pub(crate) async fn enter(&self, key: Key, size: usize) -> Option<OwnedSemaphorePermit> {
        self.of(key, size).acquire_owned().await.ok()
    }

    fn of(&self, key: Key, size: usize) -> Arc<Semaphore> {
        let size = size.min(Semaphore::MAX_PERMITS);
        let mut lanes = self.0.lock();
        if let Some((lane, known)) = lanes.get_mut(&key)
            && let Some(lane) = lane.upgrade()
        {
            if *known < size {
                lane.add_permits(size - *known);
                *known = size;
            } else if size < *known {
                // Those that are held now are taken away by later calls.
                *known -= lane.forget_permits(*known - size);
            }
            return lane;
        }
        lanes.retain(|_, (lane, _)| lane.strong_count() != 0);
        let lane = Arc::new(Semaphore::new(size));
        lanes.insert(key, (Arc::downgrade(&lane), size));
        lane
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    const ONE: Option<AccountNumber> = Some(AccountNumber(1));
    const OTHER: Option<AccountNumber> = Some(AccountNumber(2));

    fn fill(permits: &Permits, account: Option<AccountNumber>, bounds: Bounds) -> Vec<Permit> {
        std::iter::from_fn(|| permits.try_acquire(account, bounds).ok()).collect()
    }

    #[test]
    fn one_account_leaves_permits_for_the_others() {
        for (bounds, share) in [(Bounds::three_quarters_of(8), 6), (Bounds::half_of(8), 4)] {
            let permits = Permits::default();
            let own = fill(&permits, ONE, bounds);
            assert_eq!(permits.try_acquire(ONE, bounds).err(), Some(Full::Account));
            let rest = fill(&permits, OTHER, bounds);
            assert_eq!(permits.try_acquire(None, bounds).err(), Some(Full::Node));
            assert_eq!((own.len(), rest.len(), permits.held()), (share, 8 - share, 8));
            drop((own, rest));
            assert_eq!(permits.held(), 0);
        }
        for bounds in [Bounds::three_quarters_of(1), Bounds::half_of(1)] {
            assert_eq!(fill(&Permits::default(), ONE, bounds).len(), 1);
        }
    }

    #[test]
    fn a_changed_bound_counts_the_permits_that_are_held() {
        let (permits, of) = (Permits::default(), Bounds::half_of);
        let mut held = fill(&permits, None, of(4));
        held.extend(fill(&permits, None, of(6)));
        assert_eq!(held.len(), 6);
        held.truncate(3);
        assert_eq!(fill(&permits, None, of(2)).len(), 0);
        held.truncate(1);
        assert_eq!(fill(&permits, None, of(2)).len(), 1);
    }

    #[test]
    fn who_waits_for_the_accounts_share_keeps_nobody_else_waiting() {
        let (permits, bounds) = (Permits::default(), Bounds::half_of(2));
        let held = fill(&permits, ONE, bounds);
        let mut waiting = Box::pin(permits.acquire(ONE, bounds));
        assert!((&mut waiting).now_or_never().is_none());
        assert!(permits.try_acquire(OTHER, bounds).is_ok());
        drop(held);
        assert!(waiting.now_or_never().flatten().is_some());
    }
}
