//! Whether the calls on one alias are linearizable.
//!
//! The alias is a register that holds the value of the last upsert, or [`ABSENT`]. An upsert that says
//! it created the anchor must have found it absent, and any other must not. A second effect of a retry
//! shows as a value that returns.

use super::wgl::{self, Effect, Step, Verdict};

/// What the register holds while no anchor has the alias.
pub const ABSENT: u64 = 0;
/// Steps of the search for one alias, at most.
const STEPS_MAX: u64 = 2_000_000;

/// One call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AliasCall {
    /// When it ran, and what it did.
    pub step: Step,
    /// The anchor's id and revision, for an upsert whose response showed its own write.
    pub written: Option<(String, u64)>,
}

/// The effect of an upsert whose response says whether it has created the anchor.
pub fn upserted(value: u64, is_created: bool) -> Effect {
    match is_created {
        true => Effect::CompareAndSet { expected: ABSENT, value },
        false => Effect::Overwrite { unless: ABSENT, value },
    }
}

/// Judges all calls on an alias that nobody had before them.
pub fn check(mut calls: Vec<AliasCall>) -> Verdict {
    // The writes of one anchor follow its revisions. Sixteen that overlap have too many other orders to try.
    calls.sort_by(|one, other| one.written.cmp(&other.written));
    let id = |at: usize| calls[at].written.as_ref().map(|(id, _)| id);
    let earlier = |at: usize| at.checked_sub(1).filter(|it| id(at).is_some() && id(*it) == id(at));
    let follows: Vec<_> = (0..calls.len()).map(earlier).collect();
    let steps: Vec<_> = calls.iter().map(|call| call.step).collect();
    wgl::check_ordered(&steps, &follows, Some(ABSENT), STEPS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(start_ns: u64, end_ns: u64, what: Effect, written: Option<(&str, u64)>) -> AliasCall {
        let written = written.map(|(id, revision)| (id.to_owned(), revision));
        AliasCall { step: Step { start_ns, end_ns, what }, written }
    }

    /// Sixteen upserts at once, which take effect against the order of their starts.
    fn race() -> Vec<AliasCall> {
        (1..=16).map(|at| call(20 - at, 100, upserted(at, at == 1), Some(("a", at)))).collect()
    }

    #[test]
    fn one_of_concurrent_upserts_creates_the_anchor() {
        let unanswered = call(0, u64::MAX, Effect::Write(17), None);
        for (value, verdict) in
            [(16, Verdict::Linearizable), (17, Verdict::Linearizable), (15, Verdict::Violation)]
        {
            let others = vec![unanswered.clone(), call(200, 210, Effect::Read(value), None)];
            assert_eq!(check([race(), others].concat()), verdict, "{value}");
        }
        assert_eq!(check(race()[1..4].to_vec()), Verdict::Violation, "nobody has created it");
    }

    #[test]
    fn a_second_anchor_and_a_second_effect_are_violations() {
        let first = call(0, 10, upserted(1, true), Some(("a", 1)));
        let after = |later: &[AliasCall]| check([std::slice::from_ref(&first), later].concat());
        assert_eq!(after(&[call(5, 20, upserted(2, true), Some(("b", 1)))]), Verdict::Violation);
        for change in [upserted(2, false), Effect::Overwrite { unless: ABSENT, value: ABSENT }] {
            let (change, old) = (call(20, 30, change, None), call(40, 50, Effect::Read(1), None));
            assert_eq!(after(std::slice::from_ref(&change)), Verdict::Linearizable);
            assert_eq!(after(&[change, old]), Verdict::Violation);
        }
    }

    #[test]
    fn revisions_must_agree_with_real_time() {
        let created = call(0, 10, upserted(1, true), Some(("a", 2)));
        let updated = call(20, 30, upserted(2, false), Some(("a", 1)));
        assert_eq!(check(vec![created, updated]), Verdict::Violation);
    }
}
