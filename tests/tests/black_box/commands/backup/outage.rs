//! A proxy in front of the S3 server that fails as real object stores do.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

use super::*;

/// What happens to one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    /// The connection stays open, and nothing comes.
    Silence,
    /// `503 SlowDown`.
    Throttle,
    /// The server has done it, and the connection is dropped.
    LoseResponse,
    /// The connection is dropped before the last bytes of the body.
    CutBody,
    /// A bucket with Object Lock, on a server without bulk deletes, does not take it.
    Refuse,
}

#[derive(Default)]
struct Plan {
    throttled_until: Option<Instant>,
    happened: std::collections::BTreeSet<Fault>,
}

impl Plan {
    /// `head` is in lower case.
    fn fault(&mut self, head: &str) -> Option<Fault> {
        let line = head.lines().next().unwrap();
        // A copy uploads nothing, and needs no checksum.
        let is_put = line.starts_with("put ") && !head.contains("x-amz-copy-source:");
        if is_put && line.contains("/maps/") {
            // The normal tier is above the 3.3 s that seven quick retries lasted.
            let outage = Duration::from_secs(if is_long() { 20 } else { 4 });
            self.throttled_until.get_or_insert(Instant::now() + outage);
        }
        let fault = if self.throttled_until.is_some_and(|until| Instant::now() < until) {
            Fault::Throttle
        } else if line.starts_with("post ") || is_put && !head.contains("x-amz-checksum-sha256:") {
            Fault::Refuse
        } else if is_put && line.contains("/accounts.pb") {
            Fault::Silence
        } else if is_put && line.contains("/manifest.json") {
            Fault::LoseResponse
        } else if line.contains("list-type") {
            Fault::CutBody
        } else {
            return None;
        };
        let is_first = self.happened.insert(fault);
        (is_first || matches!(fault, Fault::Throttle | Fault::Refuse)).then_some(fault)
    }
}

/// Serves one request.
async fn serve(client: TcpStream, server: String, plan: Arc<Mutex<Plan>>) -> std::io::Result<()> {
    let (mut client, mut head) = (tokio::io::BufReader::new(client), String::new());
    while !head.ends_with("\r\n\r\n") {
        if client.read_line(&mut head).await? == 0 {
            return Ok(());
        }
    }
    let lower = head.to_ascii_lowercase();
    let length = lower.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    client.read_exact(&mut body).await?;
    let fault = plan.lock().unwrap().fault(&lower);
    let empty =
        |status| format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
    let lost = match fault {
        Some(Fault::Silence) => return client.read_to_end(&mut body).await.map(drop),
        Some(Fault::Throttle) => return client.write_all(empty("503 Slow Down").as_bytes()).await,
        Some(Fault::Refuse) => return client.write_all(empty("400 Bad Request").as_bytes()).await,
        Some(Fault::LoseResponse) => usize::MAX,
        Some(Fault::CutBody) => 20,
        None => 0,
    };
    let (mut server, mut response) = (TcpStream::connect(server).await?, Vec::new());
    let head = head.replacen("\r\n", "\r\nconnection: close\r\n", 1);
    server.write_all(&[head.as_bytes(), &body].concat()).await?;
    server.read_to_end(&mut response).await?;
    client.write_all(&response[..response.len().saturating_sub(lost)]).await
}

/// The account must have feature maps.
pub(super) async fn check_a_backup_outlasts_it(
    s3: &S3Server,
    shell: &Shell,
    account: &TestAccount,
) {
    let variables: BTreeMap<_, _> = s3.variables().into_iter().collect();
    let server = variables["AWS_ENDPOINT_URL"].trim_start_matches("http://").to_owned();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (endpoint, plan) = (format!("http://{}", listener.local_addr().unwrap()), Arc::default());
    let proxy = async {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(serve(client, server.clone(), Arc::clone(&plan)));
        }
    };
    let location = format!("s3://{BUCKET}/outage");
    let run = async |line: &[&str]| {
        let mut command = tokio::process::Command::new(binary::anchorhold().unwrap());
        command.env_clear().envs(&variables).env("AWS_ENDPOINT_URL", &endpoint).kill_on_drop(true);
        command.env("AWS_READ_TIMEOUT", "2s").env("ANCHORHOLD_ADMIN_KEY", &shell.admin_key);
        command.args(["backup", line[0], &location, "-ojson", "--endpoint", &shell.endpoints]);
        let output = command.args(&line[1..]).output().await.unwrap();
        let words = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && !words.contains("to spare"), "{line:?}: {words}");
        serde_json::from_slice::<Value>(&output.stdout).unwrap()
    };
    let commands = async {
        let first = run(&["create", "--account", &account.name]).await;
        assert_eq!(run(&["verify"]).await["backup"]["name"], first["name"]);
        // The newer backup lacks one of the maps.
        let mapped = shell.json(&["anchor", "list"]);
        let mapped = list(&mapped).iter().find(|anchor| anchor.get("feature_map").is_some());
        shell.json(&["anchor", "map", "rm", text(&mapped.unwrap()["id"])]);
        run(&["create", "--account", &account.name]).await;
        let pruned = run(&["prune", "--keep=1ms"]).await;
        assert_eq!(
            pruned,
            json!({"backups_removed": [first["name"]], "maps_retired": 1, "maps_removed": 0})
        );
        assert_eq!(run(&["verify"]).await["intact"], true);
    };
    tokio::select! {
        () = proxy => panic!("the proxy has failed"),
        () = commands => {}
    }
    let happened = Vec::from_iter(plan.lock().unwrap().happened.clone());
    assert_eq!(happened, [Fault::Silence, Fault::Throttle, Fault::LoseResponse, Fault::CutBody]);
}
