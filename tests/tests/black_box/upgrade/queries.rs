//! Beside nodes of 0.7.0, a query in a newer spelling is refused or evaluated rightly.

use anchorhold_client::{Client, Reason, v1};
use serde_json::json;

use super::stamp;
use crate::regions::terminal::Terminal;

/// Checks one node, of either release. `client` keeps to that node.
pub(super) async fn check_new_spellings(terminal: &Terminal, endpoint: &str, client: &Client) {
    let at_node = |line: &str| format!("{line} --endpoint {endpoint}");
    let created = terminal.json(&at_node("anchor put --lat -20 --lon -175 --property a:b=Pump"));
    let count = "anchor count --property a:b=Pump --group-by properties.'a:b'";
    assert_eq!(terminal.json(&at_node(count))["groups"], json!([{"key": "Pump", "anchors": 1}]));

    let (south_deg, west_deg, north_deg, east_deg) = (-21.0, 170.0, -19.0, 190.0);
    let view = v1::GeoRectangle { south_deg, west_deg, north_deg, east_deg, ..Default::default() };
    let region = Some(v1::Region { shape: Some(v1::region::Shape::GeoRectangle(view)) });
    let order_by = "createTime DESC".to_owned();
    let request = v1::ListAnchorsRequest { region, order_by, ..Default::default() };
    match client.list_anchors(request).await {
        Ok(page) => {
            let ids = Vec::from_iter(page.anchors.into_iter().map(|anchor| anchor.id));
            assert_eq!(json!(ids), json!([created["id"]]));
        }
        Err(error) => assert_eq!(error.reason(), Some(Reason::FieldInvalid), "{error}"),
    }

    let remove = at_node("anchor rm --yes --where properties.'a:b':'pum'");
    let format = stamp(terminal.cluster().data_dir(), "a1");
    if 9 <= format {
        assert_eq!(terminal.json(&remove)["anchors_removed"], 1);
    } else {
        terminal.fails(&remove, 5, "NOT_FINALIZED");
        let remove = at_node("anchor rm --yes --where properties.'a:b'='Pump'");
        assert_eq!(terminal.json(&remove)["anchors_removed"], 1);
    }
}
