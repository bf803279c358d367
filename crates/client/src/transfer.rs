//! The time limits of a call whose messages may cross a slow link.
//!
//! While bytes move, a try is neither timed out nor hedged: a second copy would only share the link.
//! The deadline moves too, by `transfer_time_max` at most. Without progress nothing is extended, so
//! a dead node is noticed as quickly during a large call as during a small one.
//!
//! A node enforces the `grpc-timeout` that a request began with, upload included. An upload that
//! turns out too slow for it is therefore stopped early, and sent again with the time that it needs.

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use anchorhold_proto::limits::RETRY_WINDOW;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::ClientConfig;
use crate::link::Link;

/// How long a call may take.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline {
    time: Duration,
    /// How much longer, while a slow transfer makes progress.
    transfer_time_max: Duration,
}

impl Deadline {
    pub(crate) fn of(config: &ClientConfig) -> Self {
        Self { time: config.deadline, transfer_time_max: config.transfer_time_max }
    }

    pub(crate) fn strict(time: Duration) -> Self {
        Self { time, transfer_time_max: Duration::ZERO }
    }

    /// At least this long, unless it is strict.
    pub(crate) fn at_least(self, time: Duration) -> Self {
        if self.transfer_time_max.is_zero() {
            self
        } else {
            Self { time: self.time.max(time), ..self }
        }
    }

    /// The time of a call that begins now.
    pub(crate) fn start(self) -> Transfer {
        let (now, longest) = (Instant::now(), self.time.saturating_add(self.transfer_time_max));
        Transfer::new(now + self.time.min(RETRY_WINDOW), now + longest.min(RETRY_WINDOW))
    }
}

/// The time of one call, shared by its tries.
pub(crate) struct Transfer {
    end_max: Instant,
    state: Mutex<State>,
}

struct State {
    /// The deadline without `sending_time`.
    end: Instant,
    /// What each try gets for sending, once one has shown that the usual time is too short.
    sending_time: Duration,
    flows: Vec<Weak<Flow>>,
}

/// One try that is a gRPC call of its own.
pub(crate) struct Flow {
    link: Arc<Link>,
    begun: Instant,
    /// Its limit if nothing moves.
    end: Instant,
    end_max: Instant,
    /// When a part of its response last arrived.
    received_at: Mutex<Option<Instant>>,
    /// How long the upload would take, once that is too long.
    too_slow: watch::Sender<Duration>,
}

/// Why a try was stopped.
pub(crate) enum Stop {
    TimedOut,
    /// Its upload needs about this long, which is more than the node was told to wait.
    TooSlow(Duration),
}

impl Transfer {
    /// For a call that ends at `end`, or at `end_max` if it is slow.
    fn new(end: Instant, end_max: Instant) -> Self {
        let state = State { end, sending_time: Duration::ZERO, flows: Vec::new() };
        Self { end_max, state: Mutex::new(state) }
    }

    /// The deadline as it stands.
    pub(crate) fn end(&self) -> Instant {
        let state = self.state.lock();
        self.after(state.end, state.sending_time)
    }

    /// What a try gets for sending, beside its usual time.
    pub(crate) fn sending_time(&self) -> Duration {
        self.state.lock().sending_time
    }

    /// Begins a try that ends at `end` if nothing moves.
    pub(crate) fn begin(&self, link: &Arc<Link>, end: Instant) -> Arc<Flow> {
        let flow = Arc::new(Flow {
            link: Arc::clone(link),
            begun: Instant::now(),
            end,
            end_max: self.end_max,
            received_at: Mutex::default(),
            too_slow: watch::Sender::default(),
        });
        let flows = &mut self.state.lock().flows;
        flows.retain(|flow| 0 < flow.strong_count());
        flows.push(Arc::downgrade(&flow));
        flow
    }

    /// Until when an open try counts as making progress, if one does.
    pub(crate) fn busy_until(&self) -> Option<Instant> {
        let state = self.state.lock();
        let until = state.flows.iter().filter_map(|flow| flow.upgrade()?.busy_until()).max();
        until.filter(|until| Instant::now() < *until)
    }

    /// Allows for an upload that needs about this long, and as long again if the link varies.
    pub(crate) fn allow(&self, needed: Duration) {
        self.state.lock().sending_time = needed.saturating_mul(2);
    }

    /// Notes a try without an answer. If it was slow, or behind a slow map, its time is not counted.
    pub(crate) fn note_lost(&self, flow: &Flow) {
        flow.link.reset();
        // It was granted for progress, which has ended.
        self.state.lock().sending_time = Duration::ZERO;
        let moved_at = flow.link.moved_at().max(flow.link.downloads.moved_at());
        if moved_at.is_some_and(|at| flow.begun <= at) {
            self.extend(flow.begun.elapsed());
        }
    }

    /// The moment `time` after `at`, or the latest possible deadline.
    pub(crate) fn after(&self, at: Instant, time: Duration) -> Instant {
        at.checked_add(time).map_or(self.end_max, |later| later.min(self.end_max))
    }

    /// Moves the deadline, as far as allowed.
    pub(crate) fn extend(&self, time: Duration) {
        let end = &mut self.state.lock().end;
        *end = self.after(*end, time);
    }
}

impl Flow {
    pub(crate) fn link(&self) -> &Link {
        &self.link
    }

    /// When it is given up unless more bytes move.
    pub(crate) fn end(&self) -> Instant {
        self.busy_until().map_or(self.end, |until| until.max(self.end))
    }

    fn busy_until(&self) -> Option<Instant> {
        let behind_others = self.link.moved_at().filter(|at| self.begun <= *at);
        let moved_at = behind_others.max(*self.received_at.lock())?;
        Some(moved_at + self.link.stall_time.min(self.end_max.saturating_duration_since(moved_at)))
    }

    /// Notes that a part of the response has arrived.
    pub(crate) fn note_received(&self) {
        *self.received_at.lock() = Some(Instant::now());
    }

    /// Notes that the node has read `sent` of the request's `total` bytes. False if the try is stopped: the
    /// rest must not be sent then, because a stopped try counts as one without effect.
    pub(crate) fn note_sent(&self, sent: usize, total: usize) -> bool {
        self.link.note_progress(self.begun);
        let took = self.begun.elapsed();
        let needed = took.mul_f64(total as f64 / sent as f64);
        // The first, small pieces measure the round trip more than the bandwidth.
        let is_measured = self.link.piece_time <= took;
        let is_late = self.end < self.begun + needed + needed / 4;
        let can_get_more = self.end < self.end_max && Instant::now() + needed < self.end_max;
        let is_stopped = is_measured && is_late && can_get_more;
        if is_stopped {
            self.too_slow.send_replace(needed);
        }
        !is_stopped
    }

    /// Runs the try until it ends or must be stopped.
    pub(crate) async fn run<T>(&self, call: impl Future<Output = T>) -> Result<T, Stop> {
        let (mut call, mut too_slow) = (pin!(call), self.too_slow.subscribe());
        loop {
            let end = self.end();
            tokio::select! {
                biased;
                done = &mut call => return Ok(done),
                _ = too_slow.changed() => return Err(Stop::TooSlow(*too_slow.borrow())),
                () = sleep_until(end) => if self.end() <= end {
                    return Err(Stop::TimedOut);
                },
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;
    use crate::RetryConfig;
    use crate::download::Downloads;

    /// After how many seconds a try of 5 s is given up whose response arrives for `moving_s`.
    async fn given_up_after_s(moving_s: u64, end_max_s: u64) -> u64 {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let transfer = Transfer::new(at(10), at(end_max_s));
        let config = RetryConfig::default();
        let link = Link::new(&config, Arc::new(Downloads::new(&config)));
        let flow = transfer.begin(&Arc::new(link), at(5));
        let receive = async {
            for _ in 0..moving_s {
                sleep(Duration::from_secs(1)).await;
                flow.note_received();
            }
            std::future::pending::<()>().await;
        };
        assert!(matches!(flow.run(receive).await, Err(Stop::TimedOut)));
        start.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn time_for_a_slow_upload_is_taken_back_when_the_node_goes_silent() {
        let (now, config) = (Instant::now(), RetryConfig::default());
        let at = |seconds| now + Duration::from_secs(seconds);
        let transfer = Transfer::new(at(10), at(300));
        transfer.allow(Duration::from_secs(30));
        assert_eq!(transfer.end(), at(70));
        let link = Link::new(&config, Arc::new(Downloads::new(&config)));
        transfer.note_lost(&transfer.begin(&Arc::new(link), at(70)));
        assert_eq!(transfer.end(), at(10));
    }

    #[tokio::test(start_paused = true)]
    async fn a_try_lasts_while_bytes_move_and_never_beyond_the_bound() {
        assert_eq!(given_up_after_s(0, 300).await, 5, "a dead node gets no more time");
        assert_eq!(given_up_after_s(30, 300).await, 34, "twice the keepalive after the last byte");
        assert_eq!(given_up_after_s(30, 10).await, 10, "a strict deadline holds");
    }
}
