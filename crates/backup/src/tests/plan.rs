//! What is backed up and restored, and where.

use anchorhold_client::admin_v1::RegionPolicy::{self, Pinned, Single};

use super::*;
use crate::cluster::Cluster;
use crate::restore::plan::{self, Target};
use crate::restore::send::{decide, prepare_map_repair};
use crate::verify::CheckedFile;
use crate::{CreateOptions, Existing, Fate, RestoreOptions};

const BACKUP: Timestamp = Timestamp(9);

fn region((name, policy): (&str, RegionPolicy)) -> admin_v1::BackupRegion {
    admin_v1::BackupRegion { name: name.to_owned(), policy: policy.into() }
}

fn placed(number: u32, name: &str, place: (&str, RegionPolicy)) -> ClusterAccount {
    let account = admin_v1::BackupAccount { region: Some(region(place)), ..account(number, name) };
    ClusterAccount { account, ..ClusterAccount::default() }
}

#[test]
fn a_pinned_account_is_left_out_unless_the_endpoints_are_in_its_region() {
    let restoring = ClusterAccount { restoring: Some(BACKUP), ..placed(3, "half", ("us", Single)) };
    let accounts =
        vec![placed(1, "app", ("us", Single)), placed(2, "eu-app", ("eu", Pinned)), restoring];
    let cluster = Cluster { accounts, ..Cluster::default() };
    let left_out = |endpoints: Option<&str>, account: Option<&str>| {
        let (endpoints_region, account) =
            (endpoints.map(str::to_owned), account.map(str::to_owned));
        let options = CreateOptions { account, endpoints_region, ..Default::default() };
        let chosen = create::choose_accounts(&cluster, &options).map_err(|it| it.to_string())?;
        Ok::<Vec<_>, String>(chosen.1.into_iter().map(|it| it.account).collect())
    };
    assert_eq!(left_out(Some("eu"), None).unwrap(), ["half"]);
    assert_eq!(left_out(Some("us"), None).unwrap(), ["eu-app", "half"]);
    assert_eq!(left_out(None, None).unwrap(), ["eu-app", "half"]);
    assert!(left_out(Some("us"), Some("eu-app")).unwrap_err().contains("pinned to eu"));
    assert!(left_out(None, Some("other")).unwrap_err().contains("no account other"));
    for (without_pinned, exempt) in [(false, [false, false]), (true, [true, false])] {
        let options = CreateOptions { without_pinned, ..Default::default() };
        let (_, left_out) = create::partition_accounts(&cluster, &options);
        assert!(left_out.iter().map(manifest::LeftOut::is_exempt).eq(exempt), "{left_out:?}");
    }
}

#[test]
fn a_new_account_goes_to_its_region_and_keeps_its_pin_unless_told_otherwise() {
    let goes_to = |had, regions: &[(&str, RegionPolicy)], flag: Option<&str>, endpoints: &str| {
        let regions = regions.iter().copied().map(region).collect();
        let (region, endpoints_region) = (flag.map(str::to_owned), Some(endpoints.to_owned()));
        let options = RestoreOptions { region, endpoints_region, ..RestoreOptions::default() };
        let (accounts, cluster) =
            (vec![placed(1, "app", had).account], Cluster { regions, ..Cluster::default() });
        match plan::accounts(accounts, BACKUP, &cluster, &options) {
            Ok(mut planned) => planned.remove(0).account.region.unwrap().name,
            Err(error) => error.to_string(),
        }
    };
    let (us, eu, pinned) = (("us", Single), ("eu", Single), ("eu", Pinned));
    assert_eq!(goes_to(eu, &[us, eu], None, "us"), "eu");
    assert_eq!(goes_to(eu, &[us], None, "us"), "us");
    assert!(goes_to(("asia", Single), &[us, eu], None, "us").contains("has us, eu: pass --region"));
    assert_eq!(goes_to(pinned, &[us, pinned], None, "eu"), "eu");
    assert!(goes_to(pinned, &[us, pinned], None, "us").contains("endpoints in eu only"));
    assert!(goes_to(pinned, &[eu], None, "eu").contains("region pin eu"));
    assert!(goes_to(pinned, &[us], None, "us").contains("needs the region eu"));
    assert_eq!(goes_to(pinned, &[us], Some("us"), "us"), "us");
}

#[test]
fn anchors_never_go_into_another_tenants_account() {
    let target = |present: ClusterAccount, existing| {
        let cluster = Cluster { accounts: vec![present], ..Cluster::default() };
        let options = RestoreOptions { existing, ..RestoreOptions::default() };
        let planned = plan::accounts(vec![account(1, "app")], BACKUP, &cluster, &options);
        planned.ok().map(|planned| planned[0].target)
    };
    let present = |number, name| placed(number, name, ("us", Single));
    let restoring = |time| ClusterAccount { restoring: Some(time), ..present(1, "app") };
    assert_eq!(target(present(1, "app"), Existing::Refuse), None);
    assert_eq!(target(present(1, "app"), Existing::Overwrite), Some(Target::InUse));
    assert_eq!(target(present(1, "other"), Existing::Overwrite), None);
    assert_eq!(target(present(2, "app"), Existing::Overwrite), None);
    assert_eq!(target(restoring(BACKUP), Existing::Refuse), Some(Target::Interrupted));
    assert_eq!(target(restoring(Timestamp(8)), Existing::Overwrite), None);
}

#[test]
fn an_overwrite_spares_what_was_written_after_it_began() {
    let changed_at =
        |time| v1::Anchor { update_time: Some(time_to_wire(Timestamp(time))), ..anchor() };
    let fate =
        |stored: v1::Anchor, existing| decide(&anchor(), Some(&stored), existing, Timestamp(100));
    assert_eq!(fate(changed_at(100), Existing::Overwrite), Fate::Overwritten);
    assert_eq!(fate(changed_at(101), Existing::Overwrite), Fate::Changed);
    assert_eq!(fate(changed_at(100), Existing::MissingOnly), Fate::Kept);
    let restored_before = v1::Anchor { etag: "1-9".to_owned(), revision: 9, ..anchor() };
    assert_eq!(fate(restored_before, Existing::Overwrite), Fate::Unchanged);
    let expired = v1::Anchor { expire_time: Some(time_to_wire(Timestamp(100))), ..anchor() };
    assert_eq!(decide(&expired, None, Existing::Refuse, Timestamp(100)), Fate::Expired);
}

#[test]
fn a_new_account_gets_the_shards_that_it_had_and_they_take_turns() {
    let key = |at: u128| Key(Key::account_start(ACCOUNT).0 + at);
    let layout = |shards: u128, files: &[u128]| {
        let range = |at: u128| KeyRange { start: key(10 * at), end: Some(key(10 * at + 10)) };
        let shards = (0..shards).map(|at| shard(range(at), vec![])).collect();
        let checked =
            |at: &u128| CheckedFile { file: AnchorFile::of(&[], &[]), first: key(*at), anchors: 1 };
        let account = manifest::Account { number: 1, name: "app".to_owned(), shards };
        plan::layout(&account, files.iter().map(checked).collect())
    };
    let small = layout(4, &[1, 2, 10, 11, 31]);
    assert_eq!(small.cuts, [10, 20, 30].map(key));
    assert!(small.files.iter().map(|file| file.first).eq([1, 10, 31, 2, 11].map(key)));
    assert_eq!(layout(4_096, &[]).cuts.len(), 4_095);
    assert_eq!(layout(5_000, &[]).cuts.len(), 2_499);
}

#[test]
fn a_repair_creates_opens_and_unpins_no_account_unasked() {
    let here = |number, name| placed(number, name, ("us", Single));
    let plan = |second: Option<ClusterAccount>, had, options: RestoreOptions| {
        let accounts = [here(1, "app")].into_iter().chain(second).collect();
        let cluster =
            Cluster { accounts, regions: vec![region(("us", Single))], ..Cluster::default() };
        let backed_up = vec![here(1, "app").account, placed(2, "old", had).account];
        let options = RestoreOptions { existing: Existing::MissingOnly, ..options };
        let planned = plan::accounts(backed_up, BACKUP, &cluster, &options);
        let targets = planned.map(|planned| planned.iter().map(|it| it.target).collect::<Vec<_>>());
        targets.map_err(|error| error.to_string())
    };
    let (us, pinned, plain) = (("us", Single), ("eu", Pinned), RestoreOptions::default);
    let named = || RestoreOptions { account: Some("old".to_owned()), ..plain() };
    assert_eq!(plan(None, us, plain()).unwrap(), [Target::InUse]);
    assert_eq!(plan(None, us, named()).unwrap(), [Target::New]);

    let mut filtered = named();
    filtered.selection.filter.tags_all.push("door".to_owned());
    let half = ClusterAccount { restoring: Some(BACKUP), ..here(2, "old") };
    for second in [None, Some(half)] {
        assert!(plan(second, us, filtered.clone()).unwrap_err().contains("without a filter"));
    }

    assert!(plan(Some(here(2, "old")), pinned, named()).unwrap_err().contains("--region us"));
    let moved = RestoreOptions { region: Some("us".to_owned()), ..named() };
    assert_eq!(plan(Some(here(2, "old")), pinned, moved).unwrap(), [Target::InUse]);
}

#[test]
fn a_repair_of_maps_writes_the_stored_anchor_and_only_if_it_names_the_same_map() {
    for stored in [anchor(), v1::Anchor { tags: vec!["later".to_owned()], ..anchor() }] {
        let mut written = anchor();
        assert_eq!(prepare_map_repair(&mut written, Some(&stored)), Fate::Overwritten);
        assert_eq!(written, stored);
    }
    for stored in [None, Some(super::chains::app(1, "another"))] {
        assert_eq!(prepare_map_repair(&mut anchor(), stored.as_ref()), Fate::Kept);
    }
}
