//! Samples of what the catalog stores. Fields of one type have different values, so that a swap shows.

use expect_test::expect_file;

use super::Golden;
use super::shard::{EPOCH, descriptor};
use crate::catalog::{
    AccessChange, AccessRole, AccountAccess, AccountRecord, AccountState, ApiKey, CatalogChange,
    CatalogCommand, CatalogEntry, CatalogOperation, CatalogOutcome, CatalogRejection, ClassKind,
    ClassRecord, ClusterRecord, Counters, Failover, Issuer, NamedKey, NodeRecord, NodeState,
    Operator, OperatorRecord, Reason, RegionChange, RegionRecord, SchedulerRecord, Step, Wish,
    ZoneRecord,
};
use crate::{AccountNumber, ClassId, Key, NodeId, RequestId, ShardId, Stamp, Timestamp};

const NODE: NodeId = NodeId(31);
const SHARD: ShardId = ShardId(32);
const ACCOUNT: AccountNumber = AccountNumber(33);
const REQUEST: RequestId = RequestId(34);
const CLASS: ClassId = ClassId(35);
const TIME: Timestamp = Timestamp(36);
const SCHEDULER: SchedulerRecord =
    SchedulerRecord { is_paused: true, operators_max: Some(37), incoming_max: Some(38) };

fn text(text: &str) -> String {
    text.to_owned()
}

fn key() -> ApiKey {
    ApiKey { key_id: text("key"), hash: [7; 32], create_time: TIME }
}

fn named_key() -> NamedKey {
    NamedKey { key: key(), name: text("name"), role: AccessRole::Contributor }
}

fn issuer() -> Issuer {
    Issuer {
        url: text("url"),
        audience: text("audience"),
        jwks_url: Some(text("jwks")),
        ca_pem: Some(text("ca")),
        role_claim: Some(text("claim")),
        default_role: Some(AccessRole::Owner),
        own: false,
        role_map: [].into(),
        groups_claim: None,
        known_ids: false,
        maps: true,
        reject_bound_tokens: false,
        subject_prefix: String::new(),
    }
}

fn access_changes() -> Vec<AccessChange> {
    vec![
        AccessChange::AddKey(named_key()),
        AccessChange::SetTokenKey { key_id: text("key"), public_key: [8; 32] },
        AccessChange::SetIssuer(issuer()),
        AccessChange::DeleteIssuer { url: text("url"), audience: text("audience") },
        AccessChange::Block { subject: [9; 16], duration_ms: 5 },
        AccessChange::MergeSubjects {
            blocks: vec![([9; 16], Timestamp(5))],
            erasures: vec![([8; 16], ERASURE)],
        },
    ]
}

const ERASURE: crate::catalog::Erasure =
    crate::catalog::Erasure { time: Timestamp(6), is_forgotten: true };

fn operator() -> Operator {
    let (steps, reason) = (vec![Step::LeaveJoint], Reason::MissingVoter);
    Operator { shard_id: SHARD, epoch: EPOCH, steps, reason, live_voters: 2 }
}

fn commands() -> Vec<CatalogCommand> {
    use CatalogCommand as C;
    let (request_id, account, node_id) = (REQUEST, ACCOUNT, NODE);
    vec![
        C::Bootstrap { cluster_id: 1, name: text("name") },
        C::RegisterNode {
            instance: 1,
            region: text("region"),
            zone: text("zone"),
            peer_address: text("peer"),
            client_address: text("client"),
            version: text("version"),
        },
        C::SetNodeState { node_id, from: NodeState::Up, state: NodeState::Down },
        C::SetNodeWish { node_id, wish: Wish::Leave, maintenance_until: Some(TIME) },
        C::StartOperators { operators: vec![operator()], deadline: TIME },
        C::FinishOperator { shard_id: SHARD, number: 1 },
        C::SetScheduler { scheduler: SCHEDULER },
        C::CreateAccount {
            request_id,
            name: text("name"),
            class: CLASS,
            number: Some(account),
            keys: vec![key()],
            cuts: vec![Key(1)],
            placements: vec![vec![node_id]],
        },
        C::SetAccountState { account, state: AccountState::Disabled },
        C::AddKey { request_id, account, key: key() },
        C::RotateKey { request_id, account, key: key() },
        C::RevokeKey { request_id, account, key_id: text("key") },
        C::LayOut {
            request_id,
            account,
            replaces: vec![(SHARD, EPOCH)],
            retired_at: 1,
            cuts: vec![Key(2)],
            placements: vec![vec![node_id]],
        },
        C::UpdateShard { descriptor: Box::new(descriptor()) },
        C::ReserveShard { request_id },
        C::UpdateShards { descriptors: vec![descriptor()] },
        C::SetRegion { region: text("region"), change: RegionChange::Pin },
        C::FailOver {
            failover: Failover {
                epoch: 2,
                region: text("region"),
                without: [NODE].into(),
                last_sync_time: TIME,
            },
        },
        C::FoundMissing { range: descriptor().range, voters: vec![node_id] },
        C::ChangeAccess {
            request_id: Some(request_id),
            account,
            change: access_changes().remove(0),
        },
        C::DeleteAccount { request_id: REQUEST, account },
        begin_restore(),
        C::FinishRestore { accounts: vec![account], backup: TIME },
        C::SetQuota { request_id: Some(request_id), account, limits: Some(QUOTA) },
        recreate_account(),
        C::ForgetNode { node_id },
        C::AllowMerge { shard_id: SHARD },
    ]
}

fn recreate_account() -> CatalogCommand {
    CatalogCommand::RecreateAccount {
        request_id: REQUEST,
        name: text("name"),
        class: CLASS,
        number: ACCOUNT,
        keys: Vec::new(),
        cuts: Vec::new(),
        placements: vec![vec![NodeId(1)]],
    }
}

const QUOTA: crate::catalog::Quota = crate::catalog::Quota {
    anchors: Some(1),
    bytes: Some(2),
    calls_per_second: Some(3),
    creator_anchors: None,
    creator_bytes: None,
};

fn begin_restore() -> CatalogCommand {
    CatalogCommand::BeginRestore {
        account: Box::new(AccountRecord {
            account: ACCOUNT,
            name: text("name"),
            class: CLASS,
            state: AccountState::Restoring { backup: Timestamp(1) },
            keys: vec![key()],
            create_time: TIME,
        }),
        access: Box::new(crate::catalog::AccountAccess::empty(ACCOUNT)),
        cuts: vec![Key(1)],
        placements: vec![vec![NODE]],
    }
}

fn outcomes() -> Vec<CatalogOutcome> {
    use CatalogOutcome as O;
    vec![
        O::Bootstrapped { cluster_id: 1 },
        O::NodeRegistered { node_id: NODE },
        O::NodeStateSet,
        O::AccountCreated { account: ACCOUNT, shards: vec![SHARD] },
        O::AccountStateSet,
        O::KeyAdded { revoked: Some(text("key")) },
        O::KeyRevoked,
        O::LaidOut { shards: vec![SHARD] },
        O::ShardUpdated,
        O::NodeWishSet,
        O::OperatorsStarted { shards: vec![SHARD] },
        O::OperatorFinished,
        O::SchedulerSet,
        O::Rejected(CatalogRejection::KeyNotFound),
        O::ShardReserved { shard_id: SHARD },
        O::RegionSet { class: CLASS },
        O::FailedOver,
        O::AccessChanged,
        O::AccountDeleted,
        O::QuotaSet,
    ]
}

fn rejections() -> Vec<CatalogRejection> {
    use CatalogRejection as R;
    vec![
        R::NotBootstrapped,
        R::AlreadyBootstrapped { cluster_id: 1 },
        R::InvalidName { name: text("name") },
        R::AccountNameTaken { name: text("name") },
        R::AccountNotFound { account: ACCOUNT },
        R::ClassNotFound { class: CLASS },
        R::NodeNotFound { node_id: NODE },
        R::NodeMoved { node_id: NODE, region: text("region"), zone: text("zone") },
        R::NodeRemoved { node_id: NODE },
        R::TooManyKeys { keys: 2 },
        R::InvalidKeyId,
        R::KeyNotFound,
        R::InvalidLayout { reason: text("reason") },
        R::ShardsChanged,
        R::StaleDescriptor { current: Box::new(descriptor()) },
        R::ShardRemoved { shard_id: SHARD },
        R::ShardNotFound { shard_id: SHARD },
        R::NumbersExhausted,
        R::AccountNumberTaken { account: ACCOUNT },
        R::RequestIdReused,
        R::OperationsFull,
        R::NodeLeaving { node_id: NODE },
        R::RegionNotFound { name: text("name") },
        R::RegionChangeImpossible { reason: text("reason") },
        R::IssuerNotFound,
        R::AudienceTaken { account: ACCOUNT },
        R::TooManyIssuers,
        R::TooManyBlocks,
    ]
}

fn node() -> NodeRecord {
    NodeRecord {
        node_id: NODE,
        instance: 1,
        region: text("region"),
        zone: text("zone"),
        peer_address: text("peer"),
        client_address: text("client"),
        version: text("version"),
        state: NodeState::Down,
        wish: Wish::Leave,
        maintenance_until: Some(TIME),
    }
}

fn changes() -> Vec<CatalogChange> {
    use CatalogChange as C;
    let (create_time, time, outcome) = (TIME, TIME, CatalogOutcome::KeyRevoked);
    vec![
        C::Cluster(ClusterRecord { cluster_id: 1, name: text("name"), epoch: 2, create_time }),
        C::Counters(Counters {
            next_node: 1,
            next_shard: 2,
            next_account_block: 3,
            next_operator: 4,
            revision: 5,
            time,
        }),
        C::Region(RegionRecord { name: text("name"), pair: Some(text("pair")) }),
        C::Zone(ZoneRecord { region: text("region"), name: text("name") }),
        C::Node(node()),
        C::Class(ClassRecord {
            class_id: CLASS,
            name: text("name"),
            kind: ClassKind::Regional,
            home: Some(text("home")),
            account_next: 1,
            account_end: 2,
        }),
        C::Account(AccountRecord {
            account: ACCOUNT,
            name: text("name"),
            class: CLASS,
            state: AccountState::Disabled,
            keys: vec![key()],
            create_time,
        }),
        C::Shard(descriptor()),
        C::ShardRemoved(SHARD),
        C::Operation(CatalogOperation { request_id: REQUEST, digest: 1, time, outcome }),
        C::OperationForgotten(REQUEST),
        C::Operator(OperatorRecord {
            number: 1,
            operator: operator(),
            start_time: Timestamp(2),
            deadline: Timestamp(3),
        }),
        C::OperatorFinished(SHARD),
        C::Scheduler(SCHEDULER),
        C::ShardMerged(SHARD, ShardId(1)),
        C::NodeSuspect(NODE, time),
        C::Access(AccountAccess {
            account: ACCOUNT,
            named_keys: vec![named_key()],
            token_keys: [(text("key"), [8; 32])].into(),
            issuers: vec![issuer()],
        }),
        C::AccountRemoved(ACCOUNT),
        C::AccountDeleted(crate::catalog::DeletedAccount {
            account: ACCOUNT,
            name: text("name"),
            next_shard: SHARD,
        }),
        C::Quota(crate::catalog::QuotaRecord { account: ACCOUNT, quota: QUOTA, revision: 4 }),
        C::Block(ACCOUNT, [9; 16], Some(time)),
        C::Erasure(ACCOUNT, [9; 16], Some(ERASURE)),
        C::Mergeable(SHARD, true),
    ]
}

fn steps() -> Vec<Step> {
    vec![
        Step::AddLearner(NODE),
        Step::WaitCaughtUp(NODE),
        Step::ChangeVoters { add: vec![NODE], remove: vec![NodeId(1)] },
        Step::LeaveJoint,
        Step::RemoveReplica(NODE),
        Step::TransferLeader(NODE),
        Step::Split,
        Step::MergeInto(SHARD),
    ]
}

fn reasons() -> Vec<Reason> {
    vec![
        Reason::Residency(NODE),
        Reason::UnfinishedJoint,
        Reason::DeadReplica(NODE),
        Reason::LeaderOnBadNode(NODE),
        Reason::Decommission(NODE),
        Reason::MisplacedVoter(NODE),
        Reason::MissingVoter,
        Reason::MissingLearner,
        Reason::ExtraVoter(NODE),
        Reason::ExtraLearner(NODE),
        Reason::Diversity(NODE),
        Reason::SplitSize,
        Reason::SplitLoad,
        Reason::LeaderRegion,
        Reason::ReplicaBalance(NODE),
        Reason::LeaderBalance(NODE),
        Reason::Merge,
        Reason::LostReplica(NODE),
        Reason::SlowDisk(NODE),
        Reason::LeaderZone,
    ]
}

#[test]
fn stored_bytes_of_the_catalog_do_not_change() {
    use NodeState::{Decommissioning, Down, Draining, Joining, Removed, Returning, Suspect, Up};
    let mut golden = Golden::default();
    let stamp = Stamp { time: TIME };
    golden.record("CatalogEntry", &CatalogEntry { stamp, commands: commands()[..1].to_vec() });
    golden.record("CatalogChange", &CatalogChange::Node(node()));
    golden.variants(&changes());
    let keys: Vec<Vec<u8>> = changes()[..16].iter().map(|change| change.row().0).collect();
    golden.bytes("keys", &keys.concat());
    golden.variants(&commands());
    golden.variants(&outcomes());
    golden.variants(&rejections());
    golden.variants(&[Joining, Up, Suspect, Down, Returning, Draining, Decommissioning, Removed]);
    golden.variants(&[Wish::Serve, Wish::Drain, Wish::Leave]);
    let restoring = AccountState::Restoring { backup: Timestamp(1) };
    golden.variants(&[AccountState::Active, AccountState::Disabled, restoring]);
    golden.variants(&[
        ClassKind::Zonal,
        ClassKind::Paired { pair: text("pair"), witness: Some(text("witness")) },
        ClassKind::Regional,
        ClassKind::Pinned { residency: [text("region")].into() },
        ClassKind::Spanned { regions: [text("region")].into() },
    ]);
    golden.variants(&steps());
    golden.variants(&reasons());
    golden.variants(&[
        RegionChange::CreateClass,
        RegionChange::Pin,
        RegionChange::Pair { pair: text("pair") },
        RegionChange::Span { others: [text("other")].into() },
        RegionChange::SwitchOver { to: text("to") },
        RegionChange::Unset,
    ]);
    golden.bytes("access key", &changes()[16].row().0);
    golden.variants(&access_changes());
    golden.variants(&[AccessRole::Reader, AccessRole::Contributor, AccessRole::Owner]);
    let issuers = vec![Issuer { default_role: None, ..issuer() }, Issuer { own: true, ..issuer() }];
    let access = AccountAccess { issuers, ..AccountAccess::empty(ACCOUNT) };
    golden.record("Access+own", &CatalogChange::Access(access));
    let role_map = [(text("AR editors"), AccessRole::Contributor)].into();
    let issuers = vec![Issuer { own: true, role_map, ..issuer() }];
    let access = AccountAccess { issuers, ..AccountAccess::empty(ACCOUNT) };
    golden.record("Access+role_map", &CatalogChange::Access(access));
    let issuers = vec![Issuer { groups_claim: Some(text("teams")), ..issuer() }];
    let access = AccountAccess { issuers, ..AccountAccess::empty(ACCOUNT) };
    golden.record("Access+groups_claim", &CatalogChange::Access(access));
    let issuers = vec![Issuer { known_ids: true, maps: false, ..issuer() }];
    let access = AccountAccess { issuers, ..AccountAccess::empty(ACCOUNT) };
    golden.record("Access+known_ids", &CatalogChange::Access(access));
    let issuers = vec![Issuer { known_ids: true, maps: true, ..issuer() }];
    let access = AccountAccess { issuers, ..AccountAccess::empty(ACCOUNT) };
    golden.record("Access+maps", &CatalogChange::Access(access));
    let issuers =
        vec![Issuer { known_ids: true, maps: false, reject_bound_tokens: true, ..issuer() }];
    let access = AccountAccess { issuers, ..AccountAccess::empty(ACCOUNT) };
    golden.record("Access+bound", &CatalogChange::Access(access));
    let quota = crate::catalog::Quota { creator_anchors: Some(5), creator_bytes: Some(6), ..QUOTA };
    let record = crate::catalog::QuotaRecord { account: ACCOUNT, quota, revision: 4 };
    golden.record("Quota+creators", &CatalogChange::Quota(record));
    let issuers = vec![Issuer { maps: false, subject_prefix: text("b:"), ..issuer() }];
    let access = AccountAccess { issuers, ..AccountAccess::empty(ACCOUNT) };
    golden.record("Access+subject_prefix", &CatalogChange::Access(access));
    expect_file!["catalog.txt"].assert_eq(&golden.0);
}
