//! `anchorhold backup`: create, follow, list, status, verify, restore and prune.
//!
//! Not here: the work itself and the stored format (the crate `backup`).

mod follow;
mod points;
mod report;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use anchorhold_backup::{
    Access, BackupError, CreateOptions, Event, Existing, Location, MissingMaps, Observer, Point,
    PointOptions, RestoreOptions, Selection,
};
use anchorhold_client::{AdminClient, admin_v1, v1};
use anchorhold_model::{AnchorId, KeyRange};
use anchorhold_proto::convert::{AnchorRef, FilterSpec, time_from_wire};
use clap::builder::BoolishValueParser;
use clap::{Args, Subcommand};

use crate::anchor::query::FilterArgs;
use crate::context::duration::Moment;
use crate::context::exit::{Exit, Failure};
use crate::context::output::{self, Format};
use crate::context::progress::Progress;
use crate::context::{ClientArgs, Context, key_range};

/// How long an endpoint may take to name its region.
const REGION_TIMEOUT: Duration = Duration::from_secs(3);

const LOCATION_HELP: &str = "\
LOCATION is a directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX. S3 is set up by \
AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_SESSION_TOKEN and AWS_REGION, and for other providers by \
AWS_ENDPOINT_URL and AWS_CA_BUNDLE. Google needs GOOGLE_APPLICATION_CREDENTIALS, and Azure \
AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY.";

/// Flags of `backup`.
#[derive(Args, Debug)]
#[command(after_help = LOCATION_HELP)]
pub struct BackupArgs {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Back up the accounts with their keys, anchors and feature maps, without downtime
    Create {
        #[command(flatten)]
        location: LocationArgs,
        /// Only this account
        #[arg(long, value_name = "NAME")]
        account: Option<String>,
        #[command(flatten)]
        pinned: PinnedArgs,
        /// Finish the last backup if it was interrupted, instead of beginning a new one
        #[arg(long)]
        resume: bool,
    },
    /// Back up continuously: the changes every few seconds, and everything once a day
    Follow(follow::FollowArgs),
    /// Show each account's oldest and newest restorable point; needs no cluster
    Status(points::StatusArgs),
    /// List the backups of a location, oldest first
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        location: LocationArgs,
    },
    /// Read every file of a backup and its increments, and list the damaged ones; needs no cluster
    Verify {
        #[command(flatten)]
        location: LocationArgs,
        /// The backup's name [default: the newest finished one]
        backup: Option<String>,
    },
    /// Verify a backup and restore it into the cluster; run it again to resume
    Restore(Box<RestoreArgs>),
    /// Remove old backups with their increments, and unused feature maps; needs no cluster
    Prune(points::PruneArgs),
}

#[derive(Args, Debug)]
struct LocationArgs {
    /// A directory, or s3://, gs:// or az://BUCKET/PREFIX with credentials in the environment
    location: String,
    /// Ask the instance metadata service for the bucket's credentials if no variable has any
    #[arg(long, env = "ANCHORHOLD_INSTANCE_CREDENTIALS", value_parser = BoolishValueParser::new())]
    instance_credentials: bool,
}

#[derive(Args, Debug)]
struct PinnedArgs {
    /// Succeed without the accounts that are pinned to another region than that of the endpoints, because
    /// they have a job of their own; `backup status --check` then passes too
    #[arg(long, env = "ANCHORHOLD_WITHOUT_PINNED", value_parser = BoolishValueParser::new())]
    without_pinned: bool,
}

#[derive(Args, Debug)]
struct RestoreArgs {
    #[command(flatten)]
    location: LocationArgs,
    /// The name of a full backup, to restore it without its increments [default: the newest point]
    backup: Option<String>,
    /// Restore the newest point that had ended by this time, such as 2027-01-31T12:00:00Z, or 10m for ten
    /// minutes ago
    #[arg(long, value_name = "TIME", value_parser = points::past_moment, conflicts_with = "backup")]
    at: Option<Moment>,
    /// Take the newest point even if a wrong clock has dated it in the future
    #[arg(long, conflicts_with_all = ["backup", "at"])]
    allow_future: bool,
    /// Take a point of the cluster whose id begins with this [default: this cluster if the location has
    /// points of it, and otherwise the location's only one]
    #[arg(long, value_name = "ID", conflicts_with = "backup")]
    cluster: Option<String>,
    /// Only this account
    #[arg(long, value_name = "NAME")]
    account: Option<String>,
    /// In existing accounts, restore only the missing anchors
    #[arg(long, conflicts_with = "overwrite")]
    missing_only: bool,
    /// In accounts that exist, also replace anchors that were changed since the backup
    #[arg(long)]
    overwrite: bool,
    /// Write only feature maps again: those that the cluster cannot read, or those of the anchors of --id
    #[arg(long)]
    #[arg(conflicts_with_all = ["missing_only", "overwrite", "range", "allow_missing_maps"])]
    maps_only: bool,
    /// Only the anchor with this id, or with alias:TEXT in the backup; may be given several times
    #[arg(long, value_name = "ID", value_parser = AnchorRef::from_wire)]
    id: Vec<AnchorRef>,
    /// Only anchors in this key range, as `cluster recover` prints it; may be given several times
    #[arg(long, value_name = "START..END", value_parser = key_range::parse, conflicts_with = "id")]
    range: Vec<KeyRange>,
    #[command(flatten)]
    filter: FilterArgs,
    /// Also restore the anchors that `subject erase` has deleted
    #[arg(long)]
    include_erased: bool,
    /// Also restore the anchors whose expiry has passed, without an expiry
    #[arg(long, conflicts_with = "maps_only")]
    clear_expire_time: bool,
    /// Restore anchors without their feature maps if those files are missing, damaged or archived, and list
    /// them
    #[arg(long)]
    allow_missing_maps: bool,
    /// Restore although a later backup is damaged; keys that it records as revoked may work again, and
    /// erased anchors may come back
    #[arg(long)]
    allow_missing_revocations: bool,
    /// Create accounts in this region [default: the one that they were in]
    #[arg(long, value_name = "NAME")]
    region: Option<String>,
    /// Count what would be done, and write nothing
    #[arg(long)]
    dry_run: bool,
}

/// Shows the events of long work.
#[derive(Default)]
struct Display(Mutex<Option<Progress>>);

/// Runs the command.
///
/// # Errors
/// If the location, the backup or the cluster fails.
pub(crate) async fn run(args: BackupArgs) -> anyhow::Result<()> {
    let format = args.client.output;
    // A backup holds every anchor and the hashes of all keys, whoever may read its directory.
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    match args.command {
        Command::Create { location, account, pinned: PinnedArgs { without_pinned }, resume } => {
            let context = Context::resolve(&args.client)?;
            let admin = context.admin()?;
            let location = location.open(true).await?;
            let endpoints_region = endpoints_region(&context, &admin).await?;
            let options = CreateOptions { account, endpoints_region, without_pinned, resume };
            let display = Display::default();
            let show = |event| display.show(event);
            let created = anchorhold_backup::create(&admin, &location, &options, &show).await;
            let next = "`backup create --resume` keeps the shards that were finished";
            report::created(format, &display.finish(created, next)?)
        }
        Command::Follow(follow) => follow.run(&Context::resolve(&args.client)?).await,
        Command::Status(status) => status.run(format).await,
        Command::Prune(prune) => prune.run(format).await,
        Command::List { location } => {
            let listed = anchorhold_backup::list(&location.open(false).await?).await;
            report::listed(format, &listed.map_err(with_exit_code)?)
        }
        Command::Verify { location, backup } => {
            verify(format, &location.open(false).await?, backup.as_deref()).await
        }
        Command::Restore(restore) => restore.run(&Context::resolve(&args.client)?).await,
    }
}

async fn verify(format: Format, location: &Location, name: Option<&str>) -> anyhow::Result<()> {
    let display = Display::default();
    let show = |event| display.show(event);
    let checked = anchorhold_backup::verify_points(location, name, &show).await;
    if let Err(BackupError::Damaged(problems)) = &checked {
        report::damaged(format, problems)?;
    }
    let (backup, increments) = display.finish(checked, "")?;
    report::verified(format, &backup, increments)
}

/// A filter that no node gets, so the API's limits on its size do not apply.
fn local_filter(filter: v1::Filter) -> Result<FilterSpec, Failure> {
    let v1::Filter { properties, tags_all, tags_any, creator, linked_to, expression, .. } = filter;
    let parsed =
        FilterSpec::from_wire(Some(v1::Filter { linked_to, expression, ..Default::default() }))
            .and_then(|mut filter| filter.use_current_dialect().map(|()| filter))
            .map_err(|error| Failure::new(Exit::Usage, format!("the filter's {error}"), ""))?;
    let creator = Some(creator).filter(|creator| !creator.is_empty());
    Ok(FilterSpec { properties, tags_all, tags_any, creator, ..parsed })
}

impl RestoreArgs {
    async fn run(self, context: &Context) -> anyhow::Result<()> {
        let filter = local_filter(self.filter.to_wire()?)?;
        let (admin, location) = (context.admin()?, self.location.open(false).await?);
        let display = Display::default();
        let show = |event| display.show(event);
        let account = self.account.as_deref();
        // Only a time before 1970 cannot be converted, and no point had ended by then.
        let at_ms = self.at.map(|at| time_from_wire(at.in_past()).unwrap_or_default().0);
        let point = display.finish(self.point(&admin, &location, at_ms, &show).await, "")?;
        let Point { location, backup, .. } = &point;
        report::tell_point(&point, at_ms);
        report::tell_left_out_accounts(&backup.manifest);
        let mut ids = self.ids(&point).await.map_err(with_exit_code)?;
        if let (Some(only), None) = (&backup.manifest.header.only_account, account) {
            output::tell(&format!("this backup holds only the account {only}"));
        }
        if !self.range.is_empty() {
            let found = anchorhold_backup::ids_in_ranges(location, backup, &self.range).await;
            ids = found.map_err(with_exit_code)?;
        }
        let options = RestoreOptions {
            account: self.account,
            selection: Selection { ids, filter },
            existing: match (self.missing_only, self.overwrite) {
                (_, true) => Existing::Overwrite,
                (true, false) => Existing::MissingOnly,
                (false, false) if self.maps_only => Existing::MapsOnly,
                (false, false) => Existing::Refuse,
            },
            region: self.region,
            endpoints_region: endpoints_region(context, &admin).await?,
            include_erased: self.include_erased,
            allow_missing_revocations: self.allow_missing_revocations,
            clear_expire_time: self.clear_expire_time,
            dry_run: self.dry_run,
        };
        if self.include_erased {
            output::tell(
                "warning: erasures stay on record, so a later restore leaves their anchors out \
                 again; `anchorhold subject forget-erasure NAME` withdraws one",
            );
        }
        let maps = if self.allow_missing_maps { MissingMaps::Allow } else { MissingMaps::Refuse };
        let restored =
            anchorhold_backup::restore(&admin, location, backup, &options, maps, &show).await;
        let next =
            "run the command again to resume; accounts that it has created are closed until then";
        let restored = display.finish(restored, next)?;
        report::restored(context.output, &point, &restored, &options)?;
        if self.maps_only { report::check_maps_repaired(&restored.0) } else { Ok(()) }
    }

    async fn point(
        &self,
        admin: &AdminClient,
        location: &Location,
        at_ms: Option<u64>,
        show: Observer<'_>,
    ) -> Result<Point, BackupError> {
        let account = self.account.as_deref();
        if let Some(name) = &self.backup {
            let backup = anchorhold_backup::find(location, Some(name), account, show).await?;
            return Ok(Point::of_backup(location, backup));
        }
        // The point of one account's interrupted restore must not be applied to all the others.
        let repairs_all =
            account.is_none() && (self.missing_only || self.overwrite || self.maps_only);
        let (resumes, allows_future) = (!repairs_all, self.allow_future);
        let cluster = self.cluster.as_deref();
        let options = PointOptions { account, cluster, at_ms, resumes, allows_future };
        Point::find(admin, location, options, show).await
    }

    /// The ids of `--id`, with aliases as they were at the point.
    async fn ids(&self, point: &Point) -> Result<BTreeSet<AnchorId>, BackupError> {
        let (mut ids, mut aliases) = (BTreeSet::new(), Vec::new());
        for named in &self.id {
            match named {
                AnchorRef::Id(id) => ids.extend([*id]),
                AnchorRef::Alias(alias) => aliases.push(alias.clone()),
            }
        }
        let (Point { location, backup, .. }, account) = (point, self.account.as_deref());
        ids.extend(anchorhold_backup::resolve_aliases(location, backup, account, &aliases).await?);
        Ok(ids)
    }
}

impl LocationArgs {
    async fn open(&self, creates: bool) -> anyhow::Result<Location> {
        let variables = std::env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        let instance_credentials = self.instance_credentials;
        let variables = variables.collect();
        let access =
            Access { creates, variables, instance_credentials, tell_wait: Some(output::tell) };
        let existed = Path::new(&self.location).exists();
        let location = Location::open(&self.location, &access).map_err(with_exit_code)?;
        if !self.location.contains("://")
            && let Ok(path) = std::fs::canonicalize(&self.location)
        {
            let (name, path) = (&self.location, path.display());
            if !existed {
                output::tell(&format!("created the directory {path}"));
            } else if name.split('/').next().is_some_and(|first| first.contains(':')) {
                output::tell(&format!(
                    "warning: {name} is the local directory {path}; write ./{name}"
                ));
            }
        }
        if creates {
            location.check_writer().map_err(with_exit_code)?;
        }
        anchorhold_backup::check_root(&location).await.map_err(with_exit_code)?;
        Ok(location)
    }
}

impl Display {
    fn show(&self, event: Event) {
        let Ok(mut progress) = self.0.lock() else { return };
        match event {
            Event::Begin { what, total } => {
                // The old bar goes before the new one is drawn.
                *progress = None;
                *progress = Some(Progress::new(what, total));
            }
            Event::Advance(count) => progress.iter_mut().for_each(|progress| progress.add(count)),
            Event::Note(note) => match progress.as_ref() {
                Some(progress) => progress.tell(&note),
                None => output::tell(&note),
            },
        }
    }

    /// Ends the progress. If the work was interrupted, says how to go on.
    fn finish<T>(&self, result: Result<T, BackupError>, next: &str) -> anyhow::Result<T> {
        let has_begun = self.0.lock().is_ok_and(|mut progress| progress.take().is_some());
        let is_interrupted =
            matches!(result, Err(BackupError::Cluster { .. } | BackupError::Storage { .. }));
        if has_begun && is_interrupted && !next.is_empty() {
            output::tell(&format!("interrupted: {next}"));
        }
        result.map_err(with_exit_code)
    }
}

/// The region of the endpoints, if those that answer are all in one. Only pinned accounts need it.
async fn endpoints_region(
    context: &Context,
    admin: &AdminClient,
) -> anyhow::Result<Option<String>> {
    let request =
        admin_v1::ListBackupAccountsRequest { after_number: u32::MAX, ..Default::default() };
    // The catalog may have no quorum. Other failures show in the next call.
    let listed = admin.with_deadline(REGION_TIMEOUT).list_backup_accounts(request).await;
    let is_pinned = |it: &admin_v1::BackupRegion| it.policy() == admin_v1::RegionPolicy::Pinned;
    if listed.is_ok_and(|listed| !listed.regions.iter().any(is_pinned)) {
        return Ok(None);
    }
    ask_for_region(context).await
}

async fn ask_for_region(context: &Context) -> anyhow::Result<Option<String>> {
    let mut asked = tokio::task::JoinSet::new();
    for endpoint in context.endpoints() {
        let node = context.admin_of(endpoint.clone())?.with_deadline(REGION_TIMEOUT);
        asked.spawn(async move { node.get_server_info(admin_v1::GetServerInfoRequest {}).await });
    }
    let answers = asked.join_all().await.into_iter().flatten();
    let mut regions: BTreeSet<String> = answers.map(|info| info.region).collect();
    Ok(regions.pop_first().filter(|_| regions.is_empty()))
}

fn with_exit_code(error: BackupError) -> anyhow::Error {
    let exit = match &error {
        BackupError::Damaged(problems) => return report::damage(problems).into(),
        BackupError::InvalidLocation(_) => Exit::Usage,
        BackupError::NotFound(_) => Exit::NotFound,
        BackupError::Conflict(_) => Exit::Conflict,
        BackupError::Storage { .. }
        | BackupError::Cluster { .. }
        | BackupError::InvalidAnswer(_)
        | BackupError::UnknownFormat { .. } => return error.into(),
    };
    Failure::new(exit, error.to_string(), "").into()
}
