//! Buckets that archive old files or do not answer, and the choice of their credentials.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::*;
use crate::purge::files;

/// The folder whose files are refused, with the status and the code of the response.
type Refusal = (&'static str, u16, &'static str);

/// Serves one request for a directory as the bucket `store`.
async fn serve(stream: TcpStream, root: PathBuf, refusal: Refusal) -> std::io::Result<()> {
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while 2 < stream.read_line(&mut head).await? {}
    let target = head.split(' ').nth(1).unwrap().replace("%2F", "/");
    let (status, body) = match target.split_once('?') {
        Some((_, query)) => (200, listing(&root, query).into_bytes()),
        None if target.contains(refusal.0) => {
            (refusal.1, format!("<Error><Code>{}</Code></Error>", refusal.2).into_bytes())
        }
        None => std::fs::read(root.join(&target["/store/".len()..]))
            .map_or((404, Vec::new()), |content| (200, content)),
    };
    let length = body.len();
    let head =
        format!("HTTP/1.1 {status} -\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n");
    stream.write_all(&[head.as_bytes(), &body].concat()).await
}

fn listing(root: &Path, query: &str) -> String {
    let prefix = query.split('&').find_map(|it| it.strip_prefix("prefix=")).unwrap_or_default();
    let (mut directories, mut objects) = (std::collections::BTreeSet::new(), String::new());
    for file in files(root) {
        let key = file.strip_prefix(root).unwrap().to_str().unwrap();
        let Some(rest) = key.strip_prefix(prefix) else { continue };
        if let Some((name, _)) = rest.split_once('/').filter(|_| query.contains("delimiter")) {
            directories.insert(format!(
                "<CommonPrefixes><Prefix>{prefix}{name}/</Prefix></CommonPrefixes>"
            ));
        } else {
            let size = file.metadata().unwrap().len();
            objects += &format!(
                "<Contents><Key>{key}</Key><Size>{size}</Size>\
                 <LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
            );
        }
    }
    format!("<ListBucketResult>{}{objects}</ListBucketResult>", String::from_iter(directories))
}

/// A command that knows only a bucket on loopback.
fn with_bucket(address: std::net::SocketAddr, line: &str) -> tokio::process::Command {
    let mut command = tokio::process::Command::new(binary::anchorhold().unwrap());
    command.env_clear().kill_on_drop(true).args(line.split(' '));
    command.envs([("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret")]);
    command.env("AWS_ALLOW_HTTP", "true").env("AWS_ENDPOINT_URL", format!("http://{address}"));
    command
}

#[tokio::test(flavor = "multi_thread")]
async fn archived_anchors_fail_the_check_of_an_account_without_maps() {
    let (cluster, directory) = (shared().await, tempfile::tempdir().unwrap());
    let (account, root) = (cluster.account(1).await.unwrap(), directory.path().to_owned());
    fill(&client(&cluster, &account).await, 3, 0).await;
    let create = ["backup", "create", root.to_str().unwrap(), "--account", &account.name];
    Shell::new(&cluster, &account).json(&create);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let server = tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream, root.clone(), ("/anchors/", 403, "InvalidObjectState")));
        }
    });
    let mut check = with_bucket(address, "backup status s3://store --check --max-age 1d");
    let output = check.output().await.unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(DAMAGED) && error.contains(": archived"), "{output:?}");
    server.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn archived_maps_fail_the_check_and_a_flag_restores_around_them() {
    let (cluster, directory) = (shared().await, tempfile::tempdir().unwrap());
    let (account, root) = (cluster.account(1).await.unwrap(), directory.path().to_owned());
    let (app, shell) = (client(&cluster, &account).await, Shell::new(&cluster, &account));
    fill(&app, 3, 2).await;
    shell.json(&["backup", "create", root.to_str().unwrap(), "--account", &account.name]);
    shell.json(&["anchor", "rm", "--all", "--yes"]);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, refusal) = (listener.local_addr().unwrap(), Arc::new(Mutex::new((0, ""))));
    let wanted = Arc::clone(&refusal);
    let server = tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (status, code) = *wanted.lock().unwrap();
            tokio::spawn(serve(stream, root.clone(), ("/maps/", status, code)));
        }
    });
    let says = async |line: &str, code: i32, words: &str| {
        let mut command = with_bucket(address, line);
        command.env("ANCHORHOLD_ADMIN_KEY", &shell.admin_key);
        let output = command.env("ANCHORHOLD_ENDPOINTS", &shell.endpoints).output().await.unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(code) && error.contains(words), "{line}: {output:?}");
    };
    let check = "backup status s3://store --check --max-age 1d";
    let restore = "backup restore s3://store --missing-only";
    let around = format!("{restore} --allow-missing-maps");

    *refusal.lock().unwrap() = (403, "AccessDenied");
    says(check, 1, "AccessDenied").await;
    says(&around, 1, "AccessDenied").await;
    for archived in [(409, "BlobArchived"), (403, "InvalidObjectState")] {
        *refusal.lock().unwrap() = archived;
        says(check, DAMAGED, ": archived").await;
        says(restore, DAMAGED, "--allow-missing-maps").await;
    }
    assert_eq!(stored(&app).await.len(), 0);
    says(&around, 0, "no feature map for 2 anchors").await;
    assert_eq!(stored(&app).await.len(), 3);
    server.abort();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Linux"]
async fn a_store_that_drops_every_connection_request_counts_as_never_reached() {
    // Linux drops the requests that a listener's queue has no room for.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let listener = socket.listen(0).unwrap();
    let address = listener.local_addr().unwrap();
    let _queued = TcpStream::connect(address).await.unwrap();
    let mut list = with_bucket(address, "backup list s3://store");
    let ended = list.env("AWS_CONNECT_TIMEOUT", "5s").output();
    let output =
        tokio::time::timeout(anchorhold_tests::wait::LIVENESS_MAX, ended).await.unwrap().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("waiting for s3://store") && error.contains("cannot list"), "{error}");
}

/// Without an account's name, the command ends before it sets up a client.
#[test]
fn a_variable_allows_instance_credentials_unless_it_is_false_or_empty() {
    let user = crate::admin::User::new();
    for (value, words) in [
        ("true", "no Azure storage account"),
        ("1", "no Azure storage account"),
        ("false", "no Azure credentials"),
        ("0", "no Azure credentials"),
        ("", "no Azure credentials"),
        ("perhaps", "invalid value"),
    ] {
        user.says(
            &format!("ANCHORHOLD_INSTANCE_CREDENTIALS={value} backup list az://a"),
            USAGE,
            words,
        );
    }
}
