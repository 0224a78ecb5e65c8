//! Search areas (a circle or a box), the geohash cells that cover them, and distances between points.

use super::Point;
use super::cell::{Cell, POINT_STEPS, Span};
use std::f64::consts::PI;

/// The earth's mean radius in meters.
const EARTH_RADIUS: f64 = 6_372_797.560856;
/// Half the width of the map in meters.
const HALF_MAP: f64 = 20_037_726.37;
const RADIANS: f64 = PI / 180.0;

/// A search area around a center point. Lengths are in meters.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Shape {
    /// A circle with this radius.
    Circle(f64),
    /// An axis-aligned box.
    Box {
        /// The extent from west to east.
        width: f64,
        /// The extent from south to north.
        height: f64,
    },
}

/// Returns the great-circle distance between two points in meters, using the haversine formula.
pub fn distance(one: Point, other: Point) -> f64 {
    let v = ((other.longitude * RADIANS - one.longitude * RADIANS) / 2.0).sin();
    if v == 0.0 {
        return latitude_distance(one, other);
    }
    let (one, other) = (one.latitude * RADIANS, other.latitude * RADIANS);
    let u = ((other - one) / 2.0).sin();
    let a = u * u + one.cos() * other.cos() * v * v;
    2.0 * EARTH_RADIUS * a.sqrt().asin()
}

fn latitude_distance(one: Point, other: Point) -> f64 {
    EARTH_RADIUS * (other.latitude * RADIANS - one.latitude * RADIANS).abs()
}

impl Shape {
    /// Returns the distance from `center` to `point`, or `None` if the point is outside the shape.
    pub fn reaches(self, center: Point, point: Point) -> Option<f64> {
        match self {
            // No path is shorter than the difference in latitude. The margin covers rounding.
            Shape::Circle(radius) if latitude_distance(center, point) > radius * 1.001 + 0.001 => None,
            Shape::Circle(radius) => Some(distance(center, point)).filter(|&distance| distance <= radius),
            Shape::Box { width, height } => {
                let on_meridian = Point { latitude: point.latitude, ..center };
                let within =
                    latitude_distance(point, center) <= height / 2.0 && distance(point, on_meridian) <= width / 2.0;
                within.then(|| distance(center, point))
            }
        }
    }

    /// Returns the cells that cover the shape around `center`, in Redis's search order.
    pub fn cells(self, center: Point) -> Vec<Cell> {
        let (longitudes, latitudes) = self.bounds(center);
        let mut steps = self.steps(center.latitude);
        let mut cell = Cell::of(center, steps);
        if steps > 1 && !neighbors_cover(cell, longitudes, latitudes) {
            steps -= 1;
            cell = Cell::of(center, steps);
        }

        // Skip the neighbors on each side where the center cell already extends past the shape.
        let (own_longitudes, own_latitudes) = cell.area();
        let can_skip = |extends_past: bool| steps >= 2 && extends_past;
        let no_south = can_skip(own_latitudes.min < latitudes.min);
        let no_north = can_skip(own_latitudes.max > latitudes.max);
        let no_west = can_skip(own_longitudes.min < longitudes.min);
        let no_east = can_skip(own_longitudes.max > longitudes.max);
        const ORDER: [(i32, i32); 9] = [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];
        let wanted = ORDER.into_iter().filter(|&(east, north)| {
            !(north < 0 && no_south || north > 0 && no_north || east < 0 && no_west || east > 0 && no_east)
        });
        let mut cells: Vec<Cell> = Vec::new();
        for next in wanted.map(|(east, north)| cell.neighbor(east, north)) {
            // A huge shape can yield duplicate neighbors. As in Redis, duplicates of the center cell are not removed.
            if cells.len() < 2 || cells.last() != Some(&next) {
                cells.push(next);
            }
        }
        cells
    }

    /// Returns the shape's bounding box as longitude and latitude ranges.
    fn bounds(self, center: Point) -> (Span, Span) {
        let (half_width, half_height) = match self {
            Shape::Circle(radius) => (radius, radius),
            Shape::Box { width, height } => (width / 2.0, height / 2.0),
        };
        let north = half_height / EARTH_RADIUS / RADIANS;
        // Meridians converge towards the poles, so the edge nearer the pole spans more degrees of longitude.
        let at = if center.latitude < 0.0 { center.latitude - north } else { center.latitude + north };
        let east = half_width / EARTH_RADIUS / (at * RADIANS).cos() / RADIANS;
        let around = |degrees: f64, delta: f64| Span { min: degrees - delta, max: degrees + delta };
        (around(center.longitude, east), around(center.latitude, north))
    }

    /// Estimates the highest precision at which a 3x3 block of cells covers the shape.
    fn steps(self, latitude: f64) -> u32 {
        let mut meters = match self {
            Shape::Circle(radius) => radius,
            Shape::Box { width, height } => ((width / 2.0) * (width / 2.0) + (height / 2.0) * (height / 2.0)).sqrt(),
        };
        if meters == 0.0 {
            return POINT_STEPS;
        }
        let mut steps = 1;
        while meters < HALF_MAP {
            meters *= 2.0;
            steps += 1;
        }
        let towards_pole = i32::from(latitude.abs() > 66.0) + i32::from(latitude.abs() > 80.0);
        (steps - 2 - towards_pole).clamp(1, POINT_STEPS as i32) as u32
    }
}

/// Returns whether a cell's four neighbors extend to the edges of the bounding box.
fn neighbors_cover(cell: Cell, longitudes: Span, latitudes: Span) -> bool {
    let area = |east, north| cell.neighbor(east, north).area();
    let short = area(0, 1).1.max < latitudes.max
        || area(0, -1).1.min > latitudes.min
        || area(1, 0).0.max < longitudes.max
        || area(-1, 0).0.min > longitudes.min;
    !short
}
