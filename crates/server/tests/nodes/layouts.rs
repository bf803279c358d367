//! An account that is empty again is cut anew.

use std::time::Duration;

use anchorhold_model::AccountNumber;
use anchorhold_proto::{Reason, admin_v1, reason_of, v1};
use anchorhold_server::scheduler::presplit::even_cuts;

use crate::cluster::{Cluster, eventually, geo};

/// A request to make so many shards of the first account.
fn into(shards: usize) -> admin_v1::LayOutAccountRequest {
    let cuts = even_cuts(AccountNumber(1), shards);
    let keys = cuts.iter().map(|cut| cut.0.to_be_bytes().to_vec().into()).collect();
    let cuts = admin_v1::LayoutCuts { keys };
    admin_v1::LayOutAccountRequest {
        account: 1,
        layout: Some(admin_v1::lay_out_account_request::Layout::Cuts(cuts)),
        ..Default::default()
    }
}

fn create(latitude_deg: f64) -> v1::CreateAnchorRequest {
    v1::CreateAnchorRequest { anchor: Some(geo(latitude_deg, 5.0, 0.0)), ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_layout_waits_for_retries_and_keeps_what_sessions_have_seen_in_the_past() {
    let mut cluster = Cluster::start(1).await;
    let key = cluster.account("one", 1).await;
    let mut anchors = cluster.anchors(0, &key);
    let created = anchors.create_anchor(create(48.1)).await.unwrap().into_inner();
    let id = created.anchor.unwrap().id;
    let request = v1::DeleteAnchorRequest { id: id.clone(), ..Default::default() };
    let deleted = anchors.delete_anchor(request).await.unwrap().into_inner();

    // A create that was delayed on its way must not bring the anchor back.
    let request = into(1);
    let mut accounts = cluster.accounts(0);
    let refused = accounts.lay_out_account(request.clone()).await.unwrap_err();
    assert_eq!(reason_of(&refused), Some(Reason::AccountNotEmpty));
    assert!(refused.message().contains("15 minutes"), "{refused:?}");

    cluster.pass(Duration::from_secs(16 * 60));
    let shards = eventually("nothing is kept any more", || {
        let (mut accounts, request) = (cluster.accounts(0), request.clone());
        async move {
            let laid_out = accounts.lay_out_account(request).await;
            laid_out.ok().map(|response| response.into_inner().shard_ids)
        }
    })
    .await;
    assert_eq!(shards.len(), 1);
    let request = v1::GetAnchorRequest {
        id,
        read: Some(v1::ReadOptions {
            session_token: deleted.session_token,
            consistency: v1::Consistency::Local.into(),
            ..Default::default()
        }),
    };
    let read = anchors.get_anchor(request).await.unwrap_err();
    assert_eq!(reason_of(&read), Some(Reason::AnchorNotFound), "{read:?}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_stops_a_new_layout_halfway_leaves_no_shard_closed() {
    let mut cluster = Cluster::start(1).await;
    let key = cluster.account("one", 48).await;
    let mut anchors = cluster.anchors(0, &key);
    // The equator's cells lie in one of the first shards, the south pole's in the last one of the globe.
    let created = anchors.create_anchor(create(0.0)).await.unwrap().into_inner();
    let id = created.anchor.unwrap().id;
    let request = v1::DeleteAnchorRequest { id: id.clone(), ..Default::default() };
    anchors.delete_anchor(request).await.unwrap();
    cluster.pass(Duration::from_secs(16 * 60));
    let clocks = &cluster;
    let stopped = eventually("a write comes between", || {
        let (mut accounts, mut anchors) = (cluster.accounts(0), anchors.clone());
        let id = id.clone();
        async move {
            let layout = tokio::spawn(async move { accounts.lay_out_account(into(48)).await });
            // Changes nothing, but says whether the shard is closed.
            let is_closed = loop {
                let request = v1::DeleteAnchorRequest { id: id.clone(), ..Default::default() };
                let refused = anchors.delete_anchor(request).await.unwrap_err();
                if reason_of(&refused) == Some(Reason::ShardUnavailable) {
                    break true;
                }
                if layout.is_finished() {
                    break false;
                }
            };
            let written =
                if is_closed { anchors.create_anchor(create(-89.0)).await.ok() } else { None };
            let refused = layout.await.unwrap().err();
            if let (Some(late), None) = (&written, &refused) {
                // It came after the new layout: once more, with an empty account.
                let id = late.get_ref().anchor.as_ref().unwrap().id.clone();
                let request = v1::DeleteAnchorRequest { id, ..Default::default() };
                anchors.delete_anchor(request).await.unwrap();
                clocks.pass(Duration::from_secs(16 * 60));
            }
            written.and(refused)
        }
    })
    .await;
    assert_eq!(reason_of(&stopped), Some(Reason::AccountNotEmpty), "{stopped:?}");
    for latitude_deg in (-89..=89).step_by(4) {
        eventually("every shard takes writes", || {
            let mut anchors = anchors.clone();
            async move { anchors.create_anchor(create(f64::from(latitude_deg))).await.ok() }
        })
        .await;
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_that_end_inside_a_wave_of_shards_miss_and_repeat_nothing() {
    let mut cluster = Cluster::start(1).await;
    let key = cluster.account("one", 16).await;
    let mut ids = crate::healing::write(&cluster, &key, 30, 1).await;
    ids.sort();
    for page_size in [1_u32, 3, 7, 12, 100] {
        let (mut pages, mut page_token) = (Vec::new(), String::new());
        loop {
            let request = v1::ListAnchorsRequest { page_size, page_token, ..Default::default() };
            let page = cluster.anchors(0, &key).list_anchors(request).await.unwrap().into_inner();
            assert!(page.anchors.len() <= page_size as usize);
            pages.extend(page.anchors.into_iter().map(|anchor| anchor.id));
            page_token = page.next_page_token;
            if page_token.is_empty() {
                break;
            }
        }
        assert_eq!(pages, ids, "pages of {page_size}");
    }
    cluster.stop_all().await;
}
