//! What a resolver carries from one response to the next request, and what it tells the user meanwhile.

use bytes::Bytes;

use super::found::is_sure;
use crate::v1;

/// With this many inliers, a miss is near.
pub(super) const NEAR_MISS_INLIERS: u32 = 10;
/// If a response has no hint, progress is its inliers as a share of this, up to the maximum.
const ESTIMATE_INLIERS: f64 = 40.0;
const ESTIMATE_MAX: f64 = 0.9;

/// What the user can do so that an anchor is found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ResolverHint {
    /// Nothing is recognized yet: turn slowly, and walk on.
    #[default]
    LookAround,
    /// A little of the place is recognized: move towards what is in view.
    MoveCloser,
    /// What is recognized is flat, small or ambiguous: step aside, and show more of the room.
    MoveSideways,
    /// The resolver has all its ids that exist on its floor or, by position or radio ids, an anchor.
    Done,
    /// An anchor with a floor is recognized, but like floors look the same: ask the user, and call
    /// [`Resolver::set_floor`](crate::Resolver::set_floor).
    ChooseFloor,
}

/// It starts anew at a reset, a refresh by the app, and a jump of the tracking.
#[derive(Debug, Default)]
pub(super) struct SearchState {
    evidence: Bytes,
    pub(super) progress: f64,
    pub(super) hint: ResolverHint,
}

impl SearchState {
    /// Empties it, so that evidence that is refused fails only one request.
    pub(super) fn take_evidence(&mut self) -> Bytes {
        std::mem::take(&mut self.evidence)
    }

    pub(super) fn keep_evidence(&mut self, response: &v1::LocalizeResponse) {
        self.evidence = response.evidence.clone();
    }

    /// Takes progress and hint from the response to a search.
    pub(super) fn advise(&mut self, response: &v1::LocalizeResponse) {
        (self.hint, self.progress) = match response.hint() {
            v1::ResolveHint::LookAround => (ResolverHint::LookAround, response.progress),
            v1::ResolveHint::MoveCloser => (ResolverHint::MoveCloser, response.progress),
            v1::ResolveHint::MoveSideways => (ResolverHint::MoveSideways, response.progress),
            v1::ResolveHint::Unspecified | v1::ResolveHint::ChooseFloor => estimate(response),
        };
    }
}

/// For frames that cannot add evidence.
fn estimate(response: &v1::LocalizeResponse) -> (ResolverHint, f64) {
    let untrusted = response.anchors.iter().filter(|it| !is_sure(it)).map(|it| it.inliers).max();
    let missed = response.misses.iter().map(|it| it.inliers).max().unwrap_or(0);
    let (hint, inliers) = match untrusted {
        Some(inliers) => (ResolverHint::MoveSideways, inliers),
        None if NEAR_MISS_INLIERS <= missed => (ResolverHint::MoveCloser, missed),
        None => (ResolverHint::LookAround, 0),
    };
    (hint, (f64::from(inliers) / ESTIMATE_INLIERS).min(ESTIMATE_MAX))
}
