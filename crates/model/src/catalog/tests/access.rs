//! Named keys, token keys and issuers.

use super::*;

fn two_accounts() -> (CatalogState, AccountNumber, AccountNumber) {
    let mut state = three_zones();
    let (one, _) = account(&run(&mut state, create(1, "one", &[])));
    let (two, _) = account(&run(&mut state, create(2, "two", &[])));
    (state, one, two)
}

/// Applies a change, and checks that the rows give the same state.
fn change(
    state: &mut CatalogState,
    account: AccountNumber,
    change: AccessChange,
) -> CatalogOutcome {
    let outcome = run(state, CatalogCommand::ChangeAccess { request_id: None, account, change });
    let rows = state.rows().map(|(key, value)| (key, value.unwrap()));
    assert_eq!(CatalogState::from_rows(rows).unwrap(), *state);
    outcome
}

fn named(key_id: &str) -> AccessChange {
    AccessChange::AddKey(NamedKey {
        key: key(key_id),
        name: "app".to_owned(),
        role: AccessRole::Reader,
    })
}

fn token_key(key_id: &str) -> AccessChange {
    AccessChange::SetTokenKey { key_id: key_id.to_owned(), public_key: [9; 32] }
}

fn issuer(audience: &str) -> AccessChange {
    AccessChange::SetIssuer(Issuer {
        url: "https://id.example".to_owned(),
        audience: audience.to_owned(),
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
    })
}

#[test]
fn rotation_leaves_named_keys_and_a_revoked_key_loses_its_token_key() {
    let (mut state, account, other) = two_accounts();
    change(&mut state, account, named("named"));
    change(&mut state, account, token_key("named"));
    change(&mut state, account, token_key("key-one"));
    assert_eq!(
        rejection(change(&mut state, other, named("named"))),
        CatalogRejection::InvalidKeyId
    );
    assert_eq!(
        rejection(change(&mut state, other, token_key("named"))),
        CatalogRejection::KeyNotFound
    );
    for (request, key_id) in [(3, "second"), (4, "third")] {
        let request_id = RequestId(request);
        run(&mut state, CatalogCommand::RotateKey { request_id, account, key: key(key_id) });
    }
    assert_eq!(state.access[&account].token_keys.keys().collect::<Vec<_>>(), ["named"]);
    assert_eq!(state.token_key("named"), Some((account, &[9; 32])));

    let revoke = |request, account| CatalogCommand::RevokeKey {
        request_id: RequestId(request),
        account,
        key_id: "named".to_owned(),
    };
    assert_eq!(rejection(run(&mut state, revoke(5, other))), CatalogRejection::KeyNotFound);
    assert_eq!(run(&mut state, revoke(6, account)), CatalogOutcome::KeyRevoked);
    assert!(state.account_by_key_id("named").is_none());
    assert!(state.access.is_empty());
}

#[test]
fn an_audience_belongs_to_one_account_until_it_is_deleted() {
    let (mut state, one, two) = two_accounts();
    for _ in 0..2 {
        assert_eq!(change(&mut state, one, issuer("app")), CatalogOutcome::AccessChanged);
    }
    let taken = rejection(change(&mut state, two, issuer("app")));
    assert_eq!(taken, CatalogRejection::AudienceTaken { account: one });
    let (url, audience) = ("https://id.example".to_owned(), "app".to_owned());
    let delete = AccessChange::DeleteIssuer { url: url.clone(), audience };
    assert_eq!(
        rejection(change(&mut state, two, delete.clone())),
        CatalogRejection::IssuerNotFound
    );
    change(&mut state, one, delete);
    change(&mut state, two, issuer("app"));
    assert_eq!(state.issuer(&url, "app").map(|(account, _)| account), Some(two));
}

#[test]
fn named_keys_and_issuers_are_bounded() {
    let (mut state, account, _) = two_accounts();
    for number in 0..NAMED_KEYS_MAX {
        change(&mut state, account, named(&number.to_string()));
    }
    let full = rejection(change(&mut state, account, named("more")));
    assert_eq!(full, CatalogRejection::TooManyKeys { keys: NAMED_KEYS_MAX });
    for number in 0..ISSUERS_MAX {
        change(&mut state, account, issuer(&number.to_string()));
    }
    assert_eq!(
        rejection(change(&mut state, account, issuer("more"))),
        CatalogRejection::TooManyIssuers
    );
}

#[test]
fn the_greater_erasure_holds_and_the_oldest_give_way_at_the_limit() {
    let (mut state, one, two) = two_accounts();
    let erasure = |number: usize, time: u64, is_forgotten| {
        ((number as u128).to_be_bytes(), Erasure { time: Timestamp(time), is_forgotten })
    };
    let merge = |erasures| AccessChange::MergeSubjects { blocks: Vec::new(), erasures };
    change(&mut state, two, merge(vec![erasure(0, 5, true)]));
    change(&mut state, two, merge(vec![erasure(0, 5, false), erasure(1, 1, false)]));
    let full = (0..ERASURES_MAX).map(|number| erasure(number, 10 + number as u64, false));
    let later = vec![erasure(0, u64::MAX, false), erasure(ERASURES_MAX, 99, false)];
    for change in [merge(full.collect()), merge(later)] {
        run(&mut state, CatalogCommand::ChangeAccess { request_id: None, account: one, change });
    }
    let kept = Vec::from_iter(state.erasures_of(one));
    assert_eq!(kept.len(), ERASURES_MAX);
    assert_eq!(kept[..2], [erasure(0, u64::MAX, false), erasure(2, 12, false)]);
    run(&mut state, CatalogCommand::DeleteAccount { request_id: RequestId(9), account: two });
    let outlive = Vec::from_iter(state.erasures_of(two));
    assert_eq!(outlive, [erasure(0, 5, true), erasure(1, 1, false)]);
}
