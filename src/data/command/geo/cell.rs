//! Geohash cells. Each *step* of precision halves a cell in both dimensions, and cells are numbered along a Z-order curve.

use super::Point;

/// The precision of a stored point: 26 steps give 52 bits, which a double holds exactly.
pub const POINT_STEPS: u32 = 26;

/// The valid longitudes. Source: EPSG:900913.
pub const LONGITUDES: Span = Span { min: -180.0, max: 180.0 };
/// The valid latitudes, which exclude the poles. Source: EPSG:900913.
pub const LATITUDES: Span = Span { min: -85.05112878, max: 85.05112878 };
/// The latitude range of standard geohashes.
pub const COMMON_LATITUDES: Span = Span { min: -90.0, max: 90.0 };

/// The mask of the geohash bits that encode the latitude.
const LATITUDE_BITS: u64 = 0x5555_5555_5555_5555;
/// The mask of the geohash bits that encode the longitude.
const LONGITUDE_BITS: u64 = 0xAAAA_AAAA_AAAA_AAAA;

/// An interval in degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Span {
    /// The lower bound.
    pub min: f64,
    /// The upper bound.
    pub max: f64,
}

impl Span {
    /// Returns whether the closed interval contains `degrees`.
    pub fn contains(self, degrees: f64) -> bool {
        self.min <= degrees && degrees <= self.max
    }

    /// Divides the interval into `2^steps` parts, and returns the index of the part that contains `degrees`.
    fn part_of(self, degrees: f64, steps: u32) -> u32 {
        ((degrees - self.min) / (self.max - self.min) * (1u64 << steps) as f64) as u32
    }

    /// Divides the interval into `2^steps` parts, and returns the part at index `number`.
    fn part(self, number: u32, steps: u32) -> Span {
        let (scale, parts) = (self.max - self.min, (1u64 << steps) as f64);
        let border = |number: u32| self.min + f64::from(number) / parts * scale;
        Span { min: border(number), max: border(number.wrapping_add(1)) }
    }

    fn middle(self) -> f64 {
        (self.min + self.max) / 2.0
    }
}

/// A cell of the map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cell {
    /// The interleaved longitude and latitude bits.
    pub bits: u64,
    /// The number of bits per coordinate.
    pub steps: u32,
}

impl Cell {
    /// Returns the cell that contains `point`.
    pub fn of(point: Point, steps: u32) -> Cell {
        Cell::on(point, steps, LATITUDES)
    }

    /// Returns the cell that contains `point`, on a map with the given latitude range.
    pub fn on(point: Point, steps: u32, latitudes: Span) -> Cell {
        let (x, y) = (LONGITUDES.part_of(point.longitude, steps), latitudes.part_of(point.latitude, steps));
        Cell { bits: spread(y) | spread(x) << 1, steps }
    }

    /// Decodes a sorted set score. A score that is not a valid geohash yields an arbitrary cell.
    pub fn of_score(score: f64) -> Cell {
        Cell { bits: score as i64 as u64, steps: POINT_STEPS }
    }

    /// Returns the cell's longitude and latitude ranges.
    pub fn area(self) -> (Span, Span) {
        (LONGITUDES.part(gather(self.bits >> 1), self.steps), LATITUDES.part(gather(self.bits), self.steps))
    }

    /// Returns the cell's center.
    pub fn middle(self) -> Point {
        let (longitudes, latitudes) = self.area();
        Point {
            longitude: longitudes.middle().clamp(LONGITUDES.min, LONGITUDES.max),
            latitude: latitudes.middle().clamp(LATITUDES.min, LATITUDES.max),
        }
    }

    /// Returns the half-open score range of the points in the cell.
    pub fn scores(self) -> (f64, f64) {
        let shift = 52 - 2 * self.steps;
        ((self.bits << shift) as f64, ((self.bits + 1) << shift) as f64)
    }

    /// Returns an adjacent cell. `east` and `north` are -1, 0 or 1. The map wraps around in both dimensions.
    pub fn neighbor(self, east: i32, north: i32) -> Cell {
        let moved = self.moved(LONGITUDE_BITS, LATITUDE_BITS, east);
        moved.moved(LATITUDE_BITS, LONGITUDE_BITS, north)
    }

    /// Returns the cell that is `by` (-1, 0 or 1) cells away along one axis. `axis_mask` selects the bits of that axis, and
    /// `other_mask` selects the bits of the other axis.
    fn moved(self, axis_mask: u64, other_mask: u64, by: i32) -> Cell {
        let unused = 64 - 2 * self.steps;
        // Setting all bits of the other axis lets a carry propagate through them.
        let (axis_bits, carry_bits) = (self.bits & axis_mask, other_mask >> unused);
        let moved = match by {
            0 => return self,
            1.. => axis_bits.wrapping_add(carry_bits + 1),
            _ => (axis_bits | carry_bits).wrapping_sub(carry_bits + 1),
        };
        Cell { bits: moved & (axis_mask >> unused) | self.bits & other_mask, steps: self.steps }
    }
}

/// Moves bit `n` of `bits` to bit `2 * n` of the result.
fn spread(bits: u32) -> u64 {
    let mut bits = u64::from(bits);
    for (shift, mask) in [
        (16, 0x0000_FFFF_0000_FFFF),
        (8, 0x00FF_00FF_00FF_00FF),
        (4, 0x0F0F_0F0F_0F0F_0F0F),
        (2, 0x3333_3333_3333_3333),
        (1, LATITUDE_BITS),
    ] {
        bits = (bits | bits << shift) & mask;
    }
    bits
}

/// Packs the even-numbered bits of `bits` into a `u32`. This is the inverse of `spread`.
fn gather(bits: u64) -> u32 {
    let mut bits = bits & LATITUDE_BITS;
    for (shift, mask) in [
        (1, 0x3333_3333_3333_3333),
        (2, 0x0F0F_0F0F_0F0F_0F0F),
        (4, 0x00FF_00FF_00FF_00FF),
        (8, 0x0000_FFFF_0000_FFFF),
        (16, 0x0000_0000_FFFF_FFFF),
    ] {
        bits = (bits | bits >> shift) & mask;
    }
    bits as u32
}
