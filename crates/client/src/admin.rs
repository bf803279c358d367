//! The operators' services.

use std::sync::Arc;
use std::time::Duration;

use anchorhold_proto::{admin_v1 as admin, v1};
use prost::Message;

use crate::method::{self, Method};
use crate::routes::Target;
use crate::transfer::Deadline;
use crate::transport::{Call, Transport};
use crate::{ClientConfig, ClientError};

/// A handle on a cluster for its operators. Cheap to clone. Asks the given endpoints in turn.
///
/// A write without a request id gets one, so that its retries have one effect. Methods return a
/// [`ClientError`] when the node refuses, or when the deadline is over.
#[derive(Clone)]
pub struct AdminClient {
    transport: Arc<Transport>,
    deadline: Deadline,
}

macro_rules! reads {
    ($($(#[$doc:meta])+ $name:ident($request:ident) -> $reply:ident = $method:ident;)+) => {
        $($(#[$doc])+
        ///
        /// # Errors
        /// As [`AdminClient`] says.
        pub async fn $name(
            &self,
            request: admin::$request,
        ) -> Result<admin::$reply, ClientError> {
            self.call(method::$method, &request, None).await
        })+
    };
}

macro_rules! writes {
    ($($(#[$doc:meta])+ $name:ident($request:ident) -> $reply:ident = $method:ident;)+) => {
        $($(#[$doc])+
        ///
        /// # Errors
        /// As [`AdminClient`] says.
        pub async fn $name(
            &self,
            mut request: admin::$request,
        ) -> Result<admin::$reply, ClientError> {
            if request.request_id.is_empty() {
                request.request_id = self.transport.new_request_id();
            }
            self.call(method::$method, &request, Some(&request.request_id)).await
        })+
    };
}

impl AdminClient {
    /// Makes a handle; the first call connects.
    ///
    /// # Errors
    /// If the configuration cannot work.
    pub fn new(config: ClientConfig) -> Result<Self, ClientError> {
        let deadline = Deadline::of(&config);
        Ok(Self { transport: Transport::new(config)?, deadline })
    }

    /// A handle whose calls may take this long, retries included; at most 10 minutes.
    #[must_use]
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Self { deadline: Deadline::strict(deadline), ..self.clone() }
    }

    /// Names the nodes that have not confirmed all revocations, blocks and erasures so far.
    ///
    /// # Errors
    /// As [`AdminClient`] says.
    pub async fn confirm_access(
        &self,
        request: v1::ConfirmAccessRequest,
    ) -> Result<v1::ConfirmAccessResponse, ClientError> {
        self.call(method::CONFIRM_ACCESS, &request, None).await
    }

    writes! {
        /// Creates an account with one API key.
        create_account(CreateAccountRequest) -> CreateAccountResponse = CREATE_ACCOUNT;
        /// Deletes an account with its credentials and anchors.
        delete_account(DeleteAccountRequest) -> DeleteAccountResponse = DELETE_ACCOUNT;
        /// Makes an API key.
        create_api_key(CreateApiKeyRequest) -> CreateApiKeyResponse = CREATE_API_KEY;
        /// Makes an API key with a name and a role.
        create_named_api_key(CreateNamedApiKeyRequest) -> CreateNamedApiKeyResponse
            = CREATE_NAMED_API_KEY;
        /// Lets an account trust an OIDC issuer.
        set_issuer(SetIssuerRequest) -> SetIssuerResponse = SET_ISSUER;
        /// Ends an account's trust in an OIDC issuer.
        delete_issuer(DeleteIssuerRequest) -> DeleteIssuerResponse = DELETE_ISSUER;
        /// Sets some limits of an account, and keeps the others.
        set_quota(SetQuotaRequest) -> SetQuotaResponse = SET_QUOTA;
        /// Removes all limits of an account.
        clear_quota(ClearQuotaRequest) -> ClearQuotaResponse = CLEAR_QUOTA;
        /// Makes an API key in place of the older of two.
        rotate_api_key(RotateApiKeyRequest) -> RotateApiKeyResponse = ROTATE_API_KEY;
        /// Revokes an API key.
        revoke_api_key(RevokeApiKeyRequest) -> RevokeApiKeyResponse = REVOKE_API_KEY;
        /// Cuts an account's keys into shards.
        lay_out_account(LayOutAccountRequest) -> LayOutAccountResponse = LAY_OUT_ACCOUNT;
    }

    reads! {
        /// Reads an account.
        get_account(GetAccountRequest) -> GetAccountResponse = GET_ACCOUNT;
        /// Reads an account's quota and its usage.
        get_quota(GetQuotaRequest) -> GetQuotaResponse = GET_QUOTA;
        /// Lists one page of accounts.
        list_accounts(ListAccountsRequest) -> ListAccountsResponse = LIST_ACCOUNTS;
        /// Sums the cluster up.
        get_cluster_status(GetClusterStatusRequest) -> GetClusterStatusResponse = GET_CLUSTER_STATUS;
        /// Lists the nodes.
        list_nodes(ListNodesRequest) -> ListNodesResponse = LIST_NODES;
        /// Lists the zones.
        list_zones(ListZonesRequest) -> ListZonesResponse = LIST_ZONES;
        /// Lists one page of shards.
        list_shards(ListShardsRequest) -> ListShardsResponse = LIST_SHARDS;
        /// Digests a replica of the node that is asked.
        get_replica_digest(GetReplicaDigestRequest) -> GetReplicaDigestResponse
            = GET_REPLICA_DIGEST;
        /// Digests all replicas of a shard at one index and compares them.
        compare_replicas(CompareReplicasRequest) -> CompareReplicasResponse = COMPARE_REPLICAS;
        /// Says what a node runs.
        get_server_info(GetServerInfoRequest) -> GetServerInfoResponse = GET_SERVER_INFO;
        /// Says whom the key belongs to.
        who_am_i(WhoAmIRequest) -> WhoAmIResponse = WHO_AM_I;
    }

    // Answered by the node that is asked: give that one endpoint only.
    reads! {
        /// Counts the calls that accounts have lately made at a node, or at the one in `node_id`.
        get_call_stats(GetCallStatsRequest) -> GetCallStatsResponse = GET_CALL_STATS;
        /// Lists the Raft groups in a node's log.
        list_log_groups(ListLogGroupsRequest) -> ListLogGroupsResponse = LIST_LOG_GROUPS;
        /// Lists entries of a group in a node's log.
        list_log_entries(ListLogEntriesRequest) -> ListLogEntriesResponse = LIST_LOG_ENTRIES;
        /// Reads and checks a group's entries on a node's disk.
        verify_log_group(VerifyLogGroupRequest) -> VerifyLogGroupResponse = VERIFY_LOG_GROUP;
        /// Reads and checks a node's replica of a shard.
        verify_replica(VerifyReplicaRequest) -> VerifyReplicaResponse = VERIFY_REPLICA;
        /// Lists a node's snapshot files.
        list_snapshot_files(ListSnapshotFilesRequest) -> ListSnapshotFilesResponse
            = LIST_SNAPSHOT_FILES;
        /// Reads and checks one of a node's snapshot files.
        verify_snapshot_file(VerifySnapshotFileRequest) -> VerifySnapshotFileResponse
            = VERIFY_SNAPSHOT_FILE;
    }

    // Need no request id: twice is as good as once.
    reads! {
        /// Lets a node give its leaderships away.
        drain_node(DrainNodeRequest) -> DrainNodeResponse = DRAIN_NODE;
        /// Lets a node serve again.
        resume_node(ResumeNodeRequest) -> ResumeNodeResponse = RESUME_NODE;
        /// Expects a node's silence for a while.
        maintain_node(MaintainNodeRequest) -> MaintainNodeResponse = MAINTAIN_NODE;
        /// Lets a node give its replicas away.
        decommission_node(DecommissionNodeRequest) -> DecommissionNodeResponse = DECOMMISSION_NODE;
        /// Says what keeps a node from leaving.
        explain_node(ExplainNodeRequest) -> ExplainNodeResponse = EXPLAIN_NODE;
        /// Says why a shard is where it is.
        explain_shard(ExplainShardRequest) -> ExplainShardResponse = EXPLAIN_SHARD;
        /// Says what would be done now, and why the rest is not.
        explain_plan(ExplainPlanRequest) -> ExplainPlanResponse = EXPLAIN_PLAN;
        /// Lists the changes that are under way.
        list_operators(ListOperatorsRequest) -> ListOperatorsResponse = LIST_OPERATORS;
        /// Gives a change up.
        cancel_operator(CancelOperatorRequest) -> CancelOperatorResponse = CANCEL_OPERATOR;
        /// Reads what is planned by itself.
        get_scheduler(GetSchedulerRequest) -> GetSchedulerResponse = GET_SCHEDULER;
        /// Changes what is planned by itself.
        update_scheduler(UpdateSchedulerRequest) -> UpdateSchedulerResponse = UPDATE_SCHEDULER;
        /// Says for each zone what would happen if it died now.
        get_headroom(GetHeadroomRequest) -> GetHeadroomResponse = GET_HEADROOM;
        /// Lets another voter lead a shard.
        transfer_shard(TransferShardRequest) -> TransferShardResponse = TRANSFER_SHARD;
        /// Moves a replica of a shard.
        move_shard(MoveShardRequest) -> MoveShardResponse = MOVE_SHARD;
        /// Makes a shard part of its left neighbour.
        merge_shard(MergeShardRequest) -> MergeShardResponse = MERGE_SHARD;
    }

    // Need no request id either.
    reads! {
        /// Makes the aliases in one part of an account lead to their anchors again.
        repair_aliases(RepairAliasesRequest) -> RepairAliasesResponse = REPAIR_ALIASES;
        /// Lists the regions, with the last sync time of their copies.
        list_regions(ListRegionsRequest) -> ListRegionsResponse = LIST_REGIONS;
        /// Keeps a region's anchors inside the region.
        pin_region(PinRegionRequest) -> PinRegionResponse = PIN_REGION;
        /// Takes a region's policy away, and that of its pair.
        unset_region(UnsetRegionRequest) -> UnsetRegionResponse = UNSET_REGION;
        /// Makes two regions keep a copy of each other's accounts.
        pair_regions(PairRegionsRequest) -> PairRegionsResponse = PAIR_REGIONS;
        /// Spreads the voters of a region's accounts over three regions.
        span_regions(SpanRegionsRequest) -> SpanRegionsResponse = SPAN_REGIONS;
        /// Begins to move a region's accounts to the other region of its pair, without loss.
        switch_over_region(SwitchOverRegionRequest) -> SwitchOverRegionResponse
            = SWITCH_OVER_REGION;
        /// Plans or applies the takeover of a lost region by its pair.
        fail_over_region(FailOverRegionRequest) -> FailOverRegionResponse = FAIL_OVER_REGION;
    }

    // What the crate `anchorhold-backup` is made of.
    reads! {
        /// Lists one page of accounts with the hashes of their keys.
        list_backup_accounts(ListBackupAccountsRequest) -> ListBackupAccountsResponse
            = LIST_BACKUP_ACCOUNTS;
        /// Reads one page of a shard as of one moment.
        read_shard(ReadShardRequest) -> ReadShardResponse = READ_SHARD;
        /// Tells which shards may have changed since they were read.
        list_changed_shards(ListChangedShardsRequest) -> ListChangedShardsResponse
            = LIST_CHANGED_SHARDS;
        /// Reads a feature map as of that moment.
        read_shard_feature_map(ReadShardFeatureMapRequest) -> ReadShardFeatureMapResponse
            = READ_SHARD_FEATURE_MAP;
        /// Creates an account of a backup.
        begin_restore(BeginRestoreRequest) -> BeginRestoreResponse = BEGIN_RESTORE;
        /// Reads anchors, to compare them with a backup.
        get_stored_anchors(GetStoredAnchorsRequest) -> GetStoredAnchorsResponse
            = GET_STORED_ANCHORS;
        /// Opens restored accounts to their keys.
        finish_restore(FinishRestoreRequest) -> FinishRestoreResponse = FINISH_RESTORE;
    }

    writes! {
        /// Writes anchors of a backup.
        restore_anchors(RestoreAnchorsRequest) -> RestoreAnchorsResponse = RESTORE_ANCHORS;
    }

    /// Finalizes an upgrade, after which there is no rollback. Needs no request id.
    ///
    /// # Errors
    /// As [`AdminClient`] says.
    pub async fn finalize_cluster(
        &self,
        request: admin::FinalizeClusterRequest,
    ) -> Result<admin::FinalizeClusterResponse, ClientError> {
        self.call(method::FINALIZE_CLUSTER, &request, None).await
    }

    /// Plans or applies the recovery from a lost quorum. Needs no request id: a second call finishes
    /// the first.
    ///
    /// # Errors
    /// As [`AdminClient`] says.
    pub async fn recover_cluster(
        &self,
        request: admin::RecoverClusterRequest,
    ) -> Result<admin::RecoverClusterResponse, ClientError> {
        self.call(method::RECOVER_CLUSTER, &request, None).await
    }

    /// Gives the space of a node's ballast back. Needs no request id: twice is as good as once.
    ///
    /// # Errors
    /// As [`AdminClient`] says.
    pub async fn release_ballast(
        &self,
        request: admin::ReleaseBallastRequest,
    ) -> Result<admin::ReleaseBallastResponse, ClientError> {
        self.call(method::RELEASE_BALLAST, &request, None).await
    }

    /// Splits a shard. Needs no request id: a split that has taken effect is not made again if the request
    /// names the shard's version, as `list_shards` shows it. Without one, a lost answer may cost a second
    /// split.
    ///
    /// # Errors
    /// As [`AdminClient`] says.
    pub async fn split_shard(
        &self,
        request: admin::SplitShardRequest,
    ) -> Result<admin::SplitShardResponse, ClientError> {
        self.call(method::SPLIT_SHARD, &request, None).await
    }

    async fn call<Reply>(
        &self,
        method: Method,
        request: &impl Message,
        request_id: Option<&str>,
    ) -> Result<Reply, ClientError>
    where
        Reply: Message + Default + 'static,
    {
        let (body, deadline) = (request.encode_to_vec().into(), self.deadline);
        let target = Target::Any;
        self.transport.call(Call { method, target, body, request_id, deadline }).await
    }
}

impl std::fmt::Debug for AdminClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let config = self.transport.config();
        f.debug_struct("AdminClient").field("config", config).finish_non_exhaustive()
    }
}
