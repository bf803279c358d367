//! What the SDKs of earlier releases wrote on a device: its store, and a recorded session.

use std::sync::Arc;
use std::time::Duration;

use anchorhold_client::{
    Axes, Client, ClientConfig, Device, DeviceConfig, DeviceMode, FolderStore, Resolver, v1,
};
use serde_json::Value;

use super::{anchorhold, releases, stdout, unpack};

fn recordings() -> Vec<tempfile::TempDir> {
    let mut all: Vec<_> = releases().iter().map(|release| unpack(release)).collect();
    all.retain(|directory| directory.path().join("device").exists());
    assert!(!all.is_empty());
    all
}

#[test]
fn the_recorded_session_of_every_release_passes() {
    for directory in recordings() {
        let mut command = anchorhold(&["localize", "--session=session.json", "-ojson"]);
        let checked = stdout(command.current_dir(&directory).output().unwrap()).unwrap();
        let checked: Value = serde_json::from_str(&checked).unwrap();
        assert!(Some(2) <= checked["tried"].as_u64(), "{checked}");
        assert_eq!(checked["trusted"], checked["tried"], "{checked}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_store_of_every_release_resolves_its_place_and_notes_without_a_node() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    for directory in recordings() {
        let read = |file| std::fs::read_to_string(directory.path().join(file)).unwrap();
        let (endpoints, api_key) =
            (vec![silent.local_addr().unwrap().to_string()], read("api.key"));
        let offline = ClientConfig { endpoints, api_key, direct: false, ..Default::default() };
        let client = Client::connect(offline).await.unwrap();
        let mut config = DeviceConfig::new(DeviceMode::Local);
        config.store = Some(Arc::new(FolderStore::open(directory.path().join("device")).unwrap()));
        config.max_age = Duration::MAX;
        let device = Device::open(&client, config).await.unwrap();
        let mut aliases: Vec<_> = device.anchors().into_iter().map(|it| it.alias).collect();
        aliases.sort();
        assert_eq!(aliases, ["diary", "hall", "menu"]);

        let mut session: Value = serde_json::from_str(&read("session.json")).unwrap();
        let frame = serde_json::from_value(session["frames"][3].take()).unwrap();
        let ids = vec!["alias:hall".to_owned()];
        let prior = Some(v1::localize_request::Prior::Anchors(v1::AnchorIds { ids }));
        let query = v1::LocalizeRequest { prior, include_linked: true, ..Default::default() };
        let mut resolver = Resolver::new(&client, query, Axes::OpenCv).with_device(&device);
        let found = resolver.add_at(frame, Duration::ZERO).await.unwrap().unwrap();
        // Where the demo's hosting session has the anchor.
        let v1::Vector3 { x, y, z } = found.tracking_from_anchor.unwrap().position.unwrap();
        assert!(x.hypot(y - 3.0).hypot(z + 1.5) < 0.05, "{x} {y} {z}");
        assert_eq!(resolver.last_response().linked.len(), 2);
    }
}
