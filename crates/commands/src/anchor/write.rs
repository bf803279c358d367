//! `anchorhold anchor create|update|put`: from flags to one write.

use anchorhold_client::v1::pose::Frame;
use anchorhold_client::{Client, v1};
use anchorhold_model::audience::GROUP_PREFIX;
use anchorhold_proto::convert::{audience_from_wire, group_name_mistake};
use anchorhold_proto::limits::TIME_MS_MAX;
use anyhow::Context as _;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use prost_types::{FieldMask, Timestamp};
use serde_json::Value;

use super::query::pair;
use super::record::Mapping;
use crate::context::Context;
use crate::context::duration::Moment;
use crate::context::exit::{Exit, Failure};
use crate::context::output::tell;

#[derive(Args, Debug)]
pub(super) struct CreateArgs {
    #[command(flatten)]
    fields: FieldArgs,
    /// Who created the anchor. Cannot be changed
    #[arg(long)]
    creator: Option<String>,
    /// Your own id for the anchor, unique in the account; alias:TEXT then stands for its id. Cannot
    /// be changed
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    alias: Option<String>,
}

#[derive(Args, Debug)]
pub(super) struct UpdateArgs {
    /// The anchor's id, or alias:TEXT
    id: String,
    /// Write only if the anchor still has this etag
    #[arg(long)]
    etag: Option<String>,
    #[command(flatten)]
    fields: FieldArgs,
    /// Remove this property; may be given several times
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    remove_property: Vec<String>,
    /// Remove all tags
    #[arg(long, conflicts_with = "tag")]
    clear_tags: bool,
    /// Remove the audience, so that every token sees the anchor
    #[arg(long, conflicts_with = "audience")]
    clear_audience: bool,
    /// Remove the expiry time
    #[arg(long, conflicts_with = "expire_time")]
    clear_expire_time: bool,
}

#[derive(Args, Debug)]
pub(super) struct PutArgs {
    /// Update the given fields of this anchor instead of creating one. Tags replace the existing
    /// tags; properties are added to the existing properties
    #[arg(long, conflicts_with_all = ["creator", "alias"])]
    id: Option<String>,
    /// With --id: update only if the anchor still has this etag
    #[arg(long, requires = "id")]
    etag: Option<String>,
    /// If an anchor has the --alias already, update its given fields as with --id
    #[arg(long, requires = "alias", conflicts_with = "id")]
    upsert: bool,
    #[command(flatten)]
    create: CreateArgs,
}

/// What can be given to a new anchor and changed later.
#[derive(Args, Debug)]
struct FieldArgs {
    /// Latitude in degrees
    #[arg(long, allow_negative_numbers = true, requires = "lon", conflicts_with = "space")]
    lat: Option<f64>,
    /// Longitude in degrees
    #[arg(long, allow_negative_numbers = true, requires = "lat")]
    lon: Option<f64>,
    /// Height above the WGS84 ellipsoid in meters
    #[arg(long, allow_negative_numbers = true, conflicts_with = "space")]
    height: Option<f64>,
    /// Number of a local space, instead of a position on Earth
    #[arg(long, requires = "x")]
    space: Option<u32>,
    /// x in the space, in meters
    #[arg(long, allow_negative_numbers = true, requires_all = ["space", "y", "z"])]
    x: Option<f64>,
    /// y in the space, in meters
    #[arg(long, allow_negative_numbers = true, requires = "x")]
    y: Option<f64>,
    /// z in the space, in meters
    #[arg(long, allow_negative_numbers = true, requires = "x")]
    z: Option<f64>,
    /// Unit quaternion from the anchor's frame to east-north-up, such as `[0,0,0,1]`
    #[arg(long, value_name = "[X,Y,Z,W]")]
    orientation: Option<String>,
    /// Horizontal accuracy at 95 % in meters
    #[arg(long, value_name = "METERS")]
    horizontal_accuracy: Option<f64>,
    /// Vertical accuracy at 95 % in meters
    #[arg(long, value_name = "METERS")]
    vertical_accuracy: Option<f64>,
    /// A tag; may be given several times
    #[arg(long)]
    tag: Vec<String>,
    /// Hide the anchor from all tokens but its creator's and these: `creator`, or `group:NAME`; may be
    /// given several times
    #[arg(long, value_name = "ENTRY", value_parser = audience_entry)]
    audience: Vec<String>,
    /// A property; may be given several times
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair)]
    property: Vec<(String, String)>,
    /// When the anchor stops being visible: a time such as 2027-01-31T12:00:00Z, or a duration from now
    /// such as 7d
    #[arg(long, value_name = "TIME", value_parser = expiry)]
    expire_time: Option<Expiry>,
    /// The anchor's quality as a reference, from 0 to 1
    #[arg(long)]
    quality: Option<f64>,
    /// Idempotency key (a UUID): repeating the command with it takes effect only once. Use a new
    /// one for every other write. If others also write the anchor, an update needs the --etag that
    /// was read, too
    #[arg(long, value_name = "UUID")]
    request_id: Option<String>,
}

/// `None` is an empty value, as a script gives it for a variable that is not set.
type Expiry = Option<Moment>;

fn expiry(text: &str) -> Result<Expiry, String> {
    Some(text.trim()).filter(|text| !text.is_empty()).map(Moment::parse).transpose()
}

fn audience_entry(text: &str) -> Result<String, &'static str> {
    if let Some(mistake) = text.strip_prefix(GROUP_PREFIX).and_then(group_name_mistake) {
        return Err(mistake);
    }
    let checked = audience_from_wire(&[text.to_owned()]);
    checked.map(|_| text.to_owned()).map_err(|_| "use creator, or group:NAME with 1 to 64 bytes")
}

/// Creates an anchor.
///
/// # Errors
/// If the flags describe no anchor, or as the cluster says.
pub(super) async fn create(context: &Context, args: CreateArgs) -> anyhow::Result<v1::Anchor> {
    let (anchor, alias) =
        (args.fields.anchor(args.creator, false)?, args.alias.unwrap_or_default());
    let mut request = v1::CreateAnchorRequest::from(v1::Anchor { alias, ..anchor });
    request.request_id = args.fields.request_id.unwrap_or_default();
    Ok(context.client().await?.create_anchor(request).await?.anchor.unwrap_or_default())
}

/// Changes what the flags name.
///
/// # Errors
/// If they name nothing or contradict each other, or as the cluster says.
pub(super) async fn update(context: &Context, args: UpdateArgs) -> anyhow::Result<v1::Anchor> {
    let given = args.fields.anchor(None, true)?;
    let paths = args.paths(&given)?;
    let client = context.client().await?;
    // A pose and an accuracy are replaced whole, so what is not given of them must be read first.
    let has_parts = paths.iter().any(|path| path == "pose" || path == "accuracy");
    let current = if has_parts { read(&client, &args.id).await? } else { v1::Anchor::default() };
    let anchor = v1::Anchor { id: args.id, ..args.fields.completed(given, &current, args.etag)? };
    args.fields.send(&client, anchor, Some(FieldMask { paths })).await
}

/// Creates an anchor, or changes one by reading it and writing it back.
///
/// # Errors
/// If the flags describe no anchor, or as the cluster says.
pub(super) async fn put(context: &Context, args: PutArgs) -> anyhow::Result<v1::Anchor> {
    if args.upsert {
        return upsert(context, args.create).await;
    }
    let Some(id) = args.id else { return create(context, args.create).await };
    let fields = args.create.fields;
    let mut given = fields.anchor(None, true)?;
    let client = context.client().await?;
    let current = read(&client, &id).await?;
    if !given.properties.is_empty() {
        given.properties = current.properties.clone().into_iter().chain(given.properties).collect();
    }
    let anchor = v1::Anchor { id, ..fields.completed(given, &current, args.etag)? };
    // No mask: everything that is set changes.
    fields.send(&client, anchor, None).await
}

async fn upsert(context: &Context, args: CreateArgs) -> anyhow::Result<v1::Anchor> {
    let (fields, alias) = (args.fields, args.alias.unwrap_or_default());
    let anchor = v1::Anchor { alias, ..fields.anchor(args.creator, false)? };
    let request = v1::UpdateAnchorRequest {
        update_mask: Some(FieldMask { paths: fields.upsert_paths(&anchor) }),
        request_id: fields.request_id.unwrap_or_default(),
        ..v1::UpdateAnchorRequest::upsert(anchor)
    };
    let reply = context.client().await?.update_anchor(request).await?;
    tell(if reply.created() { "Created the anchor." } else { "Updated the anchor." });
    reply.anchor.context("an earlier try has written the anchor, and it is gone since")
}

async fn read(client: &Client, id: &str) -> anyhow::Result<v1::Anchor> {
    let reply = client.get_anchor(id).await.with_context(|| format!("cannot change {id}"))?;
    Ok(reply.anchor.unwrap_or_default())
}

fn usage(problem: impl Into<String>) -> Failure {
    Failure::new(Exit::Usage, problem, "add --help to see the flags")
}

impl UpdateArgs {
    /// The update mask.
    fn paths(&self, given: &v1::Anchor) -> Result<Vec<String>, Failure> {
        let is_set = |name: &&String| given.properties.contains_key(*name);
        if let Some(name) = self.remove_property.iter().find(is_set) {
            return Err(usage(format!("property {name:?} is both set and removed")));
        }
        let parts = [
            ("pose", self.fields.changes_pose()),
            ("accuracy", given.accuracy.is_some()),
            ("tags", !given.tags.is_empty() || self.clear_tags),
            ("expire_time", given.expire_time.is_some() || self.clear_expire_time),
            ("quality", given.quality.is_some()),
            ("audience", !given.audience.is_empty() || self.clear_audience),
        ];
        let parts = parts.into_iter().filter(|(_, is_given)| *is_given);
        let properties = given.properties.keys().chain(&self.remove_property);
        let mut paths: Vec<String> = parts.map(|(path, _)| path.to_owned()).collect();
        paths.extend(properties.map(|name| property_path(name)));
        paths.sort();
        paths.dedup();
        if paths.is_empty() {
            return Err(usage("nothing to change is given"));
        }
        Ok(paths)
    }
}

/// The mask path of one property.
///
/// Source: AIP-161, "Map fields".
fn property_path(name: &str) -> String {
    let is_identifier = !name.starts_with(|first: char| first.is_ascii_digit())
        && name.chars().all(|it| it.is_ascii_alphanumeric() || it == '_');
    if is_identifier {
        return format!("properties.{name}");
    }
    format!("properties.`{}`", name.replace('`', "``"))
}

impl FieldArgs {
    fn is_placed(&self) -> bool {
        self.lat.is_some() || self.space.is_some()
    }

    fn changes_pose(&self) -> bool {
        self.is_placed() || self.height.is_some() || self.orientation.is_some()
    }

    /// The update mask of an upsert, which names exactly the given values.
    fn upsert_paths(&self, given: &v1::Anchor) -> Vec<String> {
        let (is_geo, is_turned) = (self.lat.is_some(), self.orientation.is_some());
        let fields = [
            ("pose.geo.latitude_deg", is_geo),
            ("pose.geo.longitude_deg", is_geo),
            ("pose.geo.height_m", self.height.is_some()),
            ("pose.geo.orientation", is_geo && is_turned),
            ("pose.local.space", !is_geo),
            ("pose.local.x_m", !is_geo),
            ("pose.local.y_m", !is_geo),
            ("pose.local.z_m", !is_geo),
            ("pose.local.orientation", !is_geo && is_turned),
            ("accuracy.horizontal_m", self.horizontal_accuracy.is_some()),
            ("accuracy.vertical_m", self.vertical_accuracy.is_some()),
            ("tags", !given.tags.is_empty()),
            ("expire_time", given.expire_time.is_some()),
            ("quality", given.quality.is_some()),
            ("audience", !given.audience.is_empty()),
            ("creator", !given.creator.is_empty()),
        ];
        let fields = fields.into_iter().filter(|(_, is_given)| *is_given);
        let properties = given.properties.keys().map(|name| property_path(name));
        fields.map(|(path, _)| path.to_owned()).chain(properties).collect()
    }

    /// The anchor that the flags describe, checked as a row of a file is. A row needs a position, so
    /// a change without one stands at latitude and longitude 0 until it is [completed](Self::completed).
    fn anchor(&self, creator: Option<String>, is_change: bool) -> Result<v1::Anchor, Failure> {
        if !is_change && !self.is_placed() {
            let problem =
                "there is no position: give --lat and --lon, or --space, --x, --y and --z";
            return Err(usage(problem));
        }
        let number = |number: Option<f64>| number.map_or(Value::Null, Value::from);
        let origin = (!self.is_placed()).then_some(0.0);
        let numbers = [
            ("latitude", self.lat.or(origin)),
            ("longitude", self.lon.or(origin)),
            ("height_m", self.height),
            ("x_m", self.x),
            ("y_m", self.y),
            ("z_m", self.z),
            ("horizontal_accuracy_m", self.horizontal_accuracy),
            ("vertical_accuracy_m", self.vertical_accuracy),
            ("quality", self.quality),
        ];
        // JSON has no such numbers: they would count as not given.
        let is_odd = |(_, value): &&(&str, Option<f64>)| value.is_some_and(|it| !it.is_finite());
        if let Some((name, _)) = numbers.iter().find(is_odd) {
            return Err(usage(format!("{name} is not a finite number")));
        }
        let fields = numbers.into_iter().map(|(name, value)| (name, number(value))).chain([
            ("space", self.space.map_or(Value::Null, Value::from)),
            ("orientation", self.orientation.clone().map_or(Value::Null, Value::from)),
            ("creator", creator.map_or(Value::Null, Value::from)),
        ]);
        let mapping = Mapping {
            properties: self.property.iter().cloned().collect(),
            tags: self.tag.clone(),
            ..Mapping::default()
        };
        let anchor = mapping.anchor(fields).map_err(usage)?;
        Ok(v1::Anchor {
            expire_time: self.expire_time()?,
            audience: self.audience.clone(),
            ..anchor
        })
    }

    fn expire_time(&self) -> Result<Option<Timestamp>, Failure> {
        let Some(moment) = self.expire_time.flatten() else { return Ok(None) };
        if self.request_id.is_some() && matches!(moment, Moment::Relative(_)) {
            let problem = "a write with --request-id must be the same each time, and a duration \
                           from now is not";
            let next = "give --expire-time a time such as 2027-01-31T12:00:00Z";
            return Err(Failure::new(Exit::Usage, problem, next));
        }
        let time = moment.in_future();
        if (TIME_MS_MAX / 1_000).cast_signed() < time.seconds {
            return Err(usage("--expire-time is after the year 9999"));
        }
        Ok(Some(time))
    }

    /// A change with those parts of pose and accuracy that stay as they are, and with its etag.
    fn completed(
        &self,
        given: v1::Anchor,
        current: &v1::Anchor,
        etag: Option<String>,
    ) -> Result<v1::Anchor, Failure> {
        let frame = |anchor: &v1::Anchor| anchor.pose.and_then(|pose| pose.frame);
        let pose = match frame(&given).zip(frame(current)).filter(|_| self.changes_pose()) {
            Some((new, old)) => Some(v1::Pose { frame: Some(self.moved(new, old)?) }),
            None => None,
        };
        let accuracy = given.accuracy.map(|new| {
            let old = current.accuracy.unwrap_or_default();
            v1::Accuracy {
                horizontal_m: new.horizontal_m.or(old.horizontal_m),
                vertical_m: new.vertical_m.or(old.vertical_m),
            }
        });
        // What is kept was read just now: somebody else's change in between must not be undone. A
        // write with a request id is judged by its content, and has to be the same when sent again.
        let read = if self.request_id.is_none() { current.etag.clone() } else { String::new() };
        Ok(v1::Anchor { pose, accuracy, etag: etag.unwrap_or(read), ..given })
    }

    /// The old pose with the given parts of the new one.
    fn moved(&self, new: Frame, old: Frame) -> Result<Frame, Failure> {
        let turn = |frame| match frame {
            Frame::Geo(pose) => pose.orientation,
            Frame::Local(pose) => pose.orientation,
        };
        let orientation = turn(new).or(turn(old));
        Ok(match (if self.is_placed() { new } else { old }, old) {
            (Frame::Geo(pose), Frame::Geo(old)) => {
                let height_m = self.height.unwrap_or(old.height_m);
                Frame::Geo(v1::GeoPose { height_m, orientation, ..pose })
            }
            (Frame::Geo(pose), Frame::Local(_)) => Frame::Geo(v1::GeoPose { orientation, ..pose }),
            (Frame::Local(_), _) if self.height.is_some() => {
                return Err(usage(
                    "the anchor is in a local space: give --space, --x, --y and --z",
                ));
            }
            (Frame::Local(pose), _) => Frame::Local(v1::LocalPose { orientation, ..pose }),
        })
    }

    async fn send(
        &self,
        client: &Client,
        anchor: v1::Anchor,
        update_mask: Option<FieldMask>,
    ) -> anyhow::Result<v1::Anchor> {
        let failed = format!("cannot change {}", anchor.id);
        let mut request = v1::UpdateAnchorRequest { update_mask, ..Default::default() };
        request.anchor = Some(anchor);
        request.request_id = self.request_id.clone().unwrap_or_default();
        Ok(client.update_anchor(request).await.context(failed)?.anchor.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: UpdateArgs,
    }

    fn mask(flags: &[&str]) -> Result<String, String> {
        let Line { args } = Line::parse_from([&["update", "ID"], flags].concat());
        let paths = args.fields.anchor(None, true).and_then(|given| args.paths(&given));
        paths.map(|paths| paths.join(" ")).map_err(|failure| failure.to_string())
    }

    #[test]
    fn the_mask_names_what_is_given_and_nothing_else() {
        assert_eq!(mask(&["--quality=0.5", "--clear-tags"]).unwrap(), "quality tags");
        assert_eq!(mask(&["--height=3", "--expire-time=7d"]).unwrap(), "expire_time pose");
        assert_eq!(
            mask(&["--property=a_1=x", "--property=1st=", "--remove-property=a.`b"]).unwrap(),
            "properties.`1st` properties.`a.``b` properties.a_1"
        );
    }

    #[test]
    fn a_change_that_is_empty_or_contradicts_itself_is_refused() {
        for (flags, problem) in [
            (&[][..], "nothing to change"),
            (&["--property=a=1", "--remove-property=a"], "both set and removed"),
            (&["--height=NaN"], "not a finite number"),
            (&["--expire-time=7d", "--request-id=x"], "the same each time"),
            (&["--expire-time=9000y"], "after the year 9999"),
        ] {
            assert!(mask(flags).unwrap_err().contains(problem), "{flags:?}");
        }
    }
}
