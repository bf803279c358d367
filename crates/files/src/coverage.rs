//! What a row says about an anchor that exists already.
//!
//! A value replaces the stored one, and an empty cell or `null` removes it. What the row has no name for
//! stays as it is.

use anchorhold_proto::v1;
use anchorhold_proto::v1::pose::Frame;

use crate::names::Field;

/// The parts of an anchor that one row names, with or without a value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    /// A height counts only with a value: no anchor is without one.
    pub(crate) fields: [bool; Field::COUNT],
    pub(crate) empty_properties: Vec<String>,
}

impl Coverage {
    /// The stored anchor with the changes of the row. Its creator and its feature map stay.
    pub fn merge(&self, row: &v1::Anchor, stored: &v1::Anchor) -> v1::Anchor {
        let source = |field: Field| if self.fields[field as usize] { row } else { stored };
        let frame = |anchor: &v1::Anchor| anchor.pose.and_then(|pose| pose.frame);
        let orientation = frame(source(Field::Orientation)).and_then(|frame| match frame {
            Frame::Geo(pose) => pose.orientation,
            Frame::Local(pose) => pose.orientation,
        });
        let frame = frame(row).map(|new| match (new, frame(source(Field::Height))) {
            (Frame::Geo(new), Some(Frame::Geo(v1::GeoPose { height_m, .. }))) => {
                Frame::Geo(v1::GeoPose { height_m, orientation, ..new })
            }
            (Frame::Geo(new), _) => Frame::Geo(v1::GeoPose { orientation, ..new }),
            (Frame::Local(new), _) => Frame::Local(v1::LocalPose { orientation, ..new }),
        });
        let accuracy = v1::Accuracy {
            horizontal_m: source(Field::HorizontalAccuracy).accuracy.and_then(|it| it.horizontal_m),
            vertical_m: source(Field::VerticalAccuracy).accuracy.and_then(|it| it.vertical_m),
        };
        let mut properties = stored.properties.clone();
        properties.retain(|name, _| !self.empty_properties.contains(name));
        properties.extend(row.properties.clone());
        // Without a column, the row has the tags of `--tag`.
        let mut tags = [&source(Field::Tags).tags[..], &row.tags[..]].concat();
        tags.sort();
        tags.dedup();
        v1::Anchor {
            pose: Some(v1::Pose { frame }),
            accuracy: Some(accuracy).filter(|it| *it != v1::Accuracy::default()),
            properties,
            tags,
            expire_time: source(Field::ExpireTime).expire_time,
            quality: source(Field::Quality).quality,
            audience: source(Field::Audience).audience.clone(),
            ..stored.clone()
        }
    }
}
