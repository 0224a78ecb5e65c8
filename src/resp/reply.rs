//! The reply writer, which encapsulates the wire format of replies.
//!
//! It appends to a borrowed buffer, so one buffer can hold the replies of many commands. Callers specify the logical type (map,
//! double, null), and the writer chooses the RESP2 or RESP3 encoding.

use super::Error;
use crate::overflow::Overflow;
use coreslot_base::chain::{Chain, chunk_size};
use coreslot_base::double;
use std::sync::Arc;

/// The protocol version a connection speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
pub enum Proto {
    /// RESP2, the default for new connections.
    #[default]
    Resp2,
    /// RESP3, after HELLO 3.
    Resp3,
}

impl Proto {
    /// Returns the encoding of a null array.
    pub fn null_array(self) -> &'static [u8] {
        if self == Proto::Resp3 { b"_\r\n" } else { b"*-1\r\n" }
    }
}

/// Appends replies to a buffer.
pub struct Reply<'b> {
    out: &'b mut Vec<u8>,
    proto: Proto,
    /// Where a long reply goes, and the reply's offset in `out`.
    overflow: Option<(&'b mut Overflow, usize)>,
}

impl<'b> Reply<'b> {
    /// Creates a writer that appends to `out`.
    pub fn new(out: &'b mut Vec<u8>, proto: Proto) -> Self {
        Reply { out, proto, overflow: None }
    }

    /// Creates a writer of one reply, which moves to `overflow` if it is long.
    #[doc(hidden)]
    #[inline(always)]
    pub fn with_overflow(out: &'b mut Vec<u8>, proto: Proto, overflow: &'b mut Overflow) -> Self {
        debug_assert!(overflow.is_empty(), "each long reply is taken");
        Reply { overflow: Some((overflow, out.len())), out, proto }
    }

    /// If the reply has overflowed, moves the rest of it too. Returns it and its position.
    #[inline]
    fn overflowed(&mut self) -> Option<(&mut Chain, usize)> {
        let (overflow, start) = self.overflow.as_mut().filter(|(overflow, _)| !overflow.is_empty())?;
        overflow.flush(self.out, *start);
        Some((&mut overflow.chain, *start))
    }

    /// The protocol version replies are written in.
    pub fn proto(&self) -> Proto {
        self.proto
    }

    /// Returns the write position. Pass it to [`truncate`](Reply::truncate) to discard a partial reply.
    pub fn position(&self) -> usize {
        self.out.len() + self.overflow.as_ref().map_or(0, |(overflow, _)| overflow.len())
    }

    /// Discards everything after `position`.
    pub fn truncate(&mut self, position: usize) {
        match self.overflowed() {
            Some((chain, start)) => _ = chain.split_off(position - start),
            None => self.out.truncate(position),
        }
    }

    /// Writes bytes that are already RESP-encoded.
    #[inline]
    pub fn raw(&mut self, bytes: &[u8]) {
        if bytes.len() > self.out.capacity().wrapping_sub(self.out.len()) {
            return self.grow(bytes);
        }
        self.out.extend_from_slice(bytes);
    }

    /// Like `raw`. Passing the bytes by value keeps them in a register.
    #[inline(always)]
    fn few<const N: usize>(&mut self, bytes: [u8; N]) {
        #[cold]
        #[inline(never)]
        fn grow<const N: usize>(reply: &mut Reply<'_>, bytes: [u8; N]) {
            reply.grow(&bytes)
        }
        if N > self.out.capacity().wrapping_sub(self.out.len()) {
            grow(self, bytes)
        } else {
            self.out.extend_from_slice(&bytes)
        }
    }

    /// Writes bytes that do not fit. Checking the reply's size only here costs short replies nothing.
    #[cold]
    #[inline(never)]
    fn grow(&mut self, bytes: &[u8]) {
        if let Some((overflow, start)) = &mut self.overflow
            && (self.out.len() - *start + bytes.len() > chunk_size() || overflow.chain.is_cut())
        {
            overflow.flush(self.out, *start);
            if overflow.chain.is_cut() {
                // Without room in the buffer, each later write comes here too, and is counted instead of copied.
                self.out.shrink_to_fit();
                return overflow.chain.extend(bytes);
            }
            if bytes.len() > chunk_size() / 4 {
                overflow.expect(bytes.len());
                return bytes.chunks(chunk_size()).for_each(|chunk| overflow.chain.extend(chunk));
            }
        }
        // Otherwise the buffer could grow to fit a string exactly, and then double for the CRLF.
        self.out.reserve(bytes.len() + 2);
        self.out.extend_from_slice(bytes);
    }

    /// Writes a bulk string, by reference if possible.
    #[doc(hidden)]
    #[cold]
    pub fn shared_bulk(&mut self, string: Arc<Vec<u8>>) {
        self.bulk_head(string.len());
        match &mut self.overflow {
            Some((overflow, start)) => {
                overflow.flush(self.out, *start);
                overflow.chain.push(string.into());
            }
            None => self.raw(&string),
        }
        self.raw(b"\r\n");
    }

    /// Writes `+OK`.
    #[inline]
    pub fn ok(&mut self) {
        self.raw(b"+OK\r\n");
    }

    /// Writes a simple string. `text` must not contain CR or LF.
    #[inline]
    pub fn simple(&mut self, text: &str) {
        self.raw(b"+");
        self.raw(text.as_bytes());
        self.raw(b"\r\n");
    }

    /// Writes an error. As in Redis, CR and LF become spaces, so that the message cannot inject a reply.
    pub fn error(&mut self, error: &Error) {
        self.out.push(b'-');
        let start = self.out.len();
        match error {
            Error::Bytes(bytes) => self.out.extend_from_slice(bytes),
            other => self.out.extend_from_slice(other.to_string().as_bytes()),
        }
        for byte in &mut self.out[start..] {
            if matches!(*byte, b'\r' | b'\n') {
                *byte = b' ';
            }
        }
        self.raw(b"\r\n");
    }

    /// Writes an integer.
    #[inline]
    pub fn int(&mut self, value: i64) {
        self.prefixed(b':', value);
    }

    /// Writes a bulk string.
    #[inline]
    pub fn bulk(&mut self, bytes: &[u8]) {
        self.prefixed(b'$', bytes.len() as i64);
        self.raw(bytes);
        self.raw(b"\r\n");
    }

    /// Writes a bulk string header. The caller must add `length` bytes and a CRLF.
    pub fn bulk_head(&mut self, length: usize) {
        self.prefixed(b'$', length as i64);
    }

    /// Writes a bulk string or null.
    pub fn bulk_or_null(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => self.bulk(bytes),
            None => self.null(),
        }
    }

    /// Writes an integer as a bulk string.
    pub fn bulk_int(&mut self, value: i64) {
        self.bulk(itoa::Buffer::new().format(value).as_bytes());
    }

    /// Writes a null.
    pub fn null(&mut self) {
        self.raw(if self.proto == Proto::Resp3 { b"_\r\n" } else { b"$-1\r\n" });
    }

    /// Writes a null array, as for an aborted EXEC or a blocking pop that timed out.
    pub fn null_array(&mut self) {
        self.raw(self.proto.null_array());
    }

    /// Writes the header of an array of `len` elements.
    #[inline]
    pub fn array(&mut self, len: usize) {
        self.prefixed(b'*', len as i64);
    }

    /// Writes the header of a map of `len` key-value pairs.
    pub fn map(&mut self, len: usize) {
        match self.proto {
            Proto::Resp3 => self.prefixed(b'%', len as i64),
            Proto::Resp2 => self.prefixed(b'*', 2 * len as i64),
        }
    }

    /// Writes the key of a map entry. The caller must write the value next.
    pub fn field(&mut self, name: impl AsRef<[u8]>) -> &mut Self {
        self.bulk(name.as_ref());
        self
    }

    /// Writes an array of bulk strings.
    #[inline]
    pub fn bulks(&mut self, items: impl IntoIterator<Item: AsRef<[u8]>, IntoIter: ExactSizeIterator>) {
        let items = items.into_iter();
        self.array(items.len());
        items.for_each(|item| self.bulk(item.as_ref()));
    }

    /// Writes the header of a set of `len` elements.
    pub fn set(&mut self, len: usize) {
        self.prefixed(if self.proto == Proto::Resp3 { b'~' } else { b'*' }, len as i64);
    }

    /// Writes the header of a push message of `len` elements.
    pub fn push(&mut self, len: usize) {
        self.prefixed(if self.proto == Proto::Resp3 { b'>' } else { b'*' }, len as i64);
    }

    /// Writes a boolean, or an integer in RESP2.
    pub fn bool(&mut self, value: bool) {
        match self.proto {
            Proto::Resp3 => self.raw(if value { b"#t\r\n" } else { b"#f\r\n" }),
            Proto::Resp2 => self.int(i64::from(value)),
        }
    }

    /// Writes a double, or a bulk string in RESP2.
    pub fn double(&mut self, value: f64) {
        let mut buffer = double::Buffer::new();
        let text = buffer.format(value);
        match self.proto {
            Proto::Resp3 => {
                self.raw(b",");
                self.raw(text);
                self.raw(b"\r\n");
            }
            Proto::Resp2 => self.bulk(text),
        }
    }

    /// Writes human-readable text (INFO, CLIENT LIST) as a `txt` verbatim string, or a bulk string in RESP2.
    pub fn verbatim(&mut self, text: &[u8]) {
        match self.proto {
            Proto::Resp2 => self.bulk(text),
            Proto::Resp3 => {
                self.prefixed(b'=', text.len() as i64 + 4);
                self.raw(b"txt:");
                self.raw(text);
                self.raw(b"\r\n");
            }
        }
    }

    /// Inserts the output of `write` at `position`. Used for the header of an array whose length was not known in advance.
    pub fn insert_at(&mut self, position: usize, write: impl FnOnce(&mut Self)) {
        let end = self.position();
        write(self);
        if let Some((chain, start)) = self.overflowed() {
            let written = chain.split_off(end - start);
            let rest = chain.split_off(position - start);
            chain.append(written);
            return chain.append(rest);
        }
        let written = self.position() - end;
        self.out[position..].rotate_right(written);
    }

    /// Writes a type byte, a number and CRLF. Nearly all numbers are below 100 and take a fast path.
    #[inline(always)]
    fn prefixed(&mut self, kind: u8, value: i64) {
        let digit = |number: i64| b'0' + number as u8;
        match value {
            0..10 => self.few([kind, digit(value), b'\r', b'\n']),
            10..100 => self.few([kind, digit(value / 10), digit(value % 10), b'\r', b'\n']),
            _ => self.prefixed_long(kind, value),
        }
    }

    #[inline(never)]
    fn prefixed_long(&mut self, kind: u8, value: i64) {
        self.few([kind]);
        self.raw(itoa::Buffer::new().format(value).as_bytes());
        self.raw(b"\r\n");
    }
}
