//! The definition of the JSON type.

use super::Object;
use super::decode::{Built, Decoder};
use super::definition::{Pieces, PutString, ValueType};
use crate::codec::batch::Batch;
use crate::codec::long_string::{StringReader, StringWriter};
use crate::codec::module::{self, ModuleId};
use crate::codec::version::Version;
use crate::codec::{Error, Style, kind};
use crate::types::json::{Cursor, Json, Node, cbor};
use coreslot_base::digest::{Digest, mix};
use coreslot_base::ids::Db;
use coreslot_resp::{Proto, Reply};

/// The module type ID of a document stored as JSON text. Redis and Valkey both read this encoding.
const TEXT: ModuleId = ModuleId::new(Json::NAME, 3);
/// The module type ID of a document stored as CBOR. Redis 8.8 writes this encoding.
const CBOR: ModuleId = ModuleId::new(Json::NAME, 4);

impl ValueType for Json {
    type Owned = Json;
    type Stored = Json;

    const NAME: &str = "ReJSON-RL";
    const REDIS_TYPE: u32 = 5;

    fn encoding(&self) -> &'static str {
        "raw"
    }

    #[inline]
    fn size(&self) -> usize {
        self.heap_bytes()
    }

    fn free_some(document: &mut Json, budget: usize) -> bool {
        document.release(budget)
    }

    fn add_to_digest(&self, digest: &mut Digest) {
        mix(digest, &self.root().to_text());
    }

    fn rdb_type(&self, _: Style) -> (u8, Version) {
        (kind::MODULE_2, Version::REDIS_7_0)
    }

    fn put_rdb(&self, out: &mut Vec<u8>, style: Style) {
        TEXT.put(out);
        module::put_bytes(out, &self.root().to_text(), style.compressed);
        module::put_end(out);
    }

    fn put_commands(&self, batch: &mut Batch<'_>) {
        let key = batch.key();
        let mut command = Reply::new(batch.output(), Proto::Resp2);
        command.array(4);
        [b"JSON.SET", key, b"$"].into_iter().for_each(|argument| command.bulk(argument));
        command.bulk_head(self.root().size());
        self.root().for_each_piece(&mut |piece| command.raw(piece));
        command.raw(b"\r\n");
    }

    fn freeze(&self) -> Option<Box<dyn Pieces>> {
        let Node::Tree(_) = self.root() else { return None };
        Some(Box::new(Frozen(self.clone(), StringWriter::new(self.root().size()), 0)))
    }

    fn decoder(_: u8) -> Option<Decoder> {
        None
    }

    fn module_decoder(id: ModuleId) -> Option<Decoder> {
        if id != TEXT && id != CBOR {
            return None;
        }
        let (mut reader, mut complete) = (StringReader::default(), None);
        Some(Box::new(move |input, _, _| {
            if complete.is_none() {
                if !reader.is_open() {
                    module::read_bytes_tag(input)?;
                }
                complete = reader.read(input)?;
                return Ok(None);
            }
            module::read_end(input)?;
            let text = complete.take().and_then(|bytes| if id == CBOR { cbor::to_text(&bytes) } else { Some(bytes) });
            let json =
                Json::load(text.ok_or(Error::Corrupt("a JSON document has invalid CBOR"))?).map_err(|error| {
                    // The file is not necessarily corrupt: Valkey accepts invalid UTF-8, and numbers beyond the range of a float.
                    Error::Unsupported { db: Db(0), key: Vec::new(), what: format!("nonstandard JSON ({error})") }
                })?;
            Ok(Some(Built::Value(Object::Json(json))))
        }))
    }
}

/// A snapshot's copy of a large document, its writer, and the bytes that the last step has read.
struct Frozen(Json, StringWriter<Cursor>, usize);

impl Pieces for Frozen {
    fn put_head(&self, out: &mut Vec<u8>, _: Style) {
        TEXT.put(out);
        module::put_bytes_tag(out);
    }

    fn put_piece(&mut self, _: usize, out: &mut Vec<u8>, style: Style, _: PutString<'_>) -> bool {
        let Node::Tree(tree) = self.0.root() else { unreachable!("only trees are frozen") };
        let has_more;
        (self.2, has_more) = self.1.step(out, style.compressed, |cursor, count, out| {
            let end = out.len() + count;
            while out.len() < end && cursor.write_next(tree, out) {}
        });
        if !has_more {
            module::put_end(out);
        }
        has_more
    }

    fn bytes_read(&self) -> usize {
        self.2
    }

    /// Writes the whole document as one command. It cannot be split, because Redis's JSON paths cannot address every member name.
    fn put_piece_commands(&mut self, _: usize, batch: &mut Batch<'_>) -> bool {
        self.0.put_commands(batch);
        false
    }

    fn free_unshared(&mut self, budget: usize) -> bool {
        self.0.release(budget)
    }
}
