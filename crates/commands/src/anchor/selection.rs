//! The flags that select anchors for `anchor list`, `count`, `rm` and `export`, and listing them.

pub(super) mod shape_file;

use std::time::Duration;

use anchorhold_client::{Client, v1};
use clap::{ArgGroup, Args};
use tokio::time::Instant;

use self::shape_file::ShapeFile;
use super::query::{DistanceArgs, FilterArgs, Point, ReadLevel, Rectangle};
use super::record::AnchorRecord;
use crate::context::exit::{Exit, Failure};
use crate::context::output::{counted, tell};

/// Anchors in one page.
const PAGE_SIZE: u32 = 1_000;
/// Anchors that a count keeps as examples, at most.
const FIRST_MAX: usize = 10;
/// Between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Args, Debug)]
#[command(
    group = ArgGroup::new("area").args(["within", "near", "inside", "along"]),
    group = ArgGroup::new("with_radius").args(["near", "along"])
)]
pub(crate) struct Selection {
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    distance: DistanceArgs,
    /// Only anchors in this rectangle; with --space, X_MIN,Y_MIN,X_MAX,Y_MAX
    #[arg(
        long,
        value_name = "SOUTH,WEST,NORTH,EAST",
        value_parser = Rectangle::parse,
        allow_hyphen_values = true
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
    #[command(flatten)]
    shape: ShapeFile,
    /// With --near or --along: the radius in meters
    #[arg(long, requires = "with_radius", conflicts_with = "within", value_name = "METERS")]
    radius_m: Option<f64>,
}

impl Selection {
    /// The request for the first page.
    pub(crate) fn request(&self, level: ReadLevel) -> Result<v1::ListAnchorsRequest, Failure> {
        let distance = self.distance;
        let sphere = self.near.zip(self.radius_m).map(|(at, meters)| distance.sphere(at, meters));
        let rectangle = self.within.map(|rectangle| distance.rectangle(rectangle));
        let region = sphere.or(rectangle).or(self.shape.region(distance, self.radius_m)?);
        if distance.heights.is_some() && region.is_none() {
            let next = "add --near with --radius-m, or --within, --inside or --along";
            return Err(Failure::new(Exit::Usage, "--heights needs an area", next));
        }
        let space = |space| v1::Space { kind: Some(v1::space::Kind::Local(space)) };
        Ok(v1::ListAnchorsRequest {
            space: distance.space.map(space),
            region,
            filter: Some(self.filter.to_wire()?),
            read: Some(level.to_wire()),
            page_size: PAGE_SIZE,
            ..v1::ListAnchorsRequest::default()
        })
    }
}

/// Whether nothing narrows a listing.
pub(super) fn is_everything(request: &v1::ListAnchorsRequest) -> bool {
    let has_area = request.region.is_some() || request.space.is_some();
    !has_area && request.filter.as_ref().is_none_or(|filter| *filter == v1::Filter::default())
}

/// The first anchors of a listing.
pub(super) async fn first_anchors(
    client: &Client,
    request: v1::ListAnchorsRequest,
) -> anyhow::Result<Vec<AnchorRecord>> {
    let page_size = u32::try_from(FIRST_MAX)?;
    let mut pages = client.list_all(v1::ListAnchorsRequest { page_size, ..request });
    let mut first = Vec::new();
    while first.len() < FIRST_MAX
        && let Some(anchor) = pages.next().await?
    {
        first.push(anchor.into());
    }
    Ok(first)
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
