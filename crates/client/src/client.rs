//! The anchors of one account.

use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::{AnchorId, Key};
use anchorhold_proto::v1::batch_get_anchors_result::Result as Got;
use anchorhold_proto::v1::locate_request::Criterion;
use anchorhold_proto::{Failure, Reason, admin_v1, convert, v1};
use prost::Message;
use tokio::time::Instant;

use crate::method::{self, Method};
use crate::request_ids::{RequestIds, Subject};
use crate::routes::{self, Target};
use crate::session::Session;
use crate::transfer::Deadline;
use crate::transport::{Call, Transport};
use crate::{AnchorPages, ClientConfig, ClientError, Watch};

/// The data format from which nodes take the `floor` of `Localize`.
const FLOOR_FORMAT: u32 = 10;

/// A handle on the anchors of the account that an API key belongs to. Cheap to clone.
///
/// Every method takes the RPC's request message, or something shorter that turns into it. A write
/// without a request id gets one, so that its retries have one effect. Methods return a
/// [`ClientError`] when the node refuses, or when the deadline is over.
///
/// Wherever a request takes the id of an existing anchor, [`alias_ref`](crate::alias_ref) of its alias
/// names it too.
///
/// # Request ids
/// A request id names one write. Sending the same request again with its id, within 10 minutes and
/// from any process, has no second effect. Using the id for anything else fails with
/// REQUEST_ID_REUSED:
///
/// * Other content for the same pose or the same anchor is refused by the cluster.
/// * Another pose or another anchor is refused by this client and its clones, before anything is
///   sent. They remember the last 100,000 ids that the caller gave or that
///   [`ClientError::unknown_request_id`] returned, for 15 minutes. An id whose write was certainly
///   rejected is free again.
///
/// The cluster cannot detect the second kind: another process that sends the id with a pose even a
/// few meters away may create a second anchor. Store the whole request with its id, and do not
/// measure the pose again for a retry.
#[derive(Clone)]
pub struct Client {
    pub(crate) transport: Arc<Transport>,
    session: Option<Arc<Session>>,
    request_ids: Arc<RequestIds>,
    pub(crate) deadline: Deadline,
}

/// The request id of a write, and what it is used for.
struct Naming<'a> {
    request_id: &'a str,
    /// Whether the caller chose it.
    is_given: bool,
    subject: Subject<'a>,
}

/// What replies say about themselves.
trait Served {
    fn serving(&self) -> Option<&v1::ServingInfo>;
    fn session_token(&self) -> &[u8];
}

macro_rules! served {
    ($($reply:ident)+) => {
        $(impl Served for v1::$reply {
            fn serving(&self) -> Option<&v1::ServingInfo> {
                self.serving.as_ref()
            }

            fn session_token(&self) -> &[u8] {
                &self.session_token
            }
        })+
    };
}

served! {
    CreateAnchorResponse BatchCreateAnchorsResponse GetAnchorResponse BatchGetAnchorsResponse
    UpdateAnchorResponse DeleteAnchorResponse ListAnchorsResponse LocateResponse LocalizeResponse
    CountAnchorsResponse
    SetFeatureMapResponse GetFeatureMapResponse DeleteFeatureMapResponse BatchDeleteAnchorsResponse
    HostAnchorResponse BatchUpdateAnchorsResponse
}

impl Client {
    /// Connects to a cluster: checks the key and learns the routes.
    ///
    /// # Errors
    /// If the configuration cannot work, no endpoint answers in time, or the key is refused.
    pub async fn connect(config: ClientConfig) -> Result<Self, ClientError> {
        Self::connect_through(Transport::new(config)?).await
    }

    /// As [`Self::connect`], to read the old data of fenced nodes that run with `--salvage`. They refuse
    /// every other client with NODE_FENCED. Give only their endpoints.
    ///
    /// # Errors
    /// As [`Self::connect`].
    pub async fn connect_for_salvage(config: ClientConfig) -> Result<Self, ClientError> {
        let transport = Transport::new(config)?;
        transport.ask_for_salvage();
        Self::connect_through(transport).await
    }

    async fn connect_through(transport: Arc<Transport>) -> Result<Self, ClientError> {
        let (deadline, is_direct) = (Deadline::of(transport.config()), transport.config().direct);
        if is_direct {
            transport.refresh(Instant::now()).await?;
        }
        Ok(Self { transport, session: None, request_ids: Arc::default(), deadline })
    }

    /// A handle whose reads see its own writes and never go back in time, on any replica. Handles
    /// cloned from it belong to the same session.
    ///
    /// After a failover one read reports SESSION_LOST, and the session begins anew.
    #[must_use]
    pub fn session(&self) -> Self {
        Self { session: Some(Arc::default()), ..self.clone() }
    }

    /// A handle whose calls may take this long, retries and slow transfers included; at most 10
    /// minutes.
    #[must_use]
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Self { deadline: Deadline::strict(deadline), ..self.clone() }
    }

    /// The account's number; `None` if routes are not learnt, see [`ClientConfig::direct`].
    pub fn account(&self) -> Option<u32> {
        self.transport.routes().map(|routes| routes.account.0)
    }

    /// Replaces the key or token of this handle and all its clones, for calls in flight too. Call it with
    /// a fresh token of the same account before the old one expires.
    ///
    /// # Errors
    /// If it is not ASCII text.
    pub fn set_credential(&self, credential: &str) -> Result<(), ClientError> {
        self.transport.set_credential(credential)
    }

    /// Whether the cluster is finalized at this data format or a later one, such as 10 for release 0.9.0.
    /// Ask before sending a field of that format, because a node of the previous release would ignore it.
    ///
    /// A cluster never goes back to an earlier format, so after a `true` this handle and its clones answer
    /// without a call.
    ///
    /// # Errors
    /// As [`Client`] says.
    pub async fn has_format(&self, format: u32) -> Result<bool, ClientError> {
        let cluster = self.transport.cluster();
        if format <= cluster.known_format() {
            return Ok(true);
        }
        let call = self.to_any_node(method::GET_SERVER_INFO, &admin_v1::GetServerInfoRequest {});
        let info: admin_v1::GetServerInfoResponse = self.transport.call(call).await?;
        let number = |feature: &String| feature.strip_prefix("format-")?.parse::<u32>().ok();
        let newest = info.features.iter().filter_map(number).max().unwrap_or(0);
        cluster.note_format(newest);
        Ok(format <= newest)
    }

    /// Exchanges this client's API key for a short-lived token, for a device.
    ///
    /// # Errors
    /// As [`Client`] says.
    pub async fn create_token(
        &self,
        mut request: v1::CreateTokenRequest,
    ) -> Result<v1::CreateTokenResponse, ClientError> {
        // Release 0.8.0 ignores the field `maps`, and takes a missing scope for the whole account.
        if request.maps && !request.search && request.scope.is_none() {
            let kind = Some(v1::token_scope::Kind::KnownIdsWithMaps(true));
            request.scope = Some(v1::TokenScope { kind });
        }
        let call = Call {
            method: method::CREATE_TOKEN,
            target: Target::Any,
            body: request.encode_to_vec().into(),
            request_id: None,
            deadline: self.deadline,
        };
        self.transport.call(call).await
    }

    /// Refuses a subject's tokens for a time, or lifts its block. Needs an owner's API key.
    ///
    /// # Errors
    /// As [`Client`] says. The block may be in force after an error; sending it again is safe.
    pub async fn block_subject(
        &self,
        mut request: v1::BlockSubjectRequest,
    ) -> Result<v1::BlockSubjectResponse, ClientError> {
        self.name(&mut request.request_id);
        let (method, body) = (method::BLOCK_SUBJECT, request.encode_to_vec().into());
        let request_id = Some(request.request_id.as_str());
        let call = Call { method, target: Target::Any, body, request_id, deadline: self.deadline };
        self.transport.call(call).await
    }

    /// Blocks a subject and deletes its anchors, so that no restore brings them back. Call it again until
    /// the response is `complete`. Needs an owner's API key.
    ///
    /// # Errors
    /// As [`Client`] says. Sending it again is safe.
    pub async fn erase_subject(
        &self,
        request: v1::EraseSubjectRequest,
    ) -> Result<v1::EraseSubjectResponse, ClientError> {
        self.transport.call(self.to_any_node(method::ERASE_SUBJECT, &request)).await
    }

    /// Withdraws the record of an erasure, so that restores bring the subject's anchors back.
    ///
    /// # Errors
    /// As [`Client::erase_subject`].
    pub async fn forget_erasure(
        &self,
        request: v1::ForgetErasureRequest,
    ) -> Result<v1::ForgetErasureResponse, ClientError> {
        self.transport.call(self.to_any_node(method::FORGET_ERASURE, &request)).await
    }

    /// Names the nodes that have not confirmed all revocations, blocks and erasures so far. Needs an
    /// owner's API key.
    ///
    /// # Errors
    /// As [`Client`] says.
    pub async fn confirm_access(
        &self,
        request: v1::ConfirmAccessRequest,
    ) -> Result<v1::ConfirmAccessResponse, ClientError> {
        self.transport.call(self.to_any_node(method::CONFIRM_ACCESS, &request)).await
    }

    /// Lists one page of the subjects that are blocked or were erased. Needs an owner's API key.
    ///
    /// # Errors
    /// As [`Client`] says.
    pub async fn list_subjects(
        &self,
        request: v1::ListSubjectsRequest,
    ) -> Result<v1::ListSubjectsResponse, ClientError> {
        self.transport.call(self.to_any_node(method::LIST_SUBJECTS, &request)).await
    }

    fn to_any_node(&self, method: method::Method, request: &impl prost::Message) -> Call<'_> {
        let body = request.encode_to_vec().into();
        Call { method, target: Target::Any, body, request_id: None, deadline: self.deadline }
    }

    /// Creates an anchor.
    ///
    /// # Errors
    /// As [`Client`] says.
    pub async fn create_anchor(
        &self,
        request: impl Into<v1::CreateAnchorRequest>,
    ) -> Result<v1::CreateAnchorResponse, ClientError> {
        let mut request = request.into();
        let is_given = self.name(&mut request.request_id);
        let target = self.target_of_new(request.anchor.as_ref());
        let subject = Subject::Places(request.anchor.as_slice());
        let naming = Naming { request_id: &request.request_id, is_given, subject };
        self.write(method::CREATE_ANCHOR, target, &request, naming).await
    }

    /// Creates up to 1,000 anchors; each succeeds or fails by itself. An item that failed with
    /// COMMIT_UNKNOWN may be stored: to send such items again with one effect, the request needs a
    /// `request_id` of the caller's own.
    ///
    /// # Errors
    /// As [`Client`] says, if the request fails as a whole.
    pub async fn batch_create_anchors(
        &self,
        request: impl Into<v1::BatchCreateAnchorsRequest>,
    ) -> Result<v1::BatchCreateAnchorsResponse, ClientError> {
        let mut request = request.into();
        let is_given = self.name(&mut request.request_id);
        let target = self.target_of_new(request.anchors.first());
        let subject = if request.keep_ids {
            Subject::Restored(&request.anchors)
        } else {
            Subject::Places(&request.anchors)
        };
        let naming = Naming { request_id: &request.request_id, is_given, subject };
        self.write(method::BATCH_CREATE_ANCHORS, target, &request, naming).await
    }

    /// Reads an anchor.
    ///
    /// # Errors
    /// As [`Client`] says; ANCHOR_NOT_FOUND if there is none.
    pub async fn get_anchor(
        &self,
        request: impl Into<v1::GetAnchorRequest>,
    ) -> Result<v1::GetAnchorResponse, ClientError> {
        let mut request = request.into();
        self.demand(&mut request.read)?;
        let target = read_target(key_of_id(&request.id), request.read.as_ref());
        self.read(method::GET_ANCHOR, target, &request).await
    }

    /// Reads up to 1,000 anchors; each is found or not by itself.
    ///
    /// # Errors
    /// As [`Client`] says, if the request fails as a whole.
    pub async fn batch_get_anchors(
        &self,
        request: impl Into<v1::BatchGetAnchorsRequest>,
    ) -> Result<v1::BatchGetAnchorsResponse, ClientError> {
        let mut request = request.into();
        self.demand(&mut request.read)?;
        let key = request.ids.first().and_then(|id| key_of_id(id));
        let target = read_target(key, request.read.as_ref());
        let reply: v1::BatchGetAnchorsResponse =
            self.read(method::BATCH_GET_ANCHORS, target, &request).await?;
        let is_lost = |item: &v1::BatchGetAnchorsResult| matches!(&item.result, Some(Got::Error(it)) if it.reason == Reason::SessionLost.as_str());
        if let Some(session) = self.session.as_ref().filter(|_| reply.results.iter().any(is_lost)) {
            session.reset();
        }
        Ok(reply)
    }

    /// Changes parts of an anchor, or upserts one: see [`v1::UpdateAnchorRequest::upsert`].
    ///
    /// # Errors
    /// As [`Client`] says; ETAG_MISMATCH if the anchor has changed since its etag was read.
    pub async fn update_anchor(
        &self,
        request: impl Into<v1::UpdateAnchorRequest>,
    ) -> Result<v1::UpdateAnchorResponse, ClientError> {
        let mut request = request.into();
        let is_given = self.name(&mut request.request_id);
        let key = request.anchor.as_ref().and_then(|anchor| key_of_id(&anchor.id));
        let target = key.map_or(Target::Any, Target::Leader);
        let subject = Subject::Updated(std::slice::from_ref(&request));
        let naming = Naming { request_id: &request.request_id, is_given, subject };
        self.write(method::UPDATE_ANCHOR, target, &request, naming).await
    }

    /// Updates or upserts up to 1,000 anchors; each succeeds or fails by itself. To send items that
    /// failed with COMMIT_UNKNOWN again with one effect, the request needs a `request_id` of the
    /// caller's own.
    ///
    /// # Errors
    /// As [`Client`] says, if the request fails as a whole.
    pub async fn batch_update_anchors(
        &self,
        request: impl Into<v1::BatchUpdateAnchorsRequest>,
    ) -> Result<v1::BatchUpdateAnchorsResponse, ClientError> {
        let mut request = request.into();
        let is_given = self.name(&mut request.request_id);
        let first = request.requests.first().and_then(|first| first.anchor.as_ref());
        let target = first.and_then(|it| key_of_id(&it.id)).map_or(Target::Any, Target::Leader);
        let subject = Subject::Updated(&request.requests);
        let naming = Naming { request_id: &request.request_id, is_given, subject };
        self.write(method::BATCH_UPDATE_ANCHORS, target, &request, naming).await
    }

    /// Removes an anchor.
    ///
    /// # Errors
    /// As [`Client`] says; ETAG_MISMATCH if the anchor has changed since its etag was read.
    pub async fn delete_anchor(
        &self,
        request: impl Into<v1::DeleteAnchorRequest>,
    ) -> Result<v1::DeleteAnchorResponse, ClientError> {
        let mut request = request.into();
        let is_given = self.name(&mut request.request_id);
        let target = key_of_id(&request.id).map_or(Target::Any, Target::Leader);
        let subject = Subject::Anchor(&request.id);
        let naming = Naming { request_id: &request.request_id, is_given, subject };
        self.write(method::DELETE_ANCHOR, target, &request, naming).await
    }

    /// Removes up to 1,000 anchors; each succeeds or fails by itself. To send items that failed with
    /// COMMIT_UNKNOWN again with one effect, the request needs a `request_id` of the caller's own.
    ///
    /// # Errors
    /// As [`Client`] says, if the request fails as a whole.
    pub async fn batch_delete_anchors(
        &self,
        request: impl Into<v1::BatchDeleteAnchorsRequest>,
    ) -> Result<v1::BatchDeleteAnchorsResponse, ClientError> {
        let mut request = request.into();
        let is_given = self.name(&mut request.request_id);
        let key = request.items.first().and_then(|item| key_of_id(&item.id));
        let subject = Subject::Deleted(&request.items);
        let naming = Naming { request_id: &request.request_id, is_given, subject };
        let target = key.map_or(Target::Any, Target::Leader);
        self.write(method::BATCH_DELETE_ANCHORS, target, &request, naming).await
    }

    /// Gives an anchor a feature map, in place of the one that it has.
    ///
    /// # Errors
    /// As [`Client`] says; ETAG_MISMATCH if the anchor has changed since its etag was read.
    pub async fn set_feature_map(
        &self,
        mut request: v1::SetFeatureMapRequest,
    ) -> Result<v1::SetFeatureMapResponse, ClientError> {
        let is_given = self.name(&mut request.request_id);
        let target = key_of_id(&request.id).map_or(Target::Any, Target::Leader);
        let subject = Subject::Anchor(&request.id);
        let naming = Naming { request_id: &request.request_id, is_given, subject };
        self.write(method::SET_FEATURE_MAP, target, &request, naming).await
    }

    /// Reads an anchor's feature map.
    ///
    /// # Errors
    /// As [`Client`] says; FEATURE_MAP_NOT_FOUND if the anchor has none.
    pub async fn get_feature_map(
        &self,
        request: impl Into<v1::GetFeatureMapRequest>,
    ) -> Result<v1::GetFeatureMapResponse, ClientError> {
        let mut request = request.into();
        self.demand(&mut request.read)?;
        let target = read_target(key_of_id(&request.id), request.read.as_ref());
        self.read(method::GET_FEATURE_MAP, target, &request).await
    }

    /// Takes an anchor's feature map away.
    ///
    /// # Errors
    /// As [`Client`] says; FEATURE_MAP_NOT_FOUND if the anchor has none.
    pub async fn delete_feature_map(
        &self,
        request: impl Into<v1::DeleteFeatureMapRequest>,
    ) -> Result<v1::DeleteFeatureMapResponse, ClientError> {
        let mut request = request.into();
        let is_given = self.name(&mut request.request_id);
        let target = key_of_id(&request.id).map_or(Target::Any, Target::Leader);
        let subject = Subject::Anchor(&request.id);
        let naming = Naming { request_id: &request.request_id, is_given, subject };
        self.write(method::DELETE_FEATURE_MAP, target, &request, naming).await
    }

    /// Lists one page of anchors. To go on, even from another client, repeat the request with the
    /// response's `next_page_token` as its `page_token`. Only an empty token ends the listing.
    ///
    /// # Errors
    /// As [`Client`] says.
    pub async fn list_anchors(
        &self,
        mut request: v1::ListAnchorsRequest,
    ) -> Result<v1::ListAnchorsResponse, ClientError> {
        self.demand(&mut request.read)?;
        self.read(method::LIST_ANCHORS, read_target(None, request.read.as_ref()), &request).await
    }

    /// Lists all anchors, page by page, from the request's `page_token` on.
    pub fn list_all(&self, request: v1::ListAnchorsRequest) -> AnchorPages {
        AnchorPages::new(self.clone(), request)
    }

    /// Counts the anchors of one page. [`Client::count_all`] adds up the pages.
    ///
    /// # Errors
    /// As [`Client`] says.
    pub async fn count_anchors(
        &self,
        mut request: v1::CountAnchorsRequest,
    ) -> Result<v1::CountAnchorsResponse, ClientError> {
        self.demand(&mut request.read)?;
        self.read(method::COUNT_ANCHORS, read_target(None, request.read.as_ref()), &request).await
    }

    /// Follows the changes of anchors. Nothing is sent before the first [`Watch::next`].
    pub fn watch(&self, request: v1::WatchRequest) -> Watch {
        Watch::new(self.clone(), request)
    }

    /// Finds anchors.
    ///
    /// # Errors
    /// As [`Client`] says; INCOMPLETE if a shard did not answer, unless the request sets `allow_partial`.
    pub async fn locate(
        &self,
        request: impl Into<v1::LocateRequest>,
    ) -> Result<v1::LocateResponse, ClientError> {
        let mut request = request.into();
        self.demand(&mut request.read)?;
        let key = self.key_of_criterion(request.criterion.as_ref());
        let target = read_target(key, request.read.as_ref());
        let multiplexed = method::LOCATE.multiplexed.filter(|_| is_short(&request));
        self.read(Method { multiplexed, ..method::LOCATE }, target, &request).await
    }

    /// Finds a camera's pose relative to the anchors that it sees. Finding none is no error: the
    /// response's `misses` say why.
    ///
    /// # Errors
    /// As [`Client`] says; OVERLOADED if no replica had room until the deadline; NOT_FINALIZED for a `floor`
    /// until the cluster is finalized.
    pub async fn localize(
        &self,
        mut request: v1::LocalizeRequest,
    ) -> Result<v1::LocalizeResponse, ClientError> {
        // Release 0.8.0 would ignore it, and trust the anchors of other floors.
        if !request.floor.is_empty() && !self.has_format(FLOOR_FORMAT).await? {
            let message = "`floor` cannot be used until the upgrade is finalized: upgrade all nodes, \
                           then run `anchorhold cluster finalize`";
            return Err(ClientError::refused(Failure::new(Reason::NotFinalized, message)));
        }
        self.demand(&mut request.read)?;
        let key = match &request.prior {
            None | Some(v1::localize_request::Prior::Radio(_)) => None,
            Some(v1::localize_request::Prior::Anchors(ids)) => {
                ids.ids.first().and_then(|id| key_of_id(id))
            }
            Some(v1::localize_request::Prior::Position(prior)) => {
                let near = v1::NearPoint::horizontal(prior.point(), 1);
                self.key_of_criterion(Some(&Criterion::NearPoint(near)))
            }
        };
        // Any replica: confirming a read with the leader costs far less than the matching does.
        self.read(method::LOCALIZE, key.map_or(Target::Near, Target::Replica), &request).await
    }

    /// Leaves out the floor until the cluster is finalized: a resolver also checks it itself.
    pub(crate) async fn localize_for_resolver(
        &self,
        mut request: v1::LocalizeRequest,
    ) -> Result<v1::LocalizeResponse, ClientError> {
        if !request.floor.is_empty() && !self.has_format(FLOOR_FORMAT).await? {
            request.floor.clear();
        }
        self.localize(request).await
    }

    /// Triangulates a landmark map from tracked frames, and stores nothing: [`Client::host`] does.
    /// It may take a minute, unless the handle's deadline is longer or strict.
    ///
    /// # Errors
    /// As [`Client`] says; TOO_LITTLE_MOTION, TOO_FEW_FEATURES or POSES_INCONSISTENT, with a message that
    /// an app can show, if the frames give no map.
    pub async fn build_map(
        &self,
        mut request: v1::BuildMapRequest,
    ) -> Result<v1::BuildMapResponse, ClientError> {
        self.demand(&mut request.read)?;
        let call = Call {
            method: method::BUILD_MAP,
            target: Target::Near,
            body: request.encode_to_vec().into(),
            request_id: None,
            deadline: self.deadline.at_least(Duration::from_secs(60)),
        };
        self.transport.call(call).await.inspect_err(|error| {
            let is_lost = error.reason() == Some(Reason::SessionLost);
            self.session.iter().filter(|_| is_lost).for_each(|session| session.reset());
        })
    }

    /// Builds a map from tracked frames, and creates an anchor with it in one write. [`Client::host`] also
    /// converts and compresses the frames. It may take a minute, and a second more for each 32 kB.
    ///
    /// # Errors
    /// As [`Client::build_map`] and [`Client::create_anchor`].
    pub async fn host_anchor(
        &self,
        mut request: v1::HostAnchorRequest,
    ) -> Result<v1::HostAnchorResponse, ClientError> {
        let is_given = self.name(&mut request.request_id);
        let subject = Subject::Places(request.anchor.as_slice());
        let naming = Naming { request_id: &request.request_id, is_given, subject };
        let time = Duration::from_secs(60 + request.encoded_len() as u64 / 32_000);
        let patient = Self { deadline: self.deadline.at_least(time), ..self.clone() };
        patient.write(method::HOST_ANCHOR, Target::Near, &request, naming).await
    }

    #[cfg(any(test, feature = "device"))]
    pub(crate) fn transport(&self) -> &Transport {
        &self.transport
    }

    /// Gives a write a request id if it has none. Returns whether the caller gave one.
    fn name(&self, request_id: &mut String) -> bool {
        let is_given = !request_id.is_empty();
        if !is_given {
            *request_id = self.transport.new_request_id();
        }
        is_given
    }

    fn demand(&self, read: &mut Option<v1::ReadOptions>) -> Result<(), ClientError> {
        self.session.as_ref().map_or(Ok(()), |session| session.demand(read))
    }

    /// The leader of the shard that a new anchor will lie in.
    fn target_of_new(&self, anchor: Option<&v1::Anchor>) -> Target {
        let pose = anchor.and_then(|anchor| convert::pose_from_wire(anchor.pose).ok());
        match (pose, self.transport.routes()) {
            (Some(pose), Some(routes)) => {
                Target::Leader(routes::key_of_pose(routes.account, &pose))
            }
            (None, _) | (_, None) => Target::Any,
        }
    }

    fn key_of_criterion(&self, criterion: Option<&Criterion>) -> Option<Key> {
        match criterion? {
            Criterion::Ids(ids) => key_of_id(ids.ids.first()?),
            Criterion::NearPoint(near) => {
                let pose = match near.point? {
                    v1::near_point::Point::Geo(point) => {
                        v1::Pose::on_earth(point.latitude_deg, point.longitude_deg, point.height_m)
                    }
                    v1::near_point::Point::Local(point) => {
                        v1::Pose::in_space(point.space, [point.x_m, point.y_m, point.z_m])
                    }
                    v1::near_point::Point::Horizontal(point) => match point.position? {
                        v1::horizontal_point::Position::Geo(point) => {
                            v1::Pose::on_earth(point.latitude_deg, point.longitude_deg, 0.0)
                        }
                        v1::horizontal_point::Position::Local(point) => {
                            v1::Pose::in_space(point.space, [point.x_m, point.y_m, 0.0])
                        }
                    },
                };
                let pose = convert::pose_from_wire(Some(pose)).ok()?;
                Some(routes::key_of_pose(self.transport.routes()?.account, &pose))
            }
            Criterion::NearAnchor(near) => key_of_id(&near.id),
            Criterion::Region(_) | Criterion::Radio(_) => None,
        }
    }

    async fn write<Reply>(
        &self,
        method: Method,
        target: Target,
        request: &impl Message,
        Naming { request_id, is_given, subject }: Naming<'_>,
    ) -> Result<Reply, ClientError>
    where
        Reply: Served + Message + Default + 'static,
    {
        if is_given {
            self.request_ids.claim(request_id, subject)?;
        }
        let reply = self.call(method, target, request, Some(request_id)).await;
        match reply.as_ref().map_err(|error| error.unknown_request_id().is_some()) {
            Err(false) if is_given => self.request_ids.release(request_id),
            // The error tells the caller the id. It is new, so the claim cannot fail.
            Err(true) if !is_given => drop(self.request_ids.claim(request_id, subject)),
            Ok(_) | Err(_) => {}
        }
        reply
    }

    async fn read<Reply>(
        &self,
        method: Method,
        target: Target,
        request: &impl Message,
    ) -> Result<Reply, ClientError>
    where
        Reply: Served + Message + Default + 'static,
    {
        self.call(method, target, request, None).await
    }

    async fn call<Reply>(
        &self,
        method: Method,
        target: Target,
        request: &impl Message,
        request_id: Option<&str>,
    ) -> Result<Reply, ClientError>
    where
        Reply: Served + Message + Default + 'static,
    {
        let body = request.encode_to_vec().into();
        let deadline = self.deadline;
        let call = Call { method, target, body, request_id, deadline };
        let reply: Reply = self.transport.call(call).await.inspect_err(|error| {
            let Some(session) = &self.session else { return };
            if error.reason() == Some(Reason::SessionLost) {
                session.reset();
            } else if let Some(token) = error.session_token() {
                // "There is none" shows as much as an anchor does.
                session.note(&token);
            }
        })?;
        let saw_nothing = reply.serving().is_some_and(|serving| serving.shards.is_empty());
        if let Some(session) = self.session.as_ref().filter(|_| !saw_nothing) {
            session.note(reply.session_token());
        }
        if let (Some(serving), Some(routes)) = (reply.serving(), self.transport.routes())
            && !routes.learn(serving)
        {
            self.transport.refresh_soon();
        }
        Ok(reply)
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("config", self.transport.config()).finish_non_exhaustive()
    }
}

/// Whether a search is soon done and has a short answer: on a shared stream it cannot be cancelled, and
/// holds up the answers behind it.
fn is_short(request: &v1::LocateRequest) -> bool {
    const NEIGHBOURS_MAX: u32 = 32;
    let is_few = |near: &v1::NearPoint| {
        let is_selective = matches!(near.point, Some(v1::near_point::Point::Horizontal(point))
            if point.heights.is_some() || point.widening.is_some());
        near.k <= NEIGHBOURS_MAX && !is_selective
    };
    let is_few = matches!(&request.criterion, Some(Criterion::NearPoint(near)) if is_few(near));
    is_few && request.filter.is_none()
}

fn key_of_id(id: &str) -> Option<Key> {
    id.parse::<AnchorId>().ok().map(AnchorId::key)
}

/// A read goes to a replica that can serve it without asking others, if it can.
fn read_target(key: Option<Key>, read: Option<&v1::ReadOptions>) -> Target {
    match read.map_or(v1::Consistency::Linearizable, v1::ReadOptions::consistency) {
        v1::Consistency::Unspecified | v1::Consistency::Linearizable => {
            key.map_or(Target::Any, Target::Leader)
        }
        v1::Consistency::BoundedStaleness | v1::Consistency::Local => {
            key.map_or(Target::Near, Target::Replica)
        }
    }
}
