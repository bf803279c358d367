//! `anchorhold locate`: finds anchors by place, or by the radio ids around them.

use anchorhold_client::v1;
use clap::{ArgGroup, Args};
use serde::Serialize;

use crate::anchor::query::{DistanceArgs, FilterArgs, Point, ReadLevel, Rectangle};
use crate::anchor::record::AnchorRecord;
use crate::anchor::selection::shape_file::ShapeFile;
use crate::context::output;
use crate::context::{ClientArgs, Context};

/// `anchorhold locate`.
#[derive(Args, Clone, Debug)]
#[command(group = ArgGroup::new("criterion").required(true).args(["inside", "along"]))]
pub struct LocateArgs {
    #[command(flatten)]
    client: ClientArgs,
    /// Find the anchors nearest to this point: by horizontal distance, or by 3-D distance if the
    /// height above the WGS84 ellipsoid is given
    #[arg(
        long,
        value_name = "LAT,LON[,HEIGHT]",
        value_parser = Point::parse,
        allow_hyphen_values = true,
        group = "criterion"
    )]
    near: Option<Point>,
    /// Find the anchors nearest to this anchor: by 3-D distance, unless --horizontal is given
    #[arg(long, value_name = "ID", group = "criterion", conflicts_with = "space")]
    near_anchor: Option<String>,
    /// Find all anchors in this rectangle; with --space, X_MIN,Y_MIN,X_MAX,Y_MAX
    #[arg(
        long,
        value_name = "SOUTH,WEST,NORTH,EAST",
        value_parser = Rectangle::parse,
        allow_hyphen_values = true,
        group = "criterion"
    )]
    within: Option<Rectangle>,
    #[command(flatten)]
    shape: ShapeFile,
    /// Find the anchors that have the most of these WiFi or BLE ids as tags; may be given up to 128 times
    #[arg(long, value_name = "radio:ID", group = "criterion", conflicts_with_all = ["space", "radius_m"])]
    radio: Vec<String>,
    /// Number of anchors to find
    #[arg(short, long = "count", value_name = "COUNT", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    k: u32,
    /// With --near, --near-anchor or --along: only anchors within this distance in meters
    #[arg(long, value_name = "METERS", conflicts_with = "within")]
    radius_m: Option<f64>,
    #[command(flatten)]
    distance: DistanceArgs,
    #[command(flatten)]
    filter: FilterArgs,
    /// Read consistency: linearizable, bounded:SECONDS or local
    #[arg(long, default_value = "linearizable", value_parser = ReadLevel::parse)]
    consistency: ReadLevel,
    /// If a shard does not respond, print what the others found instead of failing
    #[arg(long, conflicts_with = "require_complete")]
    allow_partial: bool,
    /// Fail if a shard does not respond; the default once an upgrade from 0.8.0 is finalized
    #[arg(long)]
    require_complete: bool,
}

/// What was found.
#[derive(Serialize)]
pub struct Found {
    /// Nearest first.
    pub(crate) anchors: Vec<FoundAnchor>,
    /// Whether all shards that could hold an answer were seen.
    pub(crate) complete: bool,
    /// Shards that answered, and shards that had to be asked.
    pub(crate) shards: [u32; 2],
    /// Whether the region or the radius holds more.
    pub(crate) truncated: bool,
}

/// An anchor and how far away it is.
#[derive(Serialize)]
pub(crate) struct FoundAnchor {
    /// In meters; unset for a rectangle or a shape.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) distance_m: Option<f64>,
    /// With `--radio`: how many of the ids it has.
    #[serde(skip_serializing_if = "Option::is_none")]
    radio_ids_shared: Option<u32>,
    #[serde(flatten)]
    pub(crate) anchor: AnchorRecord,
}

/// Runs `anchorhold locate`.
///
/// # Errors
/// As the cluster says.
pub(crate) async fn run(args: LocateArgs) -> anyhow::Result<()> {
    let context = Context::resolve(&args.client)?;
    let filter = args.filter.to_wire()?;
    let shape = args.shape.region(args.distance, args.radius_m)?;
    let client = context.client().await?;
    let found = Found::from(client.locate(args.request(filter.clone(), shape)).await?);
    output::print(context.output, &found, || found.table())?;
    if !found.complete {
        let [answered, asked] = found.shards;
        output::tell(&format!(
            "INCOMPLETE: {answered} of {asked} shards answered; others may hold nearer anchors"
        ));
    }
    if found.truncated {
        let list = if args.near_anchor.is_some() || !args.radio.is_empty() {
            ""
        } else {
            ", or get all with `anchorhold anchor list`"
        };
        output::tell(&format!(
            "there are more than {}; raise -k (at most 1,000){list}",
            found.anchors.len()
        ));
    }
    let is_spatial = args.near.is_some_and(|point| !args.distance.is_horizontal(point));
    if is_spatial && args.radius_m.is_some() && found.anchors.is_empty() {
        let flat = LocateArgs { distance: args.distance.horizontally(), k: 1, ..args };
        // Only a hint: the search itself has succeeded.
        let nearest = client.locate(flat.request(filter, None)).await.ok().map(Found::from);
        if let Some(nearest) = nearest.and_then(|found| found.anchors.into_iter().next()) {
            output::tell(&format!(
                "nothing is within the radius in 3-D, but an anchor at {} is {} away horizontally; \
                 leave the height out of --near to ignore heights",
                nearest.anchor.position(),
                distance(nearest.distance_m.unwrap_or_default()),
            ));
        }
    }
    Ok(())
}

impl LocateArgs {
    fn request(&self, filter: v1::Filter, shape: Option<v1::Region>) -> v1::LocateRequest {
        let near = self.near.map(|point| {
            v1::locate_request::Criterion::NearPoint(v1::NearPoint {
                point: Some(self.distance.point(point)),
                k: self.k,
                radius_m: self.radius_m,
            })
        });
        let near_anchor = self.near_anchor.clone().map(|id| {
            let near = self.distance.near_anchor(id, self.k, self.radius_m);
            v1::locate_request::Criterion::NearAnchor(near)
        });
        let within = self.within.map(|rectangle| self.distance.rectangle(rectangle));
        let within = within.or(shape).map(v1::locate_request::Criterion::Region);
        let radio = v1::locate_request::Criterion::Radio(v1::RadioIds { ids: self.radio.clone() });
        v1::LocateRequest {
            criterion: near.or(near_anchor).or(within).or(Some(radio)),
            filter: Some(filter),
            limit: self.k,
            read: Some(self.consistency.to_wire()),
            require_complete: self.require_complete,
            allow_partial: self.allow_partial,
        }
    }
}

impl From<v1::LocateResponse> for Found {
    fn from(response: v1::LocateResponse) -> Self {
        let completeness = response.completeness.unwrap_or_default();
        let anchors = response.anchors.into_iter().map(|located| FoundAnchor {
            distance_m: located.distance_m,
            radio_ids_shared: Some(located.radio_ids_shared).filter(|shared| 0 < *shared),
            anchor: AnchorRecord::from(located.anchor.unwrap_or_default()),
        });
        Self {
            anchors: anchors.collect(),
            complete: completeness.complete,
            shards: [completeness.shards_answered, completeness.shards_asked],
            truncated: response.truncated,
        }
    }
}

impl Found {
    /// For people.
    pub fn table(&self) -> String {
        let rows = self.anchors.iter().map(|found| {
            let shared = found.radio_ids_shared.map(|shared| shared.to_string());
            let distance = found.distance_m.map(distance).or(shared).unwrap_or_default();
            let anchor = &found.anchor;
            [distance, anchor.title(), anchor.position(), anchor.tags.join(";"), anchor.id.clone()]
        });
        let is_radio = self.anchors.iter().any(|found| found.radio_ids_shared.is_some());
        output::table(
            [if is_radio { "SHARED" } else { "DISTANCE" }, "ANCHOR", "POSITION", "TAGS", "ID"],
            rows,
        )
    }
}

/// A distance with a fitting unit.
fn distance(meters: f64) -> String {
    if meters < 1_000.0 { format!("{meters:.2} m") } else { format!("{:.3} km", meters / 1e3) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distances_have_a_fitting_unit() {
        assert_eq!(distance(0.126), "0.13 m");
        assert_eq!(distance(12_345.6), "12.346 km");
    }
}
