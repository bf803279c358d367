use super::*;
use crate::restore::revision_floor;

const BACKUP: Timestamp = Timestamp(40);

fn rows(number: u32, name: &str) -> (AccountRecord, AccountAccess) {
    let account = AccountNumber(number);
    let record = AccountRecord {
        account,
        name: name.to_owned(),
        class: DEFAULT_CLASS,
        state: AccountState::Restoring { backup: BACKUP },
        keys: vec![ApiKey { create_time: Timestamp(4), ..key(name) }],
        create_time: Timestamp(3),
    };
    let key = ApiKey { create_time: Timestamp(5), ..key(&format!("{name}-reader")) };
    let access = AccountAccess {
        account,
        token_keys: [(key.key_id.clone(), [7; 32])].into(),
        named_keys: vec![NamedKey { key, name: "viewer".to_owned(), role: AccessRole::Reader }],
        issuers: vec![Issuer {
            url: "https://login.example".to_owned(),
            audience: "app".to_owned(),
            jwks_url: None,
            ca_pem: None,
            role_claim: None,
            default_role: Some(AccessRole::Reader),
            own: false,
            role_map: [].into(),
            groups_claim: None,
            known_ids: false,
            maps: true,
            reject_bound_tokens: false,
            subject_prefix: String::new(),
        }],
    };
    (record, access)
}

fn begin((record, access): (AccountRecord, AccountAccess)) -> CatalogCommand {
    CatalogCommand::BeginRestore {
        account: Box::new(record),
        access: Box::new(access),
        cuts: vec![cut(9)],
        placements: vec![vec![node(1)]; 2],
    }
}

#[test]
fn a_restored_account_keeps_its_rows_and_is_closed_until_its_own_restore_finishes() {
    let (mut state, (record, access)) = (three_zones(), rows(7, "app"));
    let account = record.account;
    let created = run_at(&mut state, 100, begin(rows(7, "app")));
    assert_eq!((&state.accounts[&account], &state.access[&account]), (&record, &access));
    assert!(state.shards_of(account).all(|it| it.founded_at == revision_floor(Timestamp(100))));
    assert_eq!(run(&mut state, begin(rows(7, "app"))), created, "a retry");
    let taken = CatalogOutcome::Rejected(CatalogRejection::AudienceTaken { account });
    assert_eq!(run(&mut state, begin(rows(8, "other"))), taken);
    assert_eq!(state.accounts.len(), 1);

    let finish = |backup| CatalogCommand::FinishRestore { accounts: vec![account], backup };
    run(&mut state, finish(Timestamp(41)));
    assert_eq!(state.accounts[&account], record);
    run(&mut state, finish(BACKUP));
    assert_eq!(state.accounts[&account].state, AccountState::Active);
    let late = run(&mut state, begin(rows(7, "app")));
    assert!(matches!(late, CatalogOutcome::Rejected(CatalogRejection::AccountNameTaken { .. })));
}
