//! The part of the failure detector that judges a peer's two streams. Pure.
//!
//! A small response proves that a peer runs, but not that entries reach it. So a stream on which nothing
//! returns is dialed again, and a peer whose next data stream stalls too is *blocked*. Each data stream
//! begins with a padded probe, so any response on it shows that large messages pass in both directions.
//!
//! Not here: the probes (`worker::probe`), the receipts that keep a narrow link from counting as
//! stalled (`transport::receipt`).

use std::time::Duration;

/// What one tick knows of a peer's streams.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Streams {
    /// Whether the control stream is connected, and has had no response since a request.
    pub(crate) is_control_waiting: bool,
    pub(crate) is_data_connected: bool,
    /// Whether anything has arrived on the data stream since the last tick.
    pub(crate) is_data_heard: bool,
}

/// The streams to dial again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stalled {
    pub(crate) control: bool,
    pub(crate) data: bool,
}

/// How long the streams to one peer have gone without a response.
#[derive(Clone, Copy, Default)]
pub(super) struct StallTimers {
    control: Duration,
    data: Duration,
    /// The same across all data connections.
    data_total: Duration,
    silent: Duration,
    pub(super) stalled: Stalled,
    pub(super) is_blocked: bool,
}

impl StallTimers {
    /// Takes in one tick. `is_silent` says that no connection at all has had a response for `timeout`.
    pub(super) fn observe(
        &mut self,
        seen: Streams,
        elapsed: Duration,
        timeout: Duration,
        is_silent: bool,
    ) {
        let expires = |waited: &mut Duration, is_waiting: bool, timeout: Duration| {
            let is_over = is_waiting && timeout <= *waited + elapsed;
            *waited = if is_waiting && !is_over { *waited + elapsed } else { Duration::ZERO };
            is_over
        };
        let is_quiet = !seen.is_data_heard;
        self.stalled = Stalled {
            control: expires(&mut self.control, seen.is_control_waiting, timeout),
            data: expires(&mut self.data, seen.is_data_connected && is_quiet, timeout),
        };
        let is_failing = is_quiet && !is_silent;
        self.is_blocked |= expires(&mut self.data_total, is_failing, 2 * timeout);
        // A peer that has stopped altogether is only silent.
        self.is_blocked &= !expires(&mut self.silent, is_silent, timeout) && is_quiet;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a second: `.` a response on the data stream, `q` none, `x` no data connection, `s`
    /// a silent peer, `c` a control stream that waits. Returns `C` or `D` for a stream that is dialed
    /// again, and `B` while the peer is blocked.
    fn run(seconds: &str) -> String {
        let (mut timers, second) = (StallTimers::default(), Duration::from_secs(1));
        let tick = |letter| {
            let seen = Streams {
                is_control_waiting: letter == 'c',
                is_data_connected: !"xs".contains(letter),
                is_data_heard: ".c".contains(letter),
            };
            timers.observe(seen, second, 4 * second, letter == 's');
            let Stalled { control, data } = timers.stalled;
            let marks = [(timers.is_blocked, 'B'), (data, 'D'), (control, 'C')];
            marks.into_iter().find(|(is, _)| *is).map_or('.', |(_, mark)| mark)
        };
        seconds.chars().map(tick).collect()
    }

    #[test]
    fn a_peer_is_blocked_only_while_it_responds_and_a_second_data_stream_does_not() {
        for (seconds, expected) in [
            ("qqq.qqq.qqq.", "............"),
            ("qqqq.qqqq...", "...D....D..."),
            ("qqqqqqqqqq..", "...D...BBB.."),
            ("qqqqxxxxxx..", "...D...BBB.."),
            ("qqqssssssxq.", "............"),
            ("qqqqqqqqsssss", "...D...BBBB.."),
            ("ccc.cccc....", ".......C...."),
        ] {
            assert_eq!(run(seconds), expected, "{seconds}");
        }
    }
}
