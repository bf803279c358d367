//! The flags that select anchors.

use anchorhold_client::v1;
use clap::Args;

use super::query::{DistanceArgs, FilterArgs, Point, ReadLevel, Rectangle};
use crate::context::exit::{Exit, Failure};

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
    /// With --near: how near, in meters
    #[arg(long, requires = "near", value_name = "METERS")]
    radius_m: Option<f64>,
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
            ..v1::ListAnchorsRequest::default()
        })
    }
}
