//! `anchorhold export`: writes all anchors of the account, page by page.

use std::fs::{File, TryLockError};
use std::io::{BufWriter, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anchorhold_client::{Client, Reason, v1};
use anyhow::{Context as _, bail};
use clap::Args;
use prost_types::Timestamp;
use serde_json::{Map, Value, json};
use tokio::task::JoinSet;

use crate::anchor::query::{FilterArgs, ReadLevel};
use crate::anchor::record::{AnchorRecord, COLUMNS, Mapping};
use crate::context::output::thousands;
use crate::context::{ClientArgs, Context};
use crate::transfer::map_dir::MapDir;
use crate::transfer::rows::FileFormat;

/// `anchorhold export`.
#[derive(Args, Debug)]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    client: ClientArgs,
    /// The file to write [default: standard output]
    file: Option<PathBuf>,
    /// Its format [default: told by the name, or ndjson]
    #[arg(long, value_enum)]
    format: Option<FileFormat>,
    /// A directory for the anchors' feature maps, which `import` takes, too; maps that are there
    /// already are not fetched again
    #[arg(long, value_name = "DIR")]
    feature_maps: Option<PathBuf>,
    #[command(flatten)]
    filter: FilterArgs,
    /// Only anchors created or changed at this time or later (RFC 3339)
    #[arg(long, value_name = "TIME", value_parser = time)]
    changed_since: Option<Timestamp>,
    /// How fresh: linearizable, bounded:SECONDS or local
    #[arg(long, default_value = "linearizable", value_parser = ReadLevel::parse)]
    consistency: ReadLevel,
}

/// Feature maps fetched at once.
const MAPS_AT_ONCE: usize = 8;

/// Runs `anchorhold export`.
///
/// # Errors
/// If the file cannot be written, or as the cluster says.
pub(crate) async fn run(args: ExportArgs) -> anyhow::Result<()> {
    let context = Context::resolve(&args.client)?;
    let format = match (&args.format, &args.file) {
        (Some(format), _) => *format,
        (None, Some(file)) => FileFormat::of(file)?,
        (None, None) => FileFormat::Ndjson,
    };
    let client = context.client().await?;
    let maps = args.feature_maps.as_deref().map(MapDir::create).transpose()?;
    let mut pages = client.list_all(v1::ListAnchorsRequest {
        filter: Some(args.filter.to_wire()),
        read: Some(args.consistency.to_wire()),
        page_size: 1_000,
        ..v1::ListAnchorsRequest::default()
    });
    let (out, target): (Box<dyn Write + Send>, _) = match &args.file {
        Some(path) => {
            let (file, target) = Target::create(path)?;
            (Box::new(file), Some(target))
        }
        None => (Box::new(std::io::stdout()), None),
    };
    let mut file = AnchorFile::begin(format, BufWriter::new(out))?;
    let mut mapped = 0;
    while !pages.is_at_end() {
        let mut page = pages.next_page().await?;
        if let Some(since) = args.changed_since {
            page.retain(|anchor| has_changed_since(anchor, since));
        }
        if let Some(maps) = &maps {
            fetch_maps(&client, maps, args.consistency, &mut page).await?;
        }
        for anchor in page {
            mapped += u64::from(anchor.feature_map.is_some());
            file.add(AnchorRecord::from(anchor))?;
        }
    }
    let count = file.end()?;
    target.map_or(Ok(()), Target::finish)?;
    eprintln!("{} anchors exported", thousands(count));
    match (mapped, &args.feature_maps) {
        (0, _) => {}
        (_, Some(dir)) => {
            eprintln!("{} have feature maps, in {}", thousands(mapped), dir.display())
        }
        (_, None) => eprintln!(
            "{} have feature maps, which stay behind: export them, too, by --feature-maps DIR",
            thousands(mapped)
        ),
    }
    Ok(())
}

fn time(text: &str) -> Result<Timestamp, &'static str> {
    text.parse().map_err(|_| "not a time such as 2027-01-31T12:00:00Z")
}

fn has_changed_since(anchor: &v1::Anchor, since: Timestamp) -> bool {
    anchor.update_time.is_none_or(|at| (since.seconds, since.nanos) <= (at.seconds, at.nanos))
}

/// A file that takes its name only when it is whole: what was there before stays until then.
struct Target {
    path: PathBuf,
    /// Where it is written, and a handle to it. `None` for what is no file, such as a pipe.
    part: Option<(PathBuf, File)>,
}

impl Target {
    fn create(path: &Path) -> anyhow::Result<(File, Self)> {
        // A link stays one.
        let path = &path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let old = std::fs::metadata(path).ok();
        let is_other = old.as_ref().is_some_and(|old| !old.is_file());
        let mut part = path.as_os_str().to_owned();
        if !is_other {
            part.push(".part");
        }
        let part = PathBuf::from(part);
        let cannot = || format!("cannot create {}", part.display());
        // Nothing is cut before it is known that nobody else writes it.
        let mut options = File::options();
        options.write(true).create(true).truncate(is_other);
        let mut file = options.open(&part).with_context(cannot)?;
        if !is_other {
            loop {
                // Some file systems have no locks.
                if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
                    bail!("another export is writing {}", part.display());
                }
                if is_at(&file, &part) {
                    break;
                }
                // It was finished between the two, and has its own name now.
                file = options.open(&part).with_context(cannot)?;
            }
            file.set_len(0).with_context(cannot)?;
        }
        if let Some(old) = old.filter(std::fs::Metadata::is_file) {
            file.set_permissions(old.permissions()).with_context(cannot)?;
        }
        let handle = if is_other { None } else { Some(file.try_clone().with_context(cannot)?) };
        let target = Self { path: path.to_owned(), part: handle.map(|handle| (part, handle)) };
        Ok((file, target))
    }

    fn finish(mut self) -> anyhow::Result<()> {
        let Some((part, file)) = &self.part else { return Ok(()) };
        file.sync_all().with_context(|| format!("cannot write {}", part.display()))?;
        let renamed = std::fs::rename(part, &self.path);
        let whole = format!("everything is exported to {}", part.display());
        // Whole by now, whatever its name is.
        self.part = None;
        renamed.with_context(|| format!("{whole}, which cannot replace {}", self.path.display()))
    }
}

/// Whether a file has this name.
fn is_at(file: &File, path: &Path) -> bool {
    let place = |metadata: std::fs::Metadata| (metadata.dev(), metadata.ino());
    let (here, there) = (file.metadata().map(place), std::fs::metadata(path).map(place));
    here.is_ok_and(|here| there.is_ok_and(|there| here == there))
}

impl Drop for Target {
    fn drop(&mut self) {
        if let Some((part, _)) = &self.part {
            // It holds a part of the anchors, and would pass for all.
            drop(std::fs::remove_file(part));
        }
    }
}

/// Fetches the feature maps of some anchors that are not there yet. An anchor whose map is another one
/// by now, or gone, says so afterwards.
async fn fetch_maps(
    client: &Client,
    maps: &MapDir,
    consistency: ReadLevel,
    page: &mut [v1::Anchor],
) -> anyhow::Result<()> {
    let is_missing = |anchor: &v1::Anchor| {
        anchor.feature_map.as_ref().is_some_and(|map| maps.problem(map).is_some())
    };
    let mut missing: Vec<&mut v1::Anchor> =
        page.iter_mut().filter(|anchor| is_missing(anchor)).collect();
    for some in missing.chunks_mut(MAPS_AT_ONCE) {
        let mut open = JoinSet::new();
        for (number, anchor) in some.iter().enumerate() {
            let (client, maps, id) = (client.clone(), maps.clone(), anchor.id.clone());
            let request = v1::GetFeatureMapRequest { id, read: Some(consistency.to_wire()) };
            open.spawn(async move {
                let map = match client.get_feature_map(request).await {
                    Ok(reply) => reply.feature_map,
                    Err(error) if is_gone(error.reason()) => None,
                    Err(error) => return Err(error.into()),
                };
                anyhow::Ok((number, map.map(|map| maps.write(map)).transpose()?))
            });
        }
        while let Some(fetched) = open.join_next().await {
            let (number, map) = fetched??;
            some[number].feature_map = map;
        }
    }
    Ok(())
}

fn is_gone(reason: Option<Reason>) -> bool {
    matches!(reason, Some(Reason::FeatureMapNotFound | Reason::AnchorNotFound))
}

/// A file that anchors are written to.
struct AnchorFile<W: Write> {
    format: FileFormat,
    out: W,
    count: u64,
}

impl<W: Write> AnchorFile<W> {
    fn begin(format: FileFormat, mut out: W) -> anyhow::Result<Self> {
        match format {
            FileFormat::Csv => out.write_all(&csv_line(COLUMNS)?)?,
            FileFormat::Geojson => {
                out.write_all(b"{\"type\": \"FeatureCollection\", \"features\": [")?
            }
            FileFormat::Ndjson => {}
        }
        Ok(Self { format, out, count: 0 })
    }

    fn add(&mut self, record: AnchorRecord) -> anyhow::Result<()> {
        match self.format {
            FileFormat::Csv => self.out.write_all(&csv_line(csv_cells(&record)?)?)?,
            FileFormat::Ndjson => {
                serde_json::to_writer(&mut self.out, &record)?;
                self.out.write_all(b"\n")?;
            }
            FileFormat::Geojson => {
                self.out.write_all(if self.count == 0 { b"\n" } else { b",\n" })?;
                serde_json::to_writer(&mut self.out, &feature(&record)?)?;
            }
        }
        self.count += 1;
        Ok(())
    }

    /// Ends the file; returns how many anchors it holds.
    fn end(mut self) -> anyhow::Result<u64> {
        if self.format == FileFormat::Geojson {
            self.out.write_all(b"\n]}\n")?;
        }
        self.out.flush()?;
        Ok(self.count)
    }
}

fn csv_line<T: AsRef<[u8]>>(cells: impl IntoIterator<Item = T>) -> anyhow::Result<Vec<u8>> {
    let mut line = csv::Writer::from_writer(Vec::new());
    line.write_record(cells)?;
    line.into_inner().context("a CSV line cannot be written")
}

fn csv_cells(record: &AnchorRecord) -> anyhow::Result<Vec<String>> {
    let value = serde_json::to_value(record)?;
    let cell = |column: &str| match (column, &value[column]) {
        (_, Value::Null) => String::new(),
        (_, Value::String(text)) => text.clone(),
        // Text with `;` between, unless a tag would be read back as something else.
        ("tags", _) if record.tags.iter().all(|tag| is_plain(tag)) => record.tags.join(";"),
        (_, other) => other.to_string(),
    };
    Ok(COLUMNS.map(cell).to_vec())
}

/// Whether a tag may stand among others with `;` between them.
fn is_plain(tag: &str) -> bool {
    !tag.contains(';') && !tag.starts_with('[') && tag.trim() == tag
}

/// A GeoJSON feature. Properties of the anchor stand at the top, where map software looks; those
/// whose names mean something else, or whose value would count as absent, stand in `properties`.
fn feature(record: &AnchorRecord) -> anyhow::Result<Value> {
    let Value::Object(mut properties) = serde_json::to_value(record)? else {
        return Ok(Value::Null);
    };
    let geometry = match (record.longitude, record.latitude, record.height_m) {
        (Some(longitude), Some(latitude), height_m) => {
            json!({"type": "Point", "coordinates": [longitude, latitude, height_m.unwrap_or(0.0)]})
        }
        _ => Value::Null,
    };
    for name in ["id", "latitude", "longitude", "height_m", "properties"] {
        properties.remove(name);
    }
    let mut reserved = Map::new();
    for (name, value) in &record.properties {
        let is_reserved = value.is_empty() || Mapping::default().field(name).is_some();
        let target = if is_reserved { &mut reserved } else { &mut properties };
        target.insert(name.clone(), Value::String(value.clone()));
    }
    if !reserved.is_empty() {
        properties.insert("properties".to_owned(), Value::Object(reserved));
    }
    Ok(json!({
        "type": "Feature", "id": record.id, "geometry": geometry, "properties": properties,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transfer::rows;

    fn anchors() -> Vec<v1::Anchor> {
        let read = |fields: Value| {
            let object = fields.as_object().unwrap();
            let fields = object.iter().map(|(name, value)| (name.as_str(), value.clone()));
            Mapping::default().anchor(fields).unwrap()
        };
        vec![
            read(json!({
                "lat": -47.123456789012, "lon": 179.5, "height_m": -3.25,
                "orientation": [0.0, 0.6, 0.0, 0.8], "vertical_accuracy_m": 0.5, "quality": 0.25,
                "tags": ["a", "b;c"], "creator": "x, \"y\"", "expire_time": "2030-01-01T00:00:00Z",
                "properties": {"tags": "not tags", "name": "two\nlines", "empty?": ""},
            })),
            read(json!({"space": 3, "x_m": 1.5, "y_m": 2.0, "z_m": -1.0, "tags": "a;b"})),
            read(json!({"lat": 1, "lon": 2, "tags": ["[2024]"], "creator": " x "})),
            read(json!({"lat": 1, "lon": 2, "tags": [" a", "b"], "creator": " "})),
            read(json!({"lat": 1, "lon": 2, "tags": [" "]})),
        ]
    }

    #[test]
    fn an_anchor_has_changed_since_its_update_time_and_any_earlier_one() {
        let update_time = time("2027-01-09T10:00:03.5Z").ok();
        let anchor = v1::Anchor { update_time, ..v1::Anchor::default() };
        let has_changed = |since| has_changed_since(&anchor, time(since).unwrap());
        assert!(has_changed("2027-01-09T10:00:03Z") && has_changed("2027-01-09T11:00:03.5+01:00"));
        assert!(!has_changed("2027-01-09T10:00:03.501Z"));
        assert!(time("yesterday").is_err() && time("2027-02-30T00:00:00Z").is_err());
    }

    #[test]
    fn every_format_is_read_back_as_it_was_written() {
        for format in [FileFormat::Csv, FileFormat::Geojson, FileFormat::Ndjson] {
            let mut bytes = Vec::new();
            let mut file = AnchorFile::begin(format, &mut bytes).unwrap();
            for anchor in anchors() {
                file.add(AnchorRecord::from(anchor)).unwrap();
            }
            assert_eq!(file.end().unwrap(), 5);
            let mapping = Mapping::default();
            let read = rows::read(format, bytes.as_slice(), &mapping).unwrap();
            let read: Vec<_> = read.map(|row| row.unwrap().anchor.unwrap()).collect();
            assert_eq!(read, anchors(), "{}", String::from_utf8_lossy(&bytes));
        }
    }
}
