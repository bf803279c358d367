//! `--inside` and `--along`: a region from a GeoJSON file.

use std::path::{Path, PathBuf};

use anchorhold_client::{escape_controls, geojson, v1};
use anchorhold_os::read_text_file_up_to;
use anchorhold_proto::convert::region_from_wire;
use clap::Args;

use crate::anchor::query::DistanceArgs;
use crate::context::exit::{Exit, Failure};

/// The most vertices that a shape may have take 2 MiB with deep indentation.
const MEBIBYTES_MAX: u64 = 8;

/// A command that has these flags must have `--radius-m` too.
#[derive(Args, Clone, Debug)]
pub(crate) struct ShapeFile {
    /// Only anchors in the polygons of this GeoJSON file; with --space, its positions are X,Y in meters
    #[arg(long, value_name = "FILE", conflicts_with_all = ["radius_m", "accuracy_m"])]
    inside: Option<PathBuf>,
    /// Only anchors within --radius-m of the lines of this GeoJSON file, horizontally
    #[arg(long, value_name = "FILE", requires = "radius_m", conflicts_with = "accuracy_m")]
    along: Option<PathBuf>,
}

impl ShapeFile {
    /// Reads and checks the file; `None` if neither flag is given.
    pub(crate) fn region(
        &self,
        distance: DistanceArgs,
        radius_m: Option<f64>,
    ) -> Result<Option<v1::Region>, Failure> {
        let (space, heights) = (distance.space, distance.heights);
        if let Some(path) = &self.inside {
            let next = "give a GeoJSON file of polygons; for lines, use --along with --radius-m";
            let parse = |text: &str| {
                Ok(v1::PolygonRegion { heights, ..geojson::inside(text, space)? }.into())
            };
            return read("--inside", path, &parse, next).map(Some);
        }
        let Some(path) = &self.along else { return Ok(None) };
        let next = "give a GeoJSON file of lines; for polygons, use --inside";
        let parse = |text: &str| {
            let corridor = geojson::along(text, radius_m.unwrap_or_default(), space)?;
            Ok(v1::CorridorRegion { heights, ..corridor }.into())
        };
        read("--along", path, &parse, next).map(Some)
    }
}

/// `next` is the advice for a file that is not what the flag takes.
fn read(
    flag: &str,
    path: &Path,
    parse: &dyn Fn(&str) -> Result<v1::Region, geojson::GeoJsonError>,
    next: &str,
) -> Result<v1::Region, Failure> {
    let refusal = |problem: String, next: &str| {
        let problem = format!("cannot use {flag} {}: {problem}", path.display());
        Failure::new(Exit::Usage, escape_controls(&problem), next)
    };
    let text = read_text_file_up_to(path, MEBIBYTES_MAX);
    let text = text.map_err(|error| refusal(error.to_string(), ""))?;
    let region = parse(&text).map_err(|error| refusal(error.to_string(), next))?;
    region_from_wire(region.clone()).map_err(|error| refusal(error.to_string(), ""))?;
    Ok(region)
}
