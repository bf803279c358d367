//! How many requests of clients are worked on at once: in all, and of one account.
//!
//! Not here: the number that is allowed (`config`), what a client is told (`api`).

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use anchorhold_model::AccountNumber;
use parking_lot::Mutex;

/// This part of the places is kept from one account, so that others find one.
const KEPT_SHARE: usize = 4;

/// The requests that are worked on.
#[derive(Default)]
pub struct Slots {
    taken: Mutex<Taken>,
}

#[derive(Default)]
struct Taken {
    all: usize,
    /// Of each account that has any.
    of: BTreeMap<AccountNumber, usize>,
}

/// A place among the requests that are worked on, free again when this is dropped.
pub struct Slot<'a> {
    slots: &'a Slots,
    account: Option<AccountNumber>,
}

/// Why there is no place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Full {
    /// The node works on as many requests as it may.
    Node,
    /// It works on as many of this account.
    Account,
}

impl Slots {
    /// Takes one of `most` places, for a request of this account; `None` for operators.
    ///
    /// # Errors
    /// [`Full`].
    pub fn take(&self, account: Option<AccountNumber>, most: usize) -> Result<Slot<'_>, Full> {
        let mut taken = self.taken.lock();
        if most <= taken.all {
            return Err(Full::Node);
        }
        if let Some(account) = account {
            let own = taken.of.entry(account).or_default();
            if most - most / KEPT_SHARE <= *own {
                return Err(Full::Account);
            }
            *own += 1;
        }
        taken.all += 1;
        Ok(Slot { slots: self, account })
    }

    /// Places that are taken.
    pub fn taken(&self) -> usize {
        self.taken.lock().all
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        let mut taken = self.slots.taken.lock();
        taken.all -= 1;
        let Some(account) = self.account else { return };
        if let Entry::Occupied(mut own) = taken.of.entry(account) {
            *own.get_mut() -= 1;
            if *own.get() == 0 {
                own.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: Option<AccountNumber> = Some(AccountNumber(1));
    const OTHER: Option<AccountNumber> = Some(AccountNumber(2));

    #[test]
    fn a_node_takes_so_many_requests_and_no_more() {
        let slots = Slots::default();
        let first = slots.take(None, 1).ok().unwrap();
        assert_eq!(slots.take(None, 1).err(), Some(Full::Node));
        drop(first);
        assert!(slots.take(ONE, 1).is_ok(), "an account has one place at least");
    }

    #[test]
    fn one_account_leaves_room_for_the_others() {
        let slots = Slots::default();
        let mut held: Vec<_> = (0..6).map(|_| slots.take(ONE, 8).ok().unwrap()).collect();
        assert_eq!(slots.take(ONE, 8).err(), Some(Full::Account));
        held.push(slots.take(OTHER, 8).ok().unwrap());
        held.remove(0);
        held.push(slots.take(ONE, 8).ok().unwrap());
        assert_eq!(slots.taken(), 7);
        drop(held);
        assert_eq!(slots.taken(), 0);
        assert!(slots.taken.lock().of.is_empty(), "nothing is kept of accounts that rest");
    }
}
