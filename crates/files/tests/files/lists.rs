//! Lists that other programs have turned into text.

use super::*;

fn row(name: &str, text: &str) -> File {
    ndjson(serde_json::json!({"lat": 1, "lon": 2, name: text}).to_string())
}

#[test]
fn the_lists_of_geopandas_and_gdal_are_read() {
    for tags in ["['pump' 'radio:ble:7']", "['pump',\n 'radio:ble:7']", "(2:pump,radio:ble:7)"] {
        row("tags", tags).gives(&["1: 1 2 0 #pump #radio:ble:7"]);
    }
    for audience in ["['creator' 'group:red']", "(2:creator,group:red)"] {
        row("audience", audience).gives(&["1: 1 2 0 for:creator+group:red"]);
    }
    for orientation in ["[0.  0.  0.6 0.8]", "(4:0,0,0.6,0.8)"] {
        row("orientation", orientation).gives(&["1: 1 2 0 [0.0, 0.0, 0.6, 0.8]"]);
    }
    row("tags", r#"["it's" 'a, b\\\xe9']"#).gives(&[r"1: 1 2 0 #a, b\é #it's"]);
    row("tags", "(0:)").gives(&["1: 1 2 0"]);
    row("tags", "(12:30)").gives(&["1: 1 2 0 #(12:30)"]);
}

/// A table with a height, so that it needs no warning.
fn cell(name: &str, text: &str) -> File {
    csv(format!("lat,lon,ele,{name}\n1,2,3,\"{}\"\n", text.replace('"', "\"\"")))
}

#[track_caller]
fn anchor(file: &File) -> AnchorRecord {
    file.read().unwrap().0.remove(0).anchor.unwrap().into()
}

#[test]
fn the_lists_of_duckdb_and_postgresql_are_read() {
    // As DuckDB 2.0 and PostgreSQL 18 write them.
    let lists: [(&str, &str, &[&str]); 12] = [
        ("[]", "{}", &[]),
        ("[NULL]", "{NULL}", &[]),
        ("[pump]", "{pump,NULL}", &["pump"]),
        (
            "[hot water, 'radio:ble:7']",
            r#"{"hot water",radio:ble:7}"#,
            &["hot water", "radio:ble:7"],
        ),
        ("['a,b', NULL, c]", r#"{"a,b",NULL,c}"#, &["a,b", "c"]),
        ("['NULL', none, '']", r#"{"NULL",none,""}"#, &["NULL", "none"]),
        (r#"['"q"', 'it\'s', x]"#, r#"{"\"q\"",it's,x}"#, &["\"q\"", "it's", "x"]),
        (r"['a\\n', 'b\\', c]", r#"{"a\\n","b\\",c}"#, &[r"a\n", r"b\", "c"]),
        ("['[x]', y, '{z}']", r#"{[x],y,"{z}"}"#, &["[x]", "y", "{z}"]),
        ("[' a ', b;c, d|e]", r#"{" a ",b;c,d|e}"#, &[" a ", "b;c", "d|e"]),
        ("[007, 1.50, a\nb]", "{007,1.50,\"a\nb\"}", &["007", "1.50", "a\nb"]),
        ("[\u{a0}é, कुआँ]", "{\u{a0}é,कुआँ}", &["\u{a0}é", "कुआँ"]),
    ];
    for (duckdb, postgresql, tags) in lists {
        for text in [duckdb, postgresql] {
            assert_eq!(anchor(&cell("tags", text).says_nothing()).tags, tags, "{text}");
        }
    }
    cell("orientation", "{0,0,0,1}").gives(&["2: 1 2 3 [0.0, 0.0, 0.0, 1.0]"]);
}

#[test]
fn audiences_of_duckdb_and_postgresql_keep_their_names() {
    let lists: [(&str, &str, &[&str]); 5] = [
        ("[creator, 'group:a']", "{creator,group:a}", &["creator", "group:a"]),
        ("['group:a', NULL, creator]", "{group:a,NULL,creator}", &["creator", "group:a"]),
        ("['group:a,creator']", r#"{"group:a,creator"}"#, &["group:a,creator"]),
        ("[creator, 'group:a;b']", "{creator,group:a;b}", &["creator", "group:a;b"]),
        (r#"[creator, 'group:"\\\'']"#, r#"{creator,"group:\"\\'"}"#, &["creator", r#"group:"\'"#]),
    ];
    for (duckdb, postgresql, audience) in lists {
        for text in [duckdb, postgresql] {
            assert_eq!(anchor(&cell("audience", text)).audience, audience, "{text}");
        }
    }
    for typed in ["[group:a;creator]", "{group:a;creator}", "{'creator', 'group:a'}"] {
        cell("audience", typed).gives(&["2: 1 2 3 for:creator+group:a"]);
    }
    cell("audience", "[group:cn=a,ou=b]").gives(&["2: 1 2 3 for:group:cn=a,ou=b"]);
    cell("audience", "{group:a group:b}").gives(&["2! audience"]);
}

#[test]
fn typed_tags_are_split_only_at_semicolons() {
    for text in ["pump, hot water", "pump|valve"] {
        cell("tags", text).gives(&[&format!("2: 1 2 3 #{text}")]).says("put `;` between");
    }
    cell("tags", "a,b;c").gives(&["2: 1 2 3 #a,b #c"]).says_nothing();
    cell("tags", "[a];[b]").gives(&["2: 1 2 3 #[a] #[b]"]).says_nothing();
    cell("tags", "{a};{b}").gives(&["2: 1 2 3 #{a} #{b}"]).says_nothing();
}

#[test]
fn braces_in_an_export_are_a_list_only_if_a_database_wrote_the_row() {
    let export = |tags: &str, time: &str| {
        csv(format!(
            "id,latitude,longitude,height_m,space,x_m,y_m,z_m,orientation,feature_map,\
             horizontal_accuracy_m,vertical_accuracy_m,tags,properties,quality,creator,create_time,\
             update_time,expire_time,etag,revision\n\
             00000001-02c9-80f0-9d2f-19ae3a70c76f,1,2,3,,,,,,,,,\"{tags}\",{{}},,,{time},,,1-2,2\n"
        ))
    };
    let [ours, theirs] = ["2027-01-04T12:00:00Z", "2027-01-04 12:00:00+00"];
    export("{a,b}", ours).gives(&["2: 1 2 3 #{a,b}"]).says("to_json(tags)");
    export("{a,b}", theirs).gives(&["2: 1 2 3 #a #b"]);
    export("[1 2]", ours).gives(&["2: 1 2 3 #1 2"]);
}

#[test]
fn a_list_whose_items_are_in_doubt_is_a_bad_row() {
    for tags in
        ["(2:a,b,c)", "(3:a,b,...)", "['a' ... 'z']", "['a' 'b", "['a', ..., 'z']", "['a', None]"]
    {
        row("tags", tags).gives(&["1! are unclear"]);
    }
    row("audience", "(1:group:a,group:b)").gives(&["1! would make all anchors public"]);
    row("audience", "(2:creator)").gives(&["1! would make all anchors public"]);
}

#[test]
fn anchors_that_lose_their_audience_are_counted() {
    csv("lat,lon,audience\n1,2,\n1,2,creator\n1,2,(1:group:red)\n")
        .column("audience", "")
        .says("2 rows (the first on line 3): 2 anchors will be public");
}

#[test]
fn an_audience_of_only_null_is_a_bad_row() {
    for text in ["{NULL}", "[NULL]", "[NULL, null]", "[NULL, '']"] {
        csv(format!("lat,lon,audience\n1,2,creator\n1,2,\"{text}\"\n1,2,{{}}\n")).gives(&[
            "2: 1 2 0 for:creator",
            "3! only NULL",
            "4: 1 2 0",
        ]);
    }
}

#[test]
fn what_python_writes_bare_among_strings_is_no_tag() {
    for tags in ["['radio:ble:7', ..., 'x:y']", "['a b', None]", "['a:b', nan]"] {
        cell("tags", tags).gives(&["2! are unclear"]);
    }
    cell("tags", r#"{"a b",None}"#).gives(&["2: 1 2 3 #None #a b"]);
}

#[test]
fn a_guid_keeps_its_braces_and_another_single_tag_loses_them_with_a_notice() {
    let guid = "{3F2504E0-4F89-11D3-9A0C-0305E82C3301}";
    assert_eq!(anchor(&cell("tags", guid).says_nothing()).tags, [guid]);
    cell("tags", "{draft}").gives(&["2: 1 2 3 #draft"]).says("one tag in braces");
    cell("tags", r#"["{draft}"]"#).gives(&["2: 1 2 3 #{draft}"]).says_nothing();
}
