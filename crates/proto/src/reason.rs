//! The stable reasons of errors: what clients decide by.
//!
//! One table holds each reason's text on the wire, its gRPC code, the client's next move and its
//! explanation. The text never changes and is never used again for something else.

use std::fmt;

#[cfg(feature = "status")]
use tonic::Code;

/// The domain of every reason, as in `google.rpc.ErrorInfo`.
pub const DOMAIN: &str = "anchorhold.dev";

/// What a client should do about an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextMove {
    /// Send the same request again after a pause, a write with the same request id; any node.
    Retry,
    /// Learn the routes again, then send the same request again.
    RefreshRoutes,
    /// Read again, decide again, then send another request.
    Reread,
    /// Send something else, or ask the operator: the same request fails again.
    Change,
}

macro_rules! reasons {
    ($($variant:ident = $text:literal, $code:ident, $next:ident, $doc:literal;)+) => {
        /// Why a request, or an item of one, failed.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Reason {
            $(#[doc = $doc] $variant,)+
        }

        impl Reason {
            /// Every reason.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)+];

            /// Its text on the wire.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)+
                }
            }

            /// The gRPC code that it always comes with.
            #[cfg(feature = "status")]
            pub fn code(self) -> Code {
                match self {
                    $(Self::$variant => Code::$code,)+
                }
            }

            /// What a client should do about it.
            pub fn next_move(self) -> NextMove {
                match self {
                    $(Self::$variant => NextMove::$next,)+
                }
            }

            /// What it means, in a sentence or two.
            pub fn explanation(self) -> &'static str {
                match self {
                    $(Self::$variant => $doc,)+
                }
            }

            /// The reason with this text on the wire.
            pub fn from_wire(text: &str) -> Option<Self> {
                match text {
                    $($text => Some(Self::$variant),)+
                    _ => None,
                }
            }
        }
    };
}

reasons! {
    FieldInvalid = "FIELD_INVALID", InvalidArgument, Change,
        "A field is missing or its value is not allowed. The `BadRequest` detail names it.";
    PoseNotRigid = "POSE_NOT_RIGID", InvalidArgument, Change,
        "The orientation is not a unit quaternion within 0.001. Scale is not supported.";
    PropertiesTooLarge = "PROPERTIES_TOO_LARGE", InvalidArgument, Change,
        "Keys and values of the properties take more than 4,096 bytes together, or an update of single \
         properties would leave more than 64.";
    FeatureMapTooLarge = "FEATURE_MAP_TOO_LARGE", InvalidArgument, Change,
        "The feature map has more than 1,048,576 bytes. Keep fewer points, or smaller descriptors.";
    BatchTooLarge = "BATCH_TOO_LARGE", InvalidArgument, Change,
        "The request holds more items than allowed. Send several requests.";
    PageTokenInvalid = "PAGE_TOKEN_INVALID", InvalidArgument, Change,
        "The page token is damaged or was not made by this service.";
    PageTokenMismatch = "PAGE_TOKEN_MISMATCH", InvalidArgument, Change,
        "The page token belongs to another query. Only `page_size` and `read` may differ.";
    SessionTokenInvalid = "SESSION_TOKEN_INVALID", InvalidArgument, Change,
        "The session token is damaged or was not made by this service.";
    ResumeTokenInvalid = "RESUME_TOKEN_INVALID", InvalidArgument, Change,
        "The resume token is damaged, or belongs to a watch of another area, filter, scope, account or cluster.";
    EtagInvalid = "ETAG_INVALID", InvalidArgument, Change,
        "The etag was not made by this service.";
    TooLittleMotion = "TOO_LITTLE_MOTION", InvalidArgument, Change,
        "The frames of `BuildMap` were taken from nearly one place. Move sideways and capture again.";
    TooFewFeatures = "TOO_FEW_FEATURES", InvalidArgument, Change,
        "The frames of `BuildMap` share too little texture. Capture a well-lit, textured place again, slowly.";
    PosesInconsistent = "POSES_INCONSISTENT", InvalidArgument, Change,
        "The frames of `BuildMap` do not fit their poses: tracking was lost, or the app sends other axes, \
         inverted poses or wrong intrinsics. The message names the mistake if it is a common one.";

    CredentialMissing = "CREDENTIAL_MISSING", Unauthenticated, Change,
        "The request has no `authorization: Bearer <key>` metadata.";
    CredentialInvalid = "CREDENTIAL_INVALID", Unauthenticated, Change,
        "The key or token is malformed, unknown or revoked, or its signature, issuer or audience is wrong.";
    CredentialExpired = "CREDENTIAL_EXPIRED", Unauthenticated, Change,
        "The token has expired. Get a new one and send the request again.";
    PermissionDenied = "PERMISSION_DENIED", PermissionDenied, Change,
        "The credential is valid but not for this: its role is too low, it is an account's on the admin \
         services, it is the admin key on an account's, or it is a token that changes only its own anchors.";
    OutsideScope = "OUTSIDE_SCOPE", PermissionDenied, Change,
        "The token is confined to an area or a local space, and the anchor or the search lies outside.";
    WrongAccount = "WRONG_ACCOUNT", PermissionDenied, Change,
        "The anchor id belongs to another account. Whether such an anchor exists is not told.";
    TlsRequired = "TLS_REQUIRED", PermissionDenied, Change,
        "The request came in plaintext to a port that requires TLS, and nothing was done. Connect with \
         `https://`. Its key has crossed the network unencrypted.";

    AnchorNotFound = "ANCHOR_NOT_FOUND", NotFound, Change,
        "There is no anchor with this id, or it has expired: forget the id. A read that may be stale can \
         also miss one that was just made.";
    AnchorDeleted = "ANCHOR_DELETED", NotFound, Change,
        "An earlier try of this write succeeded, and the anchor was deleted or has expired since. \
         For a create, `anchor_id` names it. Nothing was written again.";
    FeatureMapNotFound = "FEATURE_MAP_NOT_FOUND", NotFound, Change,
        "The anchor has no feature map. `SetFeatureMap` gives it one.";
    AccountNotFound = "ACCOUNT_NOT_FOUND", NotFound, Change,
        "There is no such account. `ListAccounts` shows those that there are.";
    ApiKeyNotFound = "API_KEY_NOT_FOUND", NotFound, Change,
        "The account has no key with this id. `GetAccount` shows those that it has.";
    IssuerNotFound = "ISSUER_NOT_FOUND", NotFound, Change,
        "The account trusts no issuer with this URL and audience. `GetAccount` shows those that it trusts.";
    ClassNotFound = "CLASS_NOT_FOUND", NotFound, Change,
        "There is no such placement class. Name another one, or none for the cluster's default.";
    NodeNotFound = "NODE_NOT_FOUND", NotFound, Change,
        "There is no such node, or none that can take an account's shards. `ListNodes` shows all.";
    ShardNotFound = "SHARD_NOT_FOUND", NotFound, Change,
        "There is no such shard any more, or the node that was asked has no replica of it. `ListShards` \
         shows where each is.";
    RegionNotFound = "REGION_NOT_FOUND", NotFound, Change,
        "No node has joined in a region of this name. `ListRegions` shows those that there are.";

    RequestIdReused = "REQUEST_ID_REUSED", AlreadyExists, Change,
        "The request id was used for another write to the same anchor, or for another create within a few \
         meters, in the last 15 minutes; or at any time to host the same map with other fields. Other reuse \
         is not detected. Make a new id for each write.";
    AnchorExists = "ANCHOR_EXISTS", AlreadyExists, Change,
        "Another request made an anchor with the id that this one would get: send it again with a new \
         request id. Or the request keeps ids, and the anchor is there already.";
    AliasExists = "ALIAS_EXISTS", AlreadyExists, Change,
        "Another anchor of the account has this alias. `anchor_id` names it. Nothing was created.";
    AccountExists = "ACCOUNT_EXISTS", AlreadyExists, Change,
        "There is an account with this name, or the wanted number is not free any more.";

    EtagMismatch = "ETAG_MISMATCH", Aborted, Reread,
        "The anchor has changed since the etag was read. `current_etag` names its state now.";
    StaleEpoch = "STALE_EPOCH", Aborted, RefreshRoutes,
        "The shard's bounds or members changed while the request was on its way. Nothing was \
         written.";
    ViewLost = "VIEW_LOST", Aborted, Reread,
        "The view that a backup reads has ended: its shard was split, merged or moved, its node is gone, or \
         it was read too slowly. Drop its pages and read the range again.";
    FailoverIncomplete = "FAILOVER_INCOMPLETE", Aborted, Reread,
        "The failover or recovery has begun and is not complete; the message says what is left. Run it again.";

    DriftTooFar = "DRIFT_TOO_FAR", FailedPrecondition, Change,
        "The new pose is too far from where the anchor was created. Create a new anchor there.";
    SpaceChanged = "SPACE_CHANGED", FailedPrecondition, Change,
        "The new pose lies in another space. Create a new anchor there.";
    AlreadyExpired = "ALREADY_EXPIRED", FailedPrecondition, Change,
        "The expiry lies in the past, or before `shard_time` if a wrong clock has put that ahead.";
    AccountNotEmpty = "ACCOUNT_NOT_EMPTY", FailedPrecondition, Change,
        "An account can be laid out only while it holds no anchors.";
    ShardBusy = "SHARD_BUSY", Aborted, Reread,
        "A change of the shard's members is under way, or one was made meanwhile.";
    MoveImpossible = "MOVE_IMPOSSIBLE", FailedPrecondition, Change,
        "The shard's members are not so that this move can be made, or the node cannot take it: the \
         message says why.";
    SplitImpossible = "SPLIT_IMPOSSIBLE", FailedPrecondition, Change,
        "The shard cannot be split at this key, or holds too little to be split at all.";
    MergeImpossible = "MERGE_IMPOSSIBLE", FailedPrecondition, Change,
        "The shard has no left neighbour that it could become part of.";
    RestoreMismatch = "RESTORE_MISMATCH", FailedPrecondition, Change,
        "The account is being restored from another backup than the request names, or from none. Nothing \
         was written.";
    NodeLeaving = "NODE_LEAVING", FailedPrecondition, Change,
        "The node is to leave the cluster, which does not wait for it. `ResumeNode` lets it stay.";
    ApiKeysFull = "API_KEYS_FULL", FailedPrecondition, Change,
        "The account has two primary keys, or 100 named keys. Revoke one, or rotate.";
    IssuerConflict = "ISSUER_CONFLICT", FailedPrecondition, Change,
        "Another account uses this audience of the issuer, or the account trusts 8 issuers already.";
    SessionLost = "SESSION_LOST", FailedPrecondition, Change,
        "A shard was re-founded after the loss of its region, and what the session had seen may be \
         lost. Drop the token and read again.";
    WrongRegion = "WRONG_REGION", FailedPrecondition, RefreshRoutes,
        "The account is pinned to another region, whose nodes alone serve it. `region` names it, and \
         `endpoints` the addresses of its nodes, separated by commas. Nothing was written.";
    NodeFenced = "NODE_FENCED", FailedPrecondition, Change,
        "A region failover or a recovery has removed the node from the cluster. It runs with `--salvage` and \
         answers only reads for salvage. Send the request to a surviving node. Nothing was written.";
    RegionChangeImpossible = "REGION_CHANGE_IMPOSSIBLE", FailedPrecondition, Change,
        "The regions cannot be pinned, paired, spanned, switched over or failed over as asked: the \
         message says why. Nothing was changed.";
    DecommissionImpossible = "DECOMMISSION_IMPOSSIBLE", FailedPrecondition, Change,
        "Too few nodes would be left to hold the node's replicas. Add a node first, or set `force` to let \
         the decommission wait for one. Nothing was changed.";
    PixelsDisabled = "PIXELS_DISABLED", FailedPrecondition, Change,
        "The node does not accept images: `limits.accept_pixels` is false. Send keypoints and descriptors.";
    NotFinalized = "NOT_FINALIZED", FailedPrecondition, Change,
        "The feature needs a data format that the previous release cannot read. Upgrade all nodes, then \
         run `anchorhold cluster finalize`. Nothing was changed.";
    FinalizeImpossible = "FINALIZE_IMPOSSIBLE", FailedPrecondition, Change,
        "A node runs an earlier release, does not answer, or cannot save its format stamp: the message \
         names it. Nothing was changed.";
    RecoveryImpossible = "RECOVERY_IMPOSSIBLE", FailedPrecondition, Change,
        "The cluster cannot be recovered as asked, or needs no recovery: the message says why. Nothing \
         was changed.";

    ResumeTokenExpired = "RESUME_TOKEN_EXPIRED", OutOfRange, Reread,
        "No replica keeps the changes since the resume token any more. Resume with `catch_up`, or discard \
         what was built from the stream, and watch again with `include_existing` and no token.";
    ResumeTokenLost = "RESUME_TOKEN_LOST", FailedPrecondition, Reread,
        "A region failover may have undone changes that the watch has delivered. Discard what was built \
         from the stream, and watch again with `include_existing` and no token.";
    WatchFellBehind = "WATCH_FELL_BEHIND", ResourceExhausted, Reread,
        "The stream was read too slowly, or its replicas restarted, and the next changes are not kept any \
         more. Resume with `catch_up`, or discard what was built from it, and watch again with \
         `include_existing` and no token.";

    NotLeader = "NOT_LEADER", Unavailable, Retry,
        "The node does not lead the shard and could not forward the request. `leader` names the \
         address of the leader if it is known. Nothing was written.";
    NoLeader = "NO_LEADER", Unavailable, Retry,
        "The shard has no leader at the moment. Elections take seconds. Nothing was written.";
    CommitUnknown = "COMMIT_UNKNOWN", Unavailable, Retry,
        "The write was proposed, but whether it was committed is not known. Send it again with the \
         same request id: it has one effect.";
    AliasBusy = "ALIAS_BUSY", Unavailable, Retry,
        "Another create has claimed this alias and has not finished. If its node has crashed, the alias is \
         free 15 seconds after the claim. Nothing was created.";
    StalenessUnmet = "STALENESS_UNMET", Unavailable, Retry,
        "No replica within reach could be proven fresh enough for the read.";
    SessionBehind = "SESSION_BEHIND", Unavailable, Retry,
        "The replica has not yet reached what the session has seen.";
    Incomplete = "INCOMPLETE", Unavailable, Retry,
        "A shard that the search needs did not answer. With `allow_partial`, it returns what the others found.";
    ShardUnavailable = "SHARD_UNAVAILABLE", Unavailable, Retry,
        "No replica of the shard could be reached. Nothing was written.";
    RegionUnavailable = "REGION_UNAVAILABLE", Unavailable, Retry,
        "No node answers in the region that serves the account. `region` names it, and `pair` the \
         region that an administrator can fail over to, if there is one. Nothing was written.";
    CatalogUnavailable = "CATALOG_UNAVAILABLE", Unavailable, Retry,
        "The catalog has no leader within reach. Anchors are not affected.";
    IssuerUnavailable = "ISSUER_UNAVAILABLE", Unavailable, Retry,
        "The node does not have the key that signed the token, and cannot fetch it from the token's \
         issuer. Nothing was written.";
    NodeStarting = "NODE_STARTING", Unavailable, Retry,
        "The node is not ready yet, or its copy of the catalog is stale.";
    WrongCluster = "WRONG_CLUSTER", Unavailable, Retry,
        "The endpoints belong to different clusters. The node's cluster, `cluster_id`, is not the one that \
         the request names; or the node has created a second cluster in the place of a member of the first. \
         Use another node, and correct the endpoints. Nothing was written.";
    NodeStopping = "NODE_STOPPING", Unavailable, Retry,
        "The node is shutting down, or has left the cluster. Use another one.";

    Overloaded = "OVERLOADED", ResourceExhausted, Retry,
        "Too much is in flight on the shard or the node, or the caller leaves its responses unread. The \
         `RetryInfo` detail says when to come back. Nothing was written.";
    RateLimited = "RATE_LIMITED", ResourceExhausted, Retry,
        "The token's subject, or an account with a quota of calls, has made too many calls; or too many calls \
         from this address had an invalid credential. The `RetryInfo` detail says when to come back. Nothing \
         was written.";
    QuotaExceeded = "QUOTA_EXCEEDED", ResourceExhausted, Change,
        "The write would take the account past its quota. `resource` is `anchors`, `bytes`, \
         `creator_anchors` or `creator_bytes`, `limit` the quota and `used` the usage. Reads and deletes \
         still work. Nothing was written. Of BlockSubject: the account blocks as many subjects as it may.";
    OperationsFull = "OPERATIONS_FULL", ResourceExhausted, Retry,
        "The shard, or the catalog, remembers as many request ids as it may. It forgets them after 15 \
         minutes. Nothing was written.";
    MessageTooLarge = "MESSAGE_TOO_LARGE", ResourceExhausted, Change,
        "The request is larger than the node accepts, 16 MiB by default. Send several smaller ones.";
    ResponseTooLarge = "RESPONSE_TOO_LARGE", ResourceExhausted, Change,
        "The item did not fit the response size that the request named. Ask for the remaining ids in \
         another request.";
    DiskFull = "DISK_FULL", ResourceExhausted, Change,
        "The disks of the shard's nodes are full. Deletes still work. New data is taken again as soon \
         as there is room, without a restart.";

    DeadlineExceeded = "DEADLINE_EXCEEDED", DeadlineExceeded, Retry,
        "The request's time was over before anything was proposed. Nothing was written. If it recurs, \
         give it a longer deadline.";
    ReplicaDamaged = "REPLICA_DAMAGED", DataLoss, Change,
        "A replica's rows are not what it has applied. `anchorhold debug state verify` says what to do. \
         Or no replica has an intact copy of the feature map: restore it from a backup, or upload it again.";
    Internal = "INTERNAL", Internal, Change,
        "A bug, or nodes of versions that do not fit. A write may have been done: read before you decide \
         again. The node's log says more; report it.";
    SubjectBlocked = "SUBJECT_BLOCKED", PermissionDenied, Change,
        "The account has blocked the token's subject. A new token for it does not help. Nothing was written.";
    AnchorErased = "ANCHOR_ERASED", FailedPrecondition, Change,
        "The anchor was to keep its id, but its creator was erased, and it has no `create_time` after the \
         erasure. Nothing was written.";
    ErasureNotCopied = "ERASURE_NOT_COPIED", FailedPrecondition, Reread,
        "The subject is blocked and its anchors are deleted, but a failover may undo that: the paired region \
         that `region` names has not confirmed it. Erase the subject again later, or after the failover.";
    AccessUnconfirmed = "ACCESS_UNCONFIRMED", FailedPrecondition, Reread,
        "The revocation, block or erasure is stored, but a node has not confirmed it, and may still accept the \
         credential. Repeat the call once that node is back or removed, or set `allow_unconfirmed`. Of \
         RotateApiKey: nothing was changed.";
}

impl Reason {
    /// Whether the same request may succeed after a pause; a write keeps its request id.
    ///
    /// `WRONG_REGION` and `NODE_FENCED` are not transient: only another node can serve the request.
    pub fn is_transient(self) -> bool {
        match self.next_move() {
            NextMove::Retry => true,
            NextMove::RefreshRoutes => self != Self::WrongRegion,
            NextMove::Reread | NextMove::Change => false,
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_reason_has_its_own_upper_snake_text_of_at_most_63_characters() {
        let texts: BTreeSet<_> = Reason::ALL.iter().map(|reason| reason.as_str()).collect();
        assert_eq!(texts.len(), Reason::ALL.len());
        for text in texts {
            assert!(text.len() <= 63, "{text}");
            assert!(text.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_'), "{text}");
        }
    }

    #[test]
    fn every_reason_is_read_back_from_its_text() {
        for reason in Reason::ALL {
            assert_eq!(Reason::from_wire(reason.as_str()), Some(*reason));
        }
        assert_eq!(Reason::from_wire("SOMETHING_NEWER"), None);
    }

    #[test]
    fn only_codes_that_generic_clients_retry_are_marked_retry() {
        for reason in Reason::ALL {
            let retried = matches!(
                reason.code(),
                Code::Unavailable | Code::ResourceExhausted | Code::DeadlineExceeded
            );
            assert!(retried || reason.next_move() != NextMove::Retry, "{reason}");
        }
    }
}
