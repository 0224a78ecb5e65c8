//! Loads the fields of a hit from its document.

use super::plan::{Order, Plan};
use crate::aggregate::{self, Value};
use crate::limits::MAX_REPLY_BYTES;
use crate::request::Content;
use crate::schema::Field;
use crate::values::{Source, is_null, select, with_text};
use crate::words;
use coreslot_resp::Reply;

/// From this dialect on, a JSON path yields an array of all its matches.
const ARRAY_DIALECT: u8 = 3;

/// Names and values, encoded for the reply, or the values for a pipeline.
#[derive(Clone, Default)]
pub(crate) struct Row {
    pub bytes: Vec<u8>,
    pub pairs: usize,
}

impl Row {
    pub fn load(plan: &Plan, source: Source<'_>) -> Row {
        let mut bytes = Vec::with_capacity(256);
        let mut loader = Loader { reply: Reply::new(&mut bytes, plan.proto), pairs: 0, plan, source };
        match &plan.request.content {
            Content::Nothing => {}
            Content::Values(origins) => {
                Value::encode_all(&aggregate::load(origins, &plan.schema, source), &mut bytes);
                return Row { bytes, pairs: origins.len() };
            }
            Content::Whole => loader.add_whole(),
            Content::Fields(fields) => {
                for field in fields.iter().filter(|field| plan.distance_named(&field.source).is_none()) {
                    let path =
                        plan.schema.field_named(&field.source).map_or(&field.source, |id| &plan.schema.fields[id].path);
                    loader.add(&field.name, path);
                    if loader.reply.position() > MAX_REPLY_BYTES {
                        break;
                    }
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
