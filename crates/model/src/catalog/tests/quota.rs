//! Quotas.

use super::*;

fn set(account: AccountNumber, limits: Option<Quota>) -> CatalogCommand {
    CatalogCommand::SetQuota { request_id: None, account, limits }
}

#[test]
fn limits_are_set_one_by_one_and_go_with_their_account() {
    let mut state = three_zones();
    let (number, _) = account(&run(&mut state, create(1, "acme", &[])));
    let anchors = Quota { anchors: Some(5), ..Quota::default() };
    run(&mut state, set(number, Some(anchors)));
    let first = state.quotas[&number];
    run(&mut state, set(number, Some(Quota { bytes: Some(0), ..Quota::default() })));
    assert_eq!(state.quotas[&number].quota, Quota { bytes: Some(0), ..anchors });
    let rows: Vec<_> = state.rows().map(|(key, value)| (key, value.unwrap())).collect();
    assert!(rows.is_sorted());
    assert_eq!(CatalogState::from_rows(rows).unwrap(), state);

    run(&mut state, set(number, None));
    assert!(state.quotas.is_empty());
    run(&mut state, set(number, Some(anchors)));
    assert!(first.revision < state.quotas[&number].revision);

    run(&mut state, CatalogCommand::DeleteAccount { request_id: RequestId(2), account: number });
    assert!(state.quotas.is_empty());
    let rejected = rejection(run(&mut state, set(number, Some(anchors))));
    assert_eq!(rejected, CatalogRejection::AccountNotFound { account: number });
}

#[test]
fn deleting_an_account_without_a_quota_touches_no_row_of_format_3() {
    let mut state = three_zones();
    let (account, _) = account(&run(&mut state, create(1, "acme", &[])));
    let delete = CatalogCommand::DeleteAccount { request_id: RequestId(2), account };
    let (_, changes) = apply(&state, stamp(9), &delete);
    assert!(!changes.iter().any(|change| matches!(change, CatalogChange::Quota(_))));
}
