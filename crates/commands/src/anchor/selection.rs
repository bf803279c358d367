//! The flags that select anchors for `anchor list`, `count` and `rm`, and counting them.

use std::time::Duration;

use anchorhold_client::{Client, v1};
use clap::Args;
use serde::Serialize;
use tokio::time::Instant;

use super::query::{DistanceArgs, FilterArgs, Point, ReadLevel, Rectangle};
use super::record::AnchorRecord;
use crate::context::Context;
use crate::context::exit::{Exit, Failure};
use crate::context::output::{self, counted, tell};

/// Anchors in one page.
const PAGE_SIZE: u32 = 1_000;
/// Anchors that a count keeps as examples, at most.
const FIRST_MAX: usize = 10;
/// Between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Args, Debug)]
pub(super) struct Selection {
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    distance: DistanceArgs,
    /// Only anchors in this rectangle; with --space, X_MIN,Y_MIN,X_MAX,Y_MAX
    #[arg(
        long,
        value_name = "SOUTH,WEST,NORTH,EAST",
        value_parser = Rectangle::parse,
        allow_hyphen_values = true,
        conflicts_with = "near"
    )]
    within: Option<Rectangle>,
    /// Only anchors near this point, with --radius-m: horizontally, unless it has a height
    #[arg(
        long,
        value_name = "LAT,LON[,HEIGHT]",
        value_parser = Point::parse,
        allow_hyphen_values = true,
        requires = "radius_m"
    )]
    near: Option<Point>,
    /// With --near: the radius in meters
    #[arg(long, requires = "near", value_name = "METERS")]
    radius_m: Option<f64>,
}

#[derive(Args, Debug)]
pub(super) struct CountArgs {
    #[command(flatten)]
    selection: Selection,
    /// Read consistency: linearizable, bounded:SECONDS or local
    #[arg(long, default_value = "linearizable", value_parser = ReadLevel::parse)]
    consistency: ReadLevel,
}

impl Selection {
    /// The request for the first page.
    pub(super) fn request(&self, level: ReadLevel) -> Result<v1::ListAnchorsRequest, Failure> {
        let distance = self.distance;
        if distance.heights.is_some() && self.near.is_none() && self.within.is_none() {
            let next = "add --near with --radius-m, or --within";
            return Err(Failure::new(Exit::Usage, "--heights needs an area", next));
        }
        let sphere = self.near.zip(self.radius_m).map(|(at, meters)| distance.sphere(at, meters));
        let space = |space| v1::Space { kind: Some(v1::space::Kind::Local(space)) };
        Ok(v1::ListAnchorsRequest {
            space: distance.space.map(space),
            region: sphere.or(self.within.map(|rectangle| distance.rectangle(rectangle))),
            filter: Some(self.filter.to_wire()),
            read: Some(level.to_wire()),
            page_size: PAGE_SIZE,
            ..v1::ListAnchorsRequest::default()
        })
    }

    /// Whether no flag narrows it.
    pub(super) fn is_everything(&self) -> bool {
        let has_area =
            self.near.is_some() || self.within.is_some() || self.distance.space.is_some();
        !has_area && self.filter.to_wire() == v1::Filter::default()
    }
}

/// Runs `anchor count`.
pub(super) async fn count(context: &Context, args: CountArgs) -> anyhow::Result<()> {
    #[derive(Serialize)]
    struct Count {
        anchors: u64,
    }
    let request = args.selection.request(args.consistency)?;
    let (anchors, _) = tally(&context.client().await?, request).await?;
    output::print(context.output, &Count { anchors }, || anchors.to_string())
}

/// How many anchors a listing has, and its first ones.
pub(super) async fn tally(
    client: &Client,
    request: v1::ListAnchorsRequest,
) -> anyhow::Result<(u64, Vec<AnchorRecord>)> {
    let (mut count, mut first, mut told) = (0, Vec::new(), Instant::now());
    let mut pages = client.list_all(request);
    while !pages.is_at_end() {
        let page = pages.next_page().await?;
        count += page.len() as u64;
        let room = FIRST_MAX - first.len();
        first.extend(page.into_iter().take(room).map(AnchorRecord::from));
        if PROGRESS_INTERVAL <= told.elapsed() {
            told = Instant::now();
            tell(&format!("  {} counted so far", counted(count, "anchor")));
        }
    }
    Ok((count, first))
}
