//! Shares a limited amount, such as bytes of memory, among accounts and the subjects of their tokens.
//!
//! With a limit `max`:
//!
//! - A subject that holds more than an eighth of it gets no more. What it holds beyond that, because
//!   many of its calls were admitted at once, counts against nobody else.
//! - The same holds for an admin key whose role is not admin.
//! - An account counts against the others with half of `max` at most, so it alone gets none of them refused.
//! - Once `max` is in use, a holder with more than a 64th of it gets no more.
//! - Once twice as much is in use, neither do the subjects of an account with more than a 64th: an
//!   account can have any number of subjects.
//!
//! Not here: what is counted, and what a refused client is told (`response_budget`, `api`).

use std::collections::BTreeMap;
use std::sync::Arc;

use anchorhold_model::AccountNumber;
use parking_lot::Mutex;

use crate::auth::{AdminRole, Caller};

/// The part of the limit that one subject may hold.
const SUBJECT_SHARE: usize = 8;
/// The part of the limit that a holder may have even while the limit is reached.
const LITTLE_SHARE: usize = 64;

/// Whom an amount counts against: the subject of a token, or all keys of an account together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Holder {
    /// `None` for administrators. Without a subject they are counted but never refused.
    account: Option<AccountNumber>,
    subject: Option<Arc<str>>,
}

/// What is in use.
#[derive(Default)]
pub(crate) struct FairBudget(Mutex<Used>);

#[derive(Default)]
struct Used {
    all: usize,
    /// Of each holder that has any.
    of: BTreeMap<Holder, usize>,
}

/// An amount that is in use until this is dropped.
pub(crate) struct Share {
    budget: Arc<FairBudget>,
    holder: Holder,
    amount: usize,
}

impl Holder {
    pub(crate) fn of(caller: &Caller) -> Self {
        if let Caller::NamedAdmin(admin) = caller
            && admin.role < AdminRole::Admin
        {
            return Self { account: None, subject: Some(admin.name.as_str().into()) };
        }
        let subject = caller.subject().map(|(_, subject)| Arc::clone(subject));
        Self { account: caller.account().ok(), subject }
    }

    #[cfg(test)]
    pub(crate) fn keys_of(account: Option<AccountNumber>) -> Self {
        Self { account, subject: None }
    }
}

impl FairBudget {
    /// Whether the holder may take more under the limit `max`.
    pub(crate) fn has_room(&self, holder: &Holder, max: usize) -> bool {
        self.0.lock().has_room(holder, max)
    }

    /// Counts an amount whether or not there is room.
    pub(crate) fn take(self: &Arc<Self>, holder: &Holder, amount: usize) -> Share {
        self.add(&mut self.0.lock(), holder, amount)
    }

    /// Counts an amount if the holder may take more. The amount itself may exceed the room.
    pub(crate) fn try_take(
        self: &Arc<Self>,
        holder: &Holder,
        amount: usize,
        max: usize,
    ) -> Option<Share> {
        let mut used = self.0.lock();
        used.has_room(holder, max).then(|| self.add(&mut used, holder, amount))
    }

    fn add(self: &Arc<Self>, used: &mut Used, holder: &Holder, amount: usize) -> Share {
        used.all += amount;
        *used.of.entry(holder.clone()).or_default() += amount;
        Share { budget: Arc::clone(self), holder: holder.clone(), amount }
    }

    #[cfg(test)]
    pub(crate) fn is_unused(&self) -> bool {
        let used = self.0.lock();
        used.all == 0 && used.of.is_empty()
    }
}

impl Used {
    fn has_room(&self, holder: &Holder, max: usize) -> bool {
        let (subject_max, little) = (max / SUBJECT_SHARE, max / LITTLE_SHARE);
        let own = self.of.get(holder).copied().unwrap_or(0);
        let is_subject = holder.subject.is_some();
        if is_subject && subject_max < own {
            return false;
        }
        let is_crowded = is_subject && max.saturating_mul(2) <= self.all;
        if self.all < max || holder.account.is_none() || own <= little && !is_crowded {
            return true;
        }
        let mut accounts = BTreeMap::<_, usize>::new();
        for (other, &amount) in &self.of {
            let counted = if other.subject.is_some() { amount.min(subject_max) } else { amount };
            *accounts.entry(other.account).or_default() += counted;
        }
        let account = accounts.remove(&holder.account).unwrap_or(0);
        let others: usize = accounts.into_values().map(|amount| amount.min(max / 2)).sum();
        account + others < max || account <= little
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut used = self.budget.0.lock();
        used.all -= self.amount;
        let Some(own) = used.of.get_mut(&self.holder) else { return };
        *own -= self.amount;
        if *own == 0 {
            used.of.remove(&self.holder);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: usize = 6_400;

    fn keys(account: u32) -> Holder {
        Holder::keys_of(Some(AccountNumber(account)))
    }

    fn subject(account: u32, number: usize) -> Holder {
        Holder { subject: Some(number.to_string().into()), ..keys(account) }
    }

    #[test]
    fn however_much_one_subject_holds_nobody_else_is_refused() {
        let budget = Arc::new(FairBudget::default());
        let first = budget.try_take(&subject(1, 0), MAX / 8 + 1, MAX).unwrap();
        assert!(budget.try_take(&subject(1, 0), 1, MAX).is_none());
        let rest = budget.take(&subject(1, 0), 100 * MAX);
        for other in [keys(1), subject(1, 1), subject(2, 0)] {
            let _busy = budget.try_take(&other, MAX / 8, MAX).unwrap();
            assert!(budget.has_room(&other, MAX), "{other:?}");
        }
        drop((first, rest));
        assert!(budget.is_unused());
    }

    #[test]
    fn one_accounts_keys_leave_half_of_the_limit_to_another() {
        let budget = Arc::new(FairBudget::default());
        let fill = |account| {
            let take = || budget.try_take(&keys(account), MAX / 10, MAX);
            Vec::from_iter(std::iter::from_fn(take))
        };
        let (loud, quiet) = (fill(1), fill(2));
        assert_eq!((loud.len(), quiet.len()), (10, 5));
    }

    #[test]
    fn only_an_admin_key_of_the_role_admin_has_no_bound() {
        let taken = [AdminRole::Viewer, AdminRole::Backup, AdminRole::Admin].map(|role| {
            let admin = crate::auth::NamedAdmin { name: "key".to_owned(), role };
            let holder = Holder::of(&Caller::NamedAdmin(Arc::new(admin)));
            let budget = Arc::new(FairBudget::default());
            Vec::from_iter((0..100).map_while(|_| budget.try_take(&holder, MAX / 10, MAX))).len()
        });
        assert_eq!(taken, [2, 2, 100]);
    }

    #[test]
    fn many_subjects_are_bounded_together_and_leave_room_for_keys_and_other_accounts() {
        let budget = Arc::new(FairBudget::default());
        let take = |number| budget.try_take(&subject(1, number), MAX / 10, MAX);
        let mut held: Vec<_> = (0..10).map(|number| take(number).unwrap()).collect();
        assert!(take(0).is_none(), "the limit is reached");
        held.extend((10..1_000).map_while(take));
        assert_eq!(held.len(), 20);
        for other in [keys(1), subject(2, 0), Holder::keys_of(None)] {
            assert!(budget.has_room(&other, MAX), "{other:?}");
        }
    }
}
