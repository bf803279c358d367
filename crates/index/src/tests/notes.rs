//! The anchors of `benches/query_tasks.py`: maintenance notes at sites of 200 m across Europe.

use std::sync::Arc;

use anchorhold_geometry::{GeoPoint, Orientation};
use anchorhold_model::{Anchor, AnchorId, Pose, RequestId, Timestamp};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::{ACCOUNT, anchor};

pub(super) const SITE_NOTES: u32 = 150;

/// One of `count` notes. It was written as many milliseconds after 1970 as its number says.
pub(super) fn note(number: u32, count: u32) -> Anchor {
    let site = number / SITE_NOTES;
    let [mut of_site, mut random] = [site, !number].map(|seed| StdRng::seed_from_u64(seed.into()));
    let [latitude, longitude] = [37.0..60.0, -9.0..30.0]
        .map(|all| of_site.random_range(all) + random.random_range(0.0..0.002));
    let point = GeoPoint::new(latitude, longitude, 3.0 * f64::from(number % 5)).unwrap();
    let pose = Pose::Geo { point, orientation: Orientation::IDENTITY };
    let properties = [
        ("asset", number.to_string()),
        ("name", format!("Pump {}", random.random_range(0..5))),
        ("site", format!("S{site}")),
        ("floor", (number % 5).to_string()),
        ("status", if random.random_ratio(1, 50) { "open" } else { "closed" }.to_owned()),
        ("priority", random.random_range(1..=5).to_string()),
        ("team", format!("team {}", random.random_range(0..40))),
        ("due", format!("2027-{:02}-15", random.random_range(1..=12))),
        ("text", format!("Note the reading of meter {}.", random.random_range(0..1_000_000))),
    ];
    Anchor {
        id: AnchorId::derive(ACCOUNT, &pose, RequestId(1), number, 0),
        pose,
        properties: properties.map(|(key, value)| (key.to_owned(), value)).into(),
        tags: ["note".to_owned(), format!("batch-{}", number % count.div_ceil(SITE_NOTES))].into(),
        creator: format!("user {}", random.random_range(0..count / 100)),
        create_time: Timestamp(number.into()),
        update_time: Timestamp(number.into()),
        ..Arc::unwrap_or_clone(anchor(0, 0.0, None))
    }
}
