//! `anchorhold anchor count`: in all, or in groups.

use anchorhold_client::{Client, Reason, v1};
use clap::Args;
use serde::Serialize;

use super::query::ReadLevel;
use super::selection::{Selection, tally};
use crate::context::{Context, output};

#[derive(Args, Debug)]
pub(super) struct CountArgs {
    #[command(flatten)]
    selection: Selection,
    /// Count for each value of this field: creator, properties.KEY or properties."KEY"
    #[arg(long, value_name = "FIELD", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    group_by: Option<String>,
    /// Count the anchors on Earth for each Web Mercator tile of this zoom, from 0 to 24
    #[arg(long, value_name = "ZOOM", conflicts_with = "group_by")]
    tile_zoom: Option<u32>,
    /// Read consistency: linearizable, bounded:SECONDS or local
    #[arg(long, default_value = "linearizable", value_parser = ReadLevel::parse)]
    consistency: ReadLevel,
}

#[derive(Serialize)]
struct Counted {
    anchors: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    groups: Option<Vec<GroupRecord>>,
}

#[derive(Serialize)]
struct GroupRecord {
    key: String,
    anchors: u64,
    /// Of a tile's mean position.
    #[serde(skip_serializing_if = "Option::is_none")]
    latitude: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    longitude: Option<f64>,
}

/// Runs `anchor count`.
pub(super) async fn run(context: &Context, args: CountArgs) -> anyhow::Result<()> {
    let listing = args.selection.request(args.consistency)?;
    let (client, tile_zoom) = (context.client().await?, args.tile_zoom);
    if args.group_by.is_none() && tile_zoom.is_none() {
        let anchors = total(&client, listing).await?;
        return output::print(context.output, &Counted { anchors, groups: None }, || {
            anchors.to_string()
        });
    }
    let group_by = args.group_by.unwrap_or_default();
    let request = v1::CountAnchorsRequest { group_by, tile_zoom, ..request_of(listing) };
    let v1::CountAnchorsResponse { count, groups, .. } = client.count_all(request).await?;
    let records = groups.iter().map(|group| GroupRecord {
        key: group.key.clone(),
        anchors: group.count,
        latitude: group.mean_position.map(|it| it.latitude_deg),
        longitude: group.mean_position.map(|it| it.longitude_deg),
    });
    let counted = Counted { anchors: count, groups: Some(records.collect()) };
    output::print(context.output, &counted, || table(&groups, tile_zoom.is_some()))
}

/// How many anchors a listing has.
pub(super) async fn total(client: &Client, listing: v1::ListAnchorsRequest) -> anyhow::Result<u64> {
    match client.count_all(request_of(listing.clone())).await {
        // A token for known ids cannot count, but it can list what is linked to an anchor.
        Err(error) if error.reason() == Some(Reason::PermissionDenied) => {
            Ok(tally(client, listing).await?.0)
        }
        counted => Ok(counted?.count),
    }
}

fn request_of(listing: v1::ListAnchorsRequest) -> v1::CountAnchorsRequest {
    let v1::ListAnchorsRequest { space, region, filter, read, .. } = listing;
    v1::CountAnchorsRequest { space, region, filter, read, ..Default::default() }
}

fn table(groups: &[v1::AnchorGroup], has_tiles: bool) -> String {
    if !has_tiles {
        let rows = groups.iter().map(|group| [group.count.to_string(), group.key.clone()]);
        return output::table(["ANCHORS", "VALUE"], rows);
    }
    let rows = groups.iter().map(|group| {
        let v1::LatLon { latitude_deg, longitude_deg } = group.mean_position.unwrap_or_default();
        [
            group.count.to_string(),
            group.key.clone(),
            format!("{latitude_deg:.6},{longitude_deg:.6}"),
        ]
    });
    output::table(["ANCHORS", "TILE", "MEAN POSITION"], rows)
}
