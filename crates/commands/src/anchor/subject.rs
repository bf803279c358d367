//! `anchorhold subject block|unblock|erase`.

use std::time::Duration;

use anchorhold_client::{Client, v1};
use anchorhold_proto::convert::duration_to_wire;
use anchorhold_proto::limits::PAGE_SIZE_MAX;
use anyhow::Context as _;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use serde::Serialize;

use super::remove::{BATCH_DEADLINE, Filtered, by_filter};
use super::selection::tally;
use crate::context::confirm::confirm;
use crate::context::output::{self, Format, counted, tell};
use crate::context::{ClientArgs, Context, seconds};

/// `anchorhold subject`.
#[derive(Args, Debug)]
pub struct SubjectArgs {
    #[command(flatten)]
    client: ClientArgs,
    #[command(subcommand)]
    command: SubjectCommand,
}

#[derive(Subcommand, Debug)]
enum SubjectCommand {
    /// Refuse a subject's tokens, and end its watches. Needs an owner's key
    Block {
        #[command(flatten)]
        subject: Subject,
        /// How long, up to 365d; it replaces an earlier block
        #[arg(long = "for", value_name = "DURATION", default_value = "24h", value_parser = seconds)]
        duration: Duration,
    },
    /// Lift a subject's block
    Unblock(Subject),
    /// Block a subject for 24 hours, and delete all anchors that have it as their creator
    Erase(EraseArgs),
}

#[derive(Args, Debug)]
struct Subject {
    /// The subject of the user's tokens
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: String,
}

#[derive(Args, Debug)]
struct EraseArgs {
    #[command(flatten)]
    subject: Subject,
    /// Count the anchors and show the first ten, without blocking or deleting
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

#[derive(Serialize)]
struct Blocked {
    blocked_until: Option<String>,
}

#[derive(Serialize)]
struct Erased {
    #[serde(flatten)]
    removed: Filtered,
    blocked_until: Option<String>,
}

/// Runs `anchorhold subject`.
///
/// # Errors
/// As the cluster says.
pub(crate) async fn run(args: SubjectArgs) -> anyhow::Result<()> {
    let context = Context::resolve(&args.client)?;
    let (subject, duration) = match args.command {
        SubjectCommand::Block { subject, duration } => (subject, duration),
        SubjectCommand::Unblock(subject) => (subject, Duration::ZERO),
        SubjectCommand::Erase(args) => return erase(&context, args).await,
    };
    let blocked_until = block(&context.client().await?, subject, Some(duration)).await?;
    output::print_data(context.output, &Blocked { blocked_until })
}

/// Returns when the block ends, if there is one.
async fn block(
    client: &Client,
    Subject { name: subject }: Subject,
    duration: Option<Duration>,
) -> anyhow::Result<Option<String>> {
    let duration = duration.map(duration_to_wire);
    let request = v1::BlockSubjectRequest { subject, duration, ..Default::default() };
    let until = client.block_subject(request).await?.expire_time.map(|time| time.to_string());
    tell(
        &until.as_ref().map_or("not blocked".to_owned(), |until| format!("blocked until {until}")),
    );
    Ok(until)
}

async fn erase(context: &Context, args: EraseArgs) -> anyhow::Result<()> {
    let filter = Some(v1::Filter { creator: args.subject.name.clone(), ..Default::default() });
    let request = v1::ListAnchorsRequest { filter, page_size: PAGE_SIZE_MAX, ..Default::default() };
    let client = context.client().await?;
    let (matched, first_anchors) = tally(&client, request.clone()).await?;
    let mut removed = Filtered::default();
    (removed.dry_run, removed.matched) = (args.dry_run, matched);
    if args.dry_run {
        if context.output == Format::Table && matched != 0 {
            super::show(context, &first_anchors, false)?;
        }
        tell(&format!("{} would be removed; nothing was changed", counted(matched, "anchor")));
        removed.first_anchors = first_anchors;
        return output::print_data(context.output, &Erased { removed, blocked_until: None });
    }
    if !args.yes {
        let action = format!("block the subject and remove {}", counted(matched, "anchor"));
        confirm(&action, "yes").await?;
    }
    let blocked_until = block(&client, args.subject, None).await?;
    let client = client.with_deadline(BATCH_DEADLINE);
    // Until a pass finds nothing: an anchor that changes during one stays, and writes may have been in flight.
    let passes = async {
        while tally(&client, request.clone()).await?.0 != 0 {
            by_filter(&client, request.clone(), &mut removed).await?;
        }
        anyhow::Ok(())
    };
    let outcome = passes.await;
    tell(&format!("removed {}", counted(removed.anchors_removed, "anchor")));
    output::print_data(context.output, &Erased { removed, blocked_until })?;
    outcome.context("not all anchors are removed; run it again to continue")
}
