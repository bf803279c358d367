//! A rejection with what else is known about its cause.

use std::fmt;

use super::{FrameFault, Rejection};
use crate::feature_kind::FeatureKind;

/// Why a map gave no pose. Its text is for the user or the developer of an app.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Miss {
    /// The test that failed.
    pub rejection: Rejection,
    /// The mistake in the frame that explains it, if one does.
    pub fault: Option<FrameFault>,
    /// A tracked frame that is mirrored has that as its fault.
    may_be_mirrored: bool,
    /// The photo's and the map's, if they differ.
    kinds: Option<[FeatureKind; 2]>,
}

impl Miss {
    pub(super) fn new(rejection: Rejection, fault: Option<FrameFault>) -> Self {
        Self { rejection, fault, may_be_mirrored: true, kinds: None }
    }

    pub(super) fn of_kinds(query: FeatureKind, map: FeatureKind) -> Self {
        let rejection =
            Rejection::DescriptorKinds { query: query.searched_as(), map: map.searched_as() };
        Self { kinds: Some([query, map]), ..rejection.into() }
    }

    pub(super) fn from_behind(rejection: Rejection, is_tracked: bool) -> Self {
        Self { may_be_mirrored: !is_tracked, ..rejection.into() }
    }
}

impl From<Rejection> for Miss {
    fn from(rejection: Rejection) -> Self {
        Self::new(rejection, None)
    }
}

impl fmt::Display for Miss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some([query, map]) = self.kinds {
            return write!(
                f,
                "the photo has {query} descriptors and the map {map}: extract {map} features"
            );
        }
        match (&self.rejection, &self.fault) {
            (Rejection::Gravity { inliers, angle_deg }, Some(fault)) => write!(
                f,
                "a pose with {inliers} inliers contradicts gravity by {angle_deg:.0} degrees: {fault}"
            ),
            (_, Some(fault)) => fault.fmt(f),
            (Rejection::SeenFromBehind { inliers, behind }, None) if !self.may_be_mirrored => {
                write!(
                    f,
                    "the place is seen from another side than it was hosted from ({behind} of \
                     {inliers} inliers): move towards where it was hosted"
                )
            }
            (rejection, None) => rejection.fmt(f),
        }
    }
}
