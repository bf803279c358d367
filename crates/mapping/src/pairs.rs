//! Decides which photos are matched, and how well their matches agree with the poses.
//!
//! Poses alone do not say what two photos share, because the scene's depth is unknown. So a bounded
//! number of candidates, near and far, is probed with the strongest keypoints only (preemptive
//! matching: Wu, 3DV 2013), and the best are matched in full. The work is linear in the photos.

use std::collections::BTreeSet;

use anchorhold_localization::{DescriptorIndex, Features};
use nalgebra::{Isometry3, Quaternion, UnitQuaternion, Vector3};

use crate::landmark::PARALLAX_DEG_MIN;
use crate::numbers::median;
use crate::triangulate::MapError;
use crate::view::View;

/// Cameras that look further apart than this share no surface that both would recognise.
const AXES_ANGLE_DEG_MAX: f64 = 100.0;
/// Turning by this much counts like the usual step between neighbouring photos.
const TURN_DEG_PER_STEP: f64 = 15.0;
/// The candidates of a photo, by their rank in nearness. A video's baselines begin at high ranks.
const CANDIDATE_RANKS: &[usize] =
    &[0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 11, 13, 16, 20, 25, 32, 40, 50, 64, 80, 100, 128];
/// Each photo is matched with this many of its nearest, whatever the probe says.
const NEAREST_PARTNERS: usize = 2;
/// And with this many of those that it has most to triangulate with.
const BEST_PARTNERS: usize = 6;

/// Keypoints are not more accurate than this.
const TOLERANCE_PX_MIN: f64 = 2.0;
/// About 3 degrees: poses that are further off are wrong, not noisy.
const TOLERANCE_PX_MAX: f64 = 32.0;
/// Fewer matches are no evidence of anything.
pub(crate) const EVIDENCE_MIN: usize = 50;
/// Keypoints are this accurate at best, by their median error.
pub(crate) const NOISE_PX_MIN: f64 = 0.05;
/// Another convention is the right one if the given one leaves this many times its median error.
const NOISE_FACTOR_MIN: f64 = 5.0;

/// The matches by appearance between two photos.
#[derive(Clone)]
pub struct Pair {
    /// Ascending.
    pub(crate) photos: [usize; 2],
    /// A keypoint of each photo, the most distinct match first.
    pub(crate) matches: Vec<[usize; 2]>,
}

/// How one match lies to the poses.
pub(crate) struct Fit {
    /// How far a ray must turn for the two to meet in front of both cameras.
    pub(crate) error_px: f64,
    parallax_rad: f64,
}

impl Pair {
    /// Matches all keypoints of two of the views: tens of milliseconds for 4,000 each.
    pub fn new(views: &[View], photos: [usize; 2]) -> Self {
        Self::of(photos, photos.map(|photo| &views[photo].features))
    }

    /// Matches only their strongest keypoints.
    pub fn probe(views: &[View], photos: [usize; 2]) -> Self {
        Self::of(photos, photos.map(|photo| &views[photo].strongest))
    }

    fn of(photos: [usize; 2], [a, b]: [&Features; 2]) -> Self {
        let matches = DescriptorIndex::new(b).matches(a, a.feature_kind().ratio_max());
        Self { photos, matches: matches.iter().map(|m| [m.keypoint, m.target]).collect() }
    }

    /// One for each match.
    pub(crate) fn fits(&self, views: &[View]) -> impl Iterator<Item = Fit> {
        self.fits_under(views, AS_GIVEN)
    }

    fn fits_under(&self, views: &[View], convention: Convention) -> impl Iterator<Item = Fit> {
        let Convention { convert, flipped_axis } = convention;
        let [a, b] = self.photos.map(|photo| &views[photo]);
        let (pose_a, pose_b) = (convert(&a.pose), convert(&b.pose));
        let baseline = (pose_b.translation.vector - pose_a.translation.vector).try_normalize(0.0);
        self.matches.iter().map(move |&[i, j]| {
            let rays = [pose_a * a.bearing(i, flipped_axis), pose_b * b.bearing(j, flipped_axis)];
            let apart_rad = rays[0].angle(&rays[1]);
            let error_rad = baseline.map_or(apart_rad, |along| epipolar_error_rad(&along, &rays));
            Fit {
                error_px: error_rad * (a.focal_px + b.focal_px) / 2.0,
                parallax_rad: (apart_rad - error_rad).max(0.0),
            }
        })
    }
}

/// `along` is the unit vector from the first camera to the second. Rays meet in front of both if
/// they lie in one half-plane through it, and the second leans further from it than the first.
fn epipolar_error_rad(along: &Vector3<f64>, rays: &[Vector3<f64>; 2]) -> f64 {
    let [a, b] = rays.map(|ray| along.cross(&ray));
    let off_plane = a.angle(&b) * (a.norm() * b.norm()).sqrt();
    let diverging = a.norm().atan2(along.dot(&rays[0])) - b.norm().atan2(along.dot(&rays[1]));
    off_plane.hypot(diverging.max(0.0))
}

/// For each photo, the others that may see the same, nearest first.
fn neighbours(views: &[View]) -> impl Iterator<Item = Vec<usize>> {
    let distance = |a: &View, b: &View| (a.centre() - b.centre()).norm();
    let nearest = |a| views.iter().map(|b| distance(a, b)).filter(|&d| d > 0.0).reduce(f64::min);
    let step = median(views.iter().filter_map(nearest).collect()).unwrap_or(1.0);
    let axes: Vec<_> = views.iter().map(|view| view.pose.rotation * Vector3::z()).collect();
    (0..views.len()).map(move |a| {
        let mut others = Vec::new();
        for b in (0..views.len()).filter(|&b| b != a) {
            let turn_deg = axes[a].angle(&axes[b]).to_degrees();
            if turn_deg <= AXES_ANGLE_DEG_MAX {
                let steps = distance(&views[a], &views[b]) / step + turn_deg / TURN_DEG_PER_STEP;
                others.push((steps, b));
            }
        }
        others.sort_by(|x, y| x.0.total_cmp(&y.0));
        CANDIDATE_RANKS.iter().filter_map(|&rank| Some(others.get(rank)?.1)).collect()
    })
}

fn ascending(a: usize, b: usize) -> [usize; 2] {
    [a.min(b), a.max(b)]
}

/// The pairs to probe, sorted.
pub fn candidate_pairs(views: &[View]) -> Vec<[usize; 2]> {
    let of_photo =
        |(a, others): (usize, Vec<usize>)| others.into_iter().map(move |b| ascending(a, b));
    let pairs: BTreeSet<_> = neighbours(views).enumerate().flat_map(of_photo).collect();
    pairs.into_iter().collect()
}

/// The pairs to match in full, sorted.
///
/// # Errors
/// [`MapError::Blank`], and [`MapError::WrongConvention`]. That is found only if the poses are as their source gave them: an
/// inverted pose that was moved to another origin is not restored by inverting it again.
pub fn choose_pairs(views: &[View], probes: &[Pair]) -> Result<Vec<[usize; 2]>, MapError> {
    let blank = views.iter().filter(|view| view.is_blank).count();
    if 0 < blank && views.len() < blank + 2 {
        return Err(MapError::Blank { blank, frames: views.len() });
    }
    if let Some(convention) = better_convention(views, probes) {
        return Err(MapError::WrongConvention(convention));
    }
    let tolerance_px = tolerance_px(Agreement::of(views, probes).noise_px);
    let mut ranked = vec![Vec::new(); views.len()];
    for probe in probes {
        let useful = probe.fits(views).filter(|fit| fit.error_px < tolerance_px && fit.has_depth());
        let entry = (std::cmp::Reverse(useful.count()), probe.photos);
        probe.photos.iter().for_each(|&photo| ranked[photo].push(entry));
    }
    let mut chosen = BTreeSet::new();
    for (a, (others, mut ranked)) in neighbours(views).zip(ranked).enumerate() {
        ranked.sort_unstable();
        let best = ranked.iter().take(BEST_PARTNERS).filter(|(useful, _)| useful.0 > 0);
        chosen.extend(best.map(|&(_, photos)| photos));
        chosen.extend(others.iter().take(NEAREST_PARTNERS).map(|&b| ascending(a, b)));
    }
    Ok(chosen.into_iter().collect())
}

impl Fit {
    fn has_depth(&self) -> bool {
        self.parallax_rad >= PARALLAX_DEG_MIN.to_radians()
    }
}

/// The error up to which a match is believed, if the median one is `noise_px`.
pub(crate) fn tolerance_px(noise_px: f64) -> f64 {
    (5.0 * noise_px).clamp(TOLERANCE_PX_MIN, TOLERANCE_PX_MAX)
}

/// How well matches agree with the poses.
pub(crate) struct Agreement {
    pub(crate) matches: usize,
    /// Those within the tolerance for this noise.
    pub(crate) consistent: usize,
    /// Those of the consistent ones whose rays are far enough apart to give a depth.
    with_depth: usize,
    /// The median error of the matches that are not plainly wrong.
    pub(crate) noise_px: f64,
}

impl Agreement {
    pub(crate) fn of(views: &[View], pairs: &[Pair]) -> Self {
        let fits: Vec<Fit> = pairs.iter().flat_map(|pair| pair.fits(views)).collect();
        let below = |limit_px| fits.iter().filter(move |fit| fit.error_px < limit_px);
        // Wrong matches spread evenly, so most of them drop out when the limit narrows.
        let narrow = |noise_px: f64| {
            median(below(2.0 * tolerance_px(noise_px)).map(|fit| fit.error_px).collect())
        };
        let noise_px = narrow(TOLERANCE_PX_MAX).and_then(narrow).unwrap_or(TOLERANCE_PX_MAX);
        let consistent = || below(tolerance_px(noise_px));
        Self {
            matches: fits.len(),
            consistent: consistent().count(),
            with_depth: consistent().filter(|fit| fit.has_depth()).count(),
            noise_px,
        }
    }

    /// Whether the errors spread over the whole tolerance, as those of unrelated poses do.
    pub(crate) fn contradicts_poses(&self) -> bool {
        self.matches >= EVIDENCE_MIN && self.noise_px > TOLERANCE_PX_MAX / 2.0
    }

    pub(crate) fn lacks_parallax(&self) -> bool {
        self.consistent >= EVIDENCE_MIN && self.with_depth < self.consistent / 4
    }
}

type Convert = fn(&Isometry3<f64>) -> Isometry3<f64>;

/// A way to read the poses and the images.
#[derive(Clone, Copy)]
struct Convention {
    convert: Convert,
    flipped_axis: Option<usize>,
}

const AS_GIVEN: Convention = Convention { convert: |pose| *pose, flipped_axis: None };
const FLIPPED: [&str; 2] = [
    "each image flipped left to right: it is mirrored, as a selfie preview is. Send it as the \
     camera saw it",
    "each image flipped top to bottom: it is mirrored, or its rows are reversed. Send the top row \
     first; `readPixels` and Unity's textures begin with the bottom one",
];

/// The usual mistake in a model's poses or images, if undoing it makes the matches fit far better.
fn better_convention(views: &[View], probes: &[Pair]) -> Option<&'static str> {
    fn flip(pose: &Isometry3<f64>) -> Isometry3<f64> {
        pose * UnitQuaternion::new_unchecked(Quaternion::new(0.0, 1.0, 0.0, 0.0))
    }
    fn turn<const DEGREES: i16>(pose: &Isometry3<f64>) -> Isometry3<f64> {
        pose * Isometry3::rotation(Vector3::z() * f64::from(DEGREES).to_radians())
    }
    const QUARTER_TURN: &str = "each camera turned by 90 degrees about its axis, as the screen's \
        orientation turns it: give the sensor's pose, or tell the SDK the screen's orientation";
    const HALF_TURN: &str = "each camera turned by 180 degrees about its axis, as the screen's \
        orientation turns it: give the sensor's pose, or tell the SDK the screen's orientation";
    let others: [(&str, Convert); 8] = [
        (QUARTER_TURN, turn::<90>),
        (QUARTER_TURN, turn::<-90>),
        (HALF_TURN, turn::<180>),
        ("the cameras' y and z axes negated (OpenGL's axes against OpenCV's)", flip),
        ("each pose inverted (camera from world against world from camera)", Isometry3::inverse),
        // An inverted matrix in a `transforms.json` is read between two changes of axes.
        ("each matrix inverted (camera from world against world from camera)", |pose| {
            flip(&flip(pose).inverse())
        }),
        ("each pose inverted, then the cameras' y and z axes negated", |pose| {
            flip(&pose.inverse())
        }),
        ("the cameras' y and z axes negated, then each pose inverted", |pose| flip(pose).inverse()),
    ];
    let others = others.map(|(name, convert)| (name, Convention { convert, ..AS_GIVEN }));
    let flipped =
        [0, 1].map(|axis| (FLIPPED[axis], Convention { flipped_axis: Some(axis), ..AS_GIVEN }));
    let support = |convert| -> f64 {
        let fits = probes.iter().flat_map(|probe| probe.fits_under(views, convert));
        fits.map(|fit| 1.0 / (1.0 + (fit.error_px / (2.0 * TOLERANCE_PX_MIN)).powi(2))).sum()
    };
    let to_beat = 2.0 * support(AS_GIVEN) + EVIDENCE_MIN as f64;
    let scored =
        others.into_iter().chain(flipped).map(|(name, convert)| (support(convert), name, convert));
    let best = scored.reduce(|best, next| if next.0 > 1.1 * best.0 { next } else { best })?;
    // Along a short arc even wrong poses leave errors of a few pixels only.
    let noise_px = |convert| {
        let fits = probes.iter().flat_map(|probe| probe.fits_under(views, convert));
        median(fits.map(|fit| fit.error_px).collect()).unwrap_or(0.0).max(NOISE_PX_MIN)
    };
    let is_sharper = || NOISE_FACTOR_MIN * noise_px(best.2) < noise_px(AS_GIVEN);
    (best.0 > to_beat || EVIDENCE_MIN as f64 <= best.0 && is_sharper()).then_some(best.1)
}
