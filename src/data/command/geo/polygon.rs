//! The BYPOLYGON search area of GEOSEARCH. Its edges are straight lines in the longitude-latitude plane.

use super::Point;
use super::shape::{Shape, distance};
use coreslot_base::number::parse_i64;
use coreslot_resp::Error;

/// A polygon with at least three vertices.
pub struct Polygon(Vec<Point>);

impl Polygon {
    /// Parses `count` vertices. Returns the polygon and the remaining arguments.
    pub fn parse<'a, 'b>(count: &[u8], args: &'a [&'b [u8]]) -> Result<(Polygon, &'a [&'b [u8]]), Error> {
        let count = parse_i64(count).ok_or_else(|| Error::new("ERR invalid number of vertices"))?;
        let split = (count >= 3).then(|| args.split_at_checked(2 * count as usize)).flatten();
        let (vertices, rest) =
            split.ok_or_else(|| Error::new("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices"))?;
        let vertices = vertices.as_chunks().0.iter().map(|[longitude, latitude]| Point::parse(longitude, latitude));
        Ok((Polygon(vertices.collect::<Result<_, _>>()?), rest))
    }

    /// Returns the spherical mean of the vertices. A polygon search measures distances from this point.
    pub fn center(&self) -> Point {
        let [x, y, z] = self.0.iter().fold([0.0; 3], |[x, y, z], vertex| {
            let (longitude, latitude) = (vertex.longitude.to_radians(), vertex.latitude.to_radians());
            [x + latitude.cos() * longitude.cos(), y + latitude.cos() * longitude.sin(), z + latitude.sin()]
        });
        Point { longitude: y.atan2(x).to_degrees(), latitude: z.atan2(x.hypot(y)).to_degrees() }
    }

    /// Returns a bounding circle around the center. The sum of the latitude and longitude differences is an upper bound
    /// on the angular distance to a vertex.
    pub fn bounding_circle(&self) -> Shape {
        let center = self.center();
        let degrees =
            |vertex: &Point| (vertex.longitude - center.longitude).abs() + (vertex.latitude - center.latitude).abs();
        let on_meridian = |latitude| Point { longitude: 0.0, latitude };
        Shape::Circle(distance(on_meridian(0.0), on_meridian(self.0.iter().map(degrees).fold(0.0, f64::max))))
    }

    /// Returns whether `point` is inside the polygon: a ray cast east from it crosses an odd number of edges.
    pub fn contains(&self, point: Point) -> bool {
        let is_crossed = |(from, to): &(&Point, &Point)| {
            let fraction = (point.latitude - from.latitude) / (to.latitude - from.latitude);
            (from.latitude > point.latitude) != (to.latitude > point.latitude)
                && point.longitude < from.longitude + fraction * (to.longitude - from.longitude)
        };
        self.0.iter().zip(self.0.iter().cycle().skip(1)).filter(is_crossed).count() % 2 == 1
    }
}
