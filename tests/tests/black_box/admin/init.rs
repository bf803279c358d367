//! Only `init` creates a cluster, and clients do not mix two.

use std::fs::{self, File};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Child, Command, Stdio};

use anchorhold_cluster::{http_get, pick_ports};
use anchorhold_tests::cluster::reserve_nodes;
use anchorhold_tests::wait::until;

use super::{CONFLICT, USAGE, User};

const UNAVAILABLE: i32 = 6;
const ADMIN: &str = "ANCHORHOLD_ADMIN_KEY_FILE=admin.key";

/// A node's addresses, and its process while it runs.
struct Machine {
    name: &'static str,
    client: String,
    peer: String,
    http: String,
    process: Option<Child>,
}

fn machines<const N: usize>(user: &User, names: [&'static str; N]) -> [Machine; N] {
    user.write("admin.key", "aha_0123456789abcdef0");
    names.map(|name| {
        let ports = pick_ports(3).unwrap();
        let [client, peer, http] = [0, 1, 2].map(|port| ports[port].to_string());
        Machine { name, client, peer, http, process: None }
    })
}

impl Machine {
    fn start(&mut self, user: &User, flags: &str) {
        self.start_by(user, flags, |command| command);
    }

    fn start_by(&mut self, user: &User, flags: &str, wrap: fn(Command) -> Command) {
        let Self { name, client, peer, http, .. } = self;
        let command = user.command(&format!(
            "{ADMIN} start --exit-with-stdin --data-dir {name} --zone {name} --client-address \
             {client} --peer-address {peer} --http-address {http} {flags}"
        ));
        let log = File::create(user.path(&format!("{name}.log"))).unwrap();
        self.process = Some(wrap(command).stdin(Stdio::piped()).stderr(log).spawn().unwrap());
    }

    fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }

    async fn logs(&self, user: &User, words: &str) {
        until(words, || async {
            let log = user.read(&format!("{}.log", self.name));
            if log.contains(words) { Ok(()) } else { Err(log) }
        })
        .await;
    }

    /// The id of its cluster, once that is healthy with so many nodes up.
    async fn cluster(&self, user: &User, nodes: u64) -> String {
        let line = format!("{ADMIN} cluster status --endpoint {} -o json", self.client);
        until("the cluster", || async {
            let output = user.command(&line).output().unwrap();
            let status: serde_json::Value =
                serde_json::from_slice(&output.stdout).unwrap_or_default();
            let is_up = status["nodes_up"] == nodes && status["health"] == "healthy";
            status["cluster_id"].as_str().filter(|_| is_up).map(str::to_owned).ok_or(output)
        })
        .await
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.kill();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts clusters node by node"]
async fn without_a_new_init_an_empty_disk_never_creates_a_cluster() {
    let _permit = reserve_nodes(3).await;
    let user = User::new();
    let [mut a, mut b, mut c] = machines(&user, ["a", "b", "c"]);
    let join = format!("--join {},{},{} --join-timeout 0", a.peer, b.peer, c.peer);
    [&mut c, &mut a, &mut b].into_iter().for_each(|machine| machine.start(&user, &join));
    for machine in [&a, &b, &c] {
        machine.logs(&user, &format!("{}: this node belongs to no cluster yet", c.peer)).await;
    }
    let status = format!("{ADMIN} cluster status --timeout 1 --endpoint {}", a.client);
    user.says(&status, UNAVAILABLE, "anchorhold init");
    let plain = http_get(a.client.parse().unwrap(), "/anchorhold.v1.AnchorService/GetAnchor").await;
    let plain = plain.unwrap();
    assert!(plain.status == 503 && plain.body.contains("NODE_STARTING"), "{plain:?}");
    let metrics =
        async |http: &str| http_get(http.parse().unwrap(), "/metrics").await.unwrap().body;
    assert!(metrics(&a.http).await.contains("\nanchorhold_waiting_to_join 1\n"));
    assert_eq!(user.path("b").metadata().unwrap().permissions().mode() & 0o777, 0o700);
    user.says("init Maps --data-dir a", USAGE, "not a valid cluster name");
    assert!(["a", "b", "c"].iter().all(|it| !user.path(it).join("identity").exists()));

    assert_eq!(user.json("init maps --data-dir a")["name"], "maps");
    let id = a.cluster(&user, 3).await;
    assert!(metrics(&a.http).await.contains("\nanchorhold_waiting_to_join 0\n"));
    for name in ["a", "b"] {
        user.says(&format!("init maps --data-dir {name}"), CONFLICT, "belongs to a cluster");
        assert!(!user.path(name).join("bootstrap").exists());
    }

    // The node that created the cluster loses its disk, and is the first to start.
    [&mut a, &mut b, &mut c].into_iter().for_each(Machine::kill);
    fs::remove_dir_all(user.path("a")).unwrap();
    a.start(&user, &join);
    a.logs(&user, "cannot join the cluster yet").await;
    // Nor does a second `init` create one while a member answers, with a quorum or without.
    b.start(&user, &join);
    b.logs(&user, "this node serves").await;
    user.run("init maps --data-dir a", 0);
    a.logs(&user, "ignoring `anchorhold init`").await;
    c.start(&user, &join);
    a.logs(&user, "this node serves").await;
    let status = format!("{ADMIN} cluster status --endpoint {} -o json", a.client);
    until("it is in the old cluster", || async {
        let printed = String::from_utf8(user.command(&status).output().unwrap().stdout).unwrap();
        if printed.contains(&id) { Ok(()) } else { Err(printed) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts clusters node by node"]
async fn endpoints_of_two_clusters_are_noticed() {
    let _permit = reserve_nodes(2).await;
    let user = User::new();
    let [mut a, mut b] = machines(&user, ["a", "b"]);
    user.write("a.toml", "data_dir = 'a'");
    user.run("init one --config a.toml", 0);
    a.start(&user, "--join-timeout 1m");
    b.start(&user, "--bootstrap two");
    let ids = [a.cluster(&user, 1).await, b.cluster(&user, 1).await];
    let both = format!("ANCHORHOLD_ENDPOINTS={},{}", a.client, b.client);

    let (_, refusal) = user.run(&format!("{ADMIN} {both} account create app"), UNAVAILABLE);
    assert!(ids.iter().all(|id| refusal.contains(id)), "{refusal}");
    let created = user.json(&format!("{ADMIN} account create app --endpoint {}", a.client));
    let key = created["api_key"].as_str().unwrap();
    // Each run begins at a random endpoint.
    for _ in 0..8 {
        user.run(&format!("{both} anchor create --lat 1 --lon 2 --api-key {key}"), 0);
    }
    user.says(&format!("{both} anchor count --api-key {key}0"), 1, "CREDENTIAL_INVALID");

    let repaired =
        user.json(&format!("{ADMIN} account repair-aliases app --endpoint {}", a.client));
    assert_eq!((&repaired["aliases"], &repaired["lost"]), (&0.into(), &serde_json::json!([])));
    let at_a = |words: &str| format!("{ADMIN} {words} --endpoint {}", a.client);
    user.says(&at_a("node decommission n1"), CONFLICT, "last node");
    user.says(&at_a("region pin local"), 0, "will refuse their calls");
    user.says(&at_a("region unset local"), USAGE, "--yes");
    user.run(&at_a("region unset local --yes"), 0);
    assert_eq!(user.json(&at_a("region status"))["regions"][0]["policy"], "single");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts clusters node by node"]
async fn top_shows_nodes_whose_client_addresses_are_out_of_reach() {
    let _permit = reserve_nodes(2).await;
    let user = User::new();
    let [mut a, mut b] = machines(&user, ["a", "b"]);
    // Nobody answers there.
    let silent = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let [at_a, at_b] = silent.each_ref().map(|port| port.local_addr().unwrap());
    a.start(&user, &format!("--bootstrap one --client-advertised {at_a}"));
    b.start(&user, &format!("--join {} --client-advertised {at_b}", a.peer));
    b.logs(&user, "this node serves").await;
    until("the node has the catalog", || async {
        let listed = user.json(&format!("{ADMIN} node list --endpoint {}", b.client));
        if listed.to_string().contains(&at_b.to_string()) { Ok(()) } else { Err(listed) }
    })
    .await;
    let top = user.json(&format!("{ADMIN} top --timeout 60 --endpoint {}", b.client));
    let errors = top["nodes"].as_array().unwrap().iter().map(|node| node["error"].is_null());
    assert_eq!(errors.collect::<Vec<_>>(), [true, true], "{top}");
}

/// The command, with the file `hosts` of its directory as the `/etc/hosts` that only it sees.
fn with_own_hosts(inner: Command) -> Command {
    let mut command = Command::new("unshare");
    command.args(["-rm", "sh", "-c", "mount --bind hosts /etc/hosts && exec \"$@\"", "-"]);
    command.arg(inner.get_program()).args(inner.get_args());
    command.current_dir(inner.get_current_dir().unwrap()).env_clear();
    command.envs(inner.get_envs().filter_map(|(name, value)| Some((name, value?))));
    command
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs user namespaces"]
async fn every_address_of_a_join_name_is_asked_also_before_init() {
    let _permit = reserve_nodes(2).await;
    for has_tls in [false, true] {
        let user = User::new();
        user.write("hosts", "127.0.0.1 nodes.test\n127.0.0.2 nodes.test\n");
        let has_hosts =
            with_own_hosts(user.command("--version")).output().is_ok_and(|it| it.status.success());
        assert!(has_hosts, "a hosts file for one process needs `unshare -rm`");
        // The name's first address is the new node itself.
        let [mut member, mut new] = machines(&user, ["member", "new"]);
        member.peer = new.peer.replace("127.0.0.1", "127.0.0.2");
        let name = new.peer.replace("127.0.0.1", "nodes.test");
        let mut flags = "--join-timeout 0".to_owned();
        if has_tls {
            user.run("cert init", 0);
            user.run("cert issue n --host nodes.test --host 127.0.0.1 --host 127.0.0.2", 0);
            flags += " --tls-cert-file certs/n.crt --tls-key-file certs/n.key --tls-ca-file certs/ca.crt";
        }
        member.start(&user, &format!("{flags} --bootstrap one"));
        member.logs(&user, "this node serves").await;
        user.run("init two --data-dir new", 0);
        new.start_by(&user, &format!("{flags} --join {name}"), with_own_hosts);
        new.logs(&user, "this node serves").await;
        let log = user.read("new.log");
        assert!(log.contains("ignoring `anchorhold init`") && log.contains("node=n2"), "{log}");
    }
}
