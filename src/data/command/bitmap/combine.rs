//! BITOP: strings combined bit by bit.

use crate::exec::Exec;
use crate::string::{missed, read};
use coreslot_base::bytes::to_lower;
use coreslot_base::notify::Class;
use coreslot_base::simd::Width;
use coreslot_resp::Error;
use coreslot_storage::store::Deadline;
use coreslot_storage::types::value::Kind;

#[derive(Clone, Copy, PartialEq)]
enum Operation {
    And,
    Or,
    Xor,
    Not,
    Diff,
    Diff1,
    AndOr,
    One,
}

impl Operation {
    fn parse(arg: &[u8]) -> Result<Operation, Error> {
        match to_lower(arg).as_slice() {
            b"and" => Ok(Operation::And),
            b"or" => Ok(Operation::Or),
            b"xor" => Ok(Operation::Xor),
            b"not" => Ok(Operation::Not),
            b"diff" => Ok(Operation::Diff),
            b"diff1" => Ok(Operation::Diff1),
            b"andor" => Ok(Operation::AndOr),
            b"one" => Ok(Operation::One),
            _ => Err(Error::Syntax),
        }
    }

    /// Checks that the number of source keys is valid for this operation.
    fn check_count(self, strings: usize) -> Result<(), Error> {
        let message = match self {
            Operation::Not if strings != 1 => "ERR BITOP NOT must be called with a single source key.",
            Operation::Diff if strings < 2 => "ERR BITOP DIFF must be called with at least two source keys.",
            Operation::Diff1 if strings < 2 => "ERR BITOP DIFF1 must be called with at least two source keys.",
            Operation::AndOr if strings < 2 => "ERR BITOP ANDOR must be called with at least two source keys.",
            _ => return Ok(()),
        };
        Err(Error::new(message))
    }

    /// Returns whether the operation was added in Redis 8.2.
    fn is_since_redis_8_2(self) -> bool {
        matches!(self, Operation::Diff | Operation::Diff1 | Operation::AndOr | Operation::One)
    }
}

/// The intermediate result of a BITOP.
#[derive(Default)]
struct Combined {
    result: Vec<u8>,
    /// For DIFF1 and ANDOR, the first source string. For ONE, the bits that are set in more than one source.
    auxiliary: Vec<u8>,
}

impl Combined {
    fn add(&mut self, operation: Operation, index: usize, text: &[u8]) {
        match (operation, index) {
            (Operation::And | Operation::Or | Operation::Xor | Operation::Diff, 0) => {
                self.result.extend_from_slice(text)
            }
            (Operation::Diff1 | Operation::AndOr, 0) => self.auxiliary.extend_from_slice(text),
            (Operation::Diff1 | Operation::AndOr, _) => self.apply(text, |byte, other| byte | other),
            (Operation::One, _) => {
                self.auxiliary.resize(self.result.len().max(text.len()), 0);
                let seen = self.result.iter().zip(text).map(|(byte, other)| byte & other);
                self.auxiliary.iter_mut().zip(seen).for_each(|(byte, twice)| *byte |= twice);
                self.apply(text, |byte, other| byte | other);
            }
            (Operation::And, _) => self.apply(text, |byte, other| byte & other),
            (Operation::Or, _) => self.apply(text, |byte, other| byte | other),
            (Operation::Xor, _) => self.apply(text, |byte, other| byte ^ other),
            (Operation::Not, _) => self.apply(text, |_, other| !other),
            (Operation::Diff, _) => self.apply(text, |byte, other| byte & !other),
        }
    }

    /// Combines the result with another string. The shorter of the two is padded with zeros.
    fn apply(&mut self, other: &[u8], combine: impl Fn(u8, u8) -> u8) {
        if self.result.len() < other.len() {
            self.result.resize(other.len(), 0);
        }
        let (common, beyond) = self.result.split_at_mut(other.len());
        combine_bytes(common, other, &combine, Width::BEST);
        // For most operations, the zero padding leaves the remaining bytes unchanged.
        if combine(u8::MAX, 0) == 0 {
            beyond.fill(0);
        }
    }

    fn finish(mut self, operation: Operation) -> Vec<u8> {
        let auxiliary = std::mem::take(&mut self.auxiliary);
        match operation {
            Operation::AndOr => self.apply(&auxiliary, |byte, other| byte & other),
            Operation::Diff1 | Operation::One => self.apply(&auxiliary, |byte, other| byte & !other),
            _ => {}
        }
        self.result
    }
}

fn combine_bytes(bytes: &mut [u8], others: &[u8], combine: impl Fn(u8, u8) -> u8, width: Width) {
    width.run(
        #[inline(always)]
        || {
            for (byte, other) in bytes.iter_mut().zip(others) {
                *byte = combine(*byte, *other);
            }
        },
    )
}

/// `BITOP AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE destination key [key ...]`
pub fn bitop(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let operation = Operation::parse(args[1])?;
    operation.check_count(args.len() - 3)?;
    let mut combined = Combined::default();
    for (index, bytes) in args[3..].iter().enumerate() {
        let key = exec.key(bytes);
        let value = read(exec.stores, exec.db, &key, exec.now)?;
        combined.add(operation, index, value.unwrap_or_default());
        if value.is_none() {
            missed(exec, &key);
        }
    }
    let result = combined.finish(operation);

    let key = exec.key(args[2]);
    let (db, now, length) = (exec.db, exec.now, result.len());
    if length > 0 {
        exec.notify_replacing(&key, Kind::String);
        if operation.is_since_redis_8_2() {
            exec.replicate_as(&[b"SET", key.bytes, &result]);
        }
        exec.store(key.slot).set_string_owned(db, &key, result, Deadline::Clear, now);
        exec.changed(1);
        exec.notify(Class::STRING, "set", &key);
    } else if exec.store(key.slot).remove(db, &key, now) {
        exec.changed(1);
        exec.notify(Class::GENERIC, "del", &key);
        if operation.is_since_redis_8_2() {
            exec.replicate_as(&[b"DEL", key.bytes]);
        }
    }
    exec.reply.int(length as i64);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn every_variant_matches_a_scalar_loop(pairs in prop::collection::vec(any::<(u8, u8)>(), 0..700)) {
            for width in Width::ALL {
                let (mut bytes, others): (Vec<u8>, Vec<u8>) = pairs.iter().copied().unzip();
                combine_bytes(&mut bytes, &others, |byte, other| byte & !other, width);
                prop_assert!(bytes.into_iter().eq(pairs.iter().map(|(byte, other)| byte & !other)));
            }
        }
    }
}
