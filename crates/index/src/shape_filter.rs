//! Tests summaries, and whole nodes of them, against a polygon or a corridor.
//!
//! Neighbors in the order of ids lie near each other, so one test of the box around some decides for all
//! of them, unless the shape's edge crosses it.

use anchorhold_geometry::shape::Side;
use anchorhold_model::Space;
use anchorhold_model::anchor::COORDINATE_M_MAX;
use anchorhold_proto::convert::ShapeSpec;

use crate::summary::{Summary, from_fixed};
use crate::totals::FixedBounds;

/// Fewer summaries are tested one by one.
const BOXED_SUMMARIES_MIN: usize = 4;

/// Where all positions within some bounds lie, whatever their heights.
pub(crate) fn side(spec: &ShapeSpec, FixedBounds([low, high]): FixedBounds) -> Side {
    #[cfg(test)]
    crate::tests::SHAPE_TESTS.set(crate::tests::SHAPE_TESTS.get() + 1);
    let limits = if spec.space == Space::Earth { [180.0, 90.0] } else { [COORDINATE_M_MAX; 2] };
    // A position is within half a step of the middle of its step. The other half is for rounding.
    let corner = |fixed: [u32; 2], steps: f64| {
        [0, 1].map(|axis| from_fixed(f64::from(fixed[axis]) + steps, limits[axis]))
    };
    spec.shape.side([corner(low, -1.0), corner(high, 1.0)])
}

/// Visits the runs of summaries that are not outside, in order, each with its side.
pub(crate) fn visit_runs(
    spec: &ShapeSpec,
    summaries: &[Summary],
    visit: &mut dyn FnMut(&[Summary], Side),
) {
    let Some(bounds) = summaries.iter().map(FixedBounds::of).reduce(FixedBounds::union) else {
        return;
    };
    match side(spec, bounds) {
        Side::Outside => {}
        Side::Edge if bounds.0[0] != bounds.0[1] => {
            let half = summaries.len().div_ceil(2);
            let length = if half < BOXED_SUMMARIES_MIN { 1 } else { half };
            summaries.chunks(length).for_each(|part| visit_runs(spec, part, visit));
        }
        side @ (Side::Edge | Side::Inside) => visit(summaries, side),
    }
}
