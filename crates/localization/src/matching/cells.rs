//! A photo's descriptors in clusters, to ask cheaply whether a landmark appears in the photo.
//!
//! This is an inverted file (Sivic and Zisserman, ICCV 2003) whose vocabulary is the photo's own,
//! so nothing is trained. A landmark is compared with the centres and with one cluster: a
//! twentieth of 4,000 keypoints. Each keypoint is in its two nearest clusters.

use super::descriptors::Descriptors;
use super::scan::Scan;
use crate::features::DescriptorKind;

pub(crate) struct Cells {
    kind: DescriptorKind,
    centres: Scan,
    members: Vec<Scan>,
}

impl Cells {
    pub(crate) fn new(keypoints: &Descriptors) -> Self {
        let (kind, count) = (keypoints.kind(), keypoints.len());
        // A cluster must be large enough for its second nearest member to mean something.
        let cells = (2 * count.isqrt()).min(count / 32).max(1);
        let seeds = keypoints.select((0..cells.min(count)).map(|cell| cell * count / cells));
        // One step of k-means evens out the clusters; more gain little.
        let clusters = assign(&Scan::new(&seeds), cells, keypoints.bytes(), 1);
        let means = clusters.iter().flat_map(|cluster| mean(keypoints, cluster));
        let centres = Scan::new(&Descriptors::new(kind, &means.collect::<Vec<u8>>()));
        let clusters = assign(&centres, cells, keypoints.bytes(), 2).into_iter();
        let members = clusters.map(|cluster| Scan::new(&keypoints.select(cluster.into_iter())));
        Self { kind, members: members.collect(), centres }
    }

    /// For each of `landmarks`, rows of the photo's kind: the ratio of the distances to the two
    /// nearest keypoints of its cluster.
    pub(crate) fn ratios(&self, landmarks: &[u8]) -> Vec<f32> {
        let size = self.kind.size_bytes();
        let mut ratios = vec![1.0; landmarks.len() / size];
        let clusters = assign(&self.centres, self.members.len(), landmarks, 1);
        let mut rows = Vec::new();
        for (cluster, members) in clusters.iter().zip(&self.members) {
            rows.clear();
            cluster.iter().for_each(|at| rows.extend_from_slice(&landmarks[at * size..][..size]));
            for (&at, two) in cluster.iter().zip(members.nearest_two(&rows)) {
                ratios[at] = two.ratio(self.kind);
            }
        }
        ratios
    }
}

/// For each centre, the rows that have it among their `nearest` (1 or 2) centres.
fn assign(centres: &Scan, cells: usize, rows: &[u8], nearest: usize) -> Vec<Vec<usize>> {
    let mut clusters = vec![Vec::new(); cells];
    for (row, two) in centres.nearest_two(rows).into_iter().enumerate() {
        for &cell in two.indexes()[..nearest].iter().filter(|&&cell| cell < cells) {
            clusters[cell].push(row);
        }
    }
    clusters
}

/// The mean of each bin, or the majority of each bit.
fn mean(rows: &Descriptors, cluster: &[usize]) -> Vec<u8> {
    let count = u32::try_from(cluster.len().max(1)).unwrap_or(u32::MAX);
    let sums = |value: &dyn Fn(&[u8], &mut [u32]), length: usize| {
        let mut sums = vec![0; length];
        cluster.iter().for_each(|&at| value(rows.row(at), &mut sums));
        sums
    };
    match rows.kind() {
        DescriptorKind::RootSift => {
            let add = |row: &[u8], sums: &mut [u32]| {
                sums.iter_mut().zip(row).for_each(|(sum, &bin)| *sum += u32::from(bin));
            };
            let bin = |sum: u32| u8::try_from(2 * sum / count).unwrap_or(u8::MAX);
            sums(&add, 128).into_iter().map(bin).collect()
        }
        DescriptorKind::Orb => {
            let add = |row: &[u8], sums: &mut [u32]| {
                for (sums, byte) in sums.as_chunks_mut::<8>().0.iter_mut().zip(row) {
                    (0..8).for_each(|bit| sums[bit] += u32::from(byte >> bit & 1));
                }
            };
            let byte =
                |sums: &[u32]| (0..8).map(|bit| u8::from(2 * sums[bit] > count) << bit).sum();
            sums(&add, 256).chunks_exact(8).map(byte).collect()
        }
    }
}
