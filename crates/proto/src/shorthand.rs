//! Short ways to write common requests.

use crate::v1;

impl From<v1::Anchor> for v1::CreateAnchorRequest {
    fn from(anchor: v1::Anchor) -> Self {
        Self { anchor: Some(anchor), request_id: String::new() }
    }
}

/// Updates what is set in the anchor.
impl From<v1::Anchor> for v1::UpdateAnchorRequest {
    fn from(anchor: v1::Anchor) -> Self {
        Self { anchor: Some(anchor), ..Self::default() }
    }
}

impl From<Vec<v1::Anchor>> for v1::BatchCreateAnchorsRequest {
    fn from(anchors: Vec<v1::Anchor>) -> Self {
        Self { anchors, ..Self::default() }
    }
}

impl v1::UpdateAnchorRequest {
    /// Updates what is set in the anchor that has this one's alias, or creates it if none has.
    pub fn upsert(anchor: v1::Anchor) -> Self {
        Self { allow_missing: Some(true), ..anchor.into() }
    }
}

impl From<Vec<v1::UpdateAnchorRequest>> for v1::BatchUpdateAnchorsRequest {
    fn from(requests: Vec<v1::UpdateAnchorRequest>) -> Self {
        Self { requests, ..Self::default() }
    }
}

/// By id.
impl From<&str> for v1::GetAnchorRequest {
    fn from(id: &str) -> Self {
        Self { id: id.to_owned(), read: None }
    }
}

impl From<Vec<String>> for v1::BatchGetAnchorsRequest {
    fn from(ids: Vec<String>) -> Self {
        Self { ids, read: None }
    }
}

/// By id, whatever its state.
impl From<&str> for v1::DeleteAnchorRequest {
    fn from(id: &str) -> Self {
        Self { id: id.to_owned(), ..Self::default() }
    }
}

/// By ids, whatever their states.
impl From<Vec<String>> for v1::BatchDeleteAnchorsRequest {
    fn from(ids: Vec<String>) -> Self {
        let item = |id| v1::BatchDeleteAnchorsItem { id, etag: String::new() };
        Self { items: ids.into_iter().map(item).collect(), request_id: String::new() }
    }
}

/// By the anchor's id.
impl From<&str> for v1::GetFeatureMapRequest {
    fn from(id: &str) -> Self {
        Self { id: id.to_owned(), read: None }
    }
}

/// By the anchor's id, whatever its state.
impl From<&str> for v1::DeleteFeatureMapRequest {
    fn from(id: &str) -> Self {
        Self { id: id.to_owned(), ..Self::default() }
    }
}

impl From<v1::NearPoint> for v1::LocateRequest {
    fn from(near: v1::NearPoint) -> Self {
        let criterion = Some(v1::locate_request::Criterion::NearPoint(near));
        Self { criterion, ..Self::default() }
    }
}

impl From<v1::NearAnchor> for v1::LocateRequest {
    fn from(near: v1::NearAnchor) -> Self {
        let criterion = Some(v1::locate_request::Criterion::NearAnchor(near));
        Self { criterion, ..Self::default() }
    }
}

impl From<v1::Region> for v1::LocateRequest {
    fn from(region: v1::Region) -> Self {
        Self { criterion: Some(v1::locate_request::Criterion::Region(region)), ..Self::default() }
    }
}

impl v1::Pose {
    /// On Earth, not turned: WGS84 latitude and longitude in degrees, ellipsoidal height in meters.
    pub fn on_earth(latitude_deg: f64, longitude_deg: f64, height_m: f64) -> Self {
        let geo = v1::GeoPose { latitude_deg, longitude_deg, height_m, orientation: None };
        Self { frame: Some(v1::pose::Frame::Geo(geo)) }
    }

    /// In a local space, not turned: x, y, z in meters.
    pub fn in_space(space: u32, [x_m, y_m, z_m]: [f64; 3]) -> Self {
        let local = v1::LocalPose { space, x_m, y_m, z_m, orientation: None };
        Self { frame: Some(v1::pose::Frame::Local(local)) }
    }
}

impl v1::HorizontalPoint {
    /// On Earth, at any height: WGS84 latitude and longitude in degrees.
    pub fn on_earth(latitude_deg: f64, longitude_deg: f64) -> Self {
        let geo = v1::horizontal_point::Position::Geo(v1::LatLon { latitude_deg, longitude_deg });
        Self { position: Some(geo), ..Self::default() }
    }

    /// In a local space, at any z: x and y in meters.
    pub fn in_space(space: u32, [x_m, y_m]: [f64; 2]) -> Self {
        let local = v1::horizontal_point::Position::Local(v1::LocalXy { space, x_m, y_m });
        Self { position: Some(local), ..Self::default() }
    }
}

impl v1::NearPoint {
    /// The `k` nearest to a point by horizontal distance.
    pub fn horizontal(point: v1::HorizontalPoint, k: u32) -> Self {
        Self { point: Some(v1::near_point::Point::Horizontal(point)), k, radius_m: None }
    }

    /// The `k` nearest to a point on Earth: degrees, and ellipsoidal height in meters.
    pub fn on_earth(latitude_deg: f64, longitude_deg: f64, height_m: f64, k: u32) -> Self {
        let point = v1::GeoPoint { latitude_deg, longitude_deg, height_m };
        Self { point: Some(v1::near_point::Point::Geo(point)), k, radius_m: None }
    }

    /// The `k` nearest to a point in a local space: x, y, z in meters.
    pub fn in_space(space: u32, [x_m, y_m, z_m]: [f64; 3], k: u32) -> Self {
        let point = v1::LocalPoint { space, x_m, y_m, z_m };
        Self { point: Some(v1::near_point::Point::Local(point)), k, radius_m: None }
    }
}

impl v1::PositionPrior {
    /// Around a position on Earth: WGS84 degrees, and its horizontal accuracy in meters.
    pub fn on_earth(latitude_deg: f64, longitude_deg: f64, accuracy_m: f64) -> Self {
        let geo = v1::position_prior::Position::Geo(v1::LatLon { latitude_deg, longitude_deg });
        Self { position: Some(geo), accuracy_m, ..Self::default() }
    }

    /// Its position and its band of heights.
    pub fn point(&self) -> v1::HorizontalPoint {
        let position = self.position.map(|position| match position {
            v1::position_prior::Position::Geo(geo) => v1::horizontal_point::Position::Geo(geo),
            v1::position_prior::Position::Local(xy) => v1::horizontal_point::Position::Local(xy),
        });
        v1::HorizontalPoint { position, heights: self.heights, widening: None }
    }
}

impl v1::ReadOptions {
    /// From any replica that is proven to be no older than this.
    pub fn bounded_staleness(max_staleness: std::time::Duration) -> Self {
        Self {
            consistency: v1::Consistency::BoundedStaleness.into(),
            max_staleness: Some(crate::convert::duration_to_wire(max_staleness)),
            ..Self::default()
        }
    }

    /// From any replica as it is.
    pub fn local() -> Self {
        Self { consistency: v1::Consistency::Local.into(), ..Self::default() }
    }
}
