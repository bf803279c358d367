//! The time under load: the user's commands, round after round, and the waits for the cluster to heal.

use std::time::Duration;

use super::shell::Shell;
use super::{Commands, Drill};
use crate::events::EventKind;

/// Time without a fault before each round.
const CALM: Duration = Duration::from_secs(2);
/// The least time that leaders get to spread. By default a node that returns gets none for 60 s, and a
/// leader that has moved stays for 30 s.
const SPREAD_WAIT_MIN: Duration = Duration::from_secs(180);
/// How long one command may run.
const COMMAND_MAX: Duration = Duration::from_secs(3_600);

/// The times of one round, in nanoseconds since the drill's start.
#[derive(Clone, Copy, Debug)]
pub(super) struct RoundTimes {
    /// The fault command started.
    pub(super) asked_ns: u64,
    /// The heal command had ended.
    pub(super) healed_ns: u64,
    /// The wait for the cluster had ended.
    pub(super) end_ns: u64,
}

/// Returns once the cluster has healed from the last fault, or has had its time. Whatever goes wrong
/// is recorded as an event.
pub(super) async fn run(drill: &Drill) -> Vec<RoundTimes> {
    let (config, begun) = (&drill.config, drill.clock.elapsed());
    let left = |of: Duration| of.saturating_sub(drill.clock.elapsed() - begun);
    let Some(commands) = &config.commands else {
        drill.tell("the drill is running: break something now. Ctrl-C ends it with a verdict");
        drill.pause(config.duration.unwrap_or(config.duration_max())).await;
        wait_recovered(drill, "in the end").await;
        return Vec::new();
    };
    let (duration, mut rounds) = (config.duration.unwrap_or_default(), Vec::new());
    for round in 1..=commands.rounds.unwrap_or(u32::MAX) {
        if 1 < round && commands.rounds.is_none() && left(duration).is_zero() {
            break;
        }
        if left(config.duration_max()).is_zero() {
            let text = format!("the drill reached its limit of calls before round {round}");
            drill.note(EventKind::HarnessError { text });
            break;
        }
        drill.pause(CALM).await;
        // A fault on top of another one could cost real users their quorum.
        if !wait_recovered(drill, &format!("before round {round}")).await || drill.is_interrupted(1)
        {
            return rounds;
        }
        let (times, goes_on) = run_round(drill, commands, round).await;
        rounds.push(times);
        if !goes_on {
            return rounds;
        }
    }
    if !left(duration).is_zero() {
        drill.pause(left(duration)).await;
        wait_recovered(drill, "in the end").await;
    }
    rounds
}

/// Also returns whether another round may follow.
async fn run_round(drill: &Drill, commands: &Commands, round: u32) -> (RoundTimes, bool) {
    let name = format!("round {round}");
    drill.note(EventKind::PhaseBegin { name: name.clone() });
    let asked_ns = drill.clock.now_ns();
    let mut goes_on = run_command(drill, "--fault", &commands.fault, round, 1).await;
    if goes_on {
        drill.pause(commands.hold).await;
    }
    if let Some(heal) = &commands.heal {
        goes_on &= run_command(drill, "--heal", heal, round, 3).await;
    }
    let healed_ns = drill.clock.now_ns();
    goes_on &= wait_recovered(drill, &format!("after {name}")).await;
    drill.note(EventKind::PhaseEnd { name });
    let times = RoundTimes { asked_ns, healed_ns, end_ns: drill.clock.now_ns() };
    (times, goes_on && !drill.is_interrupted(1))
}

/// Returns whether the command succeeded. So many `interrupts` stop it, which is no error.
async fn run_command(
    drill: &Drill,
    flag: &str,
    command: &str,
    round: u32,
    interrupts: u32,
) -> bool {
    drill.tell(format!("round {round}: running {flag}"));
    let problem = match Shell::start(command, round) {
        Err(error) => format!("could not start: {error}"),
        Ok(mut shell) => {
            let ended = tokio::select! {
                ended = shell.child.wait() => Some(ended),
                () = remind(drill, flag, interrupts) => None,
            };
            if ended.is_none() {
                shell.stop().await;
            }
            let problem = match ended {
                Some(Ok(status)) if status.success() => return true,
                Some(Ok(status)) => format!("failed ({status})"),
                Some(Err(error)) => format!("failed: {error}"),
                None if drill.is_interrupted(interrupts) => {
                    drill.tell(format!("round {round}: {flag} was stopped before its end"));
                    return false;
                }
                None => format!("was stopped after {} s", COMMAND_MAX.as_secs()),
            };
            shell.tail().lines().for_each(|line| drill.tell(format!("  {line}")));
            problem
        }
    };
    let text = format!("the {flag} command of round {round} {problem}");
    drill.tell(format!("error: {text}"));
    drill.note(EventKind::HarnessError { text });
    false
}

/// Returns when a command is to be stopped. Until then it says once a minute that the command runs.
async fn remind(drill: &Drill, flag: &str, interrupts: u32) {
    for _ in 0..COMMAND_MAX.as_secs() / 60 {
        drill.wait_until(Duration::from_secs(60), interrupts, || false).await;
        if drill.is_interrupted(interrupts) {
            return;
        }
        drill.tell(format!("{flag} is still running; it would hang if it asked for a password"));
    }
}

/// Waits until the cluster has healed, and then until its leaders are spread: a fault on a node that
/// leads nothing would test no election.
async fn wait_recovered(drill: &Drill, when: &str) -> bool {
    if !wait_healed(drill, when).await {
        return false;
    }
    let (since_ns, longest) =
        (drill.clock.now_ns(), drill.config.heal_timeout.max(SPREAD_WAIT_MIN));
    let is_spread = || drill.observer.lock().is_spread();
    if !is_spread() {
        drill.tell(format!("waiting up to {} s for the leaders to spread", longest.as_secs()));
    }
    if drill.wait_until(longest, 2, is_spread).await {
        return true;
    }
    let seconds = (drill.clock.now_ns() - since_ns) / 1_000_000_000;
    let problem = drill.observer.lock().spread_problem();
    let text = format!("{when}: the leaders did not spread within {seconds} s: {problem}");
    drill.note(EventKind::WaitMissed { text });
    false
}

/// Waits for a status, asked from now on, that shows a healed cluster.
async fn wait_healed(drill: &Drill, when: &str) -> bool {
    let (since_ns, longest) = (drill.clock.now_ns(), drill.config.heal_timeout);
    if !drill.observer.lock().is_healed_since(0) {
        drill.tell(format!("waiting up to {} s for the cluster to heal", longest.as_secs()));
    }
    let is_healed = || drill.observer.lock().is_healed_since(since_ns);
    if !drill.wait_until(longest, 2, is_healed).await {
        // The wait may have been shorter than one poll.
        drill.poll().await;
    }
    if is_healed() {
        return true;
    }
    let seconds = (drill.clock.now_ns() - since_ns) / 1_000_000_000;
    let text = format!("{when}, within {seconds} s: {}", drill.observer.lock().problems());
    drill.note(EventKind::WaitMissed { text });
    false
}
