//! Imports that are large enough to be sorted.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use anchorhold_tests::wait::LIVENESS_MAX;

use super::*;

const ROWS: usize = 8_200;

/// Rows in no spatial order, each with its number and a note of so many bytes.
fn table(note_bytes: usize) -> String {
    let (mut text, note) = ("no,lat,lon,note\n".to_owned(), "x".repeat(note_bytes));
    for row in 0..ROWS {
        writeln!(text, "{row},{},{},{note}", 1 + row * 37 % 89, row * 101 % 179).unwrap();
    }
    text
}

impl Shell {
    /// Kills an import from a pipe once it has stored a batch. Returns its progress file.
    fn interrupt(&self, flags: &str, input: &str) -> String {
        let line = format!("import - --progress-file p --parallel 1{flags}");
        let mut child = self.command(&line).spawn().unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        let progress = || fs::read_to_string(self.directory.path().join("p")).unwrap_or_default();
        let deadline = tokio::time::Instant::now() + LIVENESS_MAX;
        while !progress().contains("\nsent 2 ") && tokio::time::Instant::now() < deadline {
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
        child.kill().unwrap();
        child.wait().unwrap();
        // However far it came, this is what an earlier kill would have left.
        let text = progress().replace("complete\n", "");
        assert!(text.contains("\ndone 0 "), "{text}");
        text
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_import_goes_on_in_its_own_order_and_stores_each_row_once() {
    let (cluster, input) = (shared().await, table(1));
    for (first, second) in [("", " --no-sort"), (" --no-sort", "")] {
        let shell = Shell::new(&cluster, tempfile::tempdir().unwrap()).await;
        let mut progress = shell.interrupt(first, &input);
        assert_eq!(progress.contains("-sorted"), first.is_empty(), "{progress}");
        if !first.is_empty() {
            // As release 0.2.0 has written it.
            assert!(progress.contains("\"rules\":4"));
            progress = progress.replace("\"rules\":4", "\"rules\":2");
        }
        fs::write(shell.directory.path().join("p"), progress).unwrap();
        let result = shell
            .json(&format!("import - --progress-file p --parallel 2{second}"), input.as_bytes());
        assert!(1_000 <= result["stored_before"].as_u64().unwrap(), "{result}");
        let anchors = shell.anchors();
        assert_eq!((anchors.len(), BTreeSet::from_iter(&anchors).len()), (ROWS, ROWS));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_rows_with_one_alias_the_first_in_the_file_is_stored() {
    let cluster = shared().await;
    let shell = Shell::new(&cluster, tempfile::tempdir().unwrap()).await;
    // Whichever of the two places is sorted first, one alias has it in its second row.
    let input = table(1) + "a,1,2,first\nb,1,100,first\na,1,100,second\nb,1,2,second\n";
    let (_, words) =
        shell.run("import - --column alias=no --skip-bad --parallel 2", input.as_bytes(), 0);
    assert!(words.contains(&format!("input:{}: line {} has the alias", ROWS + 4, ROWS + 2)));
    assert_eq!(["a", "b"].map(|alias| shell.properties(alias)["note"].clone()), ["first"; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_room_for_sorting_nothing_is_sent_and_the_error_names_the_way_out() {
    let cluster = shared().await;
    let shell = Shell::new(&cluster, tempfile::tempdir().unwrap()).await;
    fs::write(shell.directory.path().join("large.csv"), table(4_050)).unwrap();
    let output = shell.command("import large.csv").env("TMPDIR", "absent").output().unwrap();
    let words = String::from_utf8(output.stderr).unwrap();
    let told = ["cannot sort the rows in absent", "TMPDIR", "--no-sort"];
    assert!(output.status.code() == Some(1) && told.iter().all(|it| words.contains(it)), "{words}");
    assert_eq!(shell.anchors(), [""; 0]);
}
