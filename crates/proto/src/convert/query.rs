//! Queries: read levels, filters, places, listings and locate criteria.

use std::collections::BTreeSet;
use std::time::Duration;

use anchorhold_geometry::{Ecef, GeoPoint, Meters};
use anchorhold_model::{Anchor, AnchorId, LocalPosition, Pose, Space};
use prost::Message as _;
use serde::{Deserialize, Serialize};

use super::anchor::{
    anchor_id_from_wire, anchor_ids_from_wire, geo_point, local_position, space_number,
};
use super::filter::FilterSpec;
use super::horizontal::{HorizontalSpec, horizontal_from_wire};
use super::radio::radio_from_wire;
use super::region::{RegionSpec, region_from_wire, space_from_wire};
use crate::field::Within;
use crate::limits::{
    self, NEIGHBOUR_RADIUS_M_MAX, NEIGHBOURS_DEFAULT, NEIGHBOURS_MAX, STALENESS_MAX,
};
use crate::query::{Grouping, Order, SortKey};
use crate::{FieldError, PageToken, QueryHash, SessionToken, v1};

/// How fresh an answer must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadLevel {
    /// Sees every write acknowledged before.
    Linearizable,
    /// Proven to be no older than this.
    BoundedStaleness(Duration),
    /// As the replica is.
    Local,
}

/// How a read is to be done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadSpec {
    /// How fresh.
    pub level: ReadLevel,
    /// What the session has seen; empty demands nothing.
    pub session: SessionToken,
}

/// A position in a space.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Place {
    /// On Earth.
    Geo(GeoPoint),
    /// In a local space.
    Local {
        /// The space's number.
        space: u32,
        /// The position in its frame.
        position: LocalPosition,
    },
}

/// What is looked for.
#[derive(Clone, Debug, PartialEq)]
pub enum Criterion {
    /// These anchors.
    Ids(Vec<AnchorId>),
    /// The nearest ones.
    Near(NearSpec),
    /// All in a region.
    Region(RegionSpec),
    /// The nearest ones to an anchor.
    NearAnchor(NearAnchorSpec),
    /// Those that share the most of these radio ids.
    Radio(BTreeSet<String>),
}

/// The nearest anchors to a place.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct NearSpec {
    /// The place.
    pub place: Place,
    /// How many, `1..=NEIGHBOURS_MAX`.
    pub k: usize,
    /// Only within this distance; `None` for no bound.
    pub radius: Option<Meters>,
    /// Set if distances are horizontal. The place is then at height 0, and `radius` is the widest.
    pub horizontal: Option<HorizontalSpec>,
}

/// The nearest anchors to an anchor.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct NearAnchorSpec {
    /// The anchor.
    pub id: AnchorId,
    k: usize,
    radius: Option<Meters>,
    horizontal: Option<HorizontalSpec>,
}

impl NearAnchorSpec {
    /// The search, once the anchor is read.
    pub fn around(&self, anchor: &Anchor) -> NearSpec {
        let Some(mut horizontal) = self.horizontal else {
            let place = Place::of_pose(&anchor.pose);
            return NearSpec { place, k: self.k, radius: self.radius, horizontal: None };
        };
        horizontal.radius_m += horizontal.widening_m(anchor);
        NearSpec::horizontal(Place::of_pose(&anchor.pose.at_height_zero()), self.k, horizontal)
    }
}

impl NearSpec {
    pub(super) fn horizontal(place: Place, k: usize, horizontal: HorizontalSpec) -> Self {
        Self { place, k, radius: Meters::new(horizontal.reach_m()), horizontal: Some(horizontal) }
    }
}

/// A checked request to locate.
#[derive(Clone, Debug, PartialEq)]
pub struct LocateSpec {
    /// What is looked for.
    pub criterion: Criterion,
    /// Which anchors count.
    pub filter: FilterSpec,
    /// Anchors of a region in the answer, at most.
    pub limit: usize,
    /// How to read.
    pub read: ReadSpec,
    /// Whether a partial answer is an error.
    pub require_complete: bool,
    /// Whether the caller accepts one. With neither, the node decides.
    pub allow_partial: bool,
}

/// A checked request to list.
#[derive(Clone, Debug, PartialEq)]
pub struct ListSpec {
    /// Only this space.
    pub space: Option<Space>,
    /// Only this region.
    pub region: Option<RegionSpec>,
    /// Which anchors count.
    pub filter: FilterSpec,
    /// Anchors per page, at most.
    pub page_size: usize,
    /// Where the page begins; `None` for the first.
    pub page_token: Option<PageToken>,
    /// An order other than by id, and the place in it after which the page begins. `page_token` is
    /// then `None`.
    pub order: Option<(Order, Option<SortKey>)>,
    /// What the next page's token must be encoded for.
    pub query: QueryHash,
    /// How to read.
    pub read: ReadSpec,
}

impl Place {
    pub(super) fn of_geo(point: v1::GeoPoint) -> Result<Self, FieldError> {
        geo_point(point.latitude_deg, point.longitude_deg, point.height_m).map(Self::Geo)
    }

    pub(super) fn of_local(point: v1::LocalPoint) -> Result<Self, FieldError> {
        let space = space_number(point.space)?;
        let position = local_position([point.x_m, point.y_m, point.z_m])?;
        Ok(Self::Local { space, position })
    }

    fn of_pose(pose: &Pose) -> Self {
        match *pose {
            Pose::Geo { point, .. } => Self::Geo(point),
            Pose::Local { space, position, .. } => Self::Local { space, position },
        }
    }

    /// The space that it lies in.
    pub fn space(&self) -> Space {
        match self {
            Self::Geo(_) => Space::Earth,
            Self::Local { space, .. } => Space::Local(*space),
        }
    }

    /// The position in meters: ECEF on Earth, the space's own frame elsewhere.
    pub fn position(&self) -> Ecef {
        match self {
            Self::Geo(point) => point.to_ecef(),
            Self::Local { position, .. } => Ecef::new(position.xyz_m()),
        }
    }
}

/// Checks read options; unset means LINEARIZABLE without a session.
///
/// # Errors
/// [`FieldError`] with a path within the options.
pub fn read_from_wire(read: Option<v1::ReadOptions>) -> Result<ReadSpec, FieldError> {
    let v1::ReadOptions { consistency, max_staleness, session_token } = read.unwrap_or_default();
    let Ok(consistency) = v1::Consistency::try_from(consistency) else {
        return Err(FieldError::invalid("consistency", "unknown"));
    };
    let is_bounded = consistency == v1::Consistency::BoundedStaleness;
    let level = match (consistency, max_staleness) {
        (_, Some(_)) if !is_bounded => {
            let problem = "must be unset unless `consistency` is CONSISTENCY_BOUNDED_STALENESS";
            return Err(FieldError::invalid("max_staleness", problem));
        }
        (v1::Consistency::Unspecified | v1::Consistency::Linearizable, _) => {
            ReadLevel::Linearizable
        }
        (v1::Consistency::Local, _) => ReadLevel::Local,
        (v1::Consistency::BoundedStaleness, None) => {
            return Err(FieldError::missing("max_staleness"));
        }
        (v1::Consistency::BoundedStaleness, Some(bound)) => {
            let bound = Duration::try_from(bound).ok();
            let bound = bound.filter(|bound| !bound.is_zero() && *bound <= STALENESS_MAX);
            ReadLevel::BoundedStaleness(bound.ok_or_else(|| {
                FieldError::invalid("max_staleness", "must be in (0, 3600] seconds")
            })?)
        }
    };
    Ok(ReadSpec { level, session: SessionToken::decode_demand(&session_token)? })
}

/// Checks a request to list the anchors of an account.
///
/// # Errors
/// [`FieldError`] with a path within the request.
pub fn list_from_wire(
    account: u32,
    request: v1::ListAnchorsRequest,
) -> Result<ListSpec, FieldError> {
    let query = QueryHash::of_list_anchors(account, &request);
    let space = request.space.map(space_from_wire).transpose().within("space")?;
    let region = request.region.map(region_from_wire).transpose().within("region")?;
    if let (Some(space), Some(region)) = (space, &region)
        && space != region.space()
    {
        return Err(FieldError::invalid("region", "must lie in `space`"));
    }
    let token = &request.page_token;
    let (order, page_token) = match Order::from_wire(&request.order_by)? {
        Some(order) => (Some((order, SortKey::decode(token, query)?)), None),
        None => (None, PageToken::decode(token, query)?),
    };
    Ok(ListSpec {
        space,
        region,
        filter: FilterSpec::from_wire(request.filter).within("filter")?,
        page_size: limits::page_size(request.page_size) as usize,
        page_token,
        order,
        query,
        read: read_from_wire(request.read).within("read")?,
    })
}

/// Checks a request to count. Returns the listing whose anchors are counted, and their grouping.
///
/// # Errors
/// [`FieldError`] with a path within the request.
pub fn count_from_wire(
    account: u32,
    mut request: v1::CountAnchorsRequest,
) -> Result<(ListSpec, Grouping), FieldError> {
    let (token, read) = (std::mem::take(&mut request.page_token), request.read.take());
    let grouping = Grouping::from_wire(&request.group_by, request.tile_zoom)?;
    // All spellings of a key share their page tokens.
    if let Grouping::Property(key) = &grouping {
        request.group_by = format!("properties.{key}");
    }
    let query = QueryHash::of("CountAnchors", account, &request.encode_to_vec());
    let v1::CountAnchorsRequest { space, region, filter, tile_zoom, .. } = request;
    let list = v1::ListAnchorsRequest { space, region, filter, read, ..Default::default() };
    let mut list = list_from_wire(account, list)?;
    if tile_zoom.is_some() {
        let space =
            list.space.replace(Space::Earth).or(list.region.as_ref().map(RegionSpec::space));
        if space.is_some_and(|space| space != Space::Earth) {
            return Err(FieldError::invalid("tile_zoom", "a local space has no tiles"));
        }
    }
    Ok((ListSpec { page_token: PageToken::decode(&token, query)?, query, ..list }, grouping))
}

/// Checks a request to locate.
///
/// # Errors
/// [`FieldError`] with a path within the request.
pub fn locate_from_wire(request: v1::LocateRequest) -> Result<LocateSpec, FieldError> {
    let criterion = match request.criterion {
        None => {
            let problem =
                "must be set, one of `ids`, `near_point`, `near_anchor`, `region`, `radio`";
            return Err(FieldError::invalid("criterion", problem));
        }
        Some(v1::locate_request::Criterion::Ids(ids)) => {
            Criterion::Ids(anchor_ids_from_wire(&ids.ids).within("ids")?)
        }
        Some(v1::locate_request::Criterion::NearPoint(near)) => {
            Criterion::Near(near_from_wire(near).within("near_point")?)
        }
        Some(v1::locate_request::Criterion::NearAnchor(near)) => {
            Criterion::NearAnchor(near_anchor_from_wire(&near).within("near_anchor")?)
        }
        Some(v1::locate_request::Criterion::Region(region)) => {
            Criterion::Region(region_from_wire(region).within("region")?)
        }
        Some(v1::locate_request::Criterion::Radio(radio)) => {
            Criterion::Radio(radio_from_wire(radio).within("radio")?)
        }
    };
    if request.allow_partial && request.require_complete {
        return Err(FieldError::invalid(
            "allow_partial",
            "must not be set with `require_complete`",
        ));
    }
    Ok(LocateSpec {
        criterion,
        filter: FilterSpec::from_wire(request.filter).within("filter")?,
        limit: limits::page_size(request.limit) as usize,
        read: read_from_wire(request.read).within("read")?,
        require_complete: request.require_complete,
        allow_partial: request.allow_partial,
    })
}

fn near_from_wire(near: v1::NearPoint) -> Result<NearSpec, FieldError> {
    let (k, radius) = extent_from_wire(near.k, near.radius_m)?;
    let place = match near.point {
        None => {
            let problem = "must be set, one of `geo`, `local`, `horizontal`";
            return Err(FieldError::invalid("point", problem));
        }
        Some(v1::near_point::Point::Geo(point)) => Place::of_geo(point).within("geo")?,
        Some(v1::near_point::Point::Local(point)) => Place::of_local(point).within("local")?,
        Some(v1::near_point::Point::Horizontal(point)) => {
            let (place, spec) = horizontal_from_wire(point, near.radius_m).within("horizontal")?;
            return Ok(NearSpec::horizontal(place, k, spec));
        }
    };
    Ok(NearSpec { place, k, radius, horizontal: None })
}

fn near_anchor_from_wire(near: &v1::NearAnchor) -> Result<NearAnchorSpec, FieldError> {
    let id = anchor_id_from_wire(&near.id).within("id")?;
    let (k, radius) = extent_from_wire(near.k, near.radius_m)?;
    if !near.horizontal && (near.heights.is_some() || near.widening.is_some()) {
        return Err(FieldError::invalid("horizontal", "must be set for `heights` and `widening`"));
    }
    let spec = || HorizontalSpec::from_wire(near.radius_m, near.heights, near.widening);
    Ok(NearAnchorSpec { id, k, radius, horizontal: near.horizontal.then(spec).transpose()? })
}

/// Checks how many neighbors are wanted, and how far away.
fn extent_from_wire(k: u32, radius_m: Option<f64>) -> Result<(usize, Option<Meters>), FieldError> {
    let k = if k == 0 { NEIGHBOURS_DEFAULT } else { k };
    if NEIGHBOURS_MAX < k {
        return Err(FieldError::invalid("k", format_args!("must be at most {NEIGHBOURS_MAX}")));
    }
    let radius = radius_m.map(|radius_m| {
        Meters::new(radius_m)
            .filter(|radius| 0.0 < radius.get() && radius.get() <= NEIGHBOUR_RADIUS_M_MAX)
            .ok_or_else(|| FieldError::invalid("radius_m", "must be in (0, 30,000,000] meters"))
    });
    Ok((k as usize, radius.transpose()?))
}

/// A duration as the wire carries it; the longest that fits if it is longer.
pub fn duration_to_wire(duration: Duration) -> prost_types::Duration {
    prost_types::Duration::try_from(duration)
        .unwrap_or(prost_types::Duration { seconds: i64::MAX, nanos: 999_999_999 })
}
