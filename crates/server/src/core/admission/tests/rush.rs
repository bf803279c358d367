//! Admission in front of a simulated CPU, which all open calls share equally. A call that misses its
//! deadline has used its part in vain.

use std::ops::Range;

use super::*;

const STEP_MS: u64 = 5;
const DEADLINE_MS: u64 = 3_000;
const RUSH_S: Range<u64> = 5..20;
const RUN_S: Range<u64> = 0..30;

#[derive(Default)]
struct SteppedClock(Mutex<Duration>);

impl Clock for SteppedClock {
    fn wall(&self) -> Timestamp {
        Timestamp(0)
    }

    fn monotonic(&self) -> Duration {
        *self.0.lock()
    }
}

/// Calls at a fixed rate, of random accounts. Half of them are writes, which cost twice what reads do.
#[derive(Clone)]
struct Traffic {
    accounts: Range<u32>,
    per_s: u64,
    during_s: Range<u64>,
    /// How long a call waits for something other than the CPU.
    delay_ms: u64,
    is_leaderless: bool,
    is_long: bool,
}

fn small_accounts(per_s: u64, during_s: Range<u64>) -> Traffic {
    let accounts = 1_000..2_000;
    Traffic { accounts, per_s, during_s, delay_ms: 0, is_leaderless: false, is_long: false }
}

#[derive(Clone, Copy, Debug, Default)]
struct Outcomes {
    served: u64,
    served_writes: u64,
    refused: u64,
    late: u64,
}

impl Outcomes {
    fn percent_served(self) -> u64 {
        100 * self.served / (self.served + self.refused + self.late)
    }
}

struct SimulatedCall {
    traffic: usize,
    account: AccountNumber,
    sent_ms: u64,
    cpu_ns: u64,
}

/// What becomes of each kind of traffic on a node that can serve `capacity` calls a second.
fn simulate<const N: usize>(capacity: u64, traffic: [Traffic; N]) -> [Outcomes; N] {
    // Waiting calls need timers. These never fire, because nothing drives the runtime.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let _entered = runtime.enter();
    let (clock, limits) = (Arc::new(SteppedClock::default()), Limits::default());
    let admission = Admission::new(&limits, clock.clone());
    let (mut outcomes, mut random) = ([Outcomes::default(); N], 1_u64);
    let (mut waiting, mut open) = (Vec::new(), Vec::new());
    for now_ms in (0..=(RUN_S.end * 1_000 + DEADLINE_MS) / STEP_MS).map(|step| step * STEP_MS) {
        *clock.0.lock() = Duration::from_millis(now_ms);
        for (number, own) in traffic.iter().enumerate() {
            let per_s = if own.during_s.contains(&(now_ms / 1_000)) { own.per_s } else { 0 };
            for _ in now_ms * per_s / 1_000..(now_ms + STEP_MS) * per_s / 1_000 {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let Range { start, end } = own.accounts;
                let account = AccountNumber(start + (random >> 32) as u32 % (end - start));
                let (kind, thirds) = [(Kind::Read, 2), (Kind::Write, 4)][(random >> 63) as usize];
                let cost = Cost { units: 1, kind, is_long: own.is_long };
                let cpu_ns = thirds * 1_000_000_000 / 3 / capacity;
                let call = SimulatedCall { traffic: number, account, sent_ms: now_ms, cpu_ns };
                let time = Duration::from_millis(DEADLINE_MS);
                waiting.push((call, admission.admit(account, cost, time, &limits).boxed()));
            }
        }
        for (call, mut asked) in std::mem::take(&mut waiting) {
            match outcome(&mut asked) {
                Some(Ok(permit)) => {
                    let is_leaderless = traffic[call.traffic].is_leaderless;
                    let wait = is_leaderless.then(|| admission.wait_for_leader(call.account));
                    open.push((call, permit, wait));
                }
                None if now_ms < call.sent_ms + DEADLINE_MS / 2 => waiting.push((call, asked)),
                None | Some(Err(_)) => outcomes[call.traffic].refused += 1,
            }
        }
        let runs = |call: &SimulatedCall| call.sent_ms + traffic[call.traffic].delay_ms <= now_ms;
        let mut running = open.iter().filter(|(call, ..)| runs(call)).count() as u64;
        let mut free_ns = STEP_MS * 1_000_000;
        open.retain_mut(|(call, permit, _)| {
            if runs(call) {
                let used_ns = call.cpu_ns.min(free_ns / running);
                call.cpu_ns -= used_ns;
                (free_ns, running) = (free_ns - used_ns, running - 1);
            }
            permit.is_answered = call.cpu_ns == 0;
            let is_late = !permit.is_answered && call.sent_ms + DEADLINE_MS <= now_ms;
            outcomes[call.traffic].served += u64::from(permit.is_answered);
            outcomes[call.traffic].served_writes +=
                u64::from(permit.is_answered && permit.cost.kind == Kind::Write);
            outcomes[call.traffic].late += u64::from(is_late);
            !permit.is_answered && !is_late
        });
    }
    outcomes
}

/// What becomes of the calls of a rush. Checks that all are served before it, and from 3 s after it.
#[track_caller]
fn rush(capacity: u64, ordinary_per_s: u64) -> Outcomes {
    let recovered_s = RUSH_S.end + 3;
    let phases = [
        (1, 0..RUSH_S.start),
        (8, RUSH_S),
        (1, RUSH_S.end..recovered_s),
        (1, recovered_s..RUN_S.end),
    ];
    let traffic = phases.map(|(times, during_s)| small_accounts(times * ordinary_per_s, during_s));
    let [before, during, _, after] = simulate(capacity, traffic);
    assert_eq!([before, after].map(Outcomes::percent_served), [100; 2], "{before:?} {after:?}");
    during
}

#[test]
fn a_node_at_a_third_of_its_capacity_serves_30_percent_of_an_eightfold_rush() {
    for capacity in [24, 60, 300] {
        let during = rush(capacity, capacity / 3);
        assert!(30 <= during.percent_served() && during.late == 0, "{capacity}: {during:?}");
    }
}

#[test]
fn a_busy_node_spends_a_rush_on_calls_that_make_their_deadline() {
    for capacity in [24, 60, 300] {
        let during = rush(capacity, capacity * 85 / 100);
        let possible = capacity * (RUSH_S.end - RUSH_S.start);
        assert!(possible * 8 / 10 <= during.served, "{capacity}: {during:?}");
        assert!(during.served / 3 <= during.served_writes, "{capacity}: {during:?}");
        assert!(during.late <= during.refused / 20, "{capacity}: {during:?}");
    }
}

#[test]
fn quiet_accounts_are_served_beside_a_noisy_one() {
    for quiet_per_s in [2, 100] {
        let noisy = Traffic { accounts: LOUD..LOUD + 1, ..small_accounts(1_500, RUSH_S) };
        let [quiet, noisy] = simulate(500, [small_accounts(quiet_per_s, RUN_S), noisy]);
        assert_eq!(quiet.percent_served(), 100, "{quiet:?}");
        assert!(0 < noisy.refused && 0 < noisy.served, "{noisy:?}");
    }
}

#[test]
fn calls_that_wait_for_something_other_than_the_cpu_get_no_others_refused() {
    let stuck = Traffic { accounts: 5_000..6_000, delay_ms: 60_000, ..small_accounts(100, RUSH_S) };
    for (healthy_per_s, stuck) in [
        (1, Traffic { is_leaderless: true, ..stuck.clone() }),
        (1, Traffic { is_long: true, ..stuck.clone() }),
        // The node does not know why these wait, but sees that the others are fast.
        (100, stuck),
    ] {
        let [healthy, _] = simulate(300, [small_accounts(healthy_per_s, RUN_S), stuck]);
        assert_eq!(healthy.percent_served(), 100, "{healthy:?}");
    }
}

#[test]
fn a_rush_within_the_capacity_and_calls_to_a_distant_region_are_served_in_full() {
    assert_eq!(rush(1_000, 100).percent_served(), 100);
    let distant = Traffic { delay_ms: 300, ..small_accounts(200, RUSH_S) };
    let [_, distant] = simulate(1_000, [small_accounts(1, RUN_S), distant]);
    assert_eq!(distant.percent_served(), 100, "{distant:?}");
}

#[test]
fn calls_that_never_end_do_not_lock_the_node() {
    let stuck = Traffic { delay_ms: 60_000, ..small_accounts(100, 5..6) };
    let [healthy, _] = simulate(300, [small_accounts(20, 7..10), stuck]);
    assert_eq!(healthy.percent_served(), 100, "{healthy:?}");
}
