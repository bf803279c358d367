//! Paints a surface with overlapping rectangles and ellipses of many sizes. Such "dead leaves" have
//! corners and blobs at every scale, as photos do, and never repeat.

use crate::numbers::{Random, to_u8, to_usize};

/// About one texel for each pixel of the default views.
const TEXELS_PER_M: f64 = 80.0;
const LEAVES_PER_M2: f64 = 30.0;
/// Half of a leaf's width, in texels.
const LEAF_RADIUS_MIN: f64 = 4.5;
const LEAF_RADIUS_MAX: f64 = 30.0;

/// A painted rectangle.
pub struct Texture {
    size: [usize; 2],
    texels: Vec<[u8; 3]>,
}

impl Texture {
    /// Paints a rectangle of at least 5 cm a side. `tint` scales red, green and blue, from 0 to 1.
    pub fn paint(size_m: [f64; 2], tint: [f64; 3], seed: u64) -> Self {
        let size = size_m.map(|side| to_usize(side * TEXELS_PER_M));
        let ground = tint.map(|share| to_u8(150.0 * share));
        let mut texture = Self { size, texels: vec![ground; size[0] * size[1]] };
        let mut random = Random(seed);
        let leaves = to_usize(size_m[0] * size_m[1] * LEAVES_PER_M2);
        // The large ones first. Their number falls with the square of their size.
        for leaf in 1..=leaves {
            let radius = LEAF_RADIUS_MIN * (leaves as f64 / leaf as f64).sqrt();
            texture.add_leaf(radius.min(LEAF_RADIUS_MAX), tint, &mut random);
        }
        texture
    }

    fn add_leaf(&mut self, radius: f64, tint: [f64; 3], random: &mut Random) {
        let centre = self.size.map(|side| random.between(0.0, side as f64));
        let radii = [radius * random.between(0.6, 1.0), radius * random.between(1.0, 1.6)];
        let (sin, cos) = random.between(0.0, std::f64::consts::PI).sin_cos();
        let round = random.between(0.0, 1.0) < 0.4;
        let brightness = random.between(25.0, 255.0);
        let colour = tint.map(|share| to_u8(brightness * share * random.between(0.9, 1.1)));
        let [columns, rows] = [0, 1].map(|axis| {
            let end = to_usize(centre[axis] + 2.0 * radius).min(self.size[axis]);
            to_usize(centre[axis] - 2.0 * radius)..end
        });
        for y in rows {
            for x in columns.clone() {
                let (dx, dy) = (x as f64 - centre[0], y as f64 - centre[1]);
                let (u, v) = ((cos * dx + sin * dy) / radii[0], (cos * dy - sin * dx) / radii[1]);
                if if round { u * u + v * v } else { u.abs().max(v.abs()) } <= 1.0 {
                    self.texels[y * self.size[0] + x] = colour;
                }
            }
        }
    }

    /// Bilinear, at shares from 0 to 1 of the width and the height.
    pub fn sample(&self, shares: [f64; 2]) -> [f64; 3] {
        let [(x, right), (y, down)] = [0, 1].map(|axis| {
            let at = shares[axis] * (self.size[axis] - 1) as f64;
            let index = to_usize(at - 0.5).min(self.size[axis] - 2);
            (index, at - index as f64)
        });
        [0, 1, 2].map(|channel| {
            let texel = |x: usize, y: usize| f64::from(self.texels[y * self.size[0] + x][channel]);
            let row = |y| texel(x, y) * (1.0 - right) + texel(x + 1, y) * right;
            row(y) * (1.0 - down) + row(y + 1) * down
        })
    }
}
