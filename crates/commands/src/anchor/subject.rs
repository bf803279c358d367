//! `anchorhold subject block|unblock|erase|forget-erasure|list`.

use std::time::Duration;

use anchorhold_client::{Client, ClientError, Reason, v1};
use anchorhold_proto::convert::duration_to_wire;
use anchorhold_proto::limits::PAGE_SIZE_MAX;
use anyhow::Context as _;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use serde::Serialize;

use super::remove::{BATCH_DEADLINE, Filtered};
use super::selection::tally;
use crate::context::confirm::confirm;
use crate::context::output::{self, Format, counted, tell};
use crate::context::progress::Progress;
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
    /// Block a subject for 24 hours, delete all anchors that have it as their creator, and keep them out of
    /// restores
    Erase(EraseArgs),
    /// Withdraw the record of a subject's last erasure, so that restores bring back what that one deleted
    ForgetErasure(Subject),
    /// List the subjects that are blocked or were erased. The cluster keeps only hashes of their names
    #[command(visible_alias = "ls")]
    List {
        /// Only this subject
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        name: Option<String>,
    },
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
    /// Whether restores leave the anchors out.
    recorded: bool,
}

#[derive(Serialize)]
struct Listed {
    hash: String,
    blocked_until: Option<String>,
    erase_time: Option<String>,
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
        SubjectCommand::List { name } => return list(&context, name.unwrap_or_default()).await,
        SubjectCommand::ForgetErasure(Subject { name: subject }) => {
            context
                .client()
                .await?
                .forget_erasure(v1::ForgetErasureRequest { subject, ..Default::default() })
                .await?;
            tell(
                "restores bring back what the last erasure deleted; `subject unblock` lifts the block",
            );
            return output::print_data(context.output, &serde_json::json!({"recorded": false}));
        }
    };
    let client = context.client().await?;
    let blocked = Blocked { blocked_until: block(&client, subject, duration).await? };
    output::print_data(context.output, &blocked)?;
    if blocked.blocked_until.is_some() { check_confirmed(&client).await } else { Ok(()) }
}

async fn check_confirmed(client: &Client) -> anyhow::Result<()> {
    let confirmed = client.confirm_access(v1::ConfirmAccessRequest {}).await;
    Ok(output::check_confirmed(confirmed, "this command")?)
}

/// Returns when the block ends, if there is one.
async fn block(
    client: &Client,
    Subject { name: subject }: Subject,
    duration: Duration,
) -> anyhow::Result<Option<String>> {
    let duration = Some(duration_to_wire(duration));
    let request = v1::BlockSubjectRequest {
        subject,
        duration,
        allow_unconfirmed: true,
        ..Default::default()
    };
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
    let (matched, first_anchors) = tally(&client, request).await?;
    let mut erased = Erased { removed: Filtered::default(), blocked_until: None, recorded: false };
    (erased.removed.dry_run, erased.removed.matched) = (args.dry_run, matched);
    if args.dry_run {
        if context.output == Format::Table && matched != 0 {
            super::show(context, &first_anchors, false)?;
        }
        let anchors = counted(matched, "anchor");
        tell(&format!("{anchors} would be removed, and any expired ones; nothing was changed"));
        erased.removed.first_anchors = first_anchors;
        return output::print_data(context.output, &erased);
    }
    if !args.yes {
        let action = format!("block the subject and remove {}", counted(matched, "anchor"));
        confirm(&action, "yes").await?;
    }
    let client = client.with_deadline(BATCH_DEADLINE);
    let mut problem = "not all anchors are removed; run it again to continue";
    let outcome = match erase_and_record(&client, &args.subject.name, &mut erased).await {
        Err(error) if error.reason() == Some(Reason::ErasureNotCopied) => {
            (erased.recorded, problem) = (true, "the erasure may not outlast a failover");
            Err(error.into())
        }
        Err(error) if erased.blocked_until.is_none() && !is_partial(&error) => {
            return Err(error.into());
        }
        outcome => outcome.map_err(anyhow::Error::from),
    };
    tell(&format!("removed {}", counted(erased.removed.anchors_removed, "anchor")));
    output::print_data(context.output, &erased)?;
    outcome.context(problem)?;
    check_confirmed(&client).await
}

async fn erase_and_record(
    client: &Client,
    subject: &str,
    erased: &mut Erased,
) -> Result<(), ClientError> {
    let mut progress = Progress::new("anchors", erased.removed.matched);
    loop {
        let request = v1::EraseSubjectRequest {
            subject: subject.to_owned(),
            allow_unconfirmed: true,
            ..Default::default()
        };
        let response = client.erase_subject(request).await?;
        erased.blocked_until = response.block_expire_time.map(|time| time.to_string());
        erased.recorded = true;
        erased.removed.anchors_removed += u64::from(response.anchors_removed);
        progress.add(response.anchors_removed.into());
        if response.complete {
            let until = erased.blocked_until.as_deref().unwrap_or_default();
            progress.tell(&format!("blocked until {until}"));
            return Ok(());
        }
    }
}

/// Whether a call that failed may have deleted some anchors.
fn is_partial(error: &ClientError) -> bool {
    error.reason().is_none_or(|reason| reason.is_transient() || reason == Reason::CommitUnknown)
}

async fn list(context: &Context, subject: String) -> anyhow::Result<()> {
    let (client, mut listed) = (context.client().await?, Vec::new());
    let mut request = v1::ListSubjectsRequest { subject, page_token: String::new() };
    loop {
        let page = client.list_subjects(request.clone()).await?;
        listed.extend(page.subjects.into_iter().map(|record| Listed {
            hash: record.hash,
            blocked_until: record.block_expire_time.map(|time| time.to_string()),
            erase_time: record.erase_time.map(|time| time.to_string()),
        }));
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() {
            break;
        }
    }
    let time = |time: &Option<String>| time.clone().unwrap_or_default();
    let row = |it: &Listed| [it.hash.clone(), time(&it.blocked_until), time(&it.erase_time)];
    output::print(context.output, &listed, || {
        output::table(["HASH", "BLOCKED UNTIL", "ERASED"], listed.iter().map(row))
    })
}
