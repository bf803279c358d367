//! `config check` refuses what `start` refuses, and writes nothing.

use serde_json::{Value, json};

use super::{USAGE, User};

const PORTS: &str = "client_address = '127.0.0.1:0'\npeer_address = '127.0.0.1:0'\n\
                     http_address = '127.0.0.1:0'\ndata_dir = 'data'\n";

fn tls(cert: &str, key: &str) -> String {
    format!(
        "[tls]\ncert_file = 'certs/{cert}.crt'\nkey_file = 'certs/{key}.key'\nca_file = 'certs/ca.crt'"
    )
}

#[test]
fn a_configuration_is_checked_as_by_a_start_and_nothing_is_created() {
    let user = User::new();
    for line in ["cert init", "cert issue a --host 127.0.0.1", "cert issue b --host b.example"] {
        user.run(line, 0);
    }
    user.write("node.toml", &format!("{PORTS}audit_log = 'audit.log'\n{}", tls("a", "a")));
    let verdict = user.json("ANCHORHOLD_ZONE=b config check node.toml --bootstrap one");
    assert_eq!(verdict["valid"], true);
    assert_eq!(verdict["overrides"], json!(["--bootstrap", "ANCHORHOLD_ZONE"]));
    assert_eq!(verdict["warnings"].as_array().unwrap().len(), 1, "no admin key: {verdict}");
    assert!(!user.path("audit.log").exists());

    user.write("truncated.pth", "PK");
    user.write("other.pth", &"x".repeat(794_859));
    for (wrong, setting) in [
        ("zonne = 'b'".to_owned(), "zonne"),
        ("[limits]\nscans_max = 0".to_owned(), "limits.scans_max"),
        ("[admin_key]\nfile = 'missing'".to_owned(), "admin_key.file"),
        ("audit_log = 'missing/audit.log'".to_owned(), "audit_log"),
        ("resolve_log = 'certs'".to_owned(), "resolve_log"),
        ("audit_log = 'certs'".to_owned(), "audit_log"),
        ("aliked_weights = 'missing.pth'".to_owned(), "aliked_weights: cannot read"),
        ("aliked_weights = 'truncated.pth'".to_owned(), "it has only 2 of 794859 bytes"),
        ("aliked_weights = 'other.pth'".to_owned(), "its SHA-256 is"),
        (tls("missing", "a"), "tls"),
        // Another certificate's key, and another host's certificate.
        (tls("a", "b"), "tls"),
        (tls("b", "b"), "tls"),
    ] {
        user.write("node.toml", &format!("{PORTS}{wrong}"));
        let (result, _) = user.run("config check node.toml -o json", USAGE);
        let verdict: Value = serde_json::from_str(&result).unwrap();
        assert_eq!(verdict["valid"], false);
        let (place, problem) = verdict["problem"].as_str().unwrap().split_once(setting).unwrap();
        assert!(place.starts_with("node.toml:"), "{verdict}");
        let started = user.command("start --config node.toml").output().unwrap();
        assert!(String::from_utf8_lossy(&started.stderr).contains(problem), "{started:?}");
    }
    for damaged in ["[admin_key]\nplain = 'hush", "admin_key = 'hush'"] {
        user.write("node.toml", damaged);
        let (result, error) = user.run("config check node.toml -o json", USAGE);
        assert!(!result.contains("hush") && !error.contains("hush"), "{result}{error}");
    }
    user.says("config check missing.toml", USAGE, "cannot read the configuration missing.toml");
    assert!(!user.path("data").exists());
}

#[test]
fn a_variable_that_is_nearly_a_known_one_is_named_with_it() {
    let user = User::new();
    let misspelt = [
        ("DATADIR", "DATA_DIR"),
        ("DATA_DIRECTORY", "DATA_DIR"),
        ("ZOEN", "ZONE"),
        ("region", "REGION"),
        ("PEER_ADDR", "PEER_ADDRESS"),
        ("PEER_ADVERTISE", "PEER_ADVERTISED"),
        ("CONFIG_FILE", "CONFIG"),
        ("TLS_CERT", "TLS_CERT_FILE"),
        ("LOG_LEVEL", "LOG_FILTER"),
        ("API_KEY_FILE", "API_KEY"),
        ("ENDPOINT", "ENDPOINTS"),
    ];
    let others =
        "PORT PORT_6480_TCP_ADDR SERVICE_HOST DEMO_PORT DEVICE_LIBRARY DEVICE LONG API_KEY";
    let names = misspelt.iter().map(|it| it.0).chain(others.split(' '));
    let variables = Vec::from_iter(names.map(|name| format!("ANCHORHOLD_{name}=secret"))).join(" ");
    let (_, words) = user.run(&format!("{variables} ANCHORHOLD_JOINS= start --print-config"), 0);
    for (name, meant) in misspelt {
        let warning = format!("ANCHORHOLD_{name} is not read; did you mean ANCHORHOLD_{meant}?");
        assert!(words.contains(&warning), "{name}: {words}");
    }
    assert!(words.lines().count() == misspelt.len() && !words.contains("secret"), "{words}");
}

#[test]
fn a_misspelt_variable_that_would_choose_the_cluster_stops_the_command() {
    let user = User::new();
    // It takes the flags of a cluster, and calls none.
    let list = "backup list .";
    for name in ["ENDPOINT", "ENDPOINT_URL", "CONTXT", "DEMO_DIR"] {
        user.says(&format!("ANCHORHOLD_{name}=a {list}"), USAGE, "nothing was done");
    }
    let set = "ANCHORHOLD_ENDPOINT=a:1";
    user.says(&format!("{set} ANCHORHOLD_ENDPOINTS=b:1 {list}"), USAGE, "nothing was done");
    user.says(&format!("{set} ANCHORHOLD_ENDPOINTS=a:1 {list}"), 0, "warning");
    user.says(&format!("{set} {list} --endpoint a:1"), 0, "warning");
}

#[test]
fn settings_that_cannot_work_are_named_and_an_existing_node_keeps_starting() {
    let user = User::new();
    user.write("node.toml", "data_dir = '~/anchors'\npeer_advertised = '0.0.0.0:6481'");
    let print = "start --print-config --config node.toml";
    for line in ["config check node.toml", print] {
        user.says(line, USAGE, "node.toml:2: peer_advertised");
    }
    user.says("start --print-config --join ${POD_IP}:6481", USAGE, "--join: ");
    let expanded = json!(user.path("anchors"));
    assert_eq!(user.json(&format!("{print} --peer-advertised a:1"))["data_dir"], expanded);
    assert_eq!(user.json("init one --data-dir ~/anchors")["data_dir"], expanded);
    user.says(&format!("HOME= {print}"), USAGE, "node.toml:1: data_dir");

    // As an earlier release has left it.
    std::fs::create_dir_all(user.path("~/anchors")).unwrap();
    user.write("~/anchors/identity", "");
    assert_eq!(user.json(print)["data_dir"], "~/anchors");
    let warnings = user.json("config check node.toml --log-filter warning")["warnings"].to_string();
    for setting in ["peer_advertised: ", "data_dir: ", "log_filter: "] {
        assert!(warnings.contains(setting), "{warnings}");
    }
    // This node belongs to no cluster, so it exits.
    user.write("node.toml", &format!("{PORTS}log_filter = 'warning'\ndisk.ballast_bytes = 0"));
    let words = user.command("start --config node.toml").output().unwrap().stderr;
    assert!(String::from_utf8(words).unwrap().contains("warning: log_filter: "));
}
