//! BITFIELD: integers of arbitrary width at arbitrary bit offsets.

use super::parse_offset;
use crate::exec::Exec;
use crate::string::{announce_new, current, missed, read};
use coreslot_base::bytes::to_lower;
use coreslot_base::notify::Class;
use coreslot_base::number::parse_i64;
use coreslot_resp::{Error, Reply};
use smallvec::SmallVec;

/// `BITFIELD key [GET type offset | OVERFLOW WRAP | SAT | FAIL | SET type offset value | INCRBY type offset increment] ...`
pub fn bitfield(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let steps = parse(exec, &args[2..])?;
    if steps.iter().all(|step| step.action == Action::Get) {
        get_all(exec, args[1], &steps)
    } else {
        perform_all(exec, args[1], &steps)
    }
}

/// `BITFIELD_RO key [GET type offset] ...`
pub fn bitfield_ro(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let steps = parse(exec, &args[2..])?;
    if steps.iter().any(|step| step.action != Action::Get) {
        return Err(Error::new("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    get_all(exec, args[1], &steps)
}

/// What happens to a value that does not fit.
#[derive(Clone, Copy, PartialEq)]
enum Overflow {
    /// The high bits are discarded.
    Wrap,
    /// The value is clamped to the field's range.
    Saturate,
    /// Nothing is changed.
    Fail,
}

#[derive(Clone, Copy, PartialEq)]
enum Action {
    Get,
    Set(i64),
    Increment(i64),
}

/// The position and integer type of a bit field.
#[derive(Clone, Copy)]
struct Field {
    offset: u64,
    width: u32,
    signed: bool,
}

struct Step {
    field: Field,
    action: Action,
    overflow: Overflow,
}

fn parse(exec: &Exec<'_>, mut args: &[&[u8]]) -> Result<SmallVec<[Step; 4]>, Error> {
    let (mut steps, mut overflow) = (SmallVec::new(), Overflow::Wrap);
    while let [subcommand, rest @ ..] = args {
        let subcommand = to_lower(subcommand);
        args = match (subcommand.as_slice(), rest) {
            (b"get", [kind, offset, rest @ ..]) => {
                steps.push(Step { field: Field::parse(exec, kind, offset)?, action: Action::Get, overflow });
                rest
            }
            (b"set" | b"incrby", [kind, offset, value, rest @ ..]) => {
                let field = Field::parse(exec, kind, offset)?;
                let value = parse_i64(value).ok_or_else(|| Error::NotAnInteger)?;
                let action = if *subcommand == *b"set" { Action::Set(value) } else { Action::Increment(value) };
                steps.push(Step { field, action, overflow });
                rest
            }
            (b"overflow", [mode, rest @ ..]) => {
                overflow = match to_lower(mode).as_slice() {
                    b"wrap" => Overflow::Wrap,
                    b"sat" => Overflow::Saturate,
                    b"fail" => Overflow::Fail,
                    _ => return Err(Error::new("ERR Invalid OVERFLOW type specified")),
                };
                rest
            }
            _ => return Err(Error::Syntax),
        };
    }
    Ok(steps)
}

fn get_all(exec: &mut Exec<'_>, key: &[u8], steps: &[Step]) -> Result<(), Error> {
    let key = exec.key(key);
    let value = read(exec.stores, exec.db, &key, exec.now)?;
    exec.reply.array(steps.len());
    for step in steps {
        exec.reply.int(step.field.get(value.unwrap_or_default()) as i64);
    }
    if value.is_none() {
        missed(exec, &key);
    }
    Ok(())
}

fn perform_all(exec: &mut Exec<'_>, key: &[u8], steps: &[Step]) -> Result<(), Error> {
    let key = exec.key(key);
    let (db, now) = (exec.db, exec.now);
    let length = current(exec.stores, db, &key, now)?.map(<[u8]>::len);
    let written = steps.iter().filter(|step| step.action != Action::Get);
    let ranges: SmallVec<[_; 4]> = written.map(|step| (step.field.offset / 8) as usize..step.field.bytes()).collect();
    let grows = length.is_none_or(|length| ranges.iter().any(|range| length < range.end));
    if length.is_none() {
        announce_new(exec, &key);
    }
    let reply = &mut exec.reply;
    reply.array(steps.len());
    let changes = exec.stores.of(key.slot).edit_ranges(db, &key, &ranges, now, |bytes| {
        let changes = steps.iter().filter(|step| step.perform(bytes, grows, reply)).count();
        (changes, changes > 0 || grows)
    });
    // The string grows even if every operation overflows, so growth is recorded as a change and the command is replicated. Redis
    // does not replicate the command in this case, so its replicas diverge from the primary.
    exec.changed(changes.max(usize::from(grows)) as u64);
    if changes > 0 {
        exec.notify(Class::STRING, "setbit", &key);
    }
    Ok(())
}

impl Step {
    /// Executes the operation and writes its reply. Returns true if the operation wrote the field, and either the value changed
    /// or the command extended the string (`grown`).
    fn perform(&self, bytes: &mut [u8], grown: bool, reply: &mut Reply<'_>) -> bool {
        let old = self.field.get(bytes);
        let wanted = match self.action {
            Action::Get => {
                reply.int(old as i64);
                return false;
            }
            Action::Set(value) if self.field.treats_as_signed(value) => i128::from(value),
            Action::Set(value) => i128::from(value as u64),
            Action::Increment(by) => old + i128::from(by),
        };
        let Some(new) = self.field.fit(wanted, self.overflow) else {
            reply.null();
            return false;
        };
        self.field.set(bytes, new);
        reply.int(if matches!(self.action, Action::Set(_)) { old } else { new } as i64);
        grown || old != new
    }
}

impl Field {
    fn parse(exec: &Exec<'_>, kind: &[u8], offset: &[u8]) -> Result<Field, Error> {
        let (signed, width) = match kind {
            [b'i', width @ ..] => (true, width),
            [b'u', width @ ..] => (false, width),
            _ => (false, &b""[..]),
        };
        let widest = if signed { 64 } else { 63 };
        let width = parse_i64(width).and_then(|width| u32::try_from(width).ok());
        let width = width.filter(|width| (1..=widest).contains(width)).ok_or_else(|| {
            Error::new(
                "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
            )
        })?;
        Ok(Field { offset: parse_offset(exec, offset, Some(width))?, width, signed })
    }

    /// Returns the minimum string length that contains the whole field.
    fn bytes(self) -> usize {
        ((self.offset + u64::from(self.width) - 1) >> 3) as usize + 1
    }

    /// Reads the field. Bits past the end of the string are zero.
    fn get(self, bytes: &[u8]) -> i128 {
        let mut value = 0;
        for byte in self.offset >> 3..self.bytes() as u64 {
            value = value << 8 | u128::from(bytes.get(byte as usize).copied().unwrap_or(0));
        }
        self.wrap((value >> self.trailing_bits()) as i128)
    }

    fn set(self, bytes: &mut [u8], value: i128) {
        let mut mask = ((1_u128 << self.width) - 1) << self.trailing_bits();
        let mut value = (value as u128) << self.trailing_bits();
        for byte in bytes[(self.offset >> 3) as usize..self.bytes()].iter_mut().rev() {
            *byte = *byte & !(mask as u8) | (value & mask) as u8;
            (mask, value) = (mask >> 8, value >> 8);
        }
    }

    /// Returns the number of bits that follow the field in its last byte.
    fn trailing_bits(self) -> u32 {
        (8 * self.bytes() as u64 - self.offset) as u32 - self.width
    }

    /// Returns whether SET treats `value` as signed. Returns false for an unsigned field. Also returns false if the value is so
    /// negative that Redis's overflow check wraps around and treats the value as too large.
    fn treats_as_signed(self, value: i64) -> bool {
        self.signed && (self.width == 64 || i128::from(value) >= (1i128 << (self.width - 1)) - 1 - i128::from(i64::MAX))
    }

    /// Applies the overflow policy to `value`. Returns `None` if it does not fit and the policy is FAIL.
    fn fit(self, value: i128, overflow: Overflow) -> Option<i128> {
        let (min, max) = if self.signed {
            (-(1i128 << (self.width - 1)), (1i128 << (self.width - 1)) - 1)
        } else {
            (0, (1i128 << self.width) - 1)
        };
        match overflow {
            _ if (min..=max).contains(&value) => Some(value),
            Overflow::Wrap => Some(self.wrap(value)),
            Overflow::Saturate => Some(value.clamp(min, max)),
            Overflow::Fail => None,
        }
    }

    /// Truncates `value` to the field's width, sign-extending it if the field is signed.
    fn wrap(self, value: i128) -> i128 {
        let unused_bits = i128::BITS - self.width;
        if self.signed {
            value << unused_bits >> unused_bits
        } else {
            ((value as u128) << unused_bits >> unused_bits) as i128
        }
    }
}
