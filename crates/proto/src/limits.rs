//! The bounds that the public API states, in one place.
//!
//! They belong to the API: changing one changes the comments in `proto/` too. What a node can bear
//! at a moment (bytes in flight, requests at once) is its configuration, not a limit of the API.

use std::time::Duration;

// What the stored state is held to as well, and so has its one place there.
pub use anchorhold_model::alias::ALIAS_BYTES_MAX;
pub use anchorhold_model::catalog::{
    ACCOUNT_KEYS_MAX as API_KEYS_MAX, NAME_LENGTH_MAX as ACCOUNT_NAME_BYTES_MAX,
};
pub use anchorhold_model::edit::{PROPERTIES_BYTES_MAX, PROPERTIES_MAX};
pub use anchorhold_model::{FEATURE_MAP_BYTES_MAX, SPACE_NUMBER_MAX};
use anchorhold_model::{apply, catalog};

/// Anchors or ids in one batch request, at most.
pub const BATCH_ITEMS_MAX: usize = 1_000;
/// Items per page if the client does not say.
pub const PAGE_SIZE_DEFAULT: u32 = 100;
/// Items per page, at most; more is not refused but means this many.
pub const PAGE_SIZE_MAX: u32 = 1_000;

/// Bytes of a property's key, at most.
pub const PROPERTY_KEY_BYTES_MAX: usize = 128;
/// Tags of an anchor, at most.
pub const TAGS_MAX: usize = 32;
/// Bytes of a tag, at most.
pub const TAG_BYTES_MAX: usize = 64;
/// Bytes of a creator's name, at most.
pub const CREATOR_BYTES_MAX: usize = 128;
/// Bytes of the name of a feature map's format, at most.
pub const FEATURE_MAP_FORMAT_BYTES_MAX: usize = 64;
/// Largest accuracy that can be stated, in meters.
pub const ACCURACY_M_MAX: f64 = 1_000_000.0;
/// How much of an anchor's accuracy widens a search if the client does not say, in meters.
pub const ANCHOR_ACCURACY_M_DEFAULT: f64 = 1_000.0;
/// Paths of an update mask, at most: enough to replace every property by another.
pub const UPDATE_MASK_PATHS_MAX: usize = 256;
/// Latest expiry, in milliseconds since the Unix epoch: the end of the year 9999.
pub const TIME_MS_MAX: u64 = 253_402_300_799_999;

/// Conditions of one kind in a filter, at most, for properties.
pub const FILTER_PROPERTIES_MAX: usize = 16;
/// Conditions of one kind in a filter, at most, for tags.
pub const FILTER_TAGS_MAX: usize = 32;
/// Bytes of a filter's expression, at most.
pub const EXPRESSION_BYTES_MAX: usize = 2_048;
/// Comparisons in an expression, at most.
pub const EXPRESSION_COMPARISONS_MAX: usize = 32;
/// Values in one `IN` list of an expression, at most.
pub const EXPRESSION_LIST_VALUES_MAX: usize = 100;
/// Levels of parentheses and `NOT` in an expression, at most.
pub const EXPRESSION_LEVELS_MAX: usize = 8;
/// Groups in one page of a count, at most.
pub const COUNT_GROUPS_MAX: usize = 10_000;
/// Zoom of the tiles of a count, at most. Such a tile is 2.4 m wide at the equator.
pub const TILE_ZOOM_MAX: u32 = 24;
/// Neighbours if the client does not say.
pub const NEIGHBOURS_DEFAULT: u32 = 10;
/// Neighbours of one query, at most.
pub const NEIGHBOURS_MAX: u32 = 1_000;
/// Farthest neighbour that can be asked for, in meters: more than any two points on Earth are
/// apart.
pub const NEIGHBOUR_RADIUS_M_MAX: f64 = 30_000_000.0;
/// Vertices of a polygon or a corridor, at most.
pub const SHAPE_VERTICES_MAX: usize = anchorhold_geometry::shape::VERTICES_MAX;
/// Largest radius of a sphere or a corridor, in meters.
pub const REGION_RADIUS_M_MAX: f64 = 1_000_000.0;
/// S2 cells listed in a statement of completeness, at most.
pub const COMPLETENESS_CELLS_MAX: usize = 64;

/// The format of feature maps whose content is a `LandmarkMap`.
pub const LANDMARK_MAP_FORMAT: &str = "anchorhold.landmarks/1";
/// Anchors that a request to localize may name, at most.
pub const LOCALIZE_IDS_MAX: usize = 64;
/// Anchors that a request to localize may skip, at most.
pub const LOCALIZE_SKIP_IDS_MAX: usize = 256;
/// Anchors around a position whose maps one request searches, at most.
pub const LOCALIZE_CANDIDATES_MAX: usize = 1_024;
/// How far a camera may be from an anchor whose map it sees if the client does not say, in meters.
pub const LOCALIZE_RANGE_M_DEFAULT: f64 = 100.0;
/// How much of an anchor's accuracy widens that range, at most, in meters.
pub const LOCALIZE_ANCHOR_ACCURACY_M_MAX: f64 = 50.0;
/// Frames of one request to build a map, at most.
pub const BUILD_FRAMES_MAX: usize = 64;
/// Keypoints of all those frames, at most.
pub const BUILD_KEYPOINTS_MAX: usize = 64_000;
/// Pixels of an observation's image, at most.
pub const IMAGE_PIXELS_MAX: usize = 1 << 20;
/// Pixels along each side of that image, at least.
pub const IMAGE_SIDE_PX_MIN: u32 = 48;
/// Each coordinate of a position in a tracking frame, at most, in meters.
pub const TRACKING_COORDINATE_M_MAX: f64 = 100_000.0;
/// How a tag begins that names a WiFi access point or a BLE beacon.
pub const RADIO_TAG_PREFIX: &str = "radio:";
/// Radio ids of one search, at most.
pub const RADIO_IDS_MAX: usize = 128;

/// Staleness that can be asked for, at most.
pub const STALENESS_MAX: Duration = Duration::from_secs(3_600);
/// Bytes of a session token, at most.
pub const SESSION_TOKEN_BYTES_MAX: usize = 64 * 1_024;
/// Ranges that a session token tells apart, at most.
pub const SESSION_ENTRIES_MAX: usize = 1_024;

/// Shards that an account can be laid out over at once.
pub const ACCOUNT_SHARDS_MAX: u32 = 4_096;
/// Keys in a sample for a layout, at most.
pub const LAYOUT_SAMPLE_MAX: usize = 100_000;

/// Entries of an anchor's audience, at most.
pub const AUDIENCE_MAX: usize = 16;
/// Groups of one of the cluster's own tokens, at most.
pub const GROUPS_MAX: usize = 100;
/// Bytes of a group's name, at most.
pub const GROUP_BYTES_MAX: usize = 64;

/// Links of an anchor, at most.
pub const LINKS_MAX: usize = 8;
/// Length of a link in meters, at most.
pub const LINK_M_MAX: f64 = 100.0;
/// Linked anchors in a response of `Localize`, at most.
pub const LINKED_MAX: usize = 100;
/// Bytes of a frame's JPEG file, at most.
pub const JPEG_BYTES_MAX: usize = 1 << 20;

/// What `GetServerInfo` lists on a node that takes JPEG frames.
pub const FEATURE_JPEG: &str = "jpeg";
/// What `GetServerInfo` lists in a cluster of data format 9 or later, which the SDKs and commands need.
pub const FEATURE_FORMAT_9: &str = "format-9";
/// What `GetServerInfo` lists once the cluster has data format 10.
pub const FEATURE_FORMAT_10: &str = "format-10";
/// Bytes of the evidence in a request or response of Localize, at most.
pub const LOCALIZE_EVIDENCE_BYTES_MAX: usize = 8_192;
/// The backup format whose accounts have blocks, erasures and issuers for known ids.
pub const BACKUP_FORMAT_3: u32 = 3;

/// Bytes of one request or response message, at most. A batch of the largest anchors fits.
pub const MESSAGE_BYTES_MAX: usize = 16 * 1_024 * 1_024;

/// Bytes of a message that gRPC libraries accept unless they are configured otherwise.
pub const STOCK_CLIENT_MESSAGE_BYTES_MAX: usize = 4 * 1_024 * 1_024;
/// The metadata key by which a request names the largest response that it accepts, in bytes.
pub const RESPONSE_BYTES_METADATA: &str = "anchorhold-response-bytes-max";
/// Smallest such size: the ids and errors of a whole batch fit.
pub const RESPONSE_BYTES_MIN: usize = 256 * 1_024;

/// Bytes of the request of one call over a stream, at most.
pub const MULTIPLEXED_REQUEST_BYTES_MAX: usize = 8_192;

/// How long a client may retry one request id. Nodes remember an id for 15 minutes of shard time;
/// the difference pays for clocks that disagree.
pub const RETRY_WINDOW: Duration = Duration::from_secs(600);

/// The slowest connection that time limits reckon with, in bytes per second: 1 Mbit/s.
const CONNECTION_BYTES_PER_SECOND_MIN: u64 = 128 * 1_024;

const _: () = {
    assert!(RETRY_WINDOW.as_millis() < apply::OPERATION_KEEP_MS as u128);
    assert!(ACCOUNT_SHARDS_MAX as usize == catalog::SHARDS_MAX);
};

/// How long so many bytes may take to get through. The answer to them is waited for as much longer.
pub fn sending_time(bytes: usize) -> Duration {
    Duration::from_micros(bytes as u64 * 1_000_000 / CONNECTION_BYTES_PER_SECOND_MIN)
}

/// The number of items on a page for the wire's `page_size`.
pub fn page_size(requested: u32) -> u32 {
    if requested == 0 { PAGE_SIZE_DEFAULT } else { requested.min(PAGE_SIZE_MAX) }
}
