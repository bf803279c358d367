//! Finds a place where a ring crosses or touches itself, with the exact predicates of `geo`.
//!
//! The validation of `geo` compares all pairs of edges, 100 million for the largest ring, and names no
//! place. This sweep compares only neighbors.
//!
//! Source: Shamos and Hoey, "Geometric Intersection Problems", FOCS 1976.

use geo::kernels::{Kernel as _, Orientation, RobustKernel};
use geo::{Intersects as _, Line};

use super::Vertex;

/// Two edges that meet where they should not, ascending. Edge `n` goes from vertex `n` to the next, and the
/// last back to vertex 0. There must be at least 3 vertices, and none may equal the next.
pub(super) fn find(ring: &[Vertex]) -> Option<[usize; 2]> {
    sweep(ring).map(|[one, other]| [one.min(other), one.max(other)])
}

fn sweep(ring: &[Vertex]) -> Option<[usize; 2]> {
    let next = |at: usize| (at + 1) % ring.len();
    // From the end that the sweep meets first.
    let line = |edge: usize| {
        let (start, end) = (ring[edge], ring[next(edge)]);
        if start < end { Line::new(start, end) } else { Line::new(end, start) }
    };
    let turn = |edge: usize, to| RobustKernel::orient2d(line(edge).start, line(edge).end, to);
    let mut order = Vec::from_iter(0..ring.len());
    order.sort_unstable_by(|&a, &b| {
        ring[a][0].total_cmp(&ring[b][0]).then(ring[a][1].total_cmp(&ring[b][1]))
    });
    if let Some(same) = order.windows(2).find(|pair| ring[pair[0]] == ring[pair[1]]) {
        return Some([same[0], same[1]]);
    }
    // The edges that the sweep line crosses, from the lowest.
    let mut open: Vec<usize> = Vec::new();
    for at in order {
        let (vertex, own) = (ring[at].into(), [at.checked_sub(1).unwrap_or(ring.len() - 1), at]);
        let place = open.partition_point(|&it| turn(it, vertex) == Orientation::CounterClockwise);
        while let Some(&edge) =
            open.get(place).filter(|&&it| turn(it, vertex) == Orientation::Collinear)
        {
            if !own.contains(&edge) {
                return Some([edge, at]);
            }
            open.remove(place);
        }
        let upward = match turn(own[0], line(own[1]).end) {
            Orientation::Collinear if own.iter().all(|&it| line(it).start == vertex) => {
                return Some(own);
            }
            Orientation::Clockwise => [own[1], own[0]],
            Orientation::CounterClockwise | Orientation::Collinear => own,
        };
        open.splice(place..place, upward.into_iter().filter(|&it| line(it).start == vertex));
        let near = &open[place.saturating_sub(1)..open.len().min(place + 3)];
        for pair in near.windows(2) {
            let are_joined = next(pair[0]) == pair[1] || next(pair[1]) == pair[0];
            if !are_joined && line(pair[0]).intersects(&line(pair[1])) {
                return Some([pair[0], pair[1]]);
            }
        }
    }
    None
}
