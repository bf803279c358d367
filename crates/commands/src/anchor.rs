//! `anchorhold anchor create|update|put|get|list|count|rm|map`.

mod count;
mod feature_map;
pub(crate) mod localize;
pub mod locate;
mod map_build;
mod map_floor;
mod map_parts;
pub mod query;
pub(crate) mod record;
mod remove;
pub(crate) mod selection;
pub(crate) mod subject;
mod watch;
mod write;

use anchorhold_client::v1;
use anyhow::Context as _;
use clap::{Args, Subcommand};

use self::count::CountArgs;
use self::feature_map::MapCommand;
use self::query::ReadLevel;
use self::record::AnchorRecord;
use self::remove::RemoveArgs;
use self::selection::Selection;
use self::write::{CreateArgs, PutArgs, UpdateArgs};
use crate::context::output::{self, PagedList, counted, tell};
use crate::context::{ClientArgs, Context};

/// `anchorhold anchor`.
#[derive(Args, Debug)]
pub struct AnchorArgs {
    #[command(flatten)]
    client: ClientArgs,
    #[command(subcommand)]
    command: AnchorCommand,
}

#[derive(Subcommand, Debug)]
enum AnchorCommand {
    /// Create an anchor
    Create(Box<CreateArgs>),
    /// Update the given fields of an anchor
    ///
    /// The given tags replace all existing tags. Properties are set or removed individually.
    Update(Box<UpdateArgs>),
    /// Create an anchor, update one with --id, or do either with --upsert
    Put(Box<PutArgs>),
    /// Show anchors by id
    Get {
        /// Anchor ids, or alias:TEXT
        #[arg(required = true, value_name = "ID")]
        ids: Vec<String>,
        /// Read consistency: linearizable, bounded:SECONDS or local
        #[arg(long, default_value = "linearizable", value_parser = ReadLevel::parse)]
        consistency: ReadLevel,
    },
    /// List anchors in id order, which keeps nearby anchors together
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Count all anchors, or those that match a filter
    Count(CountArgs),
    /// Delete anchors by id, or all that match a filter
    ///
    /// With a filter, counts the matches and asks for confirmation. After an interruption, run it
    /// again.
    #[command(visible_alias = "delete")]
    Rm(RemoveArgs),
    /// Build, upload, download or delete an anchor's feature map, which is used for localization
    #[command(subcommand)]
    Map(MapCommand),
    /// Print the changes of anchors as they happen, until Ctrl-C
    ///
    /// With `-o json` each event is one line. A line of type `progress` with the token for --resume
    /// follows each group of events, and 5 s without events. Exit code 5 means that changes were
    /// missed.
    Watch(watch::WatchArgs),
}

#[derive(Args, Debug)]
struct ListArgs {
    #[command(flatten)]
    selection: Selection,
    /// Order by create_time or update_time instead; 'create_time desc' lists the newest first
    #[arg(long, value_name = "ORDER")]
    order_by: Option<String>,
    /// Maximum number of anchors to list [default: all]
    #[arg(long)]
    limit: Option<usize>,
    /// Read consistency: linearizable, bounded:SECONDS or local
    #[arg(long, default_value = "linearizable", value_parser = ReadLevel::parse)]
    consistency: ReadLevel,
}

/// Runs `anchorhold anchor`.
///
/// # Errors
/// As the cluster says.
pub(crate) async fn run(args: AnchorArgs) -> anyhow::Result<()> {
    let context = Context::resolve(&args.client)?;
    let show_one = |anchor: v1::Anchor| show(&context, &[anchor.into()], true);
    match args.command {
        AnchorCommand::Create(args) => show_one(write::create(&context, *args).await?),
        AnchorCommand::Update(args) => show_one(write::update(&context, *args).await?),
        AnchorCommand::Put(args) => show_one(write::put(&context, *args).await?),
        AnchorCommand::Get { ids, consistency } => get(&context, ids, consistency).await,
        AnchorCommand::List(list_args) => list(&context, list_args).await,
        AnchorCommand::Count(args) => count::run(&context, args).await,
        AnchorCommand::Rm(args) => remove::run(&context, args).await,
        AnchorCommand::Map(map_command) => match feature_map::run(&context, map_command).await? {
            Some(anchor) => show_one(anchor),
            None => Ok(()),
        },
        AnchorCommand::Watch(args) => watch::run(&context, args).await,
    }
}

async fn get(context: &Context, ids: Vec<String>, level: ReadLevel) -> anyhow::Result<()> {
    let client = context.client().await?;
    if let [id] = ids.as_slice() {
        let request = v1::GetAnchorRequest { read: Some(level.to_wire()), ..id.as_str().into() };
        let reply = client.get_anchor(request).await;
        let anchor = reply.with_context(|| format!("cannot show {id}"))?.anchor.unwrap_or_default();
        return map_parts::show(context, &client, anchor.into(), level).await;
    }
    let request = v1::BatchGetAnchorsRequest { ids, read: Some(level.to_wire()) };
    let (mut found, mut missing) = (Vec::new(), None);
    for result in client.batch_get_anchors(request).await?.results {
        match result.result {
            Some(v1::batch_get_anchors_result::Result::Anchor(anchor)) => found.push(anchor.into()),
            Some(v1::batch_get_anchors_result::Result::Error(error)) => {
                tell(&format!("{}: {}", result.id, error.message));
                missing = missing.or(Some(anchorhold_client::ClientError::from(&error)));
            }
            None => {}
        }
    }
    show(context, &found, false)?;
    missing.map_or(Ok(()), |error| Err(error.into()))
}

async fn list(context: &Context, args: ListArgs) -> anyhow::Result<()> {
    let mut request = args.selection.request(args.consistency)?;
    request.order_by = args.order_by.unwrap_or_default();
    let client = context.client().await?;
    let (mut left, mut printed) =
        (args.limit.unwrap_or(usize::MAX), PagedList::new(context.output));
    loop {
        request.page_size = u32::try_from(left.clamp(1, 1_000)).unwrap_or(1_000);
        let page = client.list_anchors(request.clone()).await?;
        let records = Vec::from_iter(page.anchors.into_iter().take(left).map(AnchorRecord::from));
        left -= records.len();
        if !printed.add(&records, || table(&records))? {
            return Ok(());
        }
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() || left == 0 {
            break;
        }
    }
    printed.finish()?;
    if !request.page_token.is_empty() {
        tell("there are more; raise --limit, or leave it out");
    }
    Ok(())
}

/// Prints anchors: one as an object and as lines, several as a list and as a table.
fn show(context: &Context, records: &[AnchorRecord], is_single: bool) -> anyhow::Result<()> {
    match records {
        [record] if is_single => output::print(context.output, record, || lines(record, None)),
        records => output::print(context.output, &records, || table(records)),
    }
}

fn table(records: &[AnchorRecord]) -> String {
    let row = |record: &AnchorRecord| {
        [record.id.clone(), record.position(), record.tags.join(";"), record.title()]
    };
    output::table(["ID", "POSITION", "TAGS", "PROPERTIES"], records.iter().map(row))
}

/// One anchor for people.
fn lines(record: &AnchorRecord, map_parts: Option<String>) -> String {
    let mut facts = vec![("id", record.id.clone())];
    if !record.alias.is_empty() {
        facts.push(("alias", record.alias.clone()));
    }
    facts.push(("position", record.position()));
    let orientation = record.orientation.map(|q| format!("{q:?}"));
    facts.extend(orientation.map(|text| ("orientation", text)));
    if !record.tags.is_empty() {
        facts.push(("tags", record.tags.join(", ")));
    }
    if !record.creator.is_empty() {
        facts.push(("creator", record.creator.clone()));
    }
    if !record.audience.is_empty() {
        facts.push(("audience", record.audience.join(", ")));
    }
    facts.extend(record.links.iter().map(|link| {
        (
            "link",
            format!("{:.3}, {:.3}, {:.3} m from {}", link.x_m, link.y_m, link.z_m, link.anchor_id),
        )
    }));
    let accuracy =
        |name, value: Option<f64>| value.map(|value| (name, format!("{value} m (95 %)")));
    facts.extend(accuracy("horizontal", record.horizontal_accuracy_m));
    facts.extend(accuracy("vertical", record.vertical_accuracy_m));
    facts.extend(record.create_time.clone().map(|time| ("created", time)));
    facts.extend(record.update_time.clone().map(|time| ("updated", time)));
    facts.extend(record.expire_time.clone().map(|time| ("expires", time)));
    facts.extend(record.feature_map.as_ref().map(|map| {
        ("feature map", format!("{}, {}", map.format, counted(map.size_bytes.into(), "byte")))
    }));
    facts.extend(map_parts.map(|parts| ("map parts", parts)));
    let hosted = record.feature_map.as_ref().and_then(|map| map.landmarks.zip(map.view_arc_deg));
    facts.extend(
        hosted.map(|(count, arc)| ("hosted", format!("{count} landmarks, from an arc of {arc}°"))),
    );
    facts.push(("etag", record.etag.clone()));
    for (name, value) in &record.properties {
        facts.push((name.as_str(), value.clone()));
    }
    output::facts(&facts)
}
