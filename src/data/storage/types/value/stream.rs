//! The definition of the stream type.

use super::Object;
use super::decode::{Built, Decoder};
use super::definition::{Pieces, PutString, SLOW_TO_FREE, ValueType};
use crate::codec::batch::Batch;
use crate::codec::version::Version;
use crate::codec::{Style, kind};
use crate::types::stream::commands::StreamCursor;
use crate::types::stream::rdb::{Builder, StreamWriter, has_producers, put_stream};
use crate::types::stream::{Id, Stream};
use coreslot_base::digest::{Digest, mix};
use std::ops::ControlFlow;

/// A stream with more nodes than this is freed in the background. Source: Redis's `LAZYFREE_THRESHOLD`.
const MANY_NODES: usize = 64;

impl ValueType for Stream {
    type Owned = Box<Stream>;
    type Stored = Option<Box<Stream>>;

    const NAME: &str = "stream";
    const REDIS_TYPE: u32 = 6;

    fn encoding(&self) -> &'static str {
        Stream::encoding(self)
    }

    #[inline]
    fn size(&self) -> usize {
        size_of::<Stream>() + self.heap_bytes()
    }

    fn free_some(stream: &mut Box<Stream>, budget: usize) -> bool {
        stream.release(budget)
    }

    fn is_slow_to_free(&self, size: usize) -> bool {
        size > SLOW_TO_FREE || self.node_count() > MANY_NODES
    }

    #[inline(always)]
    fn next_expiry(&self) -> Option<u64> {
        self.next_iid_expiry()
    }

    fn add_to_digest(&self, digest: &mut Digest) {
        self.each(Id::ZERO, Id { ms: u64::MAX, seq: u64::MAX }, false, |entry| {
            mix(digest, format!("{}.{}", entry.id.ms, entry.id.seq).as_bytes());
            entry.texts().for_each(|text| mix(digest, text.text(&mut itoa::Buffer::new())));
            ControlFlow::Continue(())
        });
    }

    fn rdb_type(&self, style: Style) -> (u8, Version) {
        if has_producers(self, style.for_valkey) {
            (kind::STREAM_4, Version::REDIS_8_6)
        } else {
            (kind::STREAM_2, Version::REDIS_7_0)
        }
    }

    fn put_rdb(&self, out: &mut Vec<u8>, style: Style) {
        put_stream(out, self, style.compressed, style.for_valkey);
    }

    fn put_commands(&self, batch: &mut Batch<'_>) {
        let key = batch.key();
        _ = StreamCursor::default().write(batch.output(), key, self, usize::MAX);
    }

    fn freeze(&self) -> Option<Box<dyn Pieces>> {
        Some(Box::new(Frozen { stream: self.clone(), rdb: StreamWriter::default(), commands: StreamCursor::default() }))
    }

    fn decoder(rdb_type: u8) -> Option<Decoder> {
        let is_stream =
            matches!(rdb_type, kind::STREAM | kind::STREAM_2 | kind::STREAM_3 | kind::STREAM_4 | kind::STREAM_5);
        let mut builder = is_stream.then(|| Builder::new(rdb_type))?;
        Some(Box::new(move |input, _, _| {
            Ok(builder.part(input)?.map(|stream| Built::Value(Object::Stream(stream.into()))))
        }))
    }
}

/// A snapshot's copy of a stream, with the write position for each output format.
struct Frozen {
    stream: Stream,
    rdb: StreamWriter,
    commands: StreamCursor,
}

impl Pieces for Frozen {
    fn put_head(&self, _: &mut Vec<u8>, _: Style) {}

    fn put_piece(&mut self, _: usize, out: &mut Vec<u8>, style: Style, mut put: PutString<'_>) -> bool {
        self.rdb.piece(out, &self.stream, style.for_valkey, &mut put)
    }

    fn put_piece_commands(&mut self, _: usize, batch: &mut Batch<'_>) -> bool {
        let (key, end) = (batch.key(), batch.limit());
        self.commands.write(batch.output(), key, &self.stream, end).is_break()
    }

    fn free_unshared(&mut self, budget: usize) -> bool {
        self.stream.release(budget)
    }
}
