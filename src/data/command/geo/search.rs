//! Area searches: GEOSEARCH, GEOSEARCHSTORE, and the older GEORADIUS and GEORADIUSBYMEMBER.

use super::cell::Cell;
use super::polygon::Polygon;
use super::shape::Shape;
use super::{Point, unit, write_distance, write_point};
use crate::collection::{missed, read};
use crate::exec::Exec;
use crate::spec::options::georadius_destination;
use crate::zset::{current, replicate_result, store_result};
use coreslot_base::bytes::to_lower;
use coreslot_base::double;
use coreslot_base::number::parse_i64;
use coreslot_resp::{Error, Reply};
use coreslot_storage::types::listpack::Entry;
use coreslot_storage::types::zset::{Cut, Zset};

/// `GEORADIUS key longitude latitude radius unit [option ...]`
pub fn georadius(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    search(exec, args, Form::Radius { of_member: false, stores: true })
}

/// `GEORADIUS_RO key longitude latitude radius unit [option ...]`
pub fn georadius_ro(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    search(exec, args, Form::Radius { of_member: false, stores: false })
}

/// `GEORADIUSBYMEMBER key member radius unit [option ...]`
pub fn georadiusbymember(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    search(exec, args, Form::Radius { of_member: true, stores: true })
}

/// `GEORADIUSBYMEMBER_RO key member radius unit [option ...]`
pub fn georadiusbymember_ro(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    search(exec, args, Form::Radius { of_member: true, stores: false })
}

/// `GEOSEARCH key FROMMEMBER member | FROMLONLAT longitude latitude BYRADIUS radius unit | BYBOX width height unit
/// [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]`, or with `BYPOLYGON count longitude latitude ...`
pub fn geosearch(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    search(exec, args, Form::Search { stores: false })
}

/// `GEOSEARCHSTORE destination source ... [STOREDIST]`, with the search options of GEOSEARCH.
pub fn geosearchstore(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    search(exec, args, Form::Search { stores: true })
}

/// The syntax variant of a search command.
#[derive(Clone, Copy, PartialEq)]
enum Form {
    Radius { of_member: bool, stores: bool },
    Search { stores: bool },
}

/// The parsed arguments of a search.
#[derive(Default)]
struct Query<'a> {
    center: Option<Point>,
    from_member: bool,
    from_lonlat: bool,
    shape: Option<Shape>,
    /// The BYPOLYGON area. If set, `shape` is its bounding circle.
    polygon: Option<Polygon>,
    /// The length of the distance unit in meters.
    unit: f64,
    descending: Option<bool>,
    count: Option<usize>,
    any: bool,
    with_distance: bool,
    with_hash: bool,
    with_point: bool,
    store: Option<&'a [u8]>,
    store_distances: bool,
}

/// A member that matches the search.
struct Found<'z> {
    member: Entry<'z>,
    score: f64,
    point: Point,
    /// The distance from the center of the search area, in meters.
    distance: f64,
}

fn search(exec: &mut Exec<'_>, args: &[&[u8]], form: Form) -> Result<(), Error> {
    let is_search_store = form == Form::Search { stores: true };
    let source = exec.key(args[if is_search_store { 2 } else { 1 }]);
    if read::<Zset>(exec.stores, exec.db, &source, exec.now)?.is_none() {
        missed(exec, &source);
    }
    let zset = current(exec.stores, exec.db, &source, exec.now)?;
    let query = Query::parse(args, form, zset)?;

    let mut found = Vec::new();
    if let (Some(zset), Some(center), Some(shape)) = (zset, query.center, query.shape) {
        found = query.find(zset, center, shape);
    }
    let Some(destination) = query.store else {
        exec.reply.array(found.len());
        found.iter().for_each(|found| query.write(&mut exec.reply, found));
        return Ok(());
    };

    let mut result = Zset::default();
    for found in &found {
        let score = if query.store_distances { found.distance / query.unit } else { found.score };
        result.set(found.member.text(&mut itoa::Buffer::new()), score, &exec.settings.encodings);
    }
    let count = found.len();
    exec.reply.int(count as i64);
    let destination = exec.key(destination);
    let event = if is_search_store { "geosearchstore" } else { "georadiusstore" };
    if query.polygon.is_some() {
        replicate_result(exec, &destination, &result);
    }
    store_result(exec, &destination, result, event);
    // Redis counts one change per point. `store_result` has already recorded one change.
    exec.changed(count.saturating_sub(1) as u64);
    Ok(())
}

impl<'a> Query<'a> {
    fn parse(args: &[&'a [u8]], form: Form, zset: Option<&Zset>) -> Result<Query<'a>, Error> {
        let mut query = Query { unit: 1.0, ..Query::default() };
        let options = match form {
            Form::Radius { of_member: false, .. } => {
                query.center = Some(Point::parse(args[2], args[3])?);
                query.set_circle(args[4], args[5])?;
                &args[6..]
            }
            Form::Radius { of_member: true, .. } => {
                // If the source key is missing, the member, radius and unit are not validated.
                if let Some(zset) = zset {
                    query.center = Some(point_of(zset, args[2])?);
                    query.set_circle(args[3], args[4])?;
                }
                &args[5..]
            }
            Form::Search { stores: false } => &args[2..],
            Form::Search { stores: true } => {
                query.store = Some(args[1]);
                &args[3..]
            }
        };
        query.parse_options(options, form, zset)?;
        if matches!(form, Form::Radius { stores: true, .. }) {
            query.store = georadius_destination(args, args.len() - options.len()).map(|index| args[index]);
        }
        if let Some(polygon) = &query.polygon {
            if query.from_member || query.from_lonlat || query.shape.is_some() {
                return Err(Error::Syntax);
            }
            (query.center, query.shape, query.from_lonlat) =
                (Some(polygon.center()), Some(polygon.bounding_circle()), true);
        }
        query.check(args[0], form)?;
        Ok(query)
    }

    fn parse_options(&mut self, mut options: &[&'a [u8]], form: Form, zset: Option<&Zset>) -> Result<(), Error> {
        let is_search = matches!(form, Form::Search { .. });
        let names_destination = matches!(form, Form::Radius { stores: true, .. });
        while let [option, rest @ ..] = options {
            options = match (to_lower(option).as_slice(), rest) {
                (b"withdist", _) => {
                    self.with_distance = true;
                    rest
                }
                (b"withhash", _) => {
                    self.with_hash = true;
                    rest
                }
                (b"withcoord", _) => {
                    self.with_point = true;
                    rest
                }
                (b"any", _) => {
                    self.any = true;
                    rest
                }
                (b"asc", _) => {
                    self.descending = Some(false);
                    rest
                }
                (b"desc", _) => {
                    self.descending = Some(true);
                    rest
                }
                (b"count", [count, rest @ ..]) => {
                    let count = parse_i64(count).ok_or_else(|| Error::NotAnInteger)?;
                    let count = usize::try_from(count).ok().filter(|&count| count > 0);
                    self.count = Some(count.ok_or_else(|| Error::new("ERR COUNT must be > 0"))?);
                    rest
                }
                (name @ (b"store" | b"storedist"), [_, rest @ ..]) if names_destination => {
                    self.store_distances = name == b"storedist";
                    rest
                }
                (b"storedist", _) if form == (Form::Search { stores: true }) => {
                    self.store_distances = true;
                    rest
                }
                (b"frommember", [member, rest @ ..]) if is_search && !self.from_lonlat && self.polygon.is_none() => {
                    if let Some(zset) = zset {
                        self.center = Some(point_of(zset, member)?);
                    }
                    self.from_member = true;
                    rest
                }
                (b"fromlonlat", [longitude, latitude, rest @ ..]) if is_search && !self.from_member => {
                    self.center = Some(Point::parse(longitude, latitude)?);
                    self.from_lonlat = true;
                    rest
                }
                (b"byradius", [radius, unit, rest @ ..])
                    if is_search && !matches!(self.shape, Some(Shape::Box { .. })) =>
                {
                    self.set_circle(radius, unit)?;
                    rest
                }
                (b"bybox", [width, height, unit, rest @ ..])
                    if is_search && !matches!(self.shape, Some(Shape::Circle(_))) =>
                {
                    self.set_box(width, height, unit)?;
                    rest
                }
                (b"bypolygon", [count, rest @ ..]) if is_search => {
                    let (polygon, rest) = Polygon::parse(count, rest)?;
                    self.polygon = Some(polygon);
                    rest
                }
                _ => return Err(Error::Syntax),
            };
        }
        Ok(())
    }

    fn set_circle(&mut self, radius: &[u8], unit_name: &[u8]) -> Result<(), Error> {
        let radius = double::parse(radius).ok_or_else(|| Error::new("ERR need numeric radius"))?;
        if radius < 0.0 {
            return Err(Error::new("ERR radius cannot be negative"));
        }
        self.unit = unit(unit_name)?;
        self.shape = Some(Shape::Circle(radius * self.unit));
        Ok(())
    }

    fn set_box(&mut self, width: &[u8], height: &[u8], unit_name: &[u8]) -> Result<(), Error> {
        let width = double::parse(width).ok_or_else(|| Error::new("ERR need numeric width"))?;
        let height = double::parse(height).ok_or_else(|| Error::new("ERR need numeric height"))?;
        if width < 0.0 || height < 0.0 {
            return Err(Error::new("ERR height or width cannot be negative"));
        }
        self.unit = unit(unit_name)?;
        self.shape = Some(Shape::Box { width: width * self.unit, height: height * self.unit });
        Ok(())
    }

    /// Rejects invalid combinations of options.
    fn check(&self, name: &[u8], form: Form) -> Result<(), Error> {
        let is_search = matches!(form, Form::Search { .. });
        if self.store.is_some() && (self.with_distance || self.with_hash || self.with_point) {
            let what = if is_search { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            return Err(Error::new(format!(
                "ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )));
        }
        if is_search && !self.from_member && !self.from_lonlat {
            return Err(Error::Bytes(
                [b"ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for ", name].concat(),
            ));
        }
        if is_search && self.shape.is_none() {
            return Err(Error::Bytes([b"ERR exactly one of BYRADIUS and BYBOX can be specified for ", name].concat()));
        }
        if self.any && self.count.is_none() {
            return Err(Error::new("ERR the ANY argument requires COUNT argument"));
        }
        Ok(())
    }

    /// Returns the matching points, sorted and limited as requested.
    fn find<'z>(&self, zset: &'z Zset, center: Point, shape: Shape) -> Vec<Found<'z>> {
        let limit = if self.any { self.count.unwrap_or(usize::MAX) } else { usize::MAX };
        let mut found = Vec::new();
        for cell in shape.cells(center) {
            let (min, max) = cell.scores();
            let (start, end) = (zset.count_before(Cut::BeforeScore(min)), zset.count_before(Cut::BeforeScore(max)));
            let within = zset.range(start..end.max(start), false).filter_map(|(member, score)| {
                let point = Cell::of_score(score).middle();
                let distance = shape.reaches(center, point)?;
                self.polygon.as_ref().is_none_or(|polygon| polygon.contains(point)).then_some(Found {
                    member,
                    score,
                    point,
                    distance,
                })
            });
            found.extend(within.take(limit - found.len()));
        }
        // COUNT without ANY defaults to ascending order, so that it returns the nearest points.
        let descending = self.descending.or((self.count.is_some() && !self.any).then_some(false));
        match descending {
            Some(false) => found.sort_by(|one, other| one.distance.total_cmp(&other.distance)),
            Some(true) => found.sort_by(|one, other| other.distance.total_cmp(&one.distance)),
            None => {}
        }
        found.truncate(self.count.unwrap_or(usize::MAX));
        found
    }

    fn write(&self, reply: &mut Reply<'_>, found: &Found<'_>) {
        let extras = [self.with_distance, self.with_hash, self.with_point].into_iter().filter(|&wanted| wanted).count();
        if extras > 0 {
            reply.array(extras + 1);
        }
        reply.bulk(found.member.text(&mut itoa::Buffer::new()));
        if self.with_distance {
            write_distance(reply, found.distance / self.unit);
        }
        if self.with_hash {
            reply.int(found.score as i64);
        }
        if self.with_point {
            write_point(reply, found.point);
        }
    }
}

/// Returns the position of a member.
fn point_of(zset: &Zset, member: &[u8]) -> Result<Point, Error> {
    let score = zset.score(member).ok_or_else(|| Error::new("ERR could not decode requested zset member"))?;
    Ok(Cell::of_score(score).middle())
}
