//! The encoding in which nodes exchange parts of an answer. Integers have eight bytes, little-endian, and a length precedes each
//! string and list. Any client can send such bytes, so a reader trusts none of them.

use coreslot_resp::Error;

pub fn corrupt() -> Error {
    Error::new("ERR A message between the nodes of a search is malformed. Run the same release on all nodes")
}

/// Appends values to a buffer.
pub trait Write {
    fn put_integer(&mut self, integer: u64);

    fn put_bytes(&mut self, bytes: &[u8]);

    fn put_count(&mut self, count: usize) {
        self.put_integer(count as u64);
    }

    fn put_number(&mut self, number: f64) {
        self.put_integer(number.to_bits());
    }

    fn put_list<T: AsRef<[u8]>>(&mut self, items: impl ExactSizeIterator<Item = T>) {
        self.put_count(items.len());
        for item in items {
            self.put_bytes(item.as_ref());
        }
    }
}

impl Write for Vec<u8> {
    fn put_integer(&mut self, integer: u64) {
        self.extend_from_slice(&integer.to_le_bytes());
    }

    fn put_bytes(&mut self, bytes: &[u8]) {
        self.put_count(bytes.len());
        self.extend_from_slice(bytes);
    }
}

/// The bytes that have not been read.
#[derive(Clone, Copy)]
pub struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    pub fn integer(&mut self) -> Result<u64, Error> {
        let (bytes, rest) = self.0.split_first_chunk().ok_or_else(corrupt)?;
        self.0 = rest;
        Ok(u64::from_le_bytes(*bytes))
    }

    /// Reads an integer that is at most `limit`.
    pub fn count(&mut self, limit: usize) -> Result<usize, Error> {
        usize::try_from(self.integer()?).ok().filter(|count| *count <= limit).ok_or_else(corrupt)
    }

    pub fn flag(&mut self) -> Result<bool, Error> {
        Ok(self.count(1)? == 1)
    }

    pub fn number(&mut self) -> Result<f64, Error> {
        self.integer().map(f64::from_bits)
    }

    pub fn bytes(&mut self) -> Result<&'a [u8], Error> {
        let length = self.count(usize::MAX)?;
        self.0.split_off(..length).ok_or_else(corrupt)
    }

    /// Reads a count of at most `limit`, and then that many items.
    pub fn list<T, C: FromIterator<T>>(
        &mut self,
        limit: usize,
        mut item: impl FnMut(&mut Reader<'a>) -> Result<T, Error>,
    ) -> Result<C, Error> {
        (0..self.count(limit.min(self.0.len()))?).map(|_| item(self)).collect()
    }
}
