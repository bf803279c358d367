//! Backups in Azurite, Microsoft's emulator of Azure Blob Storage, on loopback.

use tokio::process::Command;

use super::*;

const ACCOUNT_KEY: &str = "dGhlIGtleSBvZiB0aGUgdGVzdHM=";
/// Creates the container `bucket` by a request with a Shared Key signature.
const CREATE_CONTAINER: &str = r#"
const { AZURE_STORAGE_ENDPOINT: endpoint, AZURE_STORAGE_ACCOUNT_KEY: key } = process.env;
const headers = { "x-ms-date": new Date().toUTCString(), "x-ms-version": "2023-11-03" };
const lines = Object.entries(headers).map((header) => header.join(":") + "\n").join("");
const signed = "PUT" + "\n".repeat(12) + lines + "/tests/tests/bucket\nrestype:container";
const hmac = require("node:crypto").createHmac("sha256", Buffer.from(key, "base64"));
headers.authorization = "SharedKey tests:" + hmac.update(signed).digest("base64");
fetch(endpoint + "/bucket?restype=container", { method: "PUT", headers })
    .then((response) => process.exit(response.ok ? 0 : 1));
"#;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ANCHORHOLD_AZURITE"]
async fn a_deleted_account_comes_back_from_azurite_after_a_prune() {
    let directory = tempfile::tempdir().unwrap();
    let address = anchorhold_cluster::pick_ports(1).unwrap()[0];
    let mut azurite = Command::new(std::env::var_os("ANCHORHOLD_AZURITE").unwrap());
    azurite.args(["--inMemoryPersistence", "--disableTelemetry", "--silent"]);
    azurite.args([
        "--blobHost",
        &address.ip().to_string(),
        "--blobPort",
        &address.port().to_string(),
    ]);
    azurite.env("AZURITE_ACCOUNTS", format!("tests:{ACCOUNT_KEY}")).current_dir(&directory);
    let _azurite = azurite.stdout(Stdio::null()).kill_on_drop(true).spawn().unwrap();
    let endpoint = format!("http://{address}/tests");
    let variables = [
        ("AZURE_STORAGE_ACCOUNT_NAME", "tests"),
        ("AZURE_STORAGE_ACCOUNT_KEY", ACCOUNT_KEY),
        ("AZURE_STORAGE_ENDPOINT", &endpoint),
        ("AZURE_ALLOW_HTTP", "true"),
    ];
    until("Azurite's port", || tokio::net::TcpStream::connect(address)).await;
    let created =
        Command::new("node").args(["-e", CREATE_CONTAINER]).envs(variables).status().await;
    assert!(created.unwrap().success());

    let cluster = shared().await;
    let account = cluster.account(2).await.unwrap();
    let (app, shell) = (client(&cluster, &account).await, Shell::new(&cluster, &account));
    let filled = fill(&app, 100, 5).await;
    let json = async |verb: &str, flags: &[&str]| -> Value {
        let mut command = Command::new(binary::anchorhold().unwrap());
        command.env_clear().envs(variables).env("ANCHORHOLD_ADMIN_KEY", &shell.admin_key);
        command.args([
            "backup",
            verb,
            "az://bucket/maps",
            "-ojson",
            "--endpoint",
            &shell.endpoints,
        ]);
        let output = command.args(flags).output().await.unwrap();
        assert!(output.status.success(), "{verb}: {}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice(&output.stdout).unwrap()
    };
    let only = ["--account", &account.name];
    let first = json("create", &only).await;
    assert_eq!(first["feature_maps_written"], 5);
    set_map(&app, filled.keys().next().unwrap(), 99).await;
    assert_eq!(json("create", &only).await["feature_maps_written"], 1);
    let pruned = json!({"backups_removed": [first["name"]], "maps_retired": 1, "maps_removed": 0});
    assert_eq!(json("prune", &["--keep=1ms"]).await, pruned);
    assert_eq!(json("verify", &[]).await["intact"], true);
    json("status", &["--check", "--max-age=1d"]).await;

    let anchors = stored(&app).await;
    shell.json(&["account", "delete", &account.name, "--yes"]);
    assert_eq!(json("restore", &[]).await["accounts"][0]["restored"], 100);
    assert_eq!(stored(&client(&cluster, &account).await).await, anchors);
}
