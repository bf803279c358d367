//! From a running cluster to one with anchors in it.

use super::*;
use anchorhold_commands::transfer::checkpoint::Ledger;
use anchorhold_commands::transfer::import::for_batches;

/// The account's name.
const ACCOUNT: &str = "demo";
/// Shards of the account: several for each zone, so that killing any zone takes leaders away.
const SHARDS: u32 = 6;
/// Batches sent at once.
const PARALLEL: usize = 6;
/// How long one batch may be retried: a demo must also start on a machine that is busy otherwise.
const BATCH_DEADLINE: Duration = Duration::from_secs(180);

/// Loads the anchors that the arguments name, unless an earlier run has.
///
/// # Errors
/// If the cluster does not become whole, or the anchors are bad.
pub(super) async fn load(
    cluster: ProcessCluster,
    fenced: Vec<String>,
    args: &DemoArgs,
) -> anyhow::Result<Demo> {
    let state = cluster.state()?;
    let config = |api_key: String| client_config(&state, api_key);
    let admin = AdminClient::new(config(cluster.admin_key()?))?;
    if fenced.is_empty() {
        wait_until_whole(&admin, state.nodes.len()).await?;
    }
    let source = Arc::new(source(args)?);
    let scanned = tokio::task::spawn_blocking({
        let source = source.clone();
        move || scan(&source)
    });
    let scanned = scanned.await??;
    if args.anchors.is_some() {
        anchorhold_commands::transfer::report::tell_reading(&source, &scanned);
    }
    if let Some((line, problem)) = scanned.bad.first() {
        let problem = format!("{}:{line}: {problem}", source.name);
        return Err(Failure::new(Exit::Usage, problem, "mend the file").into());
    }
    if scanned.maps_left_out != 0 || !scanned.maps_missing.is_empty() {
        let problem = format!("{0} names feature maps that are not in {0}.maps", source.name);
        let next = "put the export's maps there, or start the demo without --anchors and run \
                    `anchorhold import FILE --no-feature-maps`";
        return Err(Failure::new(Exit::Usage, problem, next).into());
    }
    let api_key = account(&cluster, &admin).await?;
    let client = Client::connect(config(api_key.clone())).await?;
    let info = admin.get_server_info(admin_v1::GetServerInfoRequest {}).await?;
    let identity = anchorhold_commands::transfer::import::identity(
        info.cluster_id,
        account_of(&client)?,
        &scanned,
    );
    // One for each file: another one adds to what is there.
    let name = format!("anchors-{}.progress", identity.digest.get(..8).unwrap_or_default());
    let mut ledger = Ledger::open(&cluster.data_dir().join(name), &identity)?;
    let mut stored = 0;
    if !ledger.is_complete() && scanned.rows != 0 {
        lay_out(&admin.with_deadline(BATCH_DEADLINE), &client, &scanned).await?;
        let started = Instant::now();
        let importer = Client::connect(for_batches(config(api_key))).await?;
        let sender =
            Sender::new(importer, scanned.survey.digest, PARALLEL)?.with_deadline(BATCH_DEADLINE);
        let sent = sender.send(source, &scanned, Some(&mut ledger)).await?;
        ledger.note_complete()?;
        let seconds = started.elapsed().as_secs_f64();
        stored = scanned.rows.saturating_sub(sent.expired);
        tell(&format!("loaded {} in {seconds:.1} s", counted(stored, "anchor")));
    }
    let near = match args.anchors {
        Some(_) if scanned.rows != 0 => first_point(&client).await?,
        // Zurich main station.
        Some(_) | None => {
            v1::GeoPoint { latitude_deg: 47.3779, longitude_deg: 8.5403, height_m: 408.0 }
        }
    };
    Ok(Demo { cluster, fenced, admin, client, scanned, stored: usize::try_from(stored)?, near })
}

fn source(args: &DemoArgs) -> anyhow::Result<Source> {
    args.anchors
        .as_ref()
        .map_or_else(|| Ok(airports()), |it| Source::of_path(it, Options::default()))
}

/// The demo's account; returns its key. Made once for each data directory.
pub(super) async fn account(
    cluster: &ProcessCluster,
    admin: &AdminClient,
) -> anyhow::Result<String> {
    let path = cluster.data_dir().join("demo.key");
    if let Ok(text) = std::fs::read_to_string(&path) {
        return Ok(text.trim().to_owned());
    }
    let request = admin_v1::CreateAccountRequest { name: ACCOUNT.to_owned(), ..Default::default() };
    let api_key = match admin.create_account(request).await {
        Ok(reply) if !reply.api_key.is_empty() => reply.api_key,
        // An earlier run made it and was ended before it could keep the key.
        Ok(_) => another_key(admin).await?,
        Err(error) if error.reason() == Some(Reason::AccountExists) => another_key(admin).await?,
        Err(error) => return Err(error.into()),
    };
    write_secret(&path, &format!("{api_key}\n"))
        .with_context(|| format!("cannot write {}", path.display()))?;
    let path = std::fs::canonicalize(path)?;
    cluster.file().update(|state| {
        state.api_key_file = Some(path);
        Ok(())
    })?;
    Ok(api_key)
}

async fn another_key(admin: &AdminClient) -> anyhow::Result<String> {
    let by_name = admin_v1::get_account_request::Account::Name(ACCOUNT.to_owned());
    let request = admin_v1::GetAccountRequest { account: Some(by_name) };
    let account = admin.get_account(request).await?.account.unwrap_or_default().number;
    let request =
        admin_v1::RotateApiKeyRequest { account, allow_unconfirmed: true, ..Default::default() };
    let api_key = admin.rotate_api_key(request).await?.api_key;
    if api_key.is_empty() {
        bail!("the answer that showed the demo's key got lost; start the demo again");
    }
    Ok(api_key)
}

/// Cuts the account where the anchors are, unless it holds some already.
async fn lay_out(admin: &AdminClient, client: &Client, scanned: &Scan) -> anyhow::Result<()> {
    let account = account_of(client)?;
    match anchorhold_commands::transfer::import::cut(admin, account, scanned, SHARDS).await {
        Ok(_) => Ok(()),
        Err(error) if error.reason() == Some(Reason::AccountNotEmpty) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Where some stored anchor is, for a first query that finds something.
async fn first_point(client: &Client) -> anyhow::Result<v1::GeoPoint> {
    let request = v1::ListAnchorsRequest { page_size: 1, ..Default::default() };
    let first = client.list_all(request).next().await?;
    let pose = first.and_then(|anchor| anchor.pose).and_then(|pose| pose.frame);
    match pose {
        Some(v1::pose::Frame::Geo(pose)) => Ok(v1::GeoPoint {
            latitude_deg: pose.latitude_deg,
            longitude_deg: pose.longitude_deg,
            height_m: pose.height_m,
        }),
        Some(v1::pose::Frame::Local(_)) | None => bail!("the file holds no anchor on Earth"),
    }
}
