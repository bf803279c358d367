use super::*;
use crate::matching::Descriptors;

macro_rules! assert_rejected {
    ($case:expr, $reason:pat) => {
        let result = $case.run().map(|found| found.inliers.len());
        assert!(matches!(result, Err($reason)), "{result:?}");
    };
}

#[test]
fn another_place_and_a_blank_photo_are_refused() {
    let mut case = Case::new(&room(300, 0), 1);
    case.mapped = Case::new(&room(300, 0), 2).mapped;
    assert_rejected!(case, Rejection::TooFewMatches { .. } | Rejection::TooFewInliers { .. });
    (case.keypoints, case.seen) = (Vec::new(), Vec::new());
    assert_rejected!(case, Rejection::TooFewMatches { keypoints: 0, .. });
}

#[test]
fn wrong_matches_are_refused_even_where_they_crowd() {
    let mut case = Case::new(&room(0, 600), 1);
    assert_rejected!(case, Rejection::TooFewInliers { needed: 12, .. });
    // In a patch of 40 pixels, any camera far enough away has dozens of inliers.
    case.keypoints.iter_mut().flatten().for_each(|at| *at = 400.0 + *at / 30.0);
    assert_rejected!(case, Rejection::TooFewInliers { inliers: 12.., .. });
}

#[test]
fn one_corner_found_many_times_counts_once() {
    let mut case = Case::new(&room(30, 0), 1);
    for at in 6..30 {
        (case.keypoints[at], case.positions[at]) = (case.keypoints[at % 6], case.positions[at % 6]);
    }
    assert_rejected!(case, Rejection::TooFewInliers { inliers: 6, .. });
}

#[test]
fn degenerate_layouts_are_refused() {
    for seed in 0..6 {
        // Any one outlier fixes the rotation about the line, wrongly.
        let mut line = Case::new(&Recipe { layout: Layout::Line, ..room(80, 0) }, seed);
        line.directions.clear();
        assert!(line.run().is_err());
        let line = line.with(Case { directions: Vec::new(), ..Case::new(&room(0, 200), 9) });
        assert_rejected!(line, Rejection::Imprecise { .. });
    }
    assert_rejected!(Case::new(&wall(60, 0.0, 0.08), 1), Rejection::Imprecise { .. });
    let mut point = Case::new(&room(50, 0), 1);
    point.positions.fill([1.0, 2.0, 3.0]);
    assert_rejected!(point, Rejection::TooFewInliers { inliers: 0, .. });
    // Facing a wall, a longer lens from farther away gives the same photo.
    let unknown = Case { focal_sigma: 0.5, ..Case::new(&wall(100, 0.0, 0.9), 1) };
    assert_rejected!(unknown, Rejection::Imprecise { .. });
}

#[test]
fn a_distant_flat_target_has_two_poses() {
    let distant = Recipe { camera: camera(40_000.0), ..wall(40, 40.0, 0.25) };
    assert_rejected!(Case::new(&distant, 1), Rejection::Ambiguous { angle_deg: 70.0..90.0, .. });
    Case::new(&wall(40, 40.0, 0.4), 1).check_found(0.05);
}

#[test]
fn two_poses_with_like_support_are_refused_and_a_clear_winner_is_not() {
    let both = |rival: usize| Case::new(&room(60, 30), 1).with(Case::new(&room(rival, 0), 2));
    assert_rejected!(both(50), Rejection::Ambiguous { .. });
    both(25).check_found(0.01);
}

#[test]
fn gravity_chooses_between_poses_and_a_wrong_sign_is_named() {
    let mut case = Case::new(&room(40, 20), 1);
    let down = case.truth.rotation * Vector3::y();
    case.gravity = Some((-Vector3::y(), down));
    assert_rejected!(case, Rejection::Gravity { angle_deg: 170.0.., .. });
    // Three degrees off, against a pose with twice the inliers.
    case.gravity = Some((Vector3::new(0.05, 1.0, 0.0), down));
    case.with(Case::new(&room(80, 0), 2)).check_found(0.01);
}

#[test]
fn a_mirrored_wall_is_seen_from_behind() {
    let mut case = Case::new(&wall(100, 20.0, 0.9), 1);
    case.keypoints.iter_mut().for_each(|pixel| pixel[0] = 1280.0 - pixel[0]);
    assert_rejected!(case, Rejection::SeenFromBehind { behind: 80.., .. });
}

#[test]
fn a_mirrored_photo_is_refused_though_a_part_of_it_fits() {
    let mut mirrored = Case::new(&room(100, 0), 2);
    mirrored.keypoints.iter_mut().for_each(|pixel| pixel[0] = 1280.0 - pixel[0]);
    let flipped = Descriptors::new(mirrored.kind, &mirrored.seen).mirrored();
    mirrored.seen = flipped.bytes().iter().map(|bin| 2 * bin).collect();
    let case = Case::new(&room(40, 0), 1).with(mirrored);
    assert_rejected!(case, Rejection::Mirrored { mirrored_inliers: 95.., .. });
    // The same features from a tracked camera show a symmetric place.
    let tracked = case.query().tracked(Some(Isometry3::identity()));
    let found = localize(&tracked, &case.map(), None, &LocalizeConfig::default(), 7).unwrap();
    assert!(case.error(&found).xyz().norm() < 0.02);
}

#[test]
fn a_look_alike_part_is_refused_and_a_half_hidden_place_is_not() {
    let only = |visible: fn([f32; 2]) -> bool| {
        let (mut case, other) = (Case::new(&room(600, 0), 1), Case::new(&room(600, 0), 2));
        for (at, _) in case.keypoints.iter().enumerate().filter(|(_, pixel)| !visible(**pixel)) {
            case.seen[at * 128..][..128].copy_from_slice(&other.seen[at * 128..][..128]);
        }
        case
    };
    assert_rejected!(only(|[x, y]| x < 480.0 && y < 360.0), Rejection::LookAlike { .. });
    only(|[x, _]| x < 600.0).check_found(0.01);
}
