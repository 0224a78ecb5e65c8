//! The definition of the list type.

use super::Object;
use super::decode::{Built, Decoder, counted, counted_in_parts, packed, ziplist_entries};
use super::definition::{Pieces, PutString, ValueType};
use crate::codec::batch::Batch;
use crate::codec::encode::{put_length, put_lzf, put_string};
use crate::codec::long_string::StringReader;
use crate::codec::version::Version;
use crate::codec::{Error, Style, kind};
use crate::types::EncodingConfig;
use crate::types::list::{End, LARGE, Limits, List, NodeRef};
use crate::types::listpack::Listpack;
use crate::types::packed::{Packer, Unpacker};
use coreslot_base::digest::{Digest, mix};
use std::ops::ControlFlow;

impl ValueType for List {
    type Owned = List;
    type Stored = List;

    const NAME: &str = "list";
    const REDIS_TYPE: u32 = 1;
    const PACKS: bool = true;

    fn encoding(&self) -> &'static str {
        List::encoding(self)
    }

    #[inline]
    fn size(&self) -> usize {
        self.heap_bytes()
    }

    fn free_some(list: &mut List, budget: usize) -> bool {
        list.release(budget)
    }

    #[inline]
    fn pack(&self, packer: &mut Packer<'_>) -> Option<&[u8]> {
        if let List::One(listpack) = self { Some(listpack.pack(packer)) } else { None }
    }

    #[inline]
    fn unpack(unpacker: Unpacker<'_>) -> List {
        List::One(Listpack::unpack(unpacker))
    }

    fn add_to_digest(&self, digest: &mut Digest) {
        self.each(End::Head, 0..self.len(), |element| mix(digest, element.text(&mut itoa::Buffer::new())));
    }

    fn rdb_type(&self, _: Style) -> (u8, Version) {
        (kind::QUICKLIST_2, Version::REDIS_7_0)
    }

    fn put_rdb(&self, out: &mut Vec<u8>, style: Style) {
        self.put_head(out, style);
        self.nodes().for_each(|node| put_node(out, node, &mut |out, text| put_string(out, text, style.compressed)));
    }

    fn put_commands(&self, batch: &mut Batch<'_>) {
        self.each(End::Head, 0..self.len(), |element| batch.push(b"RPUSH", &[element.text(&mut itoa::Buffer::new())]));
    }

    fn freeze(&self) -> Option<Box<dyn Pieces>> {
        Some(Box::new(self.clone()))
    }

    fn decoder(rdb_type: u8) -> Option<Decoder> {
        Some(match rdb_type {
            kind::LIST => counted(finish, |list, input, encoding| {
                input.string().map(|element| list.push(End::Tail, &element, &limits(encoding)))
            }),
            kind::QUICKLIST | kind::QUICKLIST_2 => {
                let (mut reader, mut container) = (StringReader::default(), kind::PACKED_NODE);
                counted_in_parts(
                    finish,
                    |_, _, _| (),
                    move |list, input, encoding| {
                        if rdb_type == kind::QUICKLIST_2 && !reader.is_open() {
                            container = input.length()?;
                        }
                        let Some(bytes) = reader.read(input)? else { return Ok(false) };
                        push_node(list, rdb_type, container, bytes, encoding)?;
                        Ok(true)
                    },
                )
            }
            kind::LIST_ZIPLIST => packed(|bytes, encoding| list_of_ziplist(&bytes, encoding)),
            _ => return None,
        })
    }
}

impl Pieces for List {
    fn put_head(&self, out: &mut Vec<u8>, _: Style) {
        put_length(out, self.node_count() as u64);
    }

    fn put_piece(&mut self, number: usize, out: &mut Vec<u8>, _: Style, mut put: PutString<'_>) -> bool {
        self.node(number).map(|node| put_node(out, node, &mut put)).is_some()
    }

    fn put_piece_commands(&mut self, number: usize, batch: &mut Batch<'_>) -> bool {
        let Some(node) = self.node(number) else { return false };
        let _ = node.each(End::Head, 0, &mut |element| {
            batch.push(b"RPUSH", &[element.text(&mut itoa::Buffer::new())]);
            ControlFlow::Continue(())
        });
        true
    }

    fn free_unshared(&mut self, budget: usize) -> bool {
        self.release(budget)
    }
}

/// Writes a list node, using `put` for strings.
fn put_node(out: &mut Vec<u8>, node: NodeRef<'_>, put: &mut impl FnMut(&mut Vec<u8>, &[u8])) {
    put_length(out, if let NodeRef::Plain(_) = node { kind::PLAIN_NODE } else { kind::PACKED_NODE });
    match node {
        NodeRef::Plain(bytes) => put(out, bytes),
        NodeRef::Packed(pack) => put(out, pack.as_bytes()),
        // As in Redis, the node stays compressed regardless of `rdbcompression`.
        NodeRef::Compressed(pack) => put_lzf(out, pack.as_bytes(), pack.size()),
    }
}

fn finish(list: List) -> Built {
    if list.is_empty() { Built::Empty } else { Built::Value(Object::List(list)) }
}

fn limits(encoding: EncodingConfig<'_>) -> Limits {
    Limits { fill: encoding.limits.list_size, large: LARGE, depth: encoding.limits.list_compress_depth }
}

/// Appends a quicklist node.
fn push_node(
    list: &mut List,
    kind: u8,
    container: u64,
    bytes: Vec<u8>,
    encoding: EncodingConfig<'_>,
) -> Result<(), Error> {
    const CORRUPT: Error = Error::Corrupt("Quicklist integrity check failed.");
    match container {
        _ if bytes.is_empty() => return Err(CORRUPT),
        kind::PLAIN_NODE => list.push_plain(bytes, &limits(encoding)),
        kind::PACKED_NODE if kind == kind::QUICKLIST_2 => {
            list.push_packed(Listpack::from_rdb(bytes)?, &limits(encoding));
        }
        kind::PACKED_NODE => push_ziplist(list, &bytes, encoding)?,
        _ => return Err(CORRUPT),
    }
    Ok(())
}

fn push_ziplist(list: &mut List, bytes: &[u8], encoding: EncodingConfig<'_>) -> Result<(), Error> {
    let limits = limits(encoding);
    for entry in ziplist_entries(bytes, "List ziplist integrity check failed.")? {
        list.push(End::Tail, entry.text(&mut itoa::Buffer::new()), &limits);
    }
    Ok(())
}

fn list_of_ziplist(bytes: &[u8], encoding: EncodingConfig<'_>) -> Result<Built, Error> {
    let mut list = List::default();
    push_ziplist(&mut list, bytes, encoding)?;
    Ok(finish(list))
}
