//! `--where`, orders and groups, and copying a site to another account.

use anchorhold_client::{Client, ClientConfig, v1};
use serde_json::json;

use super::*;

const NOTES: &str = "lat,lon,site,priority\n1,2,A,1\n1,4,A,10\n50,8,B,4\n50,8,B,high\n";

/// What a command that must succeed says on standard error.
fn messages(shell: &Shell, line: &[&str]) -> String {
    let output = shell.run(line);
    assert!(output.status.success(), "{line:?}: {output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_examples_of_the_reference_page_give_what_it_says() {
    let page = include_str!("../../../../docs/reference/queries.md");
    let (cluster, directory) = (shared().await, tempfile::tempdir().unwrap());
    let shell = Shell::new(&cluster, &cluster.account(2).await.unwrap());
    let file = directory.path().join("anchors.csv").display().to_string();
    let (rows, rest) = page.split_once("```csv\n").unwrap().1.split_once("```").unwrap();
    std::fs::write(&file, rows).unwrap();
    shell.json(&["import", &file, "--column=alias=alias"]);
    let tables = rest.split_once("## Conditions").unwrap().1;
    let examples = Vec::from_iter(tables.lines().filter_map(|line| line.strip_prefix("| `")));
    assert!(30 < examples.len());
    for row in examples {
        let (example, cells) = row.split_once("` | ").unwrap();
        let (expected, note) = cells.split_once(" |").unwrap();
        let flag = example.split_once(' ').filter(|(flag, _)| flag.starts_with("--"));
        let (flag, value) = flag.unwrap_or(("--where", example));
        let line = ["anchor", if flag == "--group-by" { "count" } else { "list" }, flag, value];
        if expected == "refused" {
            shell.fails(&line, USAGE, "at position");
            shell.json(&["anchor", "list", flag, note.split('`').nth(1).unwrap()]);
            continue;
        }
        let output = shell.run(&line);
        assert!(output.status.success(), "{example}: {output:?}");
        assert!(!output.stderr.starts_with(b"warning"), "{example}");
        let result: Value = serde_json::from_slice(&output.stdout).unwrap();
        if flag == "--group-by" {
            assert_eq!(format!("{} groups", list(&result["groups"]).len()), expected);
        } else if flag == "--order-by" {
            assert_eq!(result, shell.json(&["anchor", "list", flag, "create_time desc"]));
        } else {
            let mut aliases = Vec::from_iter(list(&result).iter().map(|it| text(&it["alias"])));
            aliases.sort_unstable();
            assert_eq!(aliases.join(", "), expected.replace("none", ""), "{example}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filter_that_may_mean_something_else_is_refused() {
    let cluster = shared().await;
    let shell = Shell::new(&cluster, &cluster.account(1).await.unwrap());
    let create = ["anchor", "create", "--lat=1", "--lon=2", "--alias=keep-1"];
    shell.json(&[&create[..], &["--tag=a,b", "--property=status==open"]].concat());
    for (flag, words) in [
        ("--property=status==open", "the value \"=open\""),
        ("--property=status = open", "the value \" open\""),
        ("--property=status =open", "the name \"status \""),
        ("--property=owner!=bob", "the name \"owner!\""),
        ("--property=status='open'", "the value \"'open'\""),
        ("--property=status=\"open\"", "use --where"),
        ("--property=status=open AND site=A", "use --where"),
        ("--any-tag=a,b", "repeat --any-tag"),
        ("--tag=a,b", "repeat --tag"),
        ("--creator=", "a value is required"),
        ("--linked-to=", "36 characters"),
        ("--where=alias != 'keep-*'", "* is not a wildcard"),
        ("--where=NOT alias:'keep%'", "% is not a wildcard"),
        ("--where=create_time < '2127-01-08T18:47:38'", "has no offset"),
        ("--where=create_time <= '2127-01-08'", "not the whole day"),
        ("--where=alias > '3'", "without quotes"),
        ("--where=alias:''", "FIELD:*"),
        ("--where=alias IN ()", "the list is empty"),
        ("--where=-alias='test-1'", "write NOT"),
    ] {
        shell.fails(&["anchor", "count", flag], USAGE, words);
        shell.fails(&["anchor", "rm", "--yes", flag], USAGE, words);
    }
    let exactly = "--where=tags:'a,b' AND properties.status = '=open'";
    assert_eq!(shell.json(&["anchor", "count", exactly])["anchors"], 1);
    assert_eq!(messages(&shell, &["anchor", "count", "--property=a b=c=d, 'e'", "--tag=a b"]), "");
    for (time, words) in [("6M", "min, months or d"), ("2127-01-08T18:47:38", "your offset")] {
        shell.fails(
            &["anchor", "create", "--lat=1", "--lon=2", "--expire-time", time],
            USAGE,
            words,
        );
        shell.fails(&["export", "-", "--changed-since", time], USAGE, words);
    }
    assert_eq!(shell.json(&["anchor", "count"])["anchors"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn another_client_goes_on_from_the_token_of_a_page() {
    let cluster = shared().await;
    let account = cluster.account(2).await.unwrap();
    let connect = || async {
        let (endpoints, api_key) = (cluster.endpoints(), account.key.clone());
        Client::connect(ClientConfig { endpoints, api_key, ..Default::default() }).await.unwrap()
    };
    let (client, mut inside) = (connect().await, Vec::new());
    for longitude in [8.5, 170.0, 174.8, 180.0, -175.2] {
        let pose = Some(v1::Pose::on_earth(-20.0, longitude, 0.0));
        let created = client.create_anchor(v1::Anchor { pose, ..Default::default() }).await;
        inside.extend(created.unwrap().anchor.filter(|_| longitude != 8.5));
    }
    inside.sort_by(|one, other| one.id.cmp(&other.id));
    let view = v1::GeoRectangle {
        south_deg: -40.0,
        west_deg: 165.3,
        east_deg: 194.6,
        ..Default::default()
    };
    let region = Some(v1::Region { shape: Some(v1::region::Shape::GeoRectangle(view)) });
    let mut request = v1::ListAnchorsRequest { region, page_size: 1, ..Default::default() };
    let mut listed = Vec::new();
    while listed.len() < 2 {
        let page = connect().await.list_anchors(request.clone()).await.unwrap();
        listed.extend(page.anchors);
        request.page_token = page.next_page_token;
    }
    let mut rest = connect().await.list_all(request);
    while let Some(anchor) = rest.next().await.unwrap() {
        listed.push(anchor);
    }
    assert_eq!(listed, inside);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expression_selects_what_is_counted_exported_removed_and_restored() {
    let (cluster, directory) = (shared().await, tempfile::tempdir().unwrap());
    let account = cluster.account(2).await.unwrap();
    let shell = Shell::new(&cluster, &account);
    let run = |line: &str| shell.json(&Vec::from_iter(line.split(' ')));
    let path = |name: &str| directory.path().join(name).display().to_string();
    std::fs::write(path("notes.csv"), NOTES).unwrap();
    run(&format!("import {}", path("notes.csv")));
    run(&format!("backup create {} --account {}", path("backup"), account.name));
    let urgent = "--where=properties.priority>3";
    assert_eq!(run(&format!("anchor count {urgent}")), json!({"anchors": 2}));
    let groups = json!([{"key": "A", "anchors": 2}, {"key": "B", "anchors": 2}]);
    assert_eq!(run("anchor count --group-by properties.site")["groups"], groups);
    let tile = &run("anchor count --tile-zoom 3")["groups"][1];
    assert!(tile["key"] == "3/4/3" && (tile["longitude"].as_f64().unwrap() - 3.0).abs() < 1e-6);

    let newest = run("anchor create --lat 3 --lon 3 --property priority=2");
    let first = shell.json(&["anchor", "list", "--order-by=create_time desc", "--limit=1"]);
    assert_eq!(first[0], newest);
    let export =
        format!("export {} --changed-since {}", path("new.csv"), text(&newest["update_time"]));
    assert_eq!(run(&export)["anchors"], 1);
    assert_eq!(run(&format!("{export} {urgent}"))["anchors"], 0);
    assert_eq!(
        run(&format!("{export} --where=((((((((properties.priority:*))))))))"))["anchors"],
        1
    );

    for (expression, words) in
        [("", "position 1"), (" ", "position 2"), ("tags:* || tags:*", "position 8")]
    {
        shell.fails(
            &["anchor", "rm", "--yes", "--property=site=A", "--where", expression],
            USAGE,
            words,
        );
    }
    shell.fails(&["anchor", "rm", "--yes", urgent, "--where=NOT tags:*"], USAGE, "multiple times");
    shell.fails(
        &["anchor", "rm", "--yes", "--property=site=A", "--property=site=B"],
        USAGE,
        "two values",
    );
    shell.fails(&["anchor", "count", "--property=priority>=3"], USAGE, "use --where");
    assert_eq!(list(&run(&format!("anchor rm {urgent} --dry-run"))["first_anchors"]).len(), 2);
    assert_eq!(run(&format!("anchor rm {urgent} --yes"))["anchors_removed"], 2);
    assert_eq!(run("anchor count")["anchors"], 3);
    let restore =
        format!("backup restore {} --account {} --missing-only", path("backup"), account.name);
    let restore = format!("{restore} --where=properties.site='B'");
    for (flag, warns) in [(" --dry-run", false), ("", true), ("", false)] {
        let said = messages(&shell, &Vec::from_iter(format!("{restore}{flag}").split(' ')));
        assert_eq!(said.contains("must read everything again"), warns, "{said}");
    }
    assert_eq!(run(&format!("anchor count {urgent} --property site=B"))["anchors"], 1);
    assert_eq!(run("anchor count")["anchors"], 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_is_copied_to_another_account_with_its_links() {
    let (cluster, directory) = (shared().await, tempfile::tempdir().unwrap());
    let (from, to) = (cluster.account(1).await.unwrap(), cluster.account(1).await.unwrap());
    let (staging, production) = (Shell::new(&cluster, &from), Shell::new(&cluster, &to));
    let room = staging.json(&["anchor", "create", "--lat=1", "--lon=2", "--tag=room"]);
    staging.json(&["anchor", "create", "--lat=50", "--lon=8"]);
    let (endpoints, api_key) = (cluster.endpoints(), from.key.clone());
    let client = Client::connect(ClientConfig { endpoints, api_key, ..Default::default() }).await;
    let links = vec![v1::Link { anchor_id: text(&room["id"]).to_owned(), ..Default::default() }];
    let pose = Some(v1::Pose::on_earth(1.0, 2.0, 0.0));
    client.unwrap().create_anchor(v1::Anchor { pose, links, ..Default::default() }).await.unwrap();

    let file = directory.path().join("site.ndjson").display().to_string();
    assert_eq!(staging.json(&["export", &file, "--within=0,1,2,3"])["anchors"], 2);
    production.fails(&["import", &file, "--keep-ids"], USAGE, "--renumber");
    production.json(&["import", &file, "--keep-ids", "--renumber"]);
    let copy = &production.json(&["anchor", "list", "--tag=room"])[0]["id"];
    assert_eq!(text(copy)[8..], text(&room["id"])[8..]);
    assert_eq!(production.json(&["anchor", "count", "--linked-to", text(copy)])["anchors"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listing_has_all_anchors_unless_it_has_a_limit() {
    let (cluster, directory) = (shared().await, tempfile::tempdir().unwrap());
    let shell = Shell::new(&cluster, &cluster.account(2).await.unwrap());
    let file = directory.path().join("anchors.csv").display().to_string();
    let rows = String::from_iter((0..1_100).map(|n| format!("1,{},n{n}\n", n % 170 + 1)));
    std::fs::write(&file, format!("lat,lon,name\n{rows}")).unwrap();
    shell.json(&["import", &file]);
    assert_eq!(list(&shell.json(&["anchor", "list"])).len(), 1_100);
    assert_eq!(list(&shell.json(&["anchor", "list", "--limit=1001"])).len(), 1_001);
    let printed = |format| {
        let mut command = Command::new(binary::anchorhold().unwrap());
        command
            .env("ANCHORHOLD_ENDPOINTS", &shell.endpoints)
            .env("ANCHORHOLD_API_KEY", &shell.api_key);
        String::from_utf8(command.args(["anchor", "list", format]).output().unwrap().stdout)
            .unwrap()
    };
    assert_eq!(printed("-otable").lines().count(), 1 + 1_100);
    assert_eq!(printed("-oyaml").lines().filter(|line| line.starts_with("- ")).count(), 1_100);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_from_a_file_clears_an_orientation_only_by_an_empty_cell() {
    let (cluster, directory) = (shared().await, tempfile::tempdir().unwrap());
    let shell = Shell::new(&cluster, &cluster.account(1).await.unwrap());
    let file = directory.path().join("anchors.csv").display().to_string();
    let imported = |rows: &str| {
        std::fs::write(&file, rows).unwrap();
        shell.json(&["import", &file, "--column=alias=alias", "--update"]);
        shell.json(&["anchor", "get", "alias:door"])["orientation"].clone()
    };
    let turned = json!([1.0, 0.0, 0.0, 0.0]);
    assert_eq!(imported("alias,lat,lon,orientation\ndoor,1,2,\"[1,0,0,0]\"\n"), turned);
    assert_eq!(imported("alias,lat,lon\ndoor,1.0001,2\n"), turned);
    assert_ne!(imported("alias,lat,lon,orientation\ndoor,1,2,\n"), turned);
}
