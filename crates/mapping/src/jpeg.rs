//! Decodes the gray image of a baseline JPEG file: 8 bits, one scan, one or three components.
//!
//! The input is untrusted, and a panic would end a node. So nothing here indexes a slice, and the size is
//! checked before any memory is taken. The time is bounded by that size and the file's length. Color
//! components are read and dropped. EXIF is ignored.
//!
//! Source: ITU-T T.81, annexes A, B, C and F.
#![deny(clippy::indexing_slicing)]

mod entropy;
mod standard;
#[cfg(test)]
mod tests;

use fearless_simd::prelude::*;
use fearless_simd::{Level, f32x8};

use self::entropy::{Bits, Huffman};
use crate::simd::{to_bytes, with_simd};

const START_OF_IMAGE: u8 = 0xd8;
const END_OF_IMAGE: u8 = 0xd9;
const START_OF_SCAN: u8 = 0xda;

/// Where each coefficient of a block's stream stands in its rows.
#[rustfmt::skip]
const ZIGZAG: [u8; 64] = [
     0,  1,  8, 16,  9,  2,  3, 10, 17, 24, 32, 25, 18, 11,  4,  5, 12, 19, 26, 33, 40, 48,
    41, 34, 27, 20, 13,  6,  7, 14, 21, 28, 35, 42, 49, 56, 57, 50, 43, 36, 29, 22, 15, 23,
    30, 37, 44, 51, 58, 59, 52, 45, 38, 31, 39, 46, 53, 60, 61, 54, 47, 55, 62, 63,
];

type Block = [[f32; 8]; 8];

/// Why a file gives no image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JpegError {
    /// It begins with something else.
    #[error("is no JPEG file")]
    NotJpeg,
    /// It ends early.
    #[error("is truncated: the file ends before its image does")]
    Truncated,
    /// Its header states too many pixels.
    #[error("has {width} x {height} pixels, at most {pixels_max} in all allowed: shrink the image")]
    TooLarge {
        /// As stated.
        width: usize,
        /// As stated.
        height: usize,
        /// The limit.
        pixels_max: usize,
    },
    /// It is another kind of JPEG.
    #[error("{0}; only baseline JPEG in gray or YCbCr is read")]
    Unsupported(&'static str),
    /// It contradicts the format.
    #[error("is damaged: {0}")]
    Damaged(&'static str),
}

/// A file whose headers are checked and whose scan is whole.
pub struct Jpeg<'a> {
    size: [usize; 2],
    /// Luma first.
    components: Vec<Component>,
    /// Units between two restart markers; 0 for no markers.
    restart_interval: usize,
    scan: &'a [u8],
}

struct Component {
    /// Its blocks in a unit, across and down.
    blocks: [usize; 2],
    steps: [f32; 64],
    dc: Huffman,
    ac: Huffman,
}

/// What the segments before the scan have defined.
#[derive(Default)]
struct Tables<'a> {
    /// The content of the frame header.
    frame: Option<&'a [u8]>,
    steps: [Option<[f32; 64]>; 4],
    /// Counts and symbols: four tables for DC, then four for AC.
    codes: [Option<(&'a [u8], &'a [u8])>; 8],
    restart_interval: usize,
}

impl<'a> Jpeg<'a> {
    /// Reads the headers and finds the end of the scan. Bytes after the image are ignored.
    ///
    /// # Errors
    /// Any [`JpegError`].
    pub fn open(file: &'a [u8], pixels_max: usize) -> Result<Self, JpegError> {
        let mut rest = file.strip_prefix(&[0xff, START_OF_IMAGE]).ok_or(JpegError::NotJpeg)?;
        let mut tables = Tables::default();
        loop {
            let marker = take_marker(&mut rest)?;
            if marker == END_OF_IMAGE {
                return Err(JpegError::Damaged("it holds no image"));
            }
            let length = usize::from(u16::from_be_bytes(take(&mut rest)?));
            let length = length.checked_sub(2).ok_or(JpegError::Damaged("a segment's length"))?;
            let segment = rest.split_off(..length).ok_or(JpegError::Truncated)?;
            let read = match marker {
                START_OF_SCAN => return Self::with_scan(&tables, segment, rest, pixels_max),
                0xc0 | 0xc1 => {
                    tables.frame = Some(segment);
                    Some(())
                }
                0xc2 | 0xc6 | 0xca | 0xce => return Err(JpegError::Unsupported("is progressive")),
                0xc4 => tables.read_codes(segment),
                0xc3..=0xcf => {
                    return Err(JpegError::Unsupported("is lossless or has arithmetic coding"));
                }
                0xdb => tables.read_steps(segment),
                0xdd => <[u8; 2]>::try_from(segment)
                    .ok()
                    .map(|units| tables.restart_interval = u16::from_be_bytes(units).into()),
                _ => Some(()),
            };
            read.ok_or(JpegError::Damaged("a table is invalid"))?;
        }
    }

    fn with_scan(
        tables: &Tables<'_>,
        header: &[u8],
        rest: &'a [u8],
        pixels_max: usize,
    ) -> Result<Self, JpegError> {
        let Some(&[bits, h0, h1, w0, w1, count, ref described @ ..]) = tables.frame else {
            return Err(JpegError::Damaged("it has no frame header"));
        };
        let [width, height] = [[w0, w1], [h0, h1]].map(|it| usize::from(u16::from_be_bytes(it)));
        if pixels_max < width.saturating_mul(height) {
            return Err(JpegError::TooLarge { width, height, pixels_max });
        }
        if bits != 8 || !matches!(count, 1 | 3) {
            return Err(JpegError::Unsupported("is CMYK, or has more than 8 bits"));
        }
        let selected = header.strip_prefix(&[count]).ok_or(SEVERAL_SCANS)?;
        let pairs = described.as_chunks().0.iter().zip(selected.as_chunks().0).take(count.into());
        let components = pairs.map(|(described, selected)| tables.component(*described, *selected));
        let mut components = components.collect::<Result<Vec<_>, _>>()?;
        if width.min(height) == 0 || components.len() != usize::from(count) {
            return Err(JpegError::Damaged("its frame header is invalid"));
        }
        if let [gray] = components.as_mut_slice() {
            gray.blocks = [1, 1];
        }
        let is_finer = |other: &Component| {
            components.first().is_some_and(|luma| {
                luma.blocks.iter().zip(other.blocks).any(|(luma, other)| *luma < other)
            })
        };
        if components.iter().any(is_finer) {
            return Err(JpegError::Unsupported("has finer color than brightness"));
        }
        let (scan, restart_interval) = (whole_scan(rest)?, tables.restart_interval);
        Ok(Self { size: [width, height], components, restart_interval, scan })
    }

    /// Width and height in pixels.
    pub fn size(&self) -> [usize; 2] {
        self.size
    }

    /// The gray image, row by row from the top.
    ///
    /// # Errors
    /// [`JpegError::Truncated`] or [`JpegError::Damaged`].
    pub fn gray(&self) -> Result<Vec<u8>, JpegError> {
        let [width, height] = self.size;
        let [across, down] = self.components.first().map_or([1, 1], |luma| luma.blocks);
        let (columns, rows) = (width.div_ceil(8 * across), height.div_ceil(8 * down));
        let (mut pixels, basis) = (vec![0; width * height], cosine_basis());
        let (mut bits, mut predictions) = (Bits::new(self.scan), [0; 3]);
        for unit in 0..columns * rows {
            if 0 < unit && unit.checked_rem(self.restart_interval) == Some(0) {
                bits.restart()?;
                predictions = [0; 3];
            }
            for (at, (component, dc)) in self.components.iter().zip(&mut predictions).enumerate() {
                for number in 0..component.blocks.iter().product() {
                    let block = component.read_block(&mut bits, dc)?;
                    if at == 0 {
                        let x = 8 * (unit % columns * across + number % across);
                        let y = 8 * (unit / columns * down + number / across);
                        store(&inverse_dct(&block, &basis), [x, y], width, &mut pixels);
                    }
                }
            }
        }
        Ok(pixels)
    }
}

const SEVERAL_SCANS: JpegError = JpegError::Unsupported("has several scans");

impl<'a> Tables<'a> {
    fn read_steps(&mut self, mut segment: &[u8]) -> Option<()> {
        while let Some(&kind) = segment.split_off_first() {
            let bytes = if kind >> 4 == 0 { 1 } else { 2 };
            let mut steps = [0.0; 64];
            for (step, digits) in
                steps.iter_mut().zip(segment.split_off(..64 * bytes)?.chunks(bytes))
            {
                *step = digits.iter().fold(0.0, |sum, digit| 256.0 * sum + f32::from(*digit));
            }
            *self.steps.get_mut(usize::from(kind & 15))? = Some(steps);
        }
        Some(())
    }

    fn read_codes(&mut self, mut segment: &'a [u8]) -> Option<()> {
        while let Some(&kind) = segment.split_off_first() {
            let counts = segment.split_off(..16)?;
            let symbols = segment.split_off(..counts.iter().copied().map(usize::from).sum())?;
            let slot = (kind & 15 < 4).then_some(4 * (kind >> 4) + (kind & 15))?;
            *self.codes.get_mut(usize::from(slot))? = Some((counts, symbols));
        }
        Some(())
    }

    /// A component, from its entries in the frame header and in the scan header.
    fn component(
        &self,
        [id, sampling, steps]: [u8; 3],
        [selected, codes]: [u8; 2],
    ) -> Result<Component, JpegError> {
        let blocks = [sampling >> 4, sampling & 15].map(usize::from);
        if id != selected || !blocks.iter().all(|count| (1..=4).contains(count)) {
            return Err(JpegError::Damaged("a component is invalid"));
        }
        let huffman = |slot: u8| {
            let table = self.codes.get(usize::from(slot)).copied().flatten();
            let (counts, symbols) = table
                .or_else(|| standard::table(slot))
                .ok_or(JpegError::Damaged("a Huffman table is missing"))?;
            Huffman::new(counts, symbols)
        };
        let steps = self.steps.get(usize::from(steps)).copied().flatten();
        let steps = steps.ok_or(JpegError::Damaged("a quantization table is missing"))?;
        Ok(Component { blocks, steps, dc: huffman(codes >> 4)?, ac: huffman(4 + (codes & 15))? })
    }
}

impl Component {
    /// The next block's coefficients. `dc` is the first one of the block before.
    fn read_block(&self, bits: &mut Bits<'_>, dc: &mut i16) -> Result<Block, JpegError> {
        let mut block = [[0.0; 8]; 8];
        let mut places = ZIGZAG.iter().zip(&self.steps);
        let mut put = |zeros: u8, value: i16| {
            let (place, step) = places.nth(zeros.into())?;
            *block.as_flattened_mut().get_mut(usize::from(*place))? = f32::from(value) * step;
            Some(0 < places.len())
        };
        let size = self.dc.decode(bits)?;
        *dc = dc.wrapping_add(bits.signed(size)?);
        let mut coefficient = (0, *dc);
        while put(coefficient.0, coefficient.1).ok_or(JpegError::Damaged("a block is too long"))? {
            let symbol = self.ac.decode(bits)?;
            if symbol & 15 == 0 && symbol != 0xf0 {
                break;
            }
            coefficient = (symbol >> 4, bits.signed(symbol & 15)?);
        }
        Ok(block)
    }
}

fn take<const BYTES: usize>(rest: &mut &[u8]) -> Result<[u8; BYTES], JpegError> {
    let (taken, after) = rest.split_first_chunk().ok_or(JpegError::Truncated)?;
    *rest = after;
    Ok(*taken)
}

/// The next marker, which any number of 0xff precede.
fn take_marker(rest: &mut &[u8]) -> Result<u8, JpegError> {
    if take(rest)? != [0xff] {
        return Err(JpegError::Damaged("a marker is missing"));
    }
    loop {
        let [marker] = take(rest)?;
        if marker != 0xff {
            return Ok(marker);
        }
    }
}

/// The coded bytes up to the marker that ends the image.
fn whole_scan(rest: &[u8]) -> Result<&[u8], JpegError> {
    let is_end = |pair: &[u8]| matches!(pair, [0xff, 1..=0xcf | 0xd8..=0xfe]);
    let end = rest.windows(2).position(is_end).ok_or(JpegError::Truncated)?;
    match rest.split_at_checked(end) {
        Some((scan, [_, END_OF_IMAGE, ..])) => Ok(scan),
        Some((_, [_, START_OF_SCAN | 0xc4, ..])) => Err(SEVERAL_SCANS),
        Some(_) | None => Err(JpegError::Damaged("a marker interrupts the image")),
    }
}

/// Row u holds the wave of frequency u at the eight pixels.
fn cosine_basis() -> Block {
    let eight = [0.0_f32, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 7.0];
    eight.map(|u| {
        let scale = if u == 0.0 { 0.125_f32.sqrt() } else { 0.5 };
        eight.map(|x| scale * ((2.0 * x + 1.0) * u * std::f32::consts::PI / 16.0).cos())
    })
}

fn inverse_dct(block: &Block, basis: &Block) -> [[u8; 8]; 8] {
    let mut pixels = [[0; 8]; 8];
    with_simd!(Level::new(), simd => {
        let mut image = [f32x8::splat(simd, 128.0); 8];
        for (coefficients, wave_down) in block.iter().zip(basis) {
            let mut row = f32x8::splat(simd, 0.0);
            for (weight, wave) in coefficients.iter().zip(basis) {
                row += f32x8::load_array_ref(simd, wave) * *weight;
            }
            for (sum, weight) in image.iter_mut().zip(wave_down) {
                *sum += row * *weight;
            }
        }
        for (pixels, levels) in pixels.iter_mut().zip(image) {
            *pixels = to_bytes(levels);
        }
    });
    pixels
}

/// Writes the part of a block that lies inside the image.
fn store(block: &[[u8; 8]; 8], [x, y]: [usize; 2], width: usize, pixels: &mut [u8]) {
    for (row, values) in pixels.chunks_exact_mut(width).skip(y).zip(block) {
        let part = row.get_mut(x..).unwrap_or_default();
        match part.first_chunk_mut() {
            Some(whole) => *whole = *values,
            None => part.iter_mut().zip(values).for_each(|(pixel, value)| *pixel = *value),
        }
    }
}
