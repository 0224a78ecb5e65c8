//! Points on the earth, as numbers that sort by band of latitude and then by longitude.
//!
//! ```text
//! | latitude, high 10 bits | longitude, 26 bits | latitude, low 16 bits |
//! ```
//!
//! The precision and the earth's radius are those of GEOADD.

use coreslot_base::double;
use std::ops::RangeInclusive;

const MAX_LATITUDE: f64 = 85.051_128_78;
const MAX_LONGITUDE: f64 = 180.0;
const EARTH_RADIUS: f64 = 6_372_797.560_856;
const STEPS: u64 = 1 << 26;
const LOW_BITS: u32 = 16;
const LOW_MASK: u64 = (1 << LOW_BITS) - 1;
/// A circle that crosses more bands is covered by one range.
const MAX_BANDS: u64 = 32;

fn step_of(degrees: f64, max: f64) -> u64 {
    (((degrees + max) / (2.0 * max) * STEPS as f64) as u64).min(STEPS - 1)
}

fn radians_of(step: u64, max: f64) -> f64 {
    ((step as f64 + 0.5) / STEPS as f64 * 2.0 * max - max).to_radians()
}

fn number_of(longitude: u64, latitude: u64) -> u64 {
    ((latitude >> LOW_BITS) * STEPS + longitude) << LOW_BITS | latitude & LOW_MASK
}

/// Parses `LONGITUDE,LATITUDE`. A space may replace the comma.
pub(crate) fn parse(text: &[u8]) -> Option<u64> {
    let split = memchr::memchr2(b',', b' ', text)?;
    let step = |text: &[u8], max: f64| {
        let degrees = double::parse(text.trim_ascii()).filter(|degrees| degrees.abs() <= max)?;
        Some(step_of(degrees, max))
    };
    Some(number_of(step(&text[..split], MAX_LONGITUDE)?, step(&text[split + 1..], MAX_LATITUDE)?))
}

/// Returns the angle between two points, each a longitude and a latitude in radians.
fn angle_between([longitude, latitude]: [f64; 2], [other_longitude, other_latitude]: [f64; 2]) -> f64 {
    let haversine = |angle: f64| (angle / 2.0).sin().powi(2);
    let across = latitude.cos() * other_latitude.cos() * haversine(longitude - other_longitude);
    2.0 * (haversine(latitude - other_latitude) + across).min(1.0).sqrt().asin()
}

/// Returns the distance between two points, each a longitude and a latitude in degrees.
pub(crate) fn meters_between(one: [f64; 2], other: [f64; 2]) -> f64 {
    EARTH_RADIUS * angle_between(one.map(f64::to_radians), other.map(f64::to_radians))
}

/// The points within a distance of a center. Angles are in radians.
pub(crate) struct Circle {
    longitude: f64,
    latitude: f64,
    radius: f64,
}

impl Circle {
    pub fn new(longitude: f64, latitude: f64, meters: f64) -> Circle {
        Circle { longitude: longitude.to_radians(), latitude: latitude.to_radians(), radius: meters / EARTH_RADIUS }
    }

    pub fn contains(&self, point: u64) -> bool {
        let high = point >> LOW_BITS;
        let longitude = radians_of(high % STEPS, MAX_LONGITUDE);
        let latitude = radians_of((high / STEPS) << LOW_BITS | point & LOW_MASK, MAX_LATITUDE);
        angle_between([longitude, latitude], [self.longitude, self.latitude]) <= self.radius
    }

    /// Returns ranges of numbers that include all points of the circle.
    pub fn cover(&self) -> Vec<RangeInclusive<u64>> {
        let band = |latitude: f64| step_of(latitude.to_degrees(), MAX_LATITUDE) >> LOW_BITS;
        let (first, last) = (band(self.latitude - self.radius), band(self.latitude + self.radius));
        let range = |bands: [u64; 2], longitudes: [u64; 2]| {
            number_of(longitudes[0], bands[0] << LOW_BITS)..=number_of(longitudes[1], bands[1] << LOW_BITS | LOW_MASK)
        };
        // The width is not a number if the circle includes a pole.
        let width = (self.radius.sin() / self.latitude.cos()).asin().to_degrees();
        let center = self.longitude.to_degrees();
        if last - first < MAX_BANDS && center.abs() + width < MAX_LONGITUDE {
            let longitudes = [center - width, center + width].map(|degrees| step_of(degrees, MAX_LONGITUDE));
            (first..=last).map(|band| range([band; 2], longitudes)).collect()
        } else {
            vec![range([first, last], [0, STEPS - 1])]
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn distance_is_that_of_geodist() {
        let catania = parse(b"15.087269,37.502669").unwrap();
        assert!(Circle::new(13.361389, 38.115556, 166_276.0).contains(catania));
        assert!(!Circle::new(13.361389, 38.115556, 166_272.0).contains(catania));
    }

    proptest! {
        #[test]
        fn cover_includes_the_circle(
            center in (-180.0..180.0_f64, -85.0..85.0_f64),
            offset in (-1.0..1.0_f64, -1.0..1.0_f64),
            exponent in 0.0..7.5_f64,
        ) {
            let meters = 10_f64.powf(exponent);
            let degrees = meters / 111_000.0;
            let longitude = (center.0 + offset.0 * degrees / center.1.to_radians().cos() + 180.0).rem_euclid(360.0) - 180.0;
            let latitude = (center.1 + offset.1 * degrees).clamp(-85.0, 85.0);
            let point = parse(format!("{longitude},{latitude}").as_bytes()).unwrap();
            let circle = Circle::new(center.0, center.1, meters);
            prop_assert!(!circle.contains(point) || circle.cover().iter().any(|range| range.contains(&point)));
        }
    }
}
