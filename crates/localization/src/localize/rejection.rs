//! Why a photo was not localized in a map, and what its owner can do.

use crate::features::DescriptorKind;
use crate::pose::ransac::Stopped;

/// Why no pose can be believed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Rejection {
    /// The descriptors cannot be compared.
    #[error("the photo has {query} descriptors and the map {map}: extract {map} features")]
    DescriptorKinds {
        /// The photo's.
        query: DescriptorKind,
        /// The map's.
        map: DescriptorKind,
    },
    /// Too few keypoints resemble a landmark.
    #[error(
        "only {matches} of {keypoints} keypoints match a landmark, {needed} are needed: take a \
         sharp photo of the mapped place"
    )]
    TooFewMatches {
        /// In the photo.
        keypoints: usize,
        /// That passed the ratio test.
        matches: usize,
        /// Inliers, at least.
        needed: usize,
    },
    /// No pose explains enough of the matches.
    #[error(
        "only {inliers} of {matches} matches agree on a pose, {needed} are needed: take the photo \
         nearer to where the map was made, and check the camera's parameters"
    )]
    TooFewInliers {
        /// That passed the ratio test.
        matches: usize,
        /// Of the best pose, at separate places of the image.
        inliers: usize,
        /// The configured minimum, or more if chance alone could give that many.
        needed: usize,
    },
    /// The only pose found is tilted against gravity.
    #[error(
        "a pose with {inliers} inliers contradicts gravity by {angle_deg:.0} degrees: check that \
         gravity points down, in the camera's axes (x right, y down, z forward) and in the map's"
    )]
    Gravity {
        /// Of that pose.
        inliers: usize,
        /// Between the two gravities under that pose.
        angle_deg: f64,
    },
    /// The pose is on the other side of the surfaces than the cameras that mapped them.
    #[error(
        "the best pose sees {behind} of its {inliers} inliers from behind: the photo is mirrored, \
         or shows another place"
    )]
    SeenFromBehind {
        /// Of the best pose.
        inliers: usize,
        /// Seen more than 90 degrees from their view direction.
        behind: usize,
    },
    /// The photo's mirror image fits the map better. Only RootSIFT can tell.
    #[error(
        "the photo is mirrored, or the place is symmetric ({mirrored_inliers} inliers when flipped, \
         {inliers} as it is): send it as the camera saw it, with its tracked pose if it has one"
    )]
    Mirrored {
        /// As the photo is.
        inliers: usize,
        /// Of its mirror image.
        mirrored_inliers: usize,
    },
    /// Two different poses fit about equally well.
    #[error(
        "two poses {distance_m:.2} m and {angle_deg:.0} degrees apart fit about equally \
         ({inliers} and {rival_inliers} inliers): include something that is not repeated or flat"
    )]
    Ambiguous {
        /// Of the best pose.
        inliers: usize,
        /// Of the other.
        rival_inliers: usize,
        /// Between the two positions.
        distance_m: f64,
        /// Between the two orientations.
        angle_deg: f64,
    },
    /// The inliers lie on a line or in a small patch, or leave the focal length open.
    #[error(
        "the {inliers} inliers fix the pose only to {position_sigma_m:.2} m and \
         {rotation_sigma_deg:.1} degrees: show more of the mapped place, or give a calibrated camera"
    )]
    Imprecise {
        /// Of the best pose.
        inliers: usize,
        /// The standard deviation without the two most influential inliers. May be infinite.
        position_sigma_m: f64,
        /// Likewise.
        rotation_sigma_deg: f64,
    },
    /// A part of the photo fits the map, and the rest, which should fit too, does not.
    #[error(
        "the {inliers} inliers cover only {:.0} % of what the pose should see: the photo shows a \
         look-alike, or most of the mapped place is hidden or has changed",
        coverage * 100.0
    )]
    LookAlike {
        /// Of the best pose.
        inliers: usize,
        /// See [`LocalizeConfig::coverage_min`](crate::LocalizeConfig::coverage_min).
        coverage: f64,
    },
    /// The caller's `should_stop` ended the work.
    #[error("localization was stopped before it finished: allow more time, or name fewer anchors")]
    Stopped,
}

impl Rejection {
    /// How many matches agreed on the refused pose: a measure of how near it came.
    pub fn inliers(&self) -> usize {
        match *self {
            Self::DescriptorKinds { .. } | Self::TooFewMatches { .. } | Self::Stopped => 0,
            Self::TooFewInliers { inliers, .. }
            | Self::Gravity { inliers, .. }
            | Self::SeenFromBehind { inliers, .. }
            | Self::Mirrored { inliers, .. }
            | Self::Ambiguous { inliers, .. }
            | Self::Imprecise { inliers, .. }
            | Self::LookAlike { inliers, .. } => inliers,
        }
    }
}

impl From<Stopped> for Rejection {
    fn from(_: Stopped) -> Self {
        Self::Stopped
    }
}
