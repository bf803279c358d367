//! The ABI's calls, with a scripted node and rendered frames.

mod map_state;
mod mutation;
mod store;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use anchorhold_mapping::synthetic::{Wall, camera, orbit};
use anchorhold_model::{AccountNumber, AnchorId, RequestId};
use anchorhold_proto::convert::{pose_from_wire, transform_to_wire};
use anchorhold_proto::v1;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::*;

const NOW_MS: u64 = 1_800_000_000_000;
const DAY_MS: u64 = 86_400_000;
/// A place and a note, as release 0.4.0 stores them.
const INDEX_1: &str = "\
    CAESiAEKfwokMDAwMDAwMDEtYzAwMC04MDAwLThjMDAtMDM0MGI5NDQ4NjJkEg8SDQgBKgkhAAAAAAAA8D86AEIAUgMx\
    LTFYAYIBOgokMDAwMDAwMDEtYzAwMC04MDAwLThjMDAtMDNjODNiZjVmZjQzEQAAAAAAAOA/KgkhAAAAAAAA8D8QgKDx\
    wrE0Er4BCqkBCiQwMDAwMDAwMS1jMDAwLTgwMDAtOGMwMC0wM2M4M2JmNWZmNDMSGBIWCAERAAAAAAAA8D8qCSEAAAAA\
    AADwPyoHcmFkaW86YToMCIDZ29kGEIDKte4BQgBSAzEtMVgBaj4KFmFuY2hvcmhvbGQubGFuZG1hcmtzLzEQgp0CGiDJ\
    u6mlvHZviMKdcnO/QYwG3NMytogZe4P09jffahgs0XIHcGxhY2UtMRCAoPHCsTQaCQgBGICg8cKxNA==";

fn frame(angle_deg: f64) -> Value {
    let (camera, pose) = (camera(160, 120), orbit(angle_deg, 1.0));
    json!({
        "camera": {"model": "PINHOLE", "width": 160, "height": 120, "params": camera.params()},
        "trackingFromCamera": transform_to_wire(&pose),
        "pixels": STANDARD.encode(Wall::new(1).render(&camera, &pose)),
    })
}

static FRAMES: LazyLock<[Value; 4]> = LazyLock::new(|| [-10.0, 0.0, 10.0, 5.0].map(frame));
static MAP: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut app = App::default();
    let mut step = app.call(json!({"call": "build_step", "request": {"frames": FRAMES[..3]}}));
    while step["response"].is_null() {
        let before = step["progress"].as_f64().unwrap();
        step = app.call(json!({"call": "build_step"}));
        assert!(Some(before) <= step["progress"].as_f64(), "{step}");
    }
    STANDARD.decode(step["response"]["featureMap"]["content"].as_str().unwrap()).unwrap()
});

fn id(number: u32) -> String {
    let pose = pose_from_wire(Some(v1::Pose::in_space(1, [0.0; 3]))).unwrap();
    AnchorId::derive(AccountNumber(1), &pose, RequestId(number.into()), 0, 0).to_string()
}

fn message(header: &Value, raw: &[u8]) -> Vec<u8> {
    let header = header.to_string();
    [&u32::try_from(header.len()).unwrap().to_le_bytes()[..], header.as_bytes(), raw].concat()
}

/// What an SDK does, and the node that it asks.
#[derive(Default)]
struct App {
    device: Device,
    later_ms: u64,
    denies_maps: bool,
    /// By id, with their maps.
    node: BTreeMap<String, (Value, Vec<u8>)>,
    /// All requests to the device.
    log: Vec<(Value, Vec<u8>)>,
}

impl App {
    fn exchange(&mut self, mut header: Value, raw: &[u8]) -> (Value, Vec<u8>) {
        header["nowMs"] = json!(NOW_MS + self.later_ms);
        let reply = answer(&mut self.device, &message(&header, raw));
        self.log.push((header, raw.to_vec()));
        let (length, rest) = reply.split_first_chunk().unwrap();
        let (header, raw) = rest.split_at(u32::from_le_bytes(*length) as usize);
        (serde_json::from_slice(header).unwrap(), raw.to_vec())
    }

    fn call(&mut self, header: Value) -> Value {
        self.exchange(header, &[]).0
    }

    /// With an unknown field of so many bytes, which makes it another map.
    fn put_place(&mut self, number: u32, padding: usize) -> &mut Value {
        let length =
            [padding & 127 | 128, padding >> 7 & 127 | 128, padding >> 14].map(|it| it as u8);
        let map = [&MAP[..], &[0x7a], &length, &vec![number as u8; padding]].concat();
        let sha256 = STANDARD.encode(Sha256::digest(&map));
        let anchor = json!({
            "id": id(number), "etag": "1-1", "revision": "1", "alias": format!("place-{number}"), "tags": ["radio:a"],
            "pose": {"local": {"space": 1, "xM": number}}, "createTime": "2027-01-01T00:00:00.5Z",
            "featureMap": {"format": "anchorhold.landmarks/1", "sizeBytes": map.len(), "sha256": sha256},
        });
        &mut self
            .node
            .entry(id(number))
            .and_modify(|it| *it = (anchor.clone(), map.clone()))
            .or_insert((anchor, map))
            .0
    }

    fn put_note(&mut self, number: u32, place: u32) {
        let links = json!([{"anchorId": id(place), "xM": 0.5}]);
        let note = json!({"id": id(number), "etag": "1-1", "pose": {"local": {"space": 1}}, "links": links});
        self.node.insert(id(number), (note, Vec::new()));
    }

    fn respond(&self, method: &str, request: &Value) -> Value {
        let anchors = || self.node.values().map(|(anchor, _)| anchor);
        match method.rsplit('/').next().unwrap() {
            "BatchGetAnchors" => {
                let result = |id: &Value| match anchors().find(|it| it["id"] == *id) {
                    Some(anchor) => json!({"id": id, "anchor": anchor}),
                    None => json!({"id": id, "error": {"reason": "ANCHOR_NOT_FOUND"}}),
                };
                let results = Vec::from_iter(request["ids"].as_array().unwrap().iter().map(result));
                json!({"results": results, "mapsDenied": self.denies_maps})
            }
            "Locate" => {
                let mut near = Vec::from_iter(anchors());
                near.sort_by_key(|it| it["pose"]["local"]["xM"].as_u64());
                let format = &request["filter"]["featureMapFormat"];
                near.retain(|it| it["featureMap"]["format"] == *format);
                let page = Vec::from_iter(near.iter().take(1_000).map(|it| json!({"anchor": it})));
                json!({"anchors": page, "truncated": 1_000 < near.len()})
            }
            // An empty page is not the end.
            "ListAnchors" if request["pageToken"] == "" => json!({"nextPageToken": "next"}),
            "ListAnchors" => {
                let is_linked =
                    |it: &&Value| it["links"][0]["anchorId"] == request["filter"]["linkedTo"];
                json!({"anchors": Vec::from_iter(anchors().filter(is_linked))})
            }
            _ => {
                json!({"featureMap": {"content": STANDARD.encode(&self.node[request["id"].as_str().unwrap()].1)}})
            }
        }
    }

    /// A check if `query` is null. Returns the maps for the store, and the last step.
    fn download(&mut self, query: Value) -> (Vec<Vec<u8>>, Value) {
        let (mut step, mut maps) =
            (self.call(json!({"call": "download", "request": query})), Vec::new());
        while let Some(method) = step["method"].as_str() {
            let (response, raw) = (self.respond(method, &step["request"]), &[]);
            let (next, content) =
                self.exchange(json!({"call": "resume", "response": response}), raw);
            maps.extend(next["key"].is_string().then_some(content));
            step = next;
        }
        (maps, step)
    }

    /// How many anchors, maps and keys of the store there are.
    fn held(&mut self) -> [usize; 3] {
        let saved = self.call(json!({"call": "save"}));
        ["anchors", "mapped", "keys"].map(|it| saved[it].as_array().unwrap().len())
    }

    fn localize(&mut self, mut query: Value, fallback: &str) -> Value {
        (query["observation"], query["includeLinked"]) = (FRAMES[3].clone(), json!(true));
        let reply = self.call(json!({"call": "localize", "request": query, "fallback": fallback}));
        assert!(reply["error"].is_null(), "{reply}");
        reply["response"].clone()
    }
}

fn named(numbers: &[u32]) -> Value {
    json!({"anchors": {"ids": Vec::from_iter(numbers.iter().copied().map(id))}})
}

fn around(x_m: f64) -> Value {
    json!({"position": {"local": {"space": 1, "xM": x_m}, "rangeM": 50}})
}

/// With place 1 and note 2.
fn downloaded() -> (App, Vec<u8>) {
    let mut app = App::default();
    app.put_place(1, 1);
    app.put_note(2, 1);
    let map = app.download(named(&[1])).0.remove(0);
    (app, map)
}

#[test]
fn a_saved_cache_answers_each_kind_of_query_as_a_node_would() {
    let (mut before, map) = downloaded();
    let mut app = App::default();
    app.exchange(json!({"call": "load"}), &before.exchange(json!({"call": "save"}), &[]).1);
    assert_eq!(app.held(), [2, 0, 1]);
    assert!(app.exchange(json!({"call": "add_map"}), &map[1..]).0["key"].is_null());
    assert!(app.exchange(json!({"call": "add_map"}), &map).0["key"].is_string());
    let by_alias = json!({"anchors": {"ids": ["alias:place-1"]}});
    for query in [named(&[1]), around(40.0), by_alias, json!({"radio": {"ids": ["radio:a"]}})] {
        let response = app.localize(query, "never");
        assert_eq!(response["anchors"][0]["trusted"], true, "{response}");
        let x_m = response["linked"][0]["trackingFromAnchor"]["position"]["x"].as_f64().unwrap();
        assert!((x_m - 0.5).abs() < 0.02, "{x_m}");
    }
    let with = |key: &str, value: Value| json!({"position": around(0.0)["position"], key: value});
    for query in [
        around(60.0),
        with("filter", json!({"tagsAll": ["b"]})),
        with("skipIds", json!(["alias:place-1"])),
    ] {
        assert_eq!(
            app.localize(query, "never")["misses"][0]["reason"],
            "MISS_REASON_NO_CANDIDATES"
        );
    }
    assert_eq!(
        app.localize(with("linkedFilter", json!({"creator": "b"})), "never")["linked"],
        json!([])
    );
    let unknown = app.localize(json!({"anchors": {"ids": ["alias:b", id(3)]}}), "never");
    assert_eq!(
        [&unknown["misses"][0]["anchorId"], &unknown["misses"][1]["anchorId"]],
        ["alias:b", &id(3)]
    );
}

#[test]
fn a_node_is_asked_only_if_the_device_has_no_trusted_pose_and_the_node_may_have_one() {
    let (mut app, _) = downloaded();
    assert_eq!(app.localize(named(&[1]), "always")["truncated"], false);
    let partly = app.localize(named(&[1, 3]), "if_maps_lack");
    assert_eq!(
        json!([partly["truncated"], partly["misses"][0]["reason"]]),
        json!([true, "MISS_REASON_NOT_TRIED"])
    );
    assert!(app.localize(named(&[3]), "if_maps_lack").is_null());
    let mut request = named(&[1]);
    request["observation"] = FRAMES[3].clone();
    request["observation"]["pixels"] = Value::from("");
    for (fallback, is_answered) in [("never", true), ("if_maps_lack", true), ("always", false)] {
        let header = json!({"call": "localize", "request": request, "fallback": fallback});
        let reply = app.exchange(header, &[9; 160 * 120]).0;
        assert_eq!(reply.to_string().contains("blank"), is_answered, "{reply}");
    }
}

#[test]
fn a_check_drops_a_map_that_is_replaced_removed_or_deleted() {
    let (mut app, old) = downloaded();
    assert!(app.download(Value::Null).0.is_empty());
    let keys = app.call(json!({"call": "save"}))["keys"].clone();
    app.put_place(1, 2);
    assert!(matches!(&app.download(Value::Null).0[..], [new] if *new != old));
    assert!(app.held() == [2, 1, 1] && app.call(json!({"call": "save"}))["keys"] != keys);
    app.put_place(1, 2)["featureMap"] = Value::Null;
    app.download(Value::Null);
    assert_eq!(app.held(), [2, 0, 0]);
    app.put_place(1, 1);
    app.download(Value::Null);
    assert_eq!(app.held(), [2, 1, 1]);
    app.node.remove(&id(1));
    app.download(Value::Null);
    assert_eq!(app.held(), [0; 3]);
}

#[test]
fn the_links_of_an_anchor_in_use_are_read_and_listed_again() {
    let (mut app, _) = downloaded();
    app.node.remove(&id(2));
    (3..5).for_each(|note| app.put_note(note, 1));
    for (later_ms, anchors) in [(10_000, 1), (60_000, 3)] {
        app.later_ms = later_ms;
        app.localize(named(&[1]), "never");
        app.download(Value::Null);
        assert_eq!(app.held()[0], anchors);
    }
}

#[test]
fn offline_a_map_is_hidden_when_it_expires_or_is_too_old_and_goes_when_it_is_dropped() {
    let is_found = |app: &mut App, later_ms| {
        app.later_ms = later_ms;
        app.localize(named(&[1]), "never")["anchors"] != json!([])
    };
    let (mut app, _) = downloaded();
    assert!(is_found(&mut app, 30 * DAY_MS) && !is_found(&mut app, 30 * DAY_MS + 1));
    assert_eq!(app.held(), [0, 0, 1]);
    app.node.clear();
    app.download(Value::Null);
    assert_eq!(app.held(), [0; 3]);
    let mut app = App::default();
    // A second after `NOW_MS`.
    app.put_place(1, 1)["expireTime"] = json!("2027-01-15T08:00:01Z");
    app.download(named(&[1]));
    assert!(is_found(&mut app, 999) && !is_found(&mut app, 1_000));
    let (mut app, _) = downloaded();
    for (anchor_id, held) in [(json!("x"), [2, 1, 1]), (json!(id(1)), [0; 3])] {
        app.call(json!({"call": "drop_map", "anchorId": anchor_id}));
        assert_eq!(app.held(), held);
    }
}

#[test]
fn the_nearest_maps_fill_the_budget_and_the_least_recently_used_gives_way() {
    let mut app = App::default();
    (1..=40).for_each(|number| _ = app.put_place(number, (1 << 20) - MAP.len() - 4));
    assert_eq!(app.download(around(0.0)).0.len(), 32);
    assert!(app.download(around(0.0)).0.is_empty());
    app.localize(named(&[32]), "never");
    assert_eq!(app.download(named(&[40])).0.len(), 1);
    let mapped = app.call(json!({"call": "save"}))["mapped"].to_string();
    assert_eq!(
        [1, 30, 31, 32, 33, 40].map(|it| mapped.contains(&id(it))),
        [true, true, false, true, false, true]
    );
}

#[test]
fn a_download_says_what_does_not_fit_the_apps_budget_is_missing_or_has_made_room() {
    let mut app = App::default();
    (1..=3).for_each(|number| _ = app.put_place(number, 1));
    app.put_place(4, 2 * MAP.len());
    app.put_note(5, 1);
    app.call(json!({"call": "open", "mapBytesMax": 2 * MAP.len() + 10}));
    let report = &app.download(named(&Vec::from_iter(1..=1_001))).1["response"];
    assert_eq!(report["mapped"], json!([id(1), id(2)]));
    assert_eq!(report["leftOut"], json!([id(3), id(4)]));
    assert_eq!(report["missing"], json!(Vec::from_iter((5..=1_001).map(id))));
    let report = &app.download(named(&[4, 3])).1["response"];
    assert_eq!(json!([report["mapped"], report["evicted"]]), json!([[id(3)], [id(2)]]));
}

#[test]
fn notes_do_not_crowd_out_a_place_and_a_download_of_too_many_places_says_so() {
    let mut app = App::default();
    app.put_place(10, 1);
    (100..1_100).for_each(|note| app.put_note(note, 1));
    let report = &app.download(around(0.0)).1["response"];
    assert_eq!(json!([report["mapped"], report["truncated"]]), json!([[id(10)], false]));
    app.call(json!({"call": "download", "request": around(0.0)}));
    let response = json!({"anchors": [], "truncated": true});
    let last = app.call(json!({"call": "resume", "response": response}));
    assert_eq!(last["response"]["truncated"], true);
}

#[test]
fn an_image_is_shrunk_by_the_means_of_squares() {
    let shrink = |size: [u32; 2]| {
        let header = json!({"call": "shrink", "width": 3, "step": 1.5, "size": size});
        App::default().exchange(header, &[0, 90, 180, 0, 90, 180, 30, 120, 210])
    };
    assert_eq!(shrink([2, 2]).1, [30, 150, 50, 170]);
    assert_eq!(shrink([3, 2]).0["error"]["reason"], "FIELD_INVALID");
}

#[test]
fn among_more_maps_than_are_compared_in_full_each_named_one_is_a_result_or_a_miss() {
    let mut app = App::default();
    (1..=70).for_each(|number| _ = app.put_place(number, 1));
    app.download(around(0.0));
    assert_eq!(app.localize(around(35.0), "never")["anchors"][0]["trusted"], true);
    let response = app.localize(named(&Vec::from_iter(1..=64)), "never");
    let counts = ["anchors", "misses"].map(|it| response[it].as_array().unwrap().len());
    assert_eq!((counts[0] + counts[1], &response["truncated"]), (64, &json!(true)));
}

#[test]
fn a_refused_or_invalid_map_is_not_asked_for_again_and_a_silent_shard_drops_nothing() {
    let mut app = App::default();
    app.put_place(1, 1);
    let read = app.call(json!({"call": "download", "request": named(&[1])}));
    app.call(
        json!({"call": "resume", "response": app.respond("BatchGetAnchors", &read["request"])}),
    );
    let no_links = json!({"call": "resume", "response": {"anchors": []}});
    assert_eq!(app.call(no_links)["method"], "AnchorService/GetFeatureMap");
    let refusal = json!({"call": "resume", "reason": "PERMISSION_DENIED"});
    assert_eq!((app.call(refusal)["stop"].clone(), app.held()), (json!(true), [0; 3]));

    let summary = &mut app.put_place(1, 1)["featureMap"];
    (summary["sha256"], summary["sizeBytes"]) =
        (json!(STANDARD.encode(Sha256::digest("no map"))), json!(6));
    app.node.get_mut(&id(1)).unwrap().1 = b"no map".to_vec();
    assert_eq!(app.download(named(&[1])).1["error"]["code"], "invalid_argument");
    assert_eq!(app.held(), [0; 3]);

    let (mut app, _) = downloaded();
    app.call(json!({"call": "download"}));
    let results = json!([{"id": id(1), "error": {"reason": "NO_LEADER", "message": "s1"}}]);
    assert_eq!(
        app.call(json!({"call": "resume", "response": {"results": results}}))["error"]["reason"],
        "NO_LEADER"
    );
    assert_eq!(app.held(), [2, 1, 1]);
}

#[test]
fn an_index_of_format_1_loads_and_a_damaged_or_later_one_is_empty() {
    let mut app = App::default();
    let index = STANDARD.decode(INDEX_1).unwrap();
    app.exchange(json!({"call": "load"}), &index);
    assert_eq!(app.held(), [2, 0, 1]);
    for unreadable in [&index[..index.len() - 1], &[&index[..], &[8, 2]].concat()] {
        app.exchange(json!({"call": "load"}), unreadable);
        assert_eq!(app.held(), [0; 3]);
    }
}

#[test]
fn unknown_handles_and_lengths_above_the_limit_are_refused() {
    let handle = ah_new();
    assert!(
        ah_input(handle, INPUT_BYTES_MAX + 1).is_null()
            && !ah_input(handle, INPUT_BYTES_MAX).is_null()
    );
    assert!(0 < ah_call(handle) && 0 < ah_call(handle));
    assert!(
        with(handle, |it| String::from_utf8_lossy(&it.output).contains("is truncated")).unwrap()
    );
    ah_free(handle);
    for handle in [0, handle, u32::MAX] {
        assert!(
            ah_input(handle, 1).is_null() && ah_output(handle).is_null() && ah_call(handle) == 0
        );
        ah_free(handle);
    }
    let header = include_str!("../include/anchorhold_device.h");
    assert!(header.contains(&format!("#define AH_ABI_VERSION {}\n", ah_abi_version())));
}
