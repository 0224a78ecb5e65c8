//! The definition of the Bloom filter type.

use super::Object;
use super::decode::{Built, Decoder, with_header};
use super::definition::{Pieces, PutString, ValueType};
use crate::codec::batch::Batch;
use crate::codec::module::ModuleId;
use crate::codec::version::Version;
use crate::codec::{Style, kind};
use crate::types::bloom::{Bloom, rdb};
use coreslot_base::digest::{Digest, mix};

impl ValueType for Bloom {
    type Owned = Bloom;
    type Stored = Bloom;

    const NAME: &str = rdb::NAME;
    const REDIS_TYPE: u32 = 5;

    fn encoding(&self) -> &'static str {
        "raw"
    }

    #[inline]
    fn size(&self) -> usize {
        self.heap_bytes()
    }

    fn free_some(bloom: &mut Bloom, budget: usize) -> bool {
        bloom.release(budget)
    }

    fn add_to_digest(&self, digest: &mut Digest) {
        self.visit_pieces(|cursor, data| {
            mix(digest, &cursor.to_le_bytes());
            mix(digest, data);
        });
    }

    fn rdb_type(&self, _: Style) -> (u8, Version) {
        (kind::MODULE_2, Version::REDIS_7_0)
    }

    fn put_rdb(&self, out: &mut Vec<u8>, style: Style) {
        rdb::put_head(out, self);
        let mut number = 0;
        while rdb::put_piece(out, self, number, style.compressed) {
            number += 1;
        }
    }

    fn put_commands(&self, batch: &mut Batch<'_>) {
        self.visit_pieces(|cursor, data| put_chunk(batch, cursor, data));
    }

    fn freeze(&self) -> Option<Box<dyn Pieces>> {
        Some(Box::new(self.clone()))
    }

    fn decoder(_: u8) -> Option<Decoder> {
        None
    }

    fn module_decoder(id: ModuleId) -> Option<Decoder> {
        (id == rdb::ID).then(|| with_header(|input| rdb::Builder::new(input).map(layers_decoder)))
    }
}

impl Pieces for Bloom {
    fn put_head(&self, out: &mut Vec<u8>, _: Style) {
        rdb::put_head(out, self);
    }

    fn put_piece(&mut self, number: usize, out: &mut Vec<u8>, style: Style, _: PutString<'_>) -> bool {
        rdb::put_piece(out, self, number, style.compressed)
    }

    fn put_piece_commands(&mut self, number: usize, batch: &mut Batch<'_>) -> bool {
        self.visit_piece(number, |cursor, data| put_chunk(batch, cursor, data))
    }

    fn free_unshared(&mut self, budget: usize) -> bool {
        self.release(budget)
    }
}

fn layers_decoder(mut builder: rdb::Builder) -> Decoder {
    Box::new(move |input, _, _| Ok(builder.part(input)?.map(|bloom| Built::Value(Object::Bloom(bloom)))))
}

fn put_chunk(batch: &mut Batch<'_>, cursor: usize, data: &[u8]) {
    let key = batch.key();
    batch.command(&[b"BF.LOADCHUNK", key, itoa::Buffer::new().format(cursor).as_bytes(), data]);
}
