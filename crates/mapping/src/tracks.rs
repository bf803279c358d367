//! Joins the matches of pairs into tracks: the keypoints that show one point.
//!
//! Invariant: a track has at most one keypoint of each photo. Repeated texture would otherwise
//! chain many points into one track.

use crate::pairs::Pair;
use crate::view::{Observation, View};

/// The tracks of the matches within `tolerance_px`, each sorted by photo.
pub(crate) fn join(views: &[View], pairs: &[Pair], tolerance_px: f64) -> Vec<Vec<Observation>> {
    let mut links = Vec::new();
    for pair in pairs {
        for (keypoints, fit) in pair.matches.iter().zip(pair.fits(views)) {
            if fit.error_px < tolerance_px {
                let end = |i: usize| Observation { photo: pair.photos[i], keypoint: keypoints[i] };
                links.push((fit.error_px, [end(0), end(1)]));
            }
        }
    }
    // Of two links that conflict, the one that fits better wins.
    links.sort_by(|a, b| a.0.total_cmp(&b.0));
    let mut tracks: Vec<Vec<Observation>> = Vec::new();
    let mut track_of: Vec<Vec<Option<usize>>> =
        views.iter().map(|view| vec![None; view.features.len()]).collect();
    for (_, ends) in links {
        let mut both = ends.map(|end| {
            *track_of[end.photo][end.keypoint].get_or_insert_with(|| {
                tracks.push(vec![end]);
                tracks.len() - 1
            })
        });
        both.sort_by_key(|&track| tracks[track].len());
        let [short, long] = both;
        let in_long =
            |end: &Observation| tracks[long].binary_search_by_key(&end.photo, |o| o.photo);
        if tracks[short].iter().all(|end| in_long(end).is_err()) {
            for end in std::mem::take(&mut tracks[short]) {
                track_of[end.photo][end.keypoint] = Some(long);
                let at = tracks[long].partition_point(|other| other.photo < end.photo);
                tracks[long].insert(at, end);
            }
        }
    }
    tracks.retain(|track| track.len() >= 2);
    tracks
}
