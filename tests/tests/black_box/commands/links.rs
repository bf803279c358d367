//! Hosted and linked anchors in files and backups.

use anchorhold_client::{Axes, Client, ClientConfig, v1};
use anchorhold_photos::{Photo, PosedPhoto, Scene};
use anchorhold_proto::convert::transform_to_wire;

use super::*;

fn frame(posed: &PosedPhoto) -> v1::Observation {
    let PosedPhoto { camera, path, anchor_from_camera, .. } = posed;
    let (model, params) = (camera.model().to_string(), camera.params().to_vec());
    let (width, height) = (camera.width(), camera.height());
    v1::Observation {
        camera: Some(v1::Camera { model, width, height, params, focal_length_sigma: 0.0 }),
        tracking_from_camera: Some(transform_to_wire(anchor_from_camera)),
        pixels: Photo::open(path).unwrap().grey().into(),
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn links_come_back_from_a_backup_and_from_an_import_that_keeps_ids() {
    let (cluster, directory) = (shared().await, tempfile::tempdir().unwrap());
    let account = cluster.account(2).await.unwrap();
    let shell = Shell::new(&cluster, &account);
    let run = |line: &str| shell.json(&Vec::from_iter(line.split(' ')));
    let path = |name: &str| directory.path().join(name).display().to_string();
    let (endpoints, api_key) = (cluster.endpoints(), account.key.clone());
    let client =
        Client::connect(ClientConfig { endpoints, api_key, ..Default::default() }).await.unwrap();
    let photos = Scene::new(1).write(&directory.path().join("scene")).unwrap().model.photos;
    let anchor = v1::Anchor { pose: Some(v1::Pose::on_earth(1.0, 2.0, 0.0)), ..Default::default() };
    let frames = photos.iter().take(3).map(frame).collect();
    let wall = client
        .host(frames, Axes::OpenCv, Default::default(), anchor.clone(), None)
        .await
        .unwrap()
        .anchor
        .id;
    let links = vec![v1::Link { anchor_id: wall.clone(), x_m: 0.3, ..Default::default() }];
    let note =
        client.create_anchor(v1::Anchor { links, ..anchor }).await.unwrap().anchor.unwrap().id;
    let state = || {
        (
            run(&format!("anchor get {wall}"))["feature_map"].clone(),
            run(&format!("anchor get {note}"))["links"].clone(),
        )
    };
    let before = state();
    assert!(
        100 < before.0["landmarks"].as_u64().unwrap() && before.1[0]["x_m"] == 0.3,
        "{before:?}"
    );

    run(&format!("backup create {} --account {}", path("backup"), account.name));
    for name in ["notes.csv", "notes.ndjson", "notes.geojson"] {
        assert_eq!(run(&format!("export {} --linked-to {wall}", path(name)))["anchors"], 1);
        assert_eq!(run(&format!("anchor rm --linked-to {wall} --yes"))["anchors_removed"], 1);
        run(&format!("import {} --keep-ids", path(name)));
        assert_eq!(state(), before);
    }
    run(&format!("anchor rm {wall} {note}"));
    run(&format!("backup restore {} --account {} --missing-only", path("backup"), account.name));
    assert_eq!(state(), before);
}
