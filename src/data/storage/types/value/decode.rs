//! Incremental decoding of RDB values, so that input that arrives in chunks is not parsed twice.
//!
//! An encoding is either *packed* (one string with the in-memory representation) or *counted* (a count, then each element).
//! Packed encodings from before Redis 7 are converted to current ones. Everything is fully validated regardless of
//! `sanitize-dump-payload`, because that adds little to the cost of reading.

use super::Object;
use crate::codec::Error;
use crate::codec::input::{Fault, Input};
use crate::codec::long_string::StringReader;
use crate::types::hash::template::Templates;
use crate::types::listpack::Entry;
use crate::types::{EncodingConfig, ziplist};

/// The most elements that a collection is sized for in advance. The count is untrusted, and a step of loading must be short.
const MAX_RESERVED: u64 = 1 << 16;

/// The result of decoding a value.
#[derive(Clone, Debug, PartialEq)]
pub enum Built {
    /// A value.
    Value(Object),
    /// An empty collection. No key can hold one, but old versions of Redis wrote them by mistake.
    Empty,
}

/// An incremental decoder. Each call reads one part of a value, such as a count or an element, and the last call returns the
/// value. If the input ends inside a part, the next call must supply that part again from its start.
pub type Decoder =
    Box<dyn FnMut(&mut Input<'_>, &Templates, EncodingConfig<'_>) -> Result<Option<Built>, Fault> + Send>;

/// Returns a decoder for a value that is one string.
pub fn packed(build: impl Fn(Vec<u8>, EncodingConfig<'_>) -> Result<Built, Error> + Send + 'static) -> Decoder {
    let mut reader = StringReader::default();
    Box::new(move |input, _, encoding| Ok(reader.read(input)?.map(|bytes| build(bytes, encoding)).transpose()?))
}

/// Returns a decoder for an element count followed by the elements.
pub fn counted<T: Default + Send + 'static>(
    finish: fn(T) -> Built,
    add: impl Fn(&mut T, &mut Input<'_>, EncodingConfig<'_>) -> Result<(), Fault> + Send + 'static,
) -> Decoder {
    counted_in_parts(finish, |_, _, _| (), move |value, input, encoding| add(value, input, encoding).map(|()| true))
}

/// Like [`counted`], but `add` may read only part of an element. It returns whether the element is complete. After the first
/// element, which can decide the encoding, `reserve` gets the count, up to `MAX_RESERVED`.
pub(super) fn counted_in_parts<T: Default + Send + 'static>(
    finish: fn(T) -> Built,
    reserve: fn(&mut T, usize, EncodingConfig<'_>),
    mut add: impl FnMut(&mut T, &mut Input<'_>, EncodingConfig<'_>) -> Result<bool, Fault> + Send + 'static,
) -> Decoder {
    let (mut value, mut count, mut added) = (T::default(), None, 0);
    Box::new(move |input, _, encoding| {
        match count {
            None => count = Some(input.length()?),
            Some(count) if added == count => return Ok(Some(finish(std::mem::take(&mut value)))),
            Some(count) => {
                if add(&mut value, input, encoding)? {
                    added += 1;
                    if added == 1 {
                        reserve(&mut value, count.min(MAX_RESERVED) as usize, encoding);
                    }
                }
            }
        }
        Ok(None)
    })
}

/// Returns a decoder for a value with a header. `read_header` reads the header, and returns the decoder for the rest.
pub fn with_header(read_header: impl Fn(&mut Input<'_>) -> Result<Decoder, Fault> + Send + 'static) -> Decoder {
    let mut body: Option<Decoder> = None;
    Box::new(move |input, templates, encoding| match &mut body {
        Some(body) => body(input, templates, encoding),
        None => {
            body = Some(read_header(input)?);
            Ok(None)
        }
    })
}

/// Returns the entries of a ziplist, or an error with `message` if the ziplist is corrupt.
pub fn ziplist_entries<'z>(bytes: &'z [u8], message: &'static str) -> Result<Vec<Entry<'z>>, Error> {
    ziplist::entries(bytes).ok_or(Error::Corrupt(message))
}
