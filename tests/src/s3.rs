//! A real S3 server on loopback: SeaweedFS, whose `weed` is named by `ANCHORHOLD_WEED` or on the `PATH`.

use std::process::{Child, Command, Stdio};

use anyhow::Context as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::wait::until;

/// The one bucket.
pub const BUCKET: &str = "backups";
const CREDENTIALS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "test"), ("AWS_SECRET_ACCESS_KEY", "test-secret")];
/// Each has an HTTP port and a gRPC port.
const PARTS: [&str; 4] = ["master", "volume", "filer", "s3"];

/// A running server. It ends when this is dropped.
#[derive(Debug)]
pub struct S3Server {
    process: Child,
    /// HTTP and gRPC, in the order of [`PARTS`].
    ports: Vec<(u16, u16)>,
    _directory: tempfile::TempDir,
}

impl S3Server {
    /// Starts a server that checks signatures, with an empty bucket.
    ///
    /// # Errors
    /// If it cannot be started.
    pub async fn start() -> anyhow::Result<Self> {
        let directory = tempfile::tempdir()?;
        let ports = free_ports()?;
        let mut command =
            Command::new(std::env::var_os("ANCHORHOLD_WEED").unwrap_or("weed".into()));
        command.env_clear().envs(CREDENTIALS).env("HOME", directory.path());
        command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.current_dir(&directory).stdout(Stdio::null()).stderr(Stdio::null());
        command.args(["-logtostderr", "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"]);
        command.args([
            "-master.telemetry=false",
            "-master.peers=none",
            "-s3",
            "-s3.port.iceberg=0",
        ]);
        command.args(["-master.volumeSizeLimitMB=64", "-volume.minFreeSpace=1MiB"]);
        command.args(["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]);
        for (part, (http, grpc)) in PARTS.iter().zip(&ports) {
            command.args([format!("-{part}.port={http}"), format!("-{part}.port.grpc={grpc}")]);
        }
        let process = command.spawn().context("name SeaweedFS's `weed` in ANCHORHOLD_WEED")?;
        let server = Self { process, ports, _directory: directory };
        until("the S3 port", || TcpStream::connect(("127.0.0.1", server.ports[3].0))).await;
        until("a bucket", || server.create_bucket()).await;
        Ok(server)
    }

    /// The variables that lead a client to it.
    pub fn variables(&self) -> Vec<(&'static str, String)> {
        let endpoint = ("AWS_ENDPOINT_URL", format!("http://127.0.0.1:{}", self.ports[3].0));
        let plain = CREDENTIALS.into_iter().chain([("AWS_ALLOW_HTTP", "true")]);
        plain.map(|(name, value)| (name, value.to_owned())).chain([endpoint]).collect()
    }

    /// A bucket is a directory of the filer, which asks for no signature.
    async fn create_bucket(&self) -> anyhow::Result<()> {
        let mut filer = TcpStream::connect(("127.0.0.1", self.ports[2].0)).await?;
        filer.write_all(format!("POST /buckets/{BUCKET}/ HTTP/1.0\r\n\r\n").as_bytes()).await?;
        let mut answer = String::new();
        filer.read_to_string(&mut answer).await?;
        anyhow::ensure!(answer.starts_with("HTTP/1.0 201"), "{answer}");
        Ok(())
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
        // No flag moves these.
        for (part, (_, grpc)) in PARTS.iter().zip(&self.ports) {
            drop(std::fs::remove_file(format!("/tmp/seaweedfs-{part}-grpc-{grpc}.sock")));
        }
    }
}

/// Ports that were free a moment ago: SeaweedFS cannot choose its own.
fn free_ports() -> std::io::Result<Vec<(u16, u16)>> {
    let ports = anchorhold_cluster::pick_ports(2 * PARTS.len())?;
    Ok(ports.chunks(2).map(|pair| (pair[0].port(), pair[1].port())).collect())
}
