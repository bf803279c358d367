//! What a device says about the maps that it lacks.

use super::*;

/// The name's state, the reason of its miss, and whether the app is told of it.
fn ask(app: &mut App, name: &str) -> String {
    let response = app.localize(json!({"anchors": {"ids": [name]}}), "never");
    let status = app.call(json!({"call": "status"}));
    let state = status["held"]["states"][name].as_str().unwrap_or("not_downloaded");
    let reason = response["misses"][0]["reason"].as_str().unwrap_or("found");
    let is_told = status["lack"].as_str().is_some_and(|lack| lack.starts_with(name));
    format!("{state} {} {is_told}", reason.trim_start_matches("MISS_REASON_"))
}

#[test]
fn only_a_nodes_word_makes_an_id_or_an_alias_not_found() {
    for name in [id(1).as_str(), "alias:place-1"] {
        let mut app = App::default();
        (1..=2).for_each(|number| _ = app.put_place(number, 1));
        app.call(json!({"call": "open", "isLocal": true, "mapBytesMax": MAP.len() + 10}));
        assert_eq!(ask(&mut app, name), "not_downloaded NOT_TRIED true");
        app.download(named(&[1]));
        assert_eq!(ask(&mut app, name), "held found false");
        app.download(named(&[2]));
        assert_eq!(ask(&mut app, name), "evicted NOT_TRIED true");
        app.download(named(&[1]));
        app.call(json!({"call": "drop_map", "anchorId": name}));
        assert_eq!(ask(&mut app, name), "not_downloaded NOT_TRIED true");
        app.download(named(&[1]));
        app.later_ms = 31 * DAY_MS;
        assert_eq!(ask(&mut app, name), "too_old NOT_TRIED true");
        app.download(Value::Null);
        assert_eq!(ask(&mut app, name), "held found false");
        app.node.remove(&id(1));
        app.download(Value::Null);
        // A check reads the id, and another anchor may have taken the alias.
        let expected = if name == id(1) {
            "gone ANCHOR_NOT_FOUND false"
        } else {
            "not_downloaded NOT_TRIED true"
        };
        assert_eq!(ask(&mut app, name), expected);
        app.call(json!({"call": "drop_map"}));
        assert_eq!(ask(&mut app, name), "not_downloaded NOT_TRIED true");
        app.download(json!({"anchors": {"ids": [name]}}));
        assert_eq!(ask(&mut app, name), "gone ANCHOR_NOT_FOUND false");
    }
}

#[test]
fn a_device_that_follows_lacks_a_map_only_while_it_is_offline() {
    let (mut app, _) = downloaded();
    assert_eq!(ask(&mut app, &id(3)), "not_downloaded NOT_TRIED false");
    app.call(json!({"call": "download"}));
    app.call(json!({"call": "resume", "reason": ""}));
    assert_eq!(ask(&mut app, &id(3)), "not_downloaded NOT_TRIED true");
}

#[test]
fn a_clock_that_is_a_year_behind_is_reported_at_the_start() {
    let (mut before, mut app) = (App { later_ms: 365 * DAY_MS, ..App::default() }, App::default());
    before.put_place(1, 1);
    before.download(named(&[1]));
    app.exchange(json!({"call": "load"}), &before.exchange(json!({"call": "save"}), &[]).1);
    assert!(app.call(json!({"call": "status"}))["lack"].to_string().contains("check the clock"));
}
