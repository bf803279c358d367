//! Finds anchors near a position, and a camera's pose relative to an anchor.
//!
//! The [`PositionIndex`] says which anchors lie nearest to a point, in true 3-D meters.
//! [`localize()`] takes a photo's features (a [`Query`]) and an anchor's landmarks (a
//! [`PreparedMap`]) and gives the camera's pose, or the reason why not; a [`Search`] does so
//! for many maps, and [`Trust`] says whether a pose is safe to show. [`sequence`] solves several
//! tracked frames together, and [`visit`] judges a frame in an extended map. Everything here is derived
//! state: built from records, never replicated, thrown away at will.
//!
//! Invariants: no clock, no IO, no async, no randomness but from a seed. Equal calls give equal
//! answers, whatever the order in which merges ran.
//!
//! Not here: which shards to ask (`model::cover`), which anchors a caller may see (`server`, by
//! the filter it passes), how positions and maps are stored, finding features in images.

mod position_index;
mod camera;
mod feature_kind;
mod features;
mod query;
mod prepared_map;
mod matching;
mod pose;
mod localize;
mod trust;
pub mod sequence;
pub mod visit;
mod random;
pub mod synthetic;

pub use camera::{Camera, CameraError, CameraModel, IMAGE_SIDE_PX_MAX};
pub use feature_kind::FeatureKind;
pub use features::{
    DescriptorKind, FeatureError, Features, KEYPOINTS_MAX, LANDMARK_COORDINATE_M_MAX,
    LANDMARKS_MAX, LandmarkMap,
};
pub use localize::{
    CANDIDATES_MAX, Candidate, Depth, Findings, FrameFault, Localization, LocalizeConfig,
    MapSample, MapSignatures, Miss, PRESELECTED_MIN, Rejection, Search, Votes,
    check_principal_point, check_tracked_frame, localize, localize_matches,
};
pub use matching::{DescriptorIndex, Match};
pub use position_index::{
    COORDINATE_M_MAX, ForestConfig, ForestConfigError, ForestStats, MergeJob, MergedTree, Neighbor,
    PositionError, PositionIndex, PositionSnapshot,
};
pub use prepared_map::PreparedMap;
pub use query::{Gravity, Query, QueryError};
pub use trust::{Doubt, Trust};
