//! The [packed form](crate::types::packed) of a listpack.

use super::{END, HEADER, Listpack};
use crate::types::packed::{Packer, TIMED, Unpacker, WHOLE};

impl Listpack {
    #[inline]
    pub(crate) fn pack(&self, packer: &mut Packer<'_>) -> &[u8] {
        let bytes = self.as_bytes();
        match u8::try_from(self.header_count()) {
            Ok(count @ 1..TIMED) if packer.is_short(bytes.len()) => {
                packer.head.push(count);
                &bytes[HEADER..bytes.len() - 1]
            }
            _ => {
                packer.head.push(WHOLE);
                bytes
            }
        }
    }

    #[inline]
    pub(crate) fn unpack(mut unpacker: Unpacker<'_>) -> Listpack {
        let count = unpacker.byte();
        if count == WHOLE {
            return Listpack { bytes: unpacker.into_block(&[], &[]) };
        }
        let [a, b, c, d] = ((HEADER + unpacker.remaining() + 1) as u32).to_le_bytes();
        Listpack { bytes: unpacker.into_block(&[a, b, c, d, count, 0], &[END]) }
    }
}
