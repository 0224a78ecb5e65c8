//! Loads the fields of a hit from its document, and writes the reply of a search.

use super::hits::{Hit, Rank};
use super::plan::{Order, Plan};
use crate::request::Content;
use crate::schema::Field;
use crate::values::{Source, is_null, select};
use crate::words;
use coreslot_base::double;
use coreslot_resp::{Proto, Reply};
use coreslot_storage::types::json::Node;
use coreslot_storage::types::json::scalar::Number;

/// The significant digits of a distance.
const DIGITS: u32 = 12;
/// From this dialect on, a JSON path yields an array of all its matches.
const ARRAY_DIALECT: u8 = 3;

/// Names and values, encoded for the reply.
#[derive(Default)]
pub(crate) struct Row {
    bytes: Vec<u8>,
    pairs: usize,
}

impl Row {
    pub fn load(plan: &Plan, source: Source<'_>) -> Row {
        let mut bytes = Vec::with_capacity(256);
        let mut loader = Loader { reply: Reply::new(&mut bytes, plan.proto), pairs: 0, plan, source };
        match &plan.request.content {
            Content::Nothing => {}
            Content::Whole => loader.add_whole(),
            Content::Fields(fields) => {
                for field in fields.iter().filter(|field| plan.distance_named(&field.source).is_none()) {
                    let path =
                        plan.schema.field_named(&field.source).map_or(&field.source, |id| &plan.schema.fields[id].path);
                    loader.add(&field.name, path);
                }
            }
        }
        let pairs = loader.pairs;
        Row { bytes, pairs }
    }

    /// Estimates the work of loading it.
    pub fn work(&self) -> usize {
        self.pairs * 100 + self.bytes.len() * 2
    }
}

struct Loader<'l> {
    reply: Reply<'l>,
    pairs: usize,
    plan: &'l Plan,
    source: Source<'l>,
}

impl Loader<'_> {
    fn name(&mut self, name: &[u8]) {
        self.pairs += 1;
        self.reply.bulk(name);
    }

    fn add_whole(&mut self) {
        if let Order::Field(id) = self.plan.order {
            let field = &self.plan.schema.fields[id];
            if !matches!(self.source, Source::Hash(hash) if hash.contains(&field.name)) {
                self.add(&field.name, &field.path);
            }
        }
        let Source::Hash(hash) = self.source else { return self.add(b"$", b"$") };
        let (mut name_digits, mut value_digits) = (itoa::Buffer::new(), itoa::Buffer::new());
        for (name, value) in hash.iter() {
            let name = name.text(&mut name_digits);
            if self.plan.distance_named(name).is_none() {
                self.name(name);
                self.reply.bulk(value.text(&mut value_digits));
            }
        }
    }

    /// Adds a hash field or JSON path, if the document has it.
    fn add(&mut self, name: &[u8], path: &[u8]) {
        let root = match self.source {
            Source::Json(root) => root,
            Source::Hash(hash) => {
                if let Some(value) = hash.get(path) {
                    self.name(name);
                    self.reply.bulk(value.text(&mut itoa::Buffer::new()));
                }
                return;
            }
        };
        let nodes = path.starts_with(b"$").then(|| select(root, path)).flatten().unwrap_or_default();
        let Some(first) = nodes.first() else { return };
        self.name(name);
        if self.plan.request.dialect >= ARRAY_DIALECT {
            let texts = Vec::from_iter(nodes.iter().map(|node| node.to_text()));
            self.reply.bulk(&[b"[", &texts.join(&b',')[..], b"]"].concat());
        } else if is_null(*first) {
            self.reply.null();
        } else {
            with_text(*first, |text| self.reply.bulk(text));
        }
    }
}

/// Passes on a JSON value as a search shows it: a string without quotes, a Boolean as a number, and a whole number without a fraction.
fn with_text<R>(node: Node<'_>, take: impl FnOnce(&[u8]) -> R) -> R {
    if let Some(string) = node.as_string() {
        return take(&string);
    }
    match (node, node.as_bool(), node.as_number()) {
        (_, Some(value), _) => take(if value { b"1" } else { b"0" }),
        (_, _, Some(Number::Float(number))) if number.fract() == 0.0 => take(double::Buffer::new().format(number)),
        (Node::Text(text), ..) => take(text),
        _ => take(&node.to_text()),
    }
}

/// Returns the text by which a document sorts.
pub(crate) fn sort_text(field: &Field, source: Source<'_>) -> Option<Box<[u8]>> {
    let normalize = |text: &[u8]| {
        if !field.is_sortable || field.is_unnormalized {
            return text.into();
        }
        let mut folded = Vec::with_capacity(text.len());
        words::fold(text, &mut folded);
        folded.into()
    };
    match source {
        Source::Hash(hash) => Some(normalize(hash.get(&field.path)?.text(&mut itoa::Buffer::new()))),
        Source::Json(root) => {
            let first = *select(root, &field.path)?.first()?;
            let first = if first.is_array() { first.member(0)?.value } else { first };
            (!is_null(first)).then(|| with_text(first, normalize))
        }
    }
}

/// Writes the reply of FT.SEARCH.
pub(crate) fn write(plan: &Plan, total: u64, hits: &[Hit], reply: &mut Reply<'_>) {
    let request = &plan.request;
    let is_map = reply.proto() == Proto::Resp3;
    let has_content = request.content != Content::Nothing;
    let optional = [request.with_scores, request.with_payloads, request.with_sort_keys, has_content];
    let parts = 1 + optional.into_iter().filter(|is_wanted| *is_wanted).count();
    let label = |reply: &mut Reply<'_>, name: &str| {
        if is_map {
            reply.simple(name);
        }
    };
    if is_map {
        reply.map(5);
        reply.simple("attributes");
        reply.array(0);
        reply.simple("format");
        reply.simple("STRING");
        reply.simple("results");
        reply.array(hits.len());
    } else {
        reply.array(1 + hits.len() * parts);
        reply.int(total as i64);
    }
    for hit in hits {
        if is_map {
            reply.map(parts + 1);
        }
        label(reply, "id");
        reply.bulk(&hit.place.key);
        if request.with_scores {
            label(reply, "score");
            reply.double(hit.score);
        }
        if request.with_payloads {
            label(reply, "payload");
            reply.null();
        }
        if request.with_sort_keys {
            label(reply, "sortkey");
            reply.bulk_or_null(request.sort.as_ref().and_then(|_| sort_key(hit.sort_value())).as_deref());
        }
        if has_content {
            label(reply, "extra_attributes");
            write_fields(plan, hit, reply);
        }
        if is_map {
            reply.simple("values");
            reply.array(0);
        }
    }
    if is_map {
        reply.simple("total_results");
        reply.int(total as i64);
        reply.simple("warning");
        reply.array(0);
    }
}

fn sort_key(rank: &Rank) -> Option<Vec<u8>> {
    let number = rank.number().map(|number| [b"#", double::Buffer::new().format(number)].concat());
    number.or_else(|| Some([b"$", rank.text()?].concat()))
}

fn write_fields(plan: &Plan, hit: &Hit, reply: &mut Reply<'_>) {
    let distances: Vec<(&[u8], f64)> = match &plan.request.content {
        _ if plan.distances.is_empty() => Vec::new(),
        Content::Fields(fields) => {
            fields.iter().filter_map(|it| Some((&*it.name, hit.distances[plan.distance_named(&it.source)?]?))).collect()
        }
        _ => {
            plan.distances.iter().zip(&hit.distances).filter_map(|(it, value)| it.name.as_deref().zip(*value)).collect()
        }
    };
    reply.map(distances.len() + hit.row.as_ref().map_or(0, |row| row.pairs));
    for (name, distance) in distances {
        reply.bulk(name);
        reply.bulk(double::Buffer::new().format_with(distance, DIGITS));
    }
    if let Some(row) = &hit.row {
        reply.raw(&row.bytes);
    }
}
