mod rush;

use anchorhold_model::Timestamp;
use futures::FutureExt as _;
use futures::future::BoxFuture;

use super::*;

const LOUD: u32 = 1;
const QUIET: u32 = 2;
const LONG: Duration = Duration::from_secs(3_600);

/// Stands still, so the limit does not adapt.
struct StoppedClock;

impl Clock for StoppedClock {
    fn wall(&self) -> Timestamp {
        Timestamp(0)
    }

    fn monotonic(&self) -> Duration {
        Duration::ZERO
    }
}

struct Node {
    admission: Admission,
    limits: Limits,
}

type Asked<'a> = BoxFuture<'a, Result<Permit<'a>, Refused>>;

impl Node {
    fn new(requests_max: usize) -> Self {
        let limits = Limits { requests_max, ..Limits::default() };
        Self { admission: Admission::new(&limits, Arc::new(StoppedClock)), limits }
    }

    fn ask(&self, account: u32, cost: usize, time: Duration) -> Asked<'_> {
        let cost = Cost { units: cost, kind: Kind::Write, is_long: false };
        self.admission.admit(AccountNumber(account), cost, time, &self.limits).boxed()
    }

    /// A call that has no time to wait.
    fn now(&self, account: u32, cost: usize) -> Result<Permit<'_>, Refused> {
        self.ask(account, cost, Duration::ZERO).now_or_never().unwrap()
    }

    /// Begins calls until one is refused.
    fn fill(&self, account: u32, cost: usize) -> Vec<Permit<'_>> {
        std::iter::from_fn(|| self.now(account, cost).ok()).collect()
    }

    #[track_caller]
    fn waiting(&self, account: u32, time: Duration) -> Asked<'_> {
        let mut asked = self.ask(account, 1, time);
        assert!(outcome(&mut asked).is_none(), "it does not wait");
        asked
    }

    #[track_caller]
    fn assert_empty(&self) {
        let state = self.admission.state.lock();
        assert!(state.accounts.is_empty() && state.open_calls == 0 && !state.limit.is_reached());
        assert!(state.leaderless.0.is_empty());
    }
}

fn outcome<'a>(asked: &mut Asked<'a>) -> Option<Result<Permit<'a>, Refused>> {
    asked.now_or_never()
}

#[test]
fn one_account_may_use_the_whole_limit_and_another_still_gets_its_share() {
    let node = Node::new(12);
    let mut loud = node.fill(LOUD, 1);
    let quiet = node.fill(QUIET, 1);
    assert_eq!((loud.len(), quiet.len()), (12, 6));
    loud.truncate(6);
    assert!(node.now(LOUD, 1).is_err());
    loud.truncate(5);
    assert_eq!(node.fill(LOUD, 1).len(), 1);
    drop((loud, quiet));
    node.assert_empty();
}

#[test]
fn the_only_call_of_an_account_passes_whatever_it_costs() {
    let node = Node::new(2);
    let calls: Vec<_> = (1..=5).map(|account| node.fill(account, 100)).collect();
    assert!(calls.iter().all(|own| own.len() == 1));
}

#[test]
fn batches_count_by_their_cost() {
    assert_eq!(Node::new(128).fill(LOUD, 50).len(), 3);
}

#[tokio::test]
async fn calls_above_the_share_wait_in_order_until_the_queue_is_full() {
    let node = Node::new(2);
    let mut open = node.fill(LOUD, 1);
    let (mut first, mut second) = (node.waiting(LOUD, LONG), node.waiting(LOUD, LONG));
    assert!(outcome(&mut node.ask(LOUD, 1, LONG)).unwrap().is_err());
    open.pop();
    assert!(node.now(LOUD, 1).is_err(), "a new call overtook those that wait");
    assert!(outcome(&mut second).is_none());
    drop(outcome(&mut first).unwrap().unwrap());
    assert!(outcome(&mut second).unwrap().is_ok());
    drop(open);
    node.assert_empty();
}

#[tokio::test]
async fn a_caller_that_leaves_frees_its_place_before_or_after_its_turn() {
    let node = Node::new(2);
    let mut open = node.fill(LOUD, 1);
    let (before, after) = (node.waiting(LOUD, LONG), node.waiting(LOUD, LONG));
    drop(before);
    open.pop();
    assert_eq!(node.admission.open_calls(), 2);
    drop((after, open));
    node.assert_empty();
}

#[tokio::test]
async fn a_call_whose_wait_is_over_is_refused_unless_its_account_is_below_its_share_by_then() {
    let node = Node::new(2);
    let (quiet, loud) = (node.now(QUIET, 1).unwrap(), node.fill(LOUD, 1));
    assert!(node.waiting(LOUD, WAITING_TIME_MIN).await.is_err());
    let waiting = node.waiting(LOUD, WAITING_TIME_MIN);
    drop(quiet);
    assert!(waiting.await.is_ok());
    drop(loud);
    node.assert_empty();
}

#[test]
fn the_more_calls_are_refused_the_later_they_come_back() {
    let node = Node::new(1);
    let _open = [LOUD, QUIET].map(|account| node.now(account, 1).unwrap());
    let retry_ms = |account, cost| node.now(account, cost).err().unwrap().retry_after.as_millis();
    assert_eq!([1, 2, 100].map(|cost| retry_ms(LOUD, cost)), [100, 101, 151]);
    assert_eq!((0..100).map(|_| retry_ms(LOUD, 100)).max(), Some(2_000));
    assert_eq!(retry_ms(QUIET, 1), 100);
}

#[test]
fn calls_that_wait_for_a_leader_leave_the_limit_to_other_accounts() {
    let node = Node::new(12);
    let wait = |account| {
        (node.now(account, 1).unwrap(), node.admission.wait_for_leader(AccountNumber(account)))
    };
    let stuck: Vec<_> = (100..200).map(wait).collect();
    assert_eq!(node.fill(QUIET, 1).len(), 12);
    assert!(node.now(100, 1).is_err(), "their own accounts are held to their shares");
    drop(stuck);
    node.assert_empty();
}
