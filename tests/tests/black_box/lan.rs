//! `demo --lan`, seen from a phone: two network namespaces with a link between them.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};

use anchorhold_tests::binary::anchorhold;
use anchorhold_tests::cluster::reserve_nodes;
use serde_json::{Value, json};

/// Runs in the machine's namespace, and prints the process that holds the phone's. Both end with its input.
const NETWORK: &str = r#"
set -e
for program in ip ss curl nsenter; do command -v $program >/dev/null; done
exec 3<&0
unshare --net cat <&3 &
while [ "$(readlink /proc/$!/ns/net)" = "$(readlink /proc/self/ns/net)" ]; do sleep 0.01; done
ip link set lo up
ip link add machine type veth peer name phone netns $!
ip address add 10.7.0.1/24 dev machine
ip link set machine up
ip route add default via 10.7.0.2
nsenter --target $! --net sh -c 'ip address add 10.7.0.2/24 dev phone && ip link set phone up'
echo $!
wait
"#;

/// Ends its process, and that closes the process's input.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        drop(Command::new("kill").arg(self.0.id().to_string()).status());
        drop(self.0.wait());
    }
}

fn inside(process: &str, program: impl AsRef<std::ffi::OsStr>) -> Command {
    let mut command = Command::new("nsenter");
    command
        .args(["--target", process, "--user", "--net", "--preserve-credentials", "--"])
        .arg(program);
    command
}

/// Starts a demo, and returns what it prints once it is ready.
fn demo(machine: &str, directory: &std::path::Path, flags: &[&str]) -> (Running, Value) {
    let anchors = directory.join("one.csv");
    std::fs::write(&anchors, "latitude,longitude\n47,8.5\n").unwrap();
    let mut command = inside(machine, anchorhold().unwrap());
    command.args(["demo", "-o", "json", "--anchors"]).arg(anchors).args(flags);
    command.env("TMPDIR", directory).env("XDG_RUNTIME_DIR", directory).env("HOME", directory);
    command.current_dir(directory).env_remove("ANCHORHOLD_DEVICE_MODULE");
    let mut running =
        Running(command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap());
    let output = running.0.stdout.as_mut().unwrap();
    let view = serde_json::Deserializer::from_reader(output).into_iter().next();
    (running, view.unwrap().unwrap())
}

fn ports_beyond_loopback(machine: &str) -> usize {
    let listed =
        String::from_utf8(inside(machine, "ss").arg("-ltnH").output().unwrap().stdout).unwrap();
    assert!(listed.contains("127.0.0.1"), "{listed}");
    listed.lines().filter(|line| !line.contains("127.0.0.1")).count()
}

#[tokio::test]
#[ignore = "needs user namespaces and network tools"]
async fn a_phone_reaches_the_page_and_the_data_api_over_tls_only_with_the_flag() {
    let _permit = reserve_nodes(3).await;
    let mut unshare = Command::new("unshare");
    unshare.args(["--user", "--map-root-user", "--net", "sh", "-c", NETWORK]);
    let (network, mut phone) =
        (unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn(), String::new());
    let mut network = Running(network.expect("this test needs `unshare`"));
    BufReader::new(network.0.stdout.as_mut().unwrap()).read_line(&mut phone).unwrap();
    assert!(!phone.is_empty(), "this test needs network namespaces, ip, ss and curl");
    let (machine, directory) = (network.0.id().to_string(), tempfile::tempdir().unwrap());
    let plain = demo(&machine, directory.path(), &[]);
    assert_eq!((ports_beyond_loopback(&machine), &plain.1["lan"]), (0, &Value::Null));
    drop(plain);

    let (_demo, view) = demo(&machine, directory.path(), &["--lan"]);
    assert_eq!(ports_beyond_loopback(&machine), 1);
    let (origin, secret) = view["lan"]["url"].as_str().unwrap().split_once("/?").unwrap();
    assert!(origin.starts_with("https://10.7.0.1:"), "{origin}");
    let trusting = ["--cacert", view["lan"]["ca_file"].as_str().unwrap()];
    let curl = |path: &str, flags: &[&str]| {
        let mut curl = inside(phone.trim(), "curl");
        curl.args(["-s", "--noproxy", "*", "--max-time", "60"]);
        curl.args(["--path-as-is", "-w", "%{http_code}"]);
        let output = curl.args(flags).arg(format!("{origin}{path}")).output().unwrap().stdout;
        let (body, status) = output.split_at(output.len() - 3);
        (String::from_utf8_lossy(status).into_owned(), String::from_utf8_lossy(body).into_owned())
    };
    assert_eq!(curl("/", &[]).0, "000");
    assert!(curl("/", &trusting).1.contains("notes.js"));
    for (path, status) in [
        ("/notes.js", "200"),
        ("/worker.js", "200"),
        ("/offline.js", "200"),
        ("/anchorhold-device.wasm", "404"),
        ("/ca.crt", "200"),
        ("/scene/frames.json", "200"),
        ("/scene/../lan/server.key", "404"),
        ("/console/", "404"),
    ] {
        assert_eq!(curl(path, &trusting).0, status, "{path}");
    }
    let built = directory.path().join("sdk/device/dist");
    std::fs::create_dir_all(&built).unwrap();
    std::fs::write(built.join("anchorhold-device.wasm"), "module").unwrap();
    let module = |flags: &[&str]| curl("/anchorhold-device.wasm", &[&trusting, flags].concat()).1;
    assert_eq!([module(&[]), module(&["--compressed"])], ["module"; 2]);
    assert!(module(&["--compressed", "--include"]).contains("content-encoding: gzip"));
    let post = |path: &str, token: &str, body: Value| {
        let (bearer, body) = (format!("authorization: Bearer {token}"), body.to_string());
        let flags = ["-H", "content-type: application/json", "-H", &bearer, "-d", &body];
        let (status, body) = curl(path, &[&trusting[..], &flags].concat());
        (status, serde_json::from_str(&body).unwrap_or(Value::Null))
    };
    assert_eq!(post("/token?key=0", "", json!({"user": "ann"})).0, "403");
    let token = post(&format!("/token?{secret}"), "", json!({"user": "ann"})).1["token"].clone();
    let (create, anchor) =
        ("/anchorhold.v1.AnchorService/CreateAnchor", json!({"anchor": {"pose": {"geo": {}}}}));
    assert_eq!(post(create, "", anchor.clone()).0, "401");
    assert_eq!(post(create, token.as_str().unwrap(), anchor).1["anchor"]["creator"], "ann");
    let key = |file: &str| std::fs::read_to_string(view[file].as_str().unwrap()).unwrap();
    let status = "/anchorhold.admin.v1.ClusterService/GetClusterStatus";
    assert_eq!(post(status, key("admin_key_file").trim(), json!({})).0, "404");
    let erase = "/anchorhold.v1.TokenService/EraseSubject";
    assert_eq!(post(erase, key("api_key_file").trim(), json!({"subject": "ann"})).0, "200");
    // The node that gives tokens may learn of the block a little later.
    let ask = || post(&format!("/token?{secret}"), "", json!({"user": "ann"})).0;
    assert!((0..500).any(|_| ask() == "410"));
}
