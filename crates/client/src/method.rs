//! The methods that are called, as the wire names them.

use anchorhold_proto::v1::MultiplexedMethod;

/// Whether a method writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Changes nothing.
    Read,
    /// As `Read`, and so much work that two nodes are not asked at once: they would hinder each other.
    LongRead,
    /// Changes something, once per request id.
    Write,
    /// As `Write`, and as much work as `LongRead`.
    LongWrite,
    /// As `Write`, and makes a secret that only the first answer shows: two nodes are not asked at
    /// once, because the one that comes second may answer first.
    MakeSecret,
}

/// A method.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Method {
    /// Its HTTP/2 path.
    pub(crate) path: &'static str,
    /// Whether it writes.
    pub(crate) effect: Effect,
    /// Its name on the stream that small calls share, if it may go there.
    pub(crate) multiplexed: Option<MultiplexedMethod>,
}

impl Method {
    /// Whether a try whose answer got lost may have changed something.
    pub(crate) fn writes(self) -> bool {
        !matches!(self.effect, Effect::Read | Effect::LongRead)
    }

    /// Whether another node may be asked while the first one is silent.
    pub(crate) fn may_be_hedged(self) -> bool {
        matches!(self.effect, Effect::Read | Effect::Write)
    }

    /// Whether it needs the admin key.
    pub(crate) fn is_admin(self) -> bool {
        self.path.starts_with("/anchorhold.admin.")
    }

    /// Whether fresh routes can help it. GetRoutes must not wait for itself.
    pub(crate) fn is_routed(self) -> bool {
        !self.is_admin() && self.path != GET_ROUTES.path
    }

    /// Whether its response is a feature map.
    pub(crate) fn fetches_map(self) -> bool {
        self.path == GET_FEATURE_MAP.path
    }

    /// Whether one try gets the whole deadline: it computes for seconds, and another would begin anew.
    pub(crate) fn takes_whole_deadline(self) -> bool {
        [BUILD_MAP.path, HOST_ANCHOR.path].contains(&self.path)
    }

    /// Whether a try may need more than the usual time: it looks at many records, or its answer is large.
    pub(crate) fn may_take_long(self) -> bool {
        matches!(self.effect, Effect::LongRead | Effect::LongWrite)
            || [LOCATE.path, GET_FEATURE_MAP.path].contains(&self.path)
    }
}

macro_rules! methods {
    ($($name:ident = $effect:ident $path:literal $(or $multiplexed:ident)?;)+) => {
        $(pub(crate) const $name: Method = Method {
            path: $path,
            effect: Effect::$effect,
            multiplexed: [$(MultiplexedMethod::$multiplexed)?].first().copied(),
        };)+

        #[cfg(test)]
        const ALL: &[Method] = &[$($name,)+];
    };
}

methods! {
    CREATE_ANCHOR = Write "/anchorhold.v1.AnchorService/CreateAnchor" or CreateAnchor;
    BATCH_CREATE_ANCHORS = Write "/anchorhold.v1.AnchorService/BatchCreateAnchors";
    GET_ANCHOR = Read "/anchorhold.v1.AnchorService/GetAnchor" or GetAnchor;
    BATCH_GET_ANCHORS = Read "/anchorhold.v1.AnchorService/BatchGetAnchors";
    UPDATE_ANCHOR = Write "/anchorhold.v1.AnchorService/UpdateAnchor" or UpdateAnchor;
    BATCH_UPDATE_ANCHORS = Write "/anchorhold.v1.AnchorService/BatchUpdateAnchors";
    DELETE_ANCHOR = Write "/anchorhold.v1.AnchorService/DeleteAnchor" or DeleteAnchor;
    BATCH_DELETE_ANCHORS = Write "/anchorhold.v1.AnchorService/BatchDeleteAnchors";
    SET_FEATURE_MAP = Write "/anchorhold.v1.AnchorService/SetFeatureMap";
    GET_FEATURE_MAP = Read "/anchorhold.v1.AnchorService/GetFeatureMap";
    DELETE_FEATURE_MAP = Write "/anchorhold.v1.AnchorService/DeleteFeatureMap";
    LIST_ANCHORS = Read "/anchorhold.v1.AnchorService/ListAnchors";
    COUNT_ANCHORS = Read "/anchorhold.v1.AnchorService/CountAnchors";
    LOCATE = Read "/anchorhold.v1.LocateService/Locate" or Locate;
    LOCALIZE = LongRead "/anchorhold.v1.LocalizationService/Localize";
    BUILD_MAP = LongRead "/anchorhold.v1.LocalizationService/BuildMap";
    HOST_ANCHOR = LongWrite "/anchorhold.v1.LocalizationService/HostAnchor";
    WATCH = Read "/anchorhold.v1.WatchService/Watch";
    GET_ROUTES = Read "/anchorhold.v1.RoutingService/GetRoutes";
    CREATE_TOKEN = Read "/anchorhold.v1.TokenService/CreateToken";
    BLOCK_SUBJECT = Write "/anchorhold.v1.TokenService/BlockSubject";
    ERASE_SUBJECT = LongWrite "/anchorhold.v1.TokenService/EraseSubject";
    FORGET_ERASURE = Write "/anchorhold.v1.TokenService/ForgetErasure";
    LIST_SUBJECTS = Read "/anchorhold.v1.TokenService/ListSubjects";
    CONFIRM_ACCESS = Read "/anchorhold.v1.TokenService/ConfirmAccess";
    CREATE_ACCOUNT = MakeSecret "/anchorhold.admin.v1.AccountService/CreateAccount";
    GET_ACCOUNT = Read "/anchorhold.admin.v1.AccountService/GetAccount";
    LIST_ACCOUNTS = Read "/anchorhold.admin.v1.AccountService/ListAccounts";
    DELETE_ACCOUNT = LongWrite "/anchorhold.admin.v1.AccountService/DeleteAccount";
    REPAIR_ALIASES = LongWrite "/anchorhold.admin.v1.AccountService/RepairAliases";
    CREATE_API_KEY = MakeSecret "/anchorhold.admin.v1.AccountService/CreateApiKey";
    CREATE_NAMED_API_KEY = MakeSecret "/anchorhold.admin.v1.AccountService/CreateNamedApiKey";
    SET_ISSUER = LongWrite "/anchorhold.admin.v1.AccountService/SetIssuer";
    DELETE_ISSUER = Write "/anchorhold.admin.v1.AccountService/DeleteIssuer";
    GET_QUOTA = Read "/anchorhold.admin.v1.AccountService/GetQuota";
    SET_QUOTA = LongWrite "/anchorhold.admin.v1.AccountService/SetQuota";
    CLEAR_QUOTA = LongWrite "/anchorhold.admin.v1.AccountService/ClearQuota";
    ROTATE_API_KEY = MakeSecret "/anchorhold.admin.v1.AccountService/RotateApiKey";
    REVOKE_API_KEY = Write "/anchorhold.admin.v1.AccountService/RevokeApiKey";
    LAY_OUT_ACCOUNT = LongWrite "/anchorhold.admin.v1.AccountService/LayOutAccount";
    LIST_BACKUP_ACCOUNTS = Read "/anchorhold.admin.v1.BackupService/ListBackupAccounts";
    READ_SHARD = LongRead "/anchorhold.admin.v1.BackupService/ReadShard";
    LIST_CHANGED_SHARDS = Read "/anchorhold.admin.v1.BackupService/ListChangedShards";
    READ_SHARD_FEATURE_MAP = LongRead "/anchorhold.admin.v1.BackupService/ReadShardFeatureMap";
    BEGIN_RESTORE = LongWrite "/anchorhold.admin.v1.BackupService/BeginRestore";
    GET_STORED_ANCHORS = LongRead "/anchorhold.admin.v1.BackupService/GetStoredAnchors";
    RESTORE_ANCHORS = LongWrite "/anchorhold.admin.v1.BackupService/RestoreAnchors";
    FINISH_RESTORE = Write "/anchorhold.admin.v1.BackupService/FinishRestore";
    GET_CLUSTER_STATUS = Read "/anchorhold.admin.v1.ClusterService/GetClusterStatus";
    FINALIZE_CLUSTER = LongWrite "/anchorhold.admin.v1.ClusterService/FinalizeCluster";
    RECOVER_CLUSTER = LongWrite "/anchorhold.admin.v1.ClusterService/RecoverCluster";
    LIST_NODES = Read "/anchorhold.admin.v1.ClusterService/ListNodes";
    RELEASE_BALLAST = Write "/anchorhold.admin.v1.ClusterService/ReleaseBallast";
    GET_CALL_STATS = Read "/anchorhold.admin.v1.ClusterService/GetCallStats";
    LIST_ZONES = Read "/anchorhold.admin.v1.ClusterService/ListZones";
    LIST_SHARDS = Read "/anchorhold.admin.v1.ClusterService/ListShards";
    SPLIT_SHARD = Write "/anchorhold.admin.v1.ClusterService/SplitShard";
    GET_REPLICA_DIGEST = Read "/anchorhold.admin.v1.ClusterService/GetReplicaDigest";
    COMPARE_REPLICAS = LongRead "/anchorhold.admin.v1.ClusterService/CompareReplicas";
    GET_SERVER_INFO = Read "/anchorhold.admin.v1.ClusterService/GetServerInfo";
    WHO_AM_I = Read "/anchorhold.admin.v1.ClusterService/WhoAmI";
    LIST_LOG_GROUPS = Read "/anchorhold.admin.v1.DebugService/ListLogGroups";
    LIST_LOG_ENTRIES = Read "/anchorhold.admin.v1.DebugService/ListLogEntries";
    VERIFY_LOG_GROUP = Read "/anchorhold.admin.v1.DebugService/VerifyLogGroup";
    VERIFY_REPLICA = Read "/anchorhold.admin.v1.DebugService/VerifyReplica";
    LIST_SNAPSHOT_FILES = Read "/anchorhold.admin.v1.DebugService/ListSnapshotFiles";
    VERIFY_SNAPSHOT_FILE = Read "/anchorhold.admin.v1.DebugService/VerifySnapshotFile";
    DRAIN_NODE = Write "/anchorhold.admin.v1.PlacementService/DrainNode";
    RESUME_NODE = Write "/anchorhold.admin.v1.PlacementService/ResumeNode";
    MAINTAIN_NODE = Write "/anchorhold.admin.v1.PlacementService/MaintainNode";
    DECOMMISSION_NODE = Write "/anchorhold.admin.v1.PlacementService/DecommissionNode";
    EXPLAIN_NODE = Read "/anchorhold.admin.v1.PlacementService/ExplainNode";
    EXPLAIN_SHARD = Read "/anchorhold.admin.v1.PlacementService/ExplainShard";
    EXPLAIN_PLAN = Read "/anchorhold.admin.v1.PlacementService/ExplainPlan";
    LIST_OPERATORS = Read "/anchorhold.admin.v1.PlacementService/ListOperators";
    CANCEL_OPERATOR = Write "/anchorhold.admin.v1.PlacementService/CancelOperator";
    GET_SCHEDULER = Read "/anchorhold.admin.v1.PlacementService/GetScheduler";
    UPDATE_SCHEDULER = Write "/anchorhold.admin.v1.PlacementService/UpdateScheduler";
    GET_HEADROOM = Read "/anchorhold.admin.v1.PlacementService/GetHeadroom";
    TRANSFER_SHARD = Write "/anchorhold.admin.v1.PlacementService/TransferShard";
    MOVE_SHARD = Write "/anchorhold.admin.v1.PlacementService/MoveShard";
    MERGE_SHARD = Write "/anchorhold.admin.v1.PlacementService/MergeShard";
    LIST_REGIONS = Read "/anchorhold.admin.v1.RegionService/ListRegions";
    PIN_REGION = Write "/anchorhold.admin.v1.RegionService/PinRegion";
    UNSET_REGION = Write "/anchorhold.admin.v1.RegionService/UnsetRegion";
    PAIR_REGIONS = Write "/anchorhold.admin.v1.RegionService/PairRegions";
    SPAN_REGIONS = Write "/anchorhold.admin.v1.RegionService/SpanRegions";
    SWITCH_OVER_REGION = Write "/anchorhold.admin.v1.RegionService/SwitchOverRegion";
    FAIL_OVER_REGION = LongWrite "/anchorhold.admin.v1.RegionService/FailOverRegion";
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use prost::Message;
    use prost_types::method_options::IdempotencyLevel;

    use super::*;

    #[test]
    fn every_public_method_is_listed_with_the_effect_that_its_proto_states() {
        let descriptors = anchorhold_proto::FILE_DESCRIPTOR_SET;
        let descriptors = prost_types::FileDescriptorSet::decode(descriptors).unwrap();
        let mut stated = BTreeMap::new();
        for file in descriptors.file.iter().filter(|file| file.package() != "anchorhold.peer.v1") {
            for service in &file.service {
                for method in service.method.iter().filter(|method| !method.client_streaming()) {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    let level = method.options.clone().unwrap_or_default().idempotency_level();
                    stated.insert(path, level);
                }
            }
        }
        let listed: BTreeMap<_, _> = ALL
            .iter()
            .map(|method| {
                let level = match method.effect {
                    Effect::Read | Effect::LongRead => IdempotencyLevel::NoSideEffects,
                    Effect::Write | Effect::LongWrite | Effect::MakeSecret => {
                        IdempotencyLevel::Idempotent
                    }
                };
                (method.path.to_owned(), level)
            })
            .collect();
        assert_eq!(listed, stated);
    }

    #[test]
    fn only_methods_that_show_a_key_or_hinder_themselves_are_asked_of_one_node_at_a_time() {
        let descriptors = anchorhold_proto::FILE_DESCRIPTOR_SET;
        let files = prost_types::FileDescriptorSet::decode(descriptors).unwrap().file;
        let shows_key = |name: &str| {
            let messages = files.iter().flat_map(|file| {
                let package = file.package().to_owned();
                file.message_type.iter().map(move |m| (format!(".{package}.{}", m.name()), m))
            });
            let mut fields = messages.filter(|(full, _)| full == name).flat_map(|(_, m)| &m.field);
            fields.any(|field| field.name() == "api_key")
        };
        let mut alone = Vec::new();
        for file in &files {
            for service in &file.service {
                let shown = service.method.iter().filter(|method| shows_key(method.output_type()));
                alone.extend(shown.map(|method| {
                    format!("/{}.{}/{}", file.package(), service.name(), method.name())
                }));
            }
        }
        assert_eq!(alone.len(), 4);
        alone.extend(
            [COMPARE_REPLICAS, LAY_OUT_ACCOUNT, FAIL_OVER_REGION, LOCALIZE, SET_ISSUER]
                .map(|one| one.path.to_owned()),
        );
        alone.extend(
            [
                BUILD_MAP,
                HOST_ANCHOR,
                DELETE_ACCOUNT,
                REPAIR_ALIASES,
                FINALIZE_CLUSTER,
                RECOVER_CLUSTER,
                READ_SHARD,
                READ_SHARD_FEATURE_MAP,
                BEGIN_RESTORE,
                GET_STORED_ANCHORS,
                ERASE_SUBJECT,
                RESTORE_ANCHORS,
                SET_QUOTA,
                CLEAR_QUOTA,
            ]
            .map(|one| one.path.to_owned()),
        );
        let mut listed: Vec<_> =
            ALL.iter().filter(|one| !one.may_be_hedged()).map(|one| one.path.to_owned()).collect();
        listed.sort();
        alone.sort();
        assert_eq!(listed, alone);
    }
}
