//! Both releases evaluate the less common spellings of a query alike.

use anchorhold_client::{Client, v1};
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
