//! Messages to and from model types.
//!
//! From the wire: fallible, checks every bound of [`crate::limits`], names the field at fault by its
//! path within the message that is given. To the wire: total.
//!
//! Not here: whether an anchor exists, whose it is, whether its expiry has passed: those need state.

mod access;
mod alias;
mod anchor;
mod audience;
mod encoded;
mod feature_map;
mod filter;
mod horizontal;
mod link;
mod localize;
mod mask;
mod query;
mod radio;
mod region;
mod shape;
mod shard;
mod subjects;
mod transform;
mod watch;

pub use access::{Scope, access_role_from_wire, access_role_to_wire};
pub use alias::{ALIAS_PREFIX, AnchorRef, alias_from_wire, alias_ref};
pub use anchor::{
    AnchorDraft, AnchorUpdate, anchor_from_wire, anchor_id_from_wire, anchor_ids_from_wire,
    anchor_to_wire, anchor_update_from_wire, check_batch, drafts_from_wire, pose_from_wire,
    pose_to_wire, request_id_from_wire, time_from_wire, time_to_wire,
};
pub use audience::{audience_from_wire, group_name_mistake, groups_from_wire, is_group_name};
pub use encoded::Encoded;
pub use feature_map::{feature_map_from_wire, feature_map_to_wire};
pub use filter::FilterSpec;
pub use horizontal::HorizontalSpec;
pub use link::{link_to_wire, links_from_wire};
pub use localize::{LocalizeSpec, Prior, accuracy_warning, localize_from_wire};
pub use mask::{EITHER_KEY_PREFIX, map_key};
pub use query::{
    Criterion, ListSpec, LocateSpec, NearAnchorSpec, NearSpec, Place, ReadLevel, ReadSpec,
    count_from_wire, duration_to_wire, list_from_wire, locate_from_wire, read_from_wire,
};
pub use region::{RegionSpec, region_from_wire, space_from_wire};
pub use shape::ShapeSpec;
pub use shard::{epoch_to_wire, key_from_wire, range_from_wire, range_to_wire, role_to_wire};
pub use subjects::SubjectRecords;
pub use transform::{transform_from_wire, transform_to_wire, vector_to_wire};
pub use watch::{WatchSpec, watch_from_wire};

#[cfg(test)]
mod tests;
