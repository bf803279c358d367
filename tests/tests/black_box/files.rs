//! `import` and `export` with pipes, gzip, results as JSON, and what an earlier release has left.
//!
//! How files are read is tested in `crates/files`.

mod sorted;
mod refusals;

use std::fs;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anchorhold_tests::binary;
use anchorhold_tests::cluster::{TestCluster, shared};
use serde_json::{Value, json};

use crate::upgrade::{releases, unpack};

/// The binary in a directory and an account of its own.
struct Shell {
    directory: tempfile::TempDir,
    endpoints: String,
    api_key: String,
}

impl Shell {
    async fn new(cluster: &TestCluster, directory: tempfile::TempDir) -> Self {
        let api_key = cluster.account(1).await.unwrap().key;
        Self { directory, endpoints: cluster.endpoints().join(","), api_key }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(binary::anchorhold().unwrap());
        command.args(line.split(' ')).args(["-o", "json"]).current_dir(&self.directory);
        command
            .env("ANCHORHOLD_ENDPOINTS", &self.endpoints)
            .env("ANCHORHOLD_API_KEY", &self.api_key);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Checks the exit code; returns standard output and standard error.
    #[track_caller]
    fn run(&self, line: &str, input: &[u8], code: i32) -> (String, String) {
        let mut child = self.command(line).spawn().unwrap();
        child.stdin.take().unwrap().write_all(input).unwrap();
        let output = child.wait_with_output().unwrap();
        let [result, words] =
            [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
        assert_eq!(output.status.code(), Some(code), "{line}: {words}");
        (result, words)
    }

    #[track_caller]
    fn json(&self, line: &str, input: &[u8]) -> Value {
        serde_json::from_str(&self.run(line, input, 0).0).unwrap()
    }

    /// The account's anchors without what the cluster sets, sorted.
    fn anchors(&self) -> Vec<String> {
        without_ids(&self.run("export --no-feature-maps", b"", 0).0)
    }

    fn progress_file(&self) -> PathBuf {
        let mut paths = fs::read_dir(&self.directory).unwrap().map(|entry| entry.unwrap().path());
        paths.find(|path| path.extension().is_some_and(|it| it == "progress")).unwrap()
    }

    /// Makes the only progress file one of release c85054f that has stored these batches, with other
    /// contents than the present release sends.
    fn age_progress_file(&self, batches: u64) {
        let path = self.progress_file();
        let text = fs::read_to_string(&path).unwrap();
        let mut first_line: Value = serde_json::from_str(text.lines().next().unwrap()).unwrap();
        first_line.as_object_mut().unwrap().remove("rules").unwrap();
        let done: String = (0..batches).map(|batch| format!("done {batch} 0\n")).collect();
        fs::write(path, format!("{first_line}\n{done}")).unwrap();
    }
}

fn without_ids(export: &str) -> Vec<String> {
    let lines = export.lines().map(|line| {
        let mut anchor: Value = serde_json::from_str(line).unwrap();
        // Links name ids, so only `--keep-ids` imports them.
        for set in ["id", "create_time", "update_time", "etag", "revision", "links"] {
            anchor.as_object_mut().unwrap().remove(set);
        }
        anchor.to_string()
    });
    let mut lines: Vec<String> = lines.collect();
    lines.sort();
    lines
}

#[tokio::test(flavor = "multi_thread")]
async fn standard_input_is_checked_imported_once_and_exported_with_gzip() {
    let cluster = shared().await;
    let shell = Shell::new(&cluster, tempfile::tempdir().unwrap()).await;
    let input =
        b"Caf\xe9s\r\nID;lat;long;altitude;creator\r\nCaf\xe9;47,003072476315204;8,5;400;=2+3\r\n";
    let (_, words) = shell.run("import - --skip-bad", input, 2);
    assert!(words.contains("line 1 is not UTF-8") && words.contains("--encoding"), "{words}");
    let import = "import - --encoding windows-1252";
    let (result, words) = shell.run(&format!("{import} --dry-run"), input, 0);
    assert!(words.contains("long -> longitude"), "{words}");
    let result: Value = serde_json::from_str(&result).unwrap();
    assert_eq!((&result["anchors"], &result["format"]), (&json!(1), &json!("csv")));
    assert_eq!(result["columns"][3], json!({"name": "altitude", "field": "height_m"}));
    assert_eq!(result["first_anchors"][0]["properties"], json!({"ID": "Café"}));
    assert!(shell.anchors().is_empty());
    let (_, words) = shell.run("import -", b"lat,lon,a\n1,2,\"x\n3,4,y\n", 2);
    assert!(
        words.contains("standard input: line 2") && words.contains("--plain-quotes"),
        "{words}"
    );

    assert_eq!(shell.json(import, input)["stored_before"], 0);
    assert_eq!(shell.json(import, input)["stored_before"], 1);
    assert!(shell.run("export -", b"", 0).0.contains("\"latitude\":47.003072476315204,"));
    let exported = shell.json("export all.tsv.gz", b"");
    assert_eq!((&exported["anchors"], &exported["format"]), (&json!(1), &json!("tsv")));

    let anchors = shell.anchors();
    let other = Shell::new(&cluster, shell.directory).await;
    assert_eq!(other.json("import all.tsv.gz", b"")["stored_before"], 0);
    assert_eq!(other.json("import all.tsv.gz", b"")["stored_before"], 1);
    assert_eq!(other.anchors(), anchors);
}

#[tokio::test(flavor = "multi_thread")]
async fn exports_and_checkpoints_of_every_release_are_imported_as_before() {
    let cluster = shared().await;
    // The releases have exported the first account, whose own export would need a flag.
    cluster.account(1).await.unwrap();
    for release in releases() {
        let shell = Shell::new(&cluster, unpack(&release)).await;
        let import = "import anchors.ndjson --feature-maps maps";
        let then = fs::read_to_string(shell.directory.path().join("anchors.ndjson")).unwrap();
        let then = without_ids(&then);
        assert_eq!(shell.json(import, b"")["anchors"], then.len());
        assert_eq!(shell.anchors(), then);
        shell.age_progress_file(1);
        assert_eq!(shell.json(import, b"")["stored_before"], then.len());
    }
    // Where the rows that were stored are not those that the batch holds, they would be stored again.
    let shell = Shell::new(&cluster, tempfile::tempdir().unwrap()).await;
    shell.json("import -", b"lat,lon\n1,2\n");
    let id = shell.json("anchor list", b"")[0]["id"].as_str().unwrap().to_owned();
    shell.run(&format!("anchor rm {id}"), b"", 0);
    shell.age_progress_file(1);
    assert!(shell.run("import -", b"lat,lon\n1,2\n", 5).1.contains("an earlier release"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_that_began_with_a_guessed_encoding_goes_on_with_its_name() {
    let cluster = shared().await;
    for file in ["a.csv", "-"] {
        let shell = Shell::new(&cluster, tempfile::tempdir().unwrap()).await;
        let (text, directory) = ("lat,lon\n1,2\n", shell.directory.path());
        fs::write(directory.join("a.csv"), text).unwrap();
        let input = if file == "-" { text.as_bytes() } else { b"" };
        shell.json(&format!("import {file}"), input);
        let named = format!("import {file} --encoding windows-1252");
        if file != "-" {
            assert!(shell.run(&named, input, 1).1.contains("belongs to another import"));
        }
        // As 0.8.0 leaves it if its batch was stored, and the answer was lost.
        let path = shell.progress_file();
        let progress = fs::read_to_string(&path).unwrap().replace("\"rules\":4", "\"rules\":3");
        fs::write(&path, &progress[..progress.find("done 0").unwrap()]).unwrap();
        shell.json(&named, input);
        assert!(fs::read_to_string(&path).unwrap().ends_with("complete\n"));
        assert_eq!(shell.anchors().len(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_edited_file_updates_its_anchors_once() {
    let cluster = shared().await;
    let shell = Shell::new(&cluster, tempfile::tempdir().unwrap()).await;
    let line = "import - --update --column alias=no";
    let counts = |flags: &str, input: &[u8]| {
        let result = shell.json(&format!("{line}{flags}"), input);
        ["created", "updated", "unchanged"].map(|key| result[key].as_u64().unwrap())
    };
    let export = || shell.run("export", b"", 0).0;
    let first = b"no,lat,lon,ele,tags,name,orientation\n1,1,180,30,t,a,\"[0,0,0.7071,0.7071]\"\n2,3,4,50,u,b,\n";
    assert_eq!(counts("", first), [2, 0, 0]);
    let before = export();
    assert_eq!(counts("", first), [0, 0, 2]);

    let edited = b"no,lat,lon,name\n1,1,180,a\n2,3.0001,4,c\n3,5,6,d\n";
    assert_eq!(counts(" --dry-run", edited), [1, 1, 1]);
    let (_, words) = shell.run(line, b"no,lat,lon,name\n1,1,180,z\n2,3.01,4,b\n4,7,8,e\n", 2);
    assert!(words.contains("input:3: the row moves") && words.contains("drift limit"), "{words}");
    assert_eq!(export(), before);

    assert_eq!(counts("", edited), [1, 1, 1]);
    let changed = shell.json("anchor get alias:2", b"");
    let parts = ["latitude", "height_m", "tags", "properties"].map(|key| changed[key].clone());
    assert_eq!(parts, [json!(3.0001), json!(50.0), json!(["u"]), json!({"name": "c"})]);
    let after = export();
    assert_eq!((counts("", edited), export()), ([0, 0, 3], after));
    assert_eq!(
        counts(" --skip-bad", b"no,lat,lon,name\n1,1,180,z\n2,3.01,4,b\n4,7,8,e\n"),
        [1, 1, 0]
    );
}

impl Shell {
    /// Runs an update. Returns the rows that were created, updated, unchanged and outdated, and what it said.
    #[track_caller]
    fn update(&self, flags: &str, input: &str) -> ([u64; 4], String) {
        self.update_with_code(flags, input, 0)
    }

    #[track_caller]
    fn update_with_code(&self, flags: &str, input: &str, code: i32) -> ([u64; 4], String) {
        let (result, words) =
            self.run(&format!("import - --update{flags}"), input.as_bytes(), code);
        let result: Value = serde_json::from_str(&result).unwrap();
        let keys = ["created", "updated", "unchanged", "outdated"];
        (keys.map(|key| result[key].as_u64().unwrap()), words)
    }

    fn properties(&self, alias: &str) -> Value {
        self.json(&format!("anchor get alias:{alias}"), b"")["properties"].clone()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn put_takes_an_alias_again_only_with_upsert_and_keeps_what_is_not_given() {
    let cluster = shared().await;
    let shell = Shell::new(&cluster, tempfile::tempdir().unwrap()).await;
    let put = "anchor put --alias pump --lat 1 --lon 2";
    let first = shell.json(&format!("{put} --upsert --height 30 --tag old --property a=1"), b"");
    shell.run(put, b"", 5);
    shell.run("anchor put --upsert --lat 1 --lon 2", b"", 2);
    let moved =
        shell.json("anchor put --upsert --alias pump --lat 1.0001 --lon 2 --property b=2", b"");
    let parts = ["id", "latitude", "height_m", "tags", "properties"].map(|key| moved[key].clone());
    let properties = json!({"a": "1", "b": "2"});
    assert_eq!(
        parts,
        [first["id"].clone(), json!(1.0001), json!(30.0), json!(["old"]), properties]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_edited_export_undoes_no_later_write() {
    let cluster = shared().await;
    let shell = Shell::new(&cluster, tempfile::tempdir().unwrap()).await;
    let first = "no,lat,lon,note,zone\nlamp,1,2,old,n\ntap,3,4,dry,s\nsign,5,6,bent,w\n";
    shell.update(" --column alias=no", first);
    let export = shell.run("export --format ndjson", b"", 0).0;
    shell.json("anchor put --id alias:tap --property note=wet", b"");
    shell.run("anchor rm alias:sign", b"", 0);
    let edited =
        export.replace(r#""note":"old","#, "") + r#"{"alias":"post","etag":"","lat":7,"lon":8}"#;

    for (flags, expected) in [(" --dry-run", [1, 1, 0, 2]), ("", [1, 1, 0, 2]), ("", [0, 0, 2, 2])]
    {
        let (counts, words) = shell.update_with_code(flags, &edited, 5);
        assert_eq!(counts, expected, "{words}");
        let told = ["\"tap\" was changed", "\"sign\" was deleted", "--overwrite"];
        assert!(told.iter().all(|it| words.contains(it)) && !words.contains("copies"), "{words}");
    }
    assert_eq!(shell.properties("lamp"), json!({"zone": "n"}));
    assert_eq!(shell.properties("tap")["note"], "wet");
    shell.run("anchor get alias:sign", b"", 4);
    assert_eq!(shell.update(" --overwrite", &edited).0, [1, 1, 2, 0]);
    assert_eq!(shell.properties("tap")["note"], "dry");

    // Its etags mean nothing in another account.
    let other = Shell::new(&cluster, tempfile::tempdir().unwrap()).await;
    assert_eq!(other.update("", &export).0, [3, 0, 0, 0]);
    assert_eq!(other.update("", &edited).0, [1, 1, 2, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_needs_positions_only_for_new_aliases_and_warns_of_similar_names() {
    let cluster = shared().await;
    let shell = Shell::new(&cluster, tempfile::tempdir().unwrap()).await;
    let by_no = " --column alias=no";
    shell.update(by_no, "no,lat,lon,ele,colour\n00815,1,2,30,red\nK-2,3,4,50,red\n");
    let mixed = "no,lat,lon,Colour\n815,1,2,blue\nK-2,,,blue\n";
    let (counts, words) = shell.update(" --column alias=no --dry-run", mixed);
    let told = ["\"815\"", "\"00815\"", "\"Colour\"", "\"colour\""];
    assert!(counts == [1, 1, 0, 0] && told.iter().all(|it| words.contains(it)), "{words}");

    let (line, short) = ("import - --update --column alias=no", "no,colour\nK-2,green\nK-3,pink\n");
    let (_, words) = shell.run(line, short.as_bytes(), 2);
    assert!(words.contains("input:3: no anchor has the alias \"K-3\""), "{words}");
    assert_eq!(shell.update(" --column alias=no --skip-bad", short).0, [0, 1, 0, 0]);
    let changed = shell.json("anchor get alias:K-2", b"");
    let parts = ["latitude", "height_m", "properties"].map(|key| changed[key].clone());
    assert_eq!(parts, [json!(3.0), json!(50.0), json!({"colour": "green"})]);
    assert_eq!(
        shell.update(by_no, "no,lat,lon,colour\nK-2,,,green\nK-3,5,6,pink\n").0,
        [1, 0, 1, 0]
    );
}
