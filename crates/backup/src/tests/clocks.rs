//! Backups, prunes and checks under wrong clocks.

use std::sync::Mutex;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};

use super::chains::{Followed, app, state, tags_of};
use super::prune::DAY;
use super::*;
use crate::point::Limit;
use crate::{Event, Point, PruneOptions, status};

const HOUR: u64 = DAY / 24;

async fn prune_at(location: &Location, now_ms: u64, keep_ms: u64) -> Vec<String> {
    let keep = Duration::from_millis(keep_ms);
    let options = PruneOptions { keep, now_ms, dry_run: false };
    crate::prune(location, &options, &drop).await.unwrap().backups_removed
}

/// The state that a restore without `--at` takes, and what it says.
async fn newest(location: &Location, now_ms: u64) -> Result<(String, String), BackupError> {
    let notes = Mutex::new(String::new());
    let observer = |event| {
        if let Event::Note(note) = event {
            notes.lock().unwrap().push_str(&note);
        }
    };
    let point = Point::within(location, None, Limit::Present(now_ms), &observer).await?;
    Ok((tags_of(point).await?, notes.into_inner().unwrap()))
}

#[tokio::test]
async fn a_backup_from_the_future_is_named_and_neither_restored_nor_a_reason_to_prune() {
    let directory = tempfile::tempdir().unwrap();
    let location = open(&directory);
    let first = Followed::new(&location, 8 * DAY, 1, &[app(1, "a1")]).await.name();
    let future = Followed::new(&location, 50 * DAY, 1, &[app(1, "a2")]).await.name();
    let refusal = newest(&location, 10 * DAY).await.unwrap_err().to_string();
    assert!(refusal.contains(&future) && refusal.contains("--allow-future"), "{refusal}");
    assert_eq!(prune_at(&location, 10 * DAY, HOUR).await, [""; 0]);

    Followed::new(&location, 10 * DAY, 1, &[app(1, "a3")]).await;
    let (restored, notes) = newest(&location, 10 * DAY).await.unwrap();
    assert!(restored == "a3" && notes.contains(&future), "{restored}: {notes}");
    let status = status(&location, 10 * DAY).await.unwrap();
    assert_eq!(status.accounts[0].newest.begin_time_ms, 10 * DAY);
    assert!(status.problem(Duration::MAX).unwrap().contains(&future));
    assert_eq!(prune_at(&location, 11 * DAY, HOUR).await, [first]);

    // Its date has come, and no backup was taken since.
    assert_eq!(prune_at(&location, 60 * DAY, HOUR).await, [""; 0]);
    let error = newest(&location, 60 * DAY).await.unwrap_err().to_string();
    assert!(error.contains("got a point last") && error.contains("--at 1970-01-11T"), "{error}");
}

#[tokio::test]
async fn increments_from_the_future_are_left_out_and_a_small_offset_is_none() {
    let directory = tempfile::tempdir().unwrap();
    let location = open(&directory);
    Followed::new(&location, DAY, 1, &[app(1, "a1")]).await;
    let mut chain = Followed::new(&location, 2 * DAY, 1, &[app(1, "a2")]).await;
    chain.change(3 * DAY + 30_000, &[app(1, "a3")], &[]).await;
    assert_eq!(newest(&location, 3 * DAY).await.unwrap(), ("a3".to_owned(), String::new()));
    assert_eq!(status(&location, 3 * DAY).await.unwrap().problem(Duration::ZERO), None);
    chain.change(9 * DAY, &[app(1, "a4")], &[]).await;
    assert_eq!(status(&location, 3 * DAY).await.unwrap().future[0].backup, chain.name());
    assert_eq!(prune_at(&location, 3 * DAY, HOUR).await, [""; 0]);
    Followed::new(&location, 3 * DAY - HOUR, 1, &[app(1, "a2")]).await;
    assert_eq!(newest(&location, 3 * DAY).await.unwrap().0, "a3");
}

/// The nodes and the machine that prunes each have a clock that jumps. `create` runs beside `follow`.
async fn check_jumping_clocks(seed: u64) -> [usize; 3] {
    let (mut rng, directory) = (StdRng::seed_from_u64(seed), tempfile::tempdir().unwrap());
    let location = open(&directory);
    let (mut time_ms, mut offsets) = (1_000 * DAY, [0_i64; 2]);
    let mut followed: Option<(Followed<'_>, u64)> = None;
    // The backup and the end of each point that the location should hold, in the order of writing.
    let mut points: Vec<(String, u64)> = Vec::new();
    let (mut removed, mut passed, mut future) = (0, 0, 0);
    for step in 0..16 {
        // The odd milliseconds keep the names apart.
        time_ms += rng.random_range(1..48) * HOUR + 100;
        for offset in &mut offsets {
            let days = [0, 0, 0, -400, -30, -3, 3, 30].choose(&mut rng).unwrap();
            *offset = if rng.random_ratio(1, 4) { days * DAY.cast_signed() } else { *offset };
        }
        let [node_ms, now_ms] = offsets.map(|offset| time_ms.saturating_add_signed(offset));
        let tag = format!("a{step}");
        let anchors = [app(1, &tag)];
        let is_usable = |(chain, last_ms): &(Followed<'_>, u64)| {
            *last_ms < node_ms && points.iter().any(|point| point.0 == chain.name())
        };
        followed = followed.filter(is_usable);
        if let Some((chain, last_ms)) = followed.as_mut().filter(|_| rng.random()) {
            chain.change(node_ms, &anchors, &[]).await;
            *last_ms = node_ms;
            points.push((chain.name(), node_ms + 10));
        } else {
            let chain = Followed::new(&location, node_ms, 1, &anchors).await;
            points.push((chain.name(), node_ms + 1));
            if followed.is_none() || rng.random() {
                followed = Some((chain, node_ms));
            }
        }

        let keep_ms = *[1, DAY, 7 * DAY].choose(&mut rng).unwrap();
        let now_ms = now_ms + *[20, 20, 20, 60 * DAY].choose(&mut rng).unwrap();
        let gone = prune_at(&location, now_ms, keep_ms).await;
        let (_, end_ms) = points.last().unwrap().clone();
        let is_kept = |end_ms| now_ms - keep_ms <= end_ms;
        assert!(!points.iter().any(|it| gone.contains(&it.0) && is_kept(it.1)), "seed {seed}");
        points.retain(|point| !gone.contains(&point.0));
        assert_eq!(state(&location, None, end_ms).await.ok(), Some(tag), "seed {seed}");

        let problem =
            status(&location, now_ms).await.unwrap().problem(Duration::from_millis(DAY / 2));
        let has_future = points.iter().any(|point| now_ms + HOUR / 2 < point.1);
        assert!(problem.is_some() || !has_future, "seed {seed}");
        assert!(problem.is_none() || has_future || now_ms.abs_diff(end_ms) > HOUR, "seed {seed}");
        removed += gone.len();
        passed += usize::from(problem.is_none());
        future += usize::from(has_future);
    }
    [removed, passed, future]
}

#[tokio::test]
async fn under_jumping_clocks_the_last_point_stays_and_no_check_passes_on_one_from_the_future() {
    let mut totals = [0; 3];
    for seed in 0..12 {
        let counts = check_jumping_clocks(seed).await;
        totals = std::array::from_fn(|at| totals[at] + counts[at]);
    }
    assert!(totals.iter().all(|total| 10 < *total), "removed, passed, future: {totals:?}");
}
