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
    counted_in_parts(finish, move |value, input, encoding| add(value, input, encoding).map(|()| true))
}

/// Like [`counted`], but `add` may read only part of an element. It returns whether the element is complete.
pub(super) fn counted_in_parts<T: Default + Send + 'static>(
    finish: fn(T) -> Built,
    mut add: impl FnMut(&mut T, &mut Input<'_>, EncodingConfig<'_>) -> Result<bool, Fault> + Send + 'static,
) -> Decoder {
    let (mut value, mut left) = (T::default(), None);
    Box::new(move |input, _, encoding| {
        left = Some(match left {
            None => input.length()?,
            Some(0) => return Ok(Some(finish(std::mem::take(&mut value)))),
            Some(left) => left - u64::from(add(&mut value, input, encoding)?),
        });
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
