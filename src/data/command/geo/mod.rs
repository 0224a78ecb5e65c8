//! The geo commands, which store points as 52-bit geohashes in the scores of a sorted set. They run on the core that owns
//! the key's slot.
//!
//! `cell` implements geohashes, and `shape` implements search areas and distances. The arithmetic follows Redis operation by
//! operation, so that results match to the last digit.

pub mod cell;
pub mod point;
mod polygon;
pub mod search;
pub mod shape;

#[cfg(test)]
mod tests;

use crate::exec::Handler;
use cell::{LATITUDES, LONGITUDES};
use coreslot_base::bytes::to_lower;
use coreslot_base::double;
use coreslot_resp::{Error, Proto, Reply};
use smallvec::SmallVec;

/// The geo commands by name.
pub const HANDLERS: &[(&str, Handler)] = &[
    ("geoadd", point::geoadd),
    ("geodist", point::geodist),
    ("geohash", point::geohash),
    ("geopos", point::geopos),
    ("georadius", search::georadius),
    ("georadius_ro", search::georadius_ro),
    ("georadiusbymember", search::georadiusbymember),
    ("georadiusbymember_ro", search::georadiusbymember_ro),
    ("geosearch", search::geosearch),
    ("geosearchstore", search::geosearchstore),
];

/// A position on the earth, in degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Point {
    /// Degrees east of Greenwich, or west if negative.
    pub longitude: f64,
    /// Degrees north of the equator, or south if negative.
    pub latitude: f64,
}

impl Point {
    /// Parses and range-checks a longitude and a latitude.
    fn parse(longitude: &[u8], latitude: &[u8]) -> Result<Point, Error> {
        let number = |text| double::parse(text).ok_or_else(|| Error::NotAFloat);
        let (longitude, latitude) = (number(longitude)?, number(latitude)?);
        if !LONGITUDES.contains(longitude) || !LATITUDES.contains(latitude) {
            return Err(Error::new(format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}")));
        }
        Ok(Point { longitude, latitude })
    }
}

/// Parses a distance unit and returns its length in meters.
fn unit(name: &[u8]) -> Result<f64, Error> {
    match to_lower(name).as_slice() {
        b"m" => Ok(1.0),
        b"km" => Ok(1000.0),
        b"ft" => Ok(0.3048),
        b"mi" => Ok(1609.34),
        _ => Err(Error::new("ERR unsupported unit provided. please use M, KM, FT, MI")),
    }
}

/// Writes a distance with four decimal places.
fn write_distance(reply: &mut Reply<'_>, distance: f64) {
    let units = (distance * 10_000.0).round_ties_even() as u64;
    reply.bulk(&fixed_point(units, 4));
}

/// Writes a point as an array of longitude and latitude.
fn write_point(reply: &mut Reply<'_>, point: Point) {
    const DECIMALS: u32 = 17;
    reply.array(2);
    for degrees in [point.longitude, point.latitude] {
        let units = double::scaled(degrees, DECIMALS).expect("a coordinate is at most 180 degrees");
        let mut text = fixed_point(units, DECIMALS as usize);
        let kept = text.iter().rposition(|digit| *digit != b'0').expect("there is a point");
        text.truncate(kept + usize::from(text[kept] != b'.'));
        if degrees < 0.0 && units > 0 {
            text.insert(0, b'-');
        }
        match reply.proto() {
            Proto::Resp2 => reply.bulk(&text),
            Proto::Resp3 => [&b","[..], &text, b"\r\n"].into_iter().for_each(|part| reply.raw(part)),
        }
    }
}

/// Formats `units / 10^decimals`.
fn fixed_point(units: u64, decimals: usize) -> SmallVec<[u8; 24]> {
    let mut buffer = itoa::Buffer::new();
    let digits = buffer.format(units).as_bytes();
    let mut text = SmallVec::from_elem(b'0', (decimals + 1).saturating_sub(digits.len()));
    text.extend_from_slice(digits);
    text.insert(text.len() - decimals, b'.');
    text
}
