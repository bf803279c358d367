//! Pairs each read of a shard with the type of its reply.

use std::sync::Arc;

use anchorhold_consensus::MappedAnchor;
use anchorhold_index::GroupCounts;
use anchorhold_model::{Anchor, AnchorId, Key};
use anchorhold_proto::query::{Grouping, Order, SortKey};
use anchorhold_proto::v1;
use prost::Message as _;

use crate::localizer::SearchNotes;
use crate::protocol::radio::{RadioMatch, RadioQuery};
use crate::protocol::{ListQuery, LocalizeQuery, NearestQuery, Read, ShardReply, ShardRequest};

/// A read of one shard.
pub(super) trait ShardRead {
    /// What the shard answers.
    type Reply;
    /// The read as it travels.
    fn request(self) -> ShardRequest;
    /// `None` if it is the reply to another request, or cannot be decoded.
    fn reply(reply: ShardReply) -> Option<Self::Reply>;
}

/// Anchors by id. A read of no ids tells the shard's state alone.
pub(super) struct Get(pub(super) Vec<AnchorId>, pub(super) Read);
/// The anchors that the claims in some alias slots name.
pub(super) struct GetClaims(pub(super) Vec<AnchorId>, pub(super) Read);
/// An anchor and its feature map.
pub(super) struct GetFeatureMap(pub(super) AnchorId, pub(super) Read);
/// A search by radio ids or, with the creators that come first, by links.
pub(super) struct ByTerms(pub(super) RadioQuery, pub(super) Option<Vec<String>>);

/// Implements [`ShardRead`]. A row is `Read => Reply: read => request, reply => value;`.
macro_rules! shard_reads {
    ($($read:ty => $output:ty: $this:pat => $request:expr, $reply:pat => $value:expr;)+) => {$(
        impl ShardRead for $read {
            type Reply = $output;

            fn request(self) -> ShardRequest {
                let $this = self;
                $request
            }

            fn reply(reply: ShardReply) -> Option<$output> {
                let $reply = reply else { return None };
                Some($value)
            }
        }
    )+};
}

shard_reads! {
    Get => Vec<Option<Arc<Anchor>>>:
        Get(ids, read) => ShardRequest::Get { ids, read },
        ShardReply::Got { anchors, .. } => anchors;
    GetClaims => Vec<Option<AnchorId>>:
        GetClaims(slots, read) => ShardRequest::GetClaims { slots, read },
        ShardReply::GotClaims { anchors, .. } => anchors;
    GetFeatureMap => Option<MappedAnchor>:
        GetFeatureMap(id, read) => ShardRequest::GetFeatureMap { id, read },
        ShardReply::GotFeatureMap { found, .. } => found;
    ListQuery => (Vec<Arc<Anchor>>, Option<Key>):
        query => ShardRequest::List(query),
        ShardReply::Listed { anchors, next, .. } => (anchors, next);
    (ListQuery, Grouping) => (GroupCounts, Option<Key>):
        (query, grouping) => ShardRequest::Count(query, grouping),
        ShardReply::Counted(counts, next, _) => (*counts, next);
    (ListQuery, Order, Option<SortKey>) => (Vec<Arc<Anchor>>, Option<SortKey>):
        (query, order, after) => ShardRequest::Ordered(query, order, after),
        ShardReply::Ordered(anchors, stop, _) => (anchors, stop);
    NearestQuery => Vec<(f64, Arc<Anchor>)>:
        query => ShardRequest::Nearest(query),
        ShardReply::Found { anchors, .. } => anchors;
    ByTerms => Vec<RadioMatch>:
        ByTerms(query, first) => match first {
            Some(first) => ShardRequest::Linked(query, first),
            None => ShardRequest::Radio(query),
        },
        ShardReply::FoundByRadio { anchors, .. } => anchors;
    LocalizeQuery => (v1::LocalizeResponse, SearchNotes):
        query => ShardRequest::Localize(query),
        ShardReply::Localized { response, .. } =>
            (v1::LocalizeResponse::decode(&*response).ok()?, SearchNotes::decode(&*response).ok()?);
}
