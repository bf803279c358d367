//! A backup command without further flags gives the right result, or fails and names the flag.

use anchorhold_cluster::{Region, Zone, http_get};

use super::*;

/// Runs a line whose words are separated by blanks.
#[track_caller]
fn run(shell: &Shell, line: &str) -> Value {
    shell.json(&Vec::from_iter(line.split(' ')))
}

#[track_caller]
fn fails(shell: &Shell, line: &str, code: i32, words: &str) {
    shell.fails(&Vec::from_iter(line.split(' ')), code, words);
}

fn one_node() -> Topology {
    let mut topology = Topology::three_zones(1);
    topology.regions[0].zones.truncate(1);
    topology
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_of_an_earlier_point_revives_no_revoked_key_or_issuer() {
    let (cluster, directory) = (shared().await, tempfile::tempdir().unwrap());
    let (account, vault) = (cluster.account(1).await.unwrap(), directory.path().display());
    let (shell, name) = (Shell::new(&cluster, &account), &account.name);
    let create_key = || {
        let made = run(&shell, &format!("account key create {name} --name backend --role reader"));
        Shell::new(&cluster, &TestAccount { key: text(&made["api_key"]).into(), ..account.clone() })
    };
    // An issuer that takes connections and closes them.
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let issuer = format!("{name} http://{} --audience {name}", listener.local_addr().unwrap());
    let closing = tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    run(&shell, &format!("account issuer set {issuer} --default-role reader"));
    let revoked = create_key();
    run(&shell, "anchor create --lat=1 --lon=2 --alias=door");
    run(&shell, &format!("backup create {vault} --account {name}"));
    let status = run(&shell, &format!("backup status {vault}"));
    let before = text(&status["accounts"][0]["newest_time"]);

    let key_id = revoked.api_key.split('_').nth(1).unwrap();
    run(&shell, &format!("account key revoke {name} {key_id}"));
    let removed = shell.run(&Vec::from_iter(format!("account issuer remove {issuer}").split(' ')));
    assert!(removed.status.success(), "{removed:?}");
    let successor = create_key();
    run(&shell, "anchor rm alias:door");
    run(&shell, &format!("backup create {vault} --account {name}"));
    run(&shell, &format!("account delete {name} --yes"));
    run(&shell, &format!("backup restore {vault} --at {before}"));
    until("the restored anchor", || async {
        let output = successor.run(&["anchor", "get", "alias:door"]);
        if output.status.success() { Ok(()) } else { Err(output) }
    })
    .await;
    fails(&revoked, "anchor get alias:door", 1, "CREDENTIAL_INVALID");
    assert_eq!(run(&shell, &format!("account issuer list {name}")), json!([]));
    closing.abort();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts three clusters"]
async fn a_location_of_two_clusters_is_neither_restored_nor_checked_without_a_choice() {
    let directory = tempfile::tempdir().unwrap();
    let (vault, mut sources) = (directory.path().display(), Vec::new());
    for alias in ["production", "staging"] {
        let cluster = TestCluster::start_topology(one_node(), "").await.unwrap();
        let account = cluster.account(1).await.unwrap();
        let shell = Shell::new(&cluster, &account);
        run(&shell, &format!("anchor create --lat=1 --lon=2 --alias={alias}"));
        let created = run(&shell, &format!("backup create {vault}"));
        sources.push((text(&created["cluster_id"]).to_owned(), account));
    }
    let (production, account) = &sources[0];
    let rebuilt = TestCluster::start_topology(one_node(), "").await.unwrap();
    let shell = Shell::new(&rebuilt, account);
    let check = format!("backup status {vault} --check --max-age=1d");
    fails(&shell, &check, USAGE, "--cluster");
    run(&shell, &format!("{check} --cluster {production}"));
    fails(&shell, &format!("backup restore {vault}"), CONFLICT, "--cluster");
    assert_eq!(accounts_of(&rebuilt).await, []);
    run(&shell, &format!("backup restore {vault} --cluster {production}"));
    run(&shell, "anchor get alias:production");
}

/// Starts `backup follow`, and returns it with the address of its metrics.
async fn follow(shell: &Shell, line: &str, log: &Path) -> (Resumed, std::net::SocketAddr) {
    let line = format!("backup follow {line} --interval=200ms --metrics-address=127.0.0.1:0");
    let mut command = shell.command(&Vec::from_iter(line.split(' ')));
    let process =
        Resumed(Some(command.stderr(std::fs::File::create(log).unwrap()).spawn().unwrap()));
    let address = until("the address of the metrics", || async {
        let log = std::fs::read_to_string(log).unwrap();
        let url = log.split_once("metrics are at http://").and_then(|it| it.1.split_once('/'));
        url.map(|it| it.0.parse().unwrap()).ok_or(log)
    });
    (process, address.await)
}

/// Waits until the check exits with this code.
async fn until_checked(shell: &Shell, vault: &str, code: i32) {
    until("the check", || async {
        let output = shell.run(&["backup", "status", vault, "--check", "--max-age=1d"]);
        if output.status.code() == Some(code) { Ok(()) } else { Err(output) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts a cluster of its own"]
async fn a_backup_without_a_pinned_account_is_no_success_unless_its_job_says_so() {
    let mut topology = one_node();
    let zones = vec![Zone { name: "x".to_owned(), nodes: 1 }];
    topology.regions.push(Region { name: "south".to_owned(), zones });
    let cluster = TestCluster::start_topology(topology, "").await.unwrap();
    let account = cluster.account(1).await.unwrap();
    let [north, south] = [0, 1].map(|node| Shell {
        endpoints: cluster.endpoints().remove(node),
        ..Shell::new(&cluster, &account)
    });
    assert!(north.run(&["region", "pin", "south"]).status.success());
    run(&north, "account create secret --region=south");
    let directory = tempfile::tempdir().unwrap();
    let [vault, regional, log] =
        ["vault", "regional", "log"].map(|it| directory.path().join(it).display().to_string());
    let check = format!("backup status {vault} --check --max-age=1d");

    fails(&north, &format!("backup create {vault}"), CONFLICT, "--without-pinned");
    fails(&north, &check, UNHEALTHY, "lacks secret");
    let verified = run(&north, &format!("backup verify {vault}"));
    assert_eq!(verified["backup"]["accounts"], json!([account.name]));
    run(&north, &format!("backup create {vault} --without-pinned"));
    run(&north, &check);
    run(&south, &format!("backup create {regional} --account=secret"));
    until_checked(&south, &regional, 0).await;

    // The last writer decides, and the age of the points counts from the account's creation.
    let created = tokio::time::Instant::now();
    let (strict, metrics) = follow(&north, &vault, Path::new(&log)).await;
    until_checked(&north, &vault, UNHEALTHY).await;
    until("two failed rounds", || async {
        let age_min = created.elapsed().as_secs_f64();
        let page = http_get(metrics, "/metrics").await.unwrap().body;
        let value = |label: &str| -> f64 {
            let line = page.lines().find(|line| line.contains(label)).unwrap();
            line.rsplit(' ').next().unwrap().parse().unwrap()
        };
        if value("{task=\"increment\"}") < 2.0 {
            return Err(page);
        }
        if value("{location=") < age_min { Err(page) } else { Ok(()) }
    })
    .await;
    assert!(std::fs::read_to_string(&log).unwrap().contains("--without-pinned"));
    drop(strict);

    // The flag also covers an account that no full backup has seen.
    run(&north, "account create later --region=south");
    let _follow = follow(&north, &format!("{vault} --without-pinned"), Path::new(&log)).await;
    until_checked(&north, &vault, 0).await;
}
