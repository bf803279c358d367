//! Decides which frames a resolver sends, what for, and when a large frame follows a small one.
//!
//! A pure state machine: [`Schedule::plan`] before a frame, [`Schedule::record`] after it. Times are
//! seconds. The other SDKs have the same one under the same names, and
//! `docs/reference/localization.md` states its rules.
//!
//! Invariant: once nothing has been found for 9 s, any minute has at most one frame a second and 10 large
//! ones, unless the camera moves faster than a person. `sdk/traces` specifies the rules for all SDKs.

use std::collections::VecDeque;

use nalgebra::Isometry3;

use crate::frame::is_near;

/// The camera is moving if it has moved or turned this much since the last search.
const KEYFRAME_M: f64 = 0.1;
const KEYFRAME_DEG: f64 = 10.0;
/// The pause of a moving camera that searches: a second, less what the rounding of times may take.
const MOVING_PAUSE_S: f64 = 0.999;
/// So many frames after progress skip that pause.
const PROGRESS_FRAMES: u32 = 2;
/// A keyframe's motion in this time, 5 m or 500° a second, shows a recording that is replayed without its
/// times. Then frames skip the pause too: twice as many each time in a row, up to the maximum.
const REPLAY_KEYFRAME_S: f64 = 0.02;
const REPLAY_FRAMES_MAX: u32 = 32;
/// The speed is measured over about this time.
const REPLAY_WINDOW_S: f64 = 0.1;
const REFRESH_M: f64 = 2.0;
/// After a weak first pose, anchors are refreshed at this interval for this long.
const SETTLING_INTERVAL_S: f64 = 0.999;
const SETTLING_S: f64 = 5.5;
/// The least pause between other frames grows from 0 to its maximum between these times after progress.
const PAUSE_FROM_S: f64 = 1.0;
const EAGER_S: f64 = 9.0;
const PAUSE_S_MAX: f64 = 2.0;
/// Two poses that are this close show the same view.
const VIEW_M: f64 = 0.5;
const VIEW_DEG: f64 = 15.0;
const VIEWS_KEPT: usize = 64;
/// A view that adds nothing is searched again after this many rest intervals at the latest.
const IDLE_RESTS: f64 = 3.0;
/// Frames that are sent to settle a contradiction. The first does not wait.
const CONFIRMATIONS: u32 = 3;
const CONFIRMATION_PAUSE_S: f64 = 0.5;
/// A miss earns credits. A large frame follows once they are full, or after a near miss if they pay for it.
const LARGE_COST: u32 = 8;
const LARGE_CREDIT_MAX: u32 = 24;
/// What a miss earns: usually, of a moving camera, and of one that moves in the 9 s after progress.
const CREDIT: u32 = 2;
const MOVING_CREDIT: u32 = 1;
const EARLY_MOVING_CREDIT: u32 = 3;
/// The longest pause after frames that have failed.
const RETRY_PAUSE_S_MAX: f64 = 30.0;

/// What the resolver has, and lacks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Needs {
    pub(super) has_anchors: bool,
    /// Whether a search could add an anchor.
    pub(super) has_candidates: bool,
    /// Whether a result contradicts the drawn pose.
    pub(super) has_doubts: bool,
}

/// What a frame is sent for. With neither a search nor a refresh, it confirms a contradiction.
#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub(super) time: f64,
    pub(super) pose: Isometry3<f64>,
    /// It looks for the anchors that are not found.
    pub(super) is_search: bool,
    /// It corrects those that are.
    pub(super) is_refresh: bool,
    /// What a miss earns. With the full cost, a large frame follows any miss.
    credit: u32,
}

/// What a frame has given.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Outcome {
    pub(super) has_trusted: bool,
    pub(super) has_added: bool,
    /// The drawn pose of an anchor has followed a jump.
    pub(super) has_jumped: bool,
    /// An anchor that is not found has its first good pose, but an untrusted one: it may be in view next.
    pub(super) has_sighted: bool,
    /// A drawn pose is contradicted for the first time.
    pub(super) has_new_doubt: bool,
    /// The node has left candidates out.
    pub(super) is_cut: bool,
    /// The first pose of an anchor has few inliers.
    pub(super) is_weak: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Schedule {
    search_interval_s: f64,
    rest_interval_s: f64,
    is_by_ids: bool,
    last_time: f64,
    /// When a frame last added or moved an anchor, or the app asked for one.
    progress_time: f64,
    /// When a frame last gave a weak first pose.
    weak_time: f64,
    last_search: Option<Plan>,
    last_refresh: Option<Plan>,
    /// The poses of the searches since then.
    views: VecDeque<Isometry3<f64>>,
    has_added: bool,
    confirmations_left: u32,
    large_credit: u32,
    /// How many more frames skip the pause of a moving camera.
    free_frames: u32,
    /// How many of them the last sign of a replay gave.
    replay_frames: u32,
    /// The time and pose of a frame since the last response. The speed from it excludes a request's time.
    offered: Option<(f64, Isometry3<f64>)>,
    /// After a failure: the time before which no frame is sent, and the pause after the next failure.
    retry_time: f64,
    retry_pause_s: f64,
}

impl Schedule {
    pub(super) fn new(search_interval_s: f64, rest_interval_s: f64, is_by_ids: bool) -> Self {
        Self {
            search_interval_s,
            rest_interval_s,
            is_by_ids,
            last_time: 0.0,
            progress_time: 0.0,
            weak_time: f64::NEG_INFINITY,
            last_search: None,
            last_refresh: None,
            views: VecDeque::new(),
            has_added: false,
            confirmations_left: 0,
            large_credit: LARGE_CREDIT_MAX - LARGE_COST,
            free_frames: 0,
            replay_frames: 0,
            offered: None,
            retry_time: f64::NEG_INFINITY,
            retry_pause_s: 0.0,
        }
    }

    /// The same intervals, for a new tracking session.
    pub(super) fn restarted(&self) -> Self {
        Self::new(self.search_interval_s, self.rest_interval_s, self.is_by_ids)
    }

    pub(super) fn set_intervals(&mut self, search_interval_s: f64, rest_interval_s: f64) {
        (self.search_interval_s, self.rest_interval_s) = (search_interval_s, rest_interval_s);
    }

    /// Whether the search interval is 0, as in a loop over a recording.
    pub(super) fn searches_every_frame(&self) -> bool {
        self.search_interval_s == 0.0
    }

    /// Whether the last frame added an anchor.
    pub(super) fn has_added(&self) -> bool {
        self.has_added
    }

    /// Has the next frame sent for everything, and starts the backoff anew.
    pub(super) fn ask(&mut self) {
        (self.last_refresh, self.retry_time) = (None, f64::NEG_INFINITY);
    }

    /// Notes that the frame of this plan has failed. By default the pauses are 0, 1, 3, 7, 15 and 30 s.
    pub(super) fn fail(&mut self, plan: &Plan) {
        self.retry_time = plan.time + self.retry_pause_s;
        self.retry_pause_s =
            (2.0 * self.retry_pause_s + self.search_interval_s / 2.0).min(RETRY_PAUSE_S_MAX);
    }

    /// Whether the last frame has failed.
    pub(super) fn is_failing(&self) -> bool {
        0.0 < self.retry_pause_s
    }

    /// `None` if a frame at this time and pose is not sent.
    pub(super) fn plan(&mut self, time: f64, pose: Isometry3<f64>, needs: Needs) -> Option<Plan> {
        let plan =
            |is_search, is_refresh, credit| Plan { time, pose, is_search, is_refresh, credit };
        if time < self.retry_time {
            return None;
        }
        let Some(last_refresh) = self.last_refresh else {
            return Some(plan(true, true, LARGE_COST));
        };
        let (waited_s, quiet_s) = (time - self.last_time, self.last_time - self.progress_time);
        let may_confirm = self.confirmations_left == CONFIRMATIONS
            || 0 < self.confirmations_left && CONFIRMATION_PAUSE_S <= waited_s;
        if needs.has_doubts && may_confirm {
            return Some(plan(false, false, LARGE_COST));
        }
        let is_moving = needs.has_candidates
            && self
                .last_search
                .is_some_and(|it| !is_near(&it.pose, &pose, KEYFRAME_M, KEYFRAME_DEG));
        if needs.has_candidates {
            self.detect_replay(time, pose);
        }
        let pause_s = match (is_moving, self.free_frames) {
            (true, 0) => MOVING_PAUSE_S,
            (true, _) => 0.0,
            (false, _) => PAUSE_S_MAX * (quiet_s - PAUSE_FROM_S) / (EAGER_S - PAUSE_FROM_S),
        };
        if waited_s < pause_s.min(PAUSE_S_MAX).min(self.search_interval_s).min(self.rest_interval_s)
        {
            return None;
        }
        let is_refresh = self.rest_interval_s <= time - last_refresh.time
            || time - self.weak_time < SETTLING_S
                && SETTLING_INTERVAL_S <= time - last_refresh.time.max(self.weak_time)
            || !is_near(&last_refresh.pose, &pose, REFRESH_M, f64::INFINITY);
        let is_search =
            is_moving || is_refresh && !needs.has_anchors || self.is_search_due(time, &pose, needs);
        let credit =
            if is_search { self.search_credit(is_moving, quiet_s < EAGER_S) } else { CREDIT };
        (is_search || is_refresh).then(|| plan(is_search, is_refresh, credit))
    }

    fn detect_replay(&mut self, time: f64, pose: Isometry3<f64>) {
        let is_fast = |(then, from): (f64, Isometry3<f64>)| {
            let keyframes = ((time - then) / REPLAY_KEYFRAME_S).max(1.0);
            !is_near(&from, &pose, keyframes * KEYFRAME_M, keyframes * KEYFRAME_DEG)
        };
        let searched = self.last_search.map(|it| (it.time, it.pose));
        if self.free_frames == 0 && searched.into_iter().chain(self.offered).any(is_fast) {
            self.replay_frames = (2 * self.replay_frames).clamp(1, REPLAY_FRAMES_MAX);
            self.free_frames = self.replay_frames;
        }
        if self.offered.is_none_or(|(then, _)| REPLAY_WINDOW_S <= time - then) {
            self.offered = Some((time, pose));
        }
    }

    fn search_credit(&self, is_moving: bool, is_early: bool) -> u32 {
        if self.search_interval_s == 0.0 || is_moving && 0 < self.free_frames {
            return LARGE_COST;
        }
        match (is_moving, is_early) {
            (true, true) => EARLY_MOVING_CREDIT,
            (true, false) => MOVING_CREDIT,
            (false, true) => LARGE_COST,
            (false, false) => CREDIT,
        }
    }

    fn is_search_due(&self, time: f64, pose: &Isometry3<f64>, needs: Needs) -> bool {
        let Some(last) = self.last_search else { return needs.has_candidates };
        let idle_s = (IDLE_RESTS * self.rest_interval_s).max(self.search_interval_s);
        if !needs.has_candidates {
            // Somebody may host a new one.
            return !self.is_by_ids && idle_s <= time - last.time;
        }
        let tries = self.views.iter().filter(|view| is_near(view, pose, VIEW_M, VIEW_DEG));
        let wait_s = tries.fold(0.0, |wait_s: f64, _| (2.0 * wait_s).max(self.search_interval_s));
        wait_s.min(idle_s) <= time - last.time
    }

    /// Whether a large frame follows the small one of this plan, which has missed.
    pub(super) fn take_large(&mut self, plan: &Plan, is_near_miss: bool) -> bool {
        if plan.credit == LARGE_COST {
            return true;
        }
        self.large_credit += plan.credit;
        let is_paid = self.large_credit >= if is_near_miss { LARGE_COST } else { LARGE_CREDIT_MAX };
        self.large_credit -= if is_paid { LARGE_COST } else { 0 };
        is_paid
    }

    pub(super) fn record(&mut self, plan: Plan, outcome: Outcome) {
        self.retry_pause_s = 0.0;
        if self.free_frames == 0 {
            self.replay_frames = 0;
        }
        (self.free_frames, self.offered) = (self.free_frames.saturating_sub(1), None);
        let is_progress = outcome.has_added || outcome.has_jumped || outcome.has_sighted;
        if is_progress || self.last_refresh.is_none() {
            self.progress_time = plan.time;
            self.views.clear();
            self.free_frames = self.free_frames.max(PROGRESS_FRAMES);
        }
        (self.last_time, self.has_added) = (plan.time, outcome.has_added);
        self.confirmations_left = if outcome.has_new_doubt {
            CONFIRMATIONS
        } else {
            self.confirmations_left.saturating_sub(1)
        };
        if outcome.is_weak {
            self.weak_time = plan.time;
        }
        if plan.is_refresh {
            self.last_refresh = Some(plan);
        }
        // An anchor that was found before has kept the others from a large frame.
        let is_masked = plan.is_refresh && outcome.has_trusted && !outcome.has_added;
        if outcome.has_added && outcome.is_cut {
            self.last_search = None;
        } else if plan.is_search && !is_masked {
            self.last_search = Some(plan);
            self.views.truncate(VIEWS_KEPT - 1);
            self.views.push_front(plan.pose);
        }
    }
}
