//! The table of methods: what each requires of its caller, and how a node treats it. A method that is
//! not listed is not served, and no other file decides by a method's name.

use anchorhold_model::catalog::AccessRole::{self, Contributor, Owner, Reader};

use self::Fenced::{Answers, Salvages};
use self::Permission::{Admin, AnyCredential, ApiKey, OwnerKey, OwnerOrAdminKey, Role};
use super::AdminRole;

/// Who may call a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permission {
    /// Any valid key or token.
    AnyCredential,
    /// A key or token of an account with at least this role.
    Role(AccessRole),
    /// A key of an account, not a token.
    ApiKey,
    /// The same with the role owner.
    OwnerKey,
    /// The same, or any admin key.
    OwnerOrAdminKey,
    /// An admin key with at least this role.
    Admin(AdminRole),
}

/// How a method's messages travel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    /// One request and one response.
    Unary,
    /// One request, and responses for as long as the credential is valid.
    ServerStream,
    /// A stream of calls, each of which is authorized by its own rule.
    Multiplexed,
}

/// To whom a fenced node answers a method. Its data is that of before the failover or recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fenced {
    /// To nobody.
    Refuses,
    /// To a request that asks for salvage.
    Salvages,
    /// To everybody: the response is about this node alone.
    Answers,
}

/// The rule of one method.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rule {
    /// The method's name, without its service.
    pub(crate) method: &'static str,
    pub(crate) permission: Permission,
    /// Whether it carries anchors: a pinned account may then call it only in its own region.
    pub(crate) carries_anchors: bool,
    /// Whether it finds anchors without their ids: a token for known ids is refused.
    pub(crate) discovers: bool,
    /// Whether it hands out a stored map: a token needs the right to maps.
    pub(crate) downloads_map: bool,
    /// How many calls it counts for in a subject's rate limit.
    pub(crate) cost: u32,
    /// Whether each call goes into the audit log.
    pub(crate) is_audited: bool,
    pub(crate) shape: Shape,
    pub(crate) fenced: Fenced,
    /// Whether it takes seconds on an idle node too, so that its latency says nothing about load.
    pub(crate) is_slow: bool,
    /// Whether it keeps the localizer busy, so that a subject runs only a few at once.
    pub(crate) takes_turns: bool,
    /// Whether a node answers it while another cluster looks for a member in its place.
    pub(crate) reports_wrong_cluster: bool,
}

impl Rule {
    const fn when_fenced(self, fenced: Fenced) -> Self {
        Self { fenced, ..self }
    }

    /// Whether the method changes anchors.
    pub(crate) fn is_write(self) -> bool {
        self.carries_anchors && !matches!(self.permission, Role(Reader))
    }
}

/// The cost of a call that carries many anchors or a feature map.
const LARGE: u32 = 10;

const fn plain(permission: Permission) -> Rule {
    Rule {
        method: "",
        permission,
        carries_anchors: false,
        discovers: false,
        downloads_map: false,
        cost: 1,
        is_audited: false,
        shape: Shape::Unary,
        fenced: Fenced::Refuses,
        is_slow: false,
        takes_turns: false,
        reports_wrong_cluster: false,
    }
}

const fn anchors(role: AccessRole, cost: u32) -> Rule {
    Rule { carries_anchors: true, cost, ..plain(Role(role)) }
}

const fn discovery(cost: u32) -> Rule {
    Rule { discovers: true, ..anchors(Reader, cost) }
}

const ADMIN: Rule = plain(Admin(AdminRole::Admin));
/// A read that shows no anchor and no hash of a key, and does not load the disks.
const VIEWER: Rule = plain(Admin(AdminRole::Viewer)).when_fenced(Salvages);
/// A read of a backup.
const BACKUP: Rule = Rule { is_audited: true, ..plain(Admin(AdminRole::Backup)) };
/// An administrator's call that changes something or reads users' data.
const AUDITED: Rule = Rule { is_audited: true, ..ADMIN };

macro_rules! rules {
    ($($service:literal { $($method:ident => $rule:expr,)+ })+) => {
        /// The rule of the method at an HTTP/2 path.
        pub(crate) fn rule(path: &str) -> Option<Rule> {
            match path {
                $($(concat!("/anchorhold.", $service, "/", stringify!($method)) => {
                    Some(Rule { method: stringify!($method), ..$rule })
                })+)+
                _ => None,
            }
        }
    };
}

rules! {
    "v1.AnchorService" {
        CreateAnchor => anchors(Contributor, 1),
        BatchCreateAnchors => anchors(Contributor, LARGE),
        GetAnchor => anchors(Reader, 1).when_fenced(Salvages),
        BatchGetAnchors => anchors(Reader, LARGE).when_fenced(Salvages),
        UpdateAnchor => anchors(Contributor, 1),
        BatchUpdateAnchors => anchors(Contributor, LARGE),
        DeleteAnchor => anchors(Owner, 1),
        BatchDeleteAnchors => anchors(Owner, LARGE),
        SetFeatureMap => anchors(Contributor, LARGE),
        GetFeatureMap => Rule { downloads_map: true, fenced: Salvages, ..anchors(Reader, LARGE) },
        DeleteFeatureMap => anchors(Owner, 1),
        // Its filter decides whether it discovers anchors.
        ListAnchors => anchors(Reader, LARGE).when_fenced(Salvages),
        CountAnchors => discovery(LARGE).when_fenced(Salvages),
    }
    "v1.LocateService" {
        Locate => discovery(1).when_fenced(Salvages),
    }
    "v1.LocalizationService" {
        Localize => Rule { takes_turns: true, fenced: Salvages, ..anchors(Reader, LARGE) },
        BuildMap => Rule { is_slow: true, takes_turns: true, ..anchors(Contributor, LARGE) },
        HostAnchor => Rule { is_slow: true, takes_turns: true, ..anchors(Contributor, LARGE) },
    }
    "v1.MultiplexService" {
        Multiplex => Rule { shape: Shape::Multiplexed, fenced: Salvages, ..plain(Role(Reader)) },
    }
    "v1.RoutingService" {
        GetRoutes => plain(Role(Reader)).when_fenced(Salvages),
    }
    "v1.TokenService" {
        CreateToken => plain(ApiKey),
        BlockSubject => Rule { is_audited: true, ..plain(OwnerKey) },
        EraseSubject => Rule {
            is_audited: true,
            is_slow: true,
            carries_anchors: true,
            ..plain(OwnerKey)
        },
        ForgetErasure => Rule { is_audited: true, ..plain(OwnerKey) },
        ListSubjects => plain(OwnerKey),
        ConfirmAccess => Rule { is_slow: true, ..plain(OwnerOrAdminKey) },
    }
    "v1.WatchService" {
        Watch => Rule { shape: Shape::ServerStream, ..discovery(LARGE) },
    }
    "admin.v1.AccountService" {
        CreateAccount => AUDITED,
        GetAccount => VIEWER,
        ListAccounts => VIEWER,
        DeleteAccount => AUDITED,
        RepairAliases => AUDITED,
        CreateApiKey => AUDITED,
        CreateNamedApiKey => AUDITED,
        RotateApiKey => AUDITED,
        RevokeApiKey => AUDITED,
        SetIssuer => AUDITED,
        DeleteIssuer => AUDITED,
        LayOutAccount => AUDITED,
        GetQuota => VIEWER,
        SetQuota => AUDITED,
        ClearQuota => AUDITED,
    }
    "admin.v1.BackupService" {
        ListBackupAccounts => BACKUP,
        ReadShard => BACKUP,
        // Shows no anchor.
        ListChangedShards => Rule { is_audited: false, ..BACKUP },
        // Only within a view, which `ReadShard` has opened.
        ReadShardFeatureMap => Rule { is_audited: false, ..BACKUP },
        BeginRestore => AUDITED,
        GetStoredAnchors => AUDITED,
        RestoreAnchors => AUDITED,
        FinishRestore => AUDITED,
    }
    "admin.v1.ClusterService" {
        GetClusterStatus => Rule { reports_wrong_cluster: true, ..VIEWER },
        FinalizeCluster => AUDITED,
        RecoverCluster => AUDITED,
        ListNodes => VIEWER,
        ReleaseBallast => AUDITED,
        GetCallStats => VIEWER.when_fenced(Answers),
        ListZones => VIEWER,
        ListShards => VIEWER,
        SplitShard => AUDITED,
        GetReplicaDigest => ADMIN.when_fenced(Answers),
        CompareReplicas => ADMIN,
        GetServerInfo => plain(AnyCredential).when_fenced(Answers),
        WhoAmI => plain(AnyCredential).when_fenced(Salvages),
    }
    "admin.v1.DebugService" {
        ListLogGroups => ADMIN.when_fenced(Answers),
        ListLogEntries => AUDITED.when_fenced(Answers),
        VerifyLogGroup => ADMIN.when_fenced(Answers),
        VerifyReplica => ADMIN.when_fenced(Answers),
        ListSnapshotFiles => ADMIN.when_fenced(Answers),
        VerifySnapshotFile => ADMIN.when_fenced(Answers),
    }
    "admin.v1.PlacementService" {
        DrainNode => AUDITED,
        ResumeNode => AUDITED,
        MaintainNode => AUDITED,
        DecommissionNode => AUDITED,
        ExplainNode => VIEWER,
        ExplainShard => VIEWER,
        ExplainPlan => VIEWER,
        ListOperators => VIEWER,
        CancelOperator => AUDITED,
        GetScheduler => VIEWER,
        UpdateScheduler => AUDITED,
        GetHeadroom => VIEWER,
        TransferShard => AUDITED,
        MoveShard => AUDITED,
        MergeShard => AUDITED,
    }
    "admin.v1.RegionService" {
        ListRegions => VIEWER,
        PinRegion => AUDITED,
        UnsetRegion => AUDITED,
        PairRegions => AUDITED,
        SpanRegions => AUDITED,
        SwitchOverRegion => AUDITED,
        FailOverRegion => AUDITED,
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use prost_types::method_options::IdempotencyLevel;

    use super::*;

    #[test]
    fn every_method_has_a_rule_and_every_change_by_an_administrator_is_audited() {
        let descriptors = anchorhold_proto::FILE_DESCRIPTOR_SET;
        let files = prost_types::FileDescriptorSet::decode(descriptors).unwrap().file;
        for file in &files {
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    let is_public = file.package() != "anchorhold.peer.v1";
                    assert_eq!(rule(&path).is_some(), is_public, "{path}");
                    if let Some(rule) = rule(&path) {
                        assert_eq!(rule.shape != Shape::Unary, method.server_streaming(), "{path}");
                    }
                    let level = method.options.clone().unwrap_or_default().idempotency_level();
                    let is_change = level != IdempotencyLevel::NoSideEffects;
                    if let Some(rule) = rule(&path).filter(|it| it.shape != Shape::Multiplexed) {
                        assert!(!is_change || rule.fenced == Fenced::Refuses, "{path}");
                    }
                    if file.package() == "anchorhold.admin.v1" && is_change {
                        assert!(rule(&path).unwrap().is_audited, "{path}");
                        assert_eq!(rule(&path).unwrap().permission, ADMIN.permission, "{path}");
                    }
                }
            }
        }
    }
}
