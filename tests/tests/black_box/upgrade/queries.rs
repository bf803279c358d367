//! Both releases evaluate the less common spellings of a query alike, and neither misreads a new one.

use anchorhold_client::{Client, Reason, geojson, v1};
use serde_json::json;

use crate::regions::terminal::Terminal;

/// Checks one node, of either release. `client` keeps to that node.
pub(super) async fn check_spellings(terminal: &Terminal, endpoint: &str, client: &Client) {
    let at_node = |line: &str| format!("{line} --endpoint {endpoint}");
    let created = terminal.json(&at_node("anchor put --lat -20 --lon -175 --property a:b=Pump"));
    let count = "anchor count --property a:b=Pump --group-by properties.'a:b'";
    assert_eq!(terminal.json(&at_node(count))["groups"], json!([{"key": "Pump", "anchors": 1}]));

    let (south_deg, west_deg, north_deg, east_deg) = (-21.0, 170.0, -19.0, 190.0);
    let view = v1::GeoRectangle { south_deg, west_deg, north_deg, east_deg, ..Default::default() };
    let region = Some(v1::Region { shape: Some(v1::region::Shape::GeoRectangle(view)) });
    let order_by = "createTime DESC".to_owned();
    let request = v1::ListAnchorsRequest { region, order_by, ..Default::default() };
    let page = client.list_anchors(request).await.unwrap();
    let ids = Vec::from_iter(page.anchors.into_iter().map(|anchor| anchor.id));
    assert_eq!(json!(ids), json!([created["id"]]));

    let remove = at_node("anchor rm --yes --where properties.'a:b':'pum'");
    assert_eq!(terminal.json(&remove)["anchors_removed"], 1);
}

/// No node of either release reads a polygon as no region. It works once the cluster is finalized.
pub(super) async fn check_shapes(terminal: &Terminal, endpoint: &str, client: &Client) {
    let site = r#"{"type": "Polygon", "coordinates": [[[60, 60], [61, 60], [61, 61]]]}"#;
    terminal.write("site.geojson", site);
    let at_node = |line: &str| format!("{line} --endpoint {endpoint}");
    let outside = terminal.json(&at_node("anchor put --lat 60.9 --lon 60.1"));
    let remove = at_node("anchor rm --yes --inside site.geojson");
    if client.has_format(10).await.unwrap() {
        terminal.json(&at_node("anchor put --lat 60.1 --lon 60.9"));
        assert_eq!(terminal.json(&remove)["anchors_removed"], 1);
    } else {
        let region = Some(v1::Region::from(geojson::inside(site, None).unwrap()));
        let locate = v1::LocateRequest::from(region.clone().unwrap());
        let mut watch =
            client.watch(v1::WatchRequest { region: region.clone(), ..Default::default() });
        let list = v1::ListAnchorsRequest { region, ..Default::default() };
        let refusals = [
            client.list_anchors(list).await.err(),
            client.locate(locate).await.err(),
            watch.next().await.err(),
        ];
        for refusal in refusals.map(Option::unwrap) {
            let is_old = refusal.to_string().contains("region: must be set");
            assert!(is_old || refusal.reason() == Some(Reason::NotFinalized), "{refusal}");
        }
        terminal.fails_somehow(&remove);
    }
    terminal.json(&at_node(&format!("anchor rm {}", outside["id"].as_str().unwrap())));
}
