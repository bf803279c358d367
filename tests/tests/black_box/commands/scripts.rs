//! Commands in scripts and jobs: untidy variables, and a pipe that is closed.

use anchorhold_tests::cluster::shared;

use super::Shell;

#[tokio::test(flavor = "multi_thread")]
async fn empty_variables_are_unset_and_keys_and_endpoints_are_trimmed() {
    let cluster = shared().await;
    let shell = Shell::new(&cluster, &cluster.account(1).await.unwrap());
    let untidy = Shell {
        endpoints: format!(" {},\n", shell.endpoints.replace(',', ", ")),
        admin_key: format!("{}\r\n", shell.admin_key),
        api_key: format!("{}\n", shell.api_key),
    };
    let empty = ["CA_FILE", "CONTEXT", "DEMO", "ADMIN_KEY_FILE", "CONFIG", "TLS_MODE", "JOIN"];
    let file = tempfile::NamedTempFile::new().unwrap();
    let check = ["config", "check", file.path().to_str().unwrap(), "--data-dir=absent", "--zone=a"];
    for line in [&["anchor", "count"][..], &["account", "list"], &check] {
        let mut command = untidy.command(line);
        let output = command.envs(empty.map(|it| (format!("ANCHORHOLD_{it}"), ""))).output();
        assert!(output.as_ref().unwrap().status.success(), "{line:?}: {output:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_ends_quietly_when_its_reader_has_seen_enough() {
    let cluster = shared().await;
    let shell = Shell::new(&cluster, &cluster.account(1).await.unwrap());
    shell.json(&["anchor", "create", "--lat=46", "--lon=6"]);
    for format in ["ndjson", "csv", "geojson"] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let output =
            shell.command(&["export", "--format", format]).stdout(writer).output().unwrap();
        assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    }
}
