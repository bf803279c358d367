//! Resizes a gray image with a cubic filter (Catmull-Rom), widened against aliasing when it shrinks.

use crate::numbers::{to_f32, to_u8, to_usize};

/// The old pixels that make one new pixel along an axis, each with its weight.
type Taps = Vec<(usize, f32)>;

/// `pixels` has `old[1]` rows of `old[0]`. No side may be zero.
pub(crate) fn resize(pixels: &[u8], old: [usize; 2], new: [usize; 2]) -> Vec<u8> {
    let columns: Vec<Taps> = (0..new[0]).map(|x| taps(x, old[0], new[0])).collect();
    let (mut resized, mut row) = (Vec::with_capacity(new[0] * new[1]), vec![0.0_f32; old[0]]);
    for y in 0..new[1] {
        row.fill(0.0);
        for (source, weight) in taps(y, old[1], new[1]) {
            let levels = &pixels[source * old[0]..][..old[0]];
            row.iter_mut().zip(levels).for_each(|(sum, level)| *sum += weight * f32::from(*level));
        }
        let level = |taps: &Taps| taps.iter().map(|&(x, weight)| weight * row[x]).sum::<f32>();
        resized.extend(columns.iter().map(|taps| to_u8(level(taps).into())));
    }
    resized
}

/// Beyond the border, the pixel at the border counts.
fn taps(at: usize, old: usize, new: usize) -> Taps {
    let scale = old as f64 / new as f64;
    let (center, width) = ((at as f64 + 0.5) * scale - 0.5, scale.max(1.0));
    let first = (center - 2.0 * width).ceil();
    let positions = (0_u32..).map(|step| first + f64::from(step));
    let positions = positions.take_while(|position| *position < center + 2.0 * width);
    let weights: Vec<(f64, f64)> = positions.map(|it| (it, cubic((it - center) / width))).collect();
    let sum: f64 = weights.iter().map(|(_, weight)| weight).sum();
    let tap =
        |(position, weight): (f64, f64)| (to_usize(position).min(old - 1), to_f32(weight / sum));
    weights.into_iter().map(tap).collect()
}

/// Keys, IEEE ASSP 1981, with a = -1/2, for a distance of up to 2.
fn cubic(distance: f64) -> f64 {
    let x = distance.abs();
    if x < 1.0 { (1.5 * x - 2.5) * x * x + 1.0 } else { ((2.5 - 0.5 * x) * x - 4.0) * x + 2.0 }
}

#[cfg(test)]
mod tests {
    use kornia_image::{Image, ImageSize};
    use kornia_imgproc::interpolation::InterpolationMode;

    use super::*;

    #[test]
    fn the_result_equals_that_of_another_implementation() {
        let size = |[width, height]: [usize; 2]| ImageSize { width, height };
        for (old, new) in [([97, 61], [40, 25]), ([31, 20], [50, 32]), ([300, 1], [7, 1])] {
            let noise =
                (0_usize..old[0] * old[1]).map(|at| 64 + (at * at / 7 % 128).to_le_bytes()[0]);
            let image = Image::<u8, 1>::new(size(old), noise.collect()).unwrap();
            let mut other = Image::from_size_val(size(new), 0).unwrap();
            kornia_imgproc::resize::resize_fast_u8(&image, &mut other, InterpolationMode::Bicubic)
                .unwrap();
            let ours = resize(image.as_slice(), old, new);
            assert_eq!(ours.len(), other.as_slice().len());
            assert!(ours.iter().zip(other.as_slice()).all(|(a, b)| a.abs_diff(*b) <= 1), "{old:?}");
        }
    }
}
