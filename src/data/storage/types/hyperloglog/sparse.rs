//! The sparse encoding: run-length encoded registers.
//!
//! ```text
//! 00llllll           up to 64 registers of 0
//! 01llllll llllllll  up to 16384 registers of 0
//! 1vvvvvll           up to 4 registers of 1 to 32        lengths and values are stored minus one
//! ```

use super::{Corrupt, REGISTERS};

/// The encoded registers of an empty HyperLogLog: a single run of zeroes.
pub const EMPTY: [u8; 2] = [0x7F, 0xFF];

const MAX_SHORT_ZERO_RUN: usize = 64;
const MAX_VALUE_RUN: usize = 4;
const MAX_VALUE: u8 = 32;
/// Number of runs checked for merging after an update. Source: Redis 7.0 `hllSparseSet`.
const MERGE_SCAN_RUNS: usize = 5;

/// Consecutive registers with the same value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    /// The value of each register.
    pub value: u8,
    /// The number of registers.
    pub length: usize,
    /// The encoded size in bytes.
    pub size: usize,
}

impl Run {
    /// Decodes the run at the start of `bytes`.
    fn read(bytes: &[u8]) -> Result<Run, Corrupt> {
        let first = bytes[0];
        let length = usize::from(first & 0x3F);
        match first >> 6 {
            0 => Ok(Run { value: 0, length: length + 1, size: 1 }),
            1 => {
                let low = *bytes.get(1).ok_or(Corrupt)?;
                Ok(Run { value: 0, length: (length << 8 | usize::from(low)) + 1, size: 2 })
            }
            _ => Ok(Run { value: (first >> 2 & 0x1F) + 1, length: length % MAX_VALUE_RUN + 1, size: 1 }),
        }
    }

    /// Returns whether the registers are nonzero.
    fn is_nonzero(&self) -> bool {
        self.value > 0
    }
}

/// Iterates over the runs. Yields [`Corrupt`] unless they cover all registers exactly.
pub fn runs(bytes: &[u8]) -> impl Iterator<Item = Result<Run, Corrupt>> {
    let (mut rest, mut covered, mut failed) = (bytes, 0, false);
    std::iter::from_fn(move || {
        if failed || rest.is_empty() && covered == REGISTERS {
            return None;
        }
        let run = if rest.is_empty() { Err(Corrupt) } else { Run::read(rest) };
        let run = run.and_then(|run| if covered + run.length > REGISTERS { Err(Corrupt) } else { Ok(run) });
        match run {
            Ok(run) => {
                covered += run.length;
                rest = &rest[run.size..];
            }
            Err(_) => failed = true,
        }
        Some(run)
    })
}

/// Encodes a run of `length` registers whose value is 0.
fn write_zeroes(out: &mut Vec<u8>, length: usize) {
    match length {
        0 => {}
        1..=MAX_SHORT_ZERO_RUN => out.push(length as u8 - 1),
        _ => out.extend([0x40 | ((length - 1) >> 8) as u8, (length - 1) as u8]),
    }
}

/// Encodes a run of up to four registers with the same nonzero value.
fn write_values(out: &mut Vec<u8>, value: u8, length: usize) {
    if length > 0 {
        out.push(0x80 | (value - 1) << 2 | (length as u8 - 1));
    }
}

/// The result of raising a register.
pub enum Raised {
    /// The register already held the requested value or a higher one.
    Same,
    /// The updated register data.
    Registers(Vec<u8>),
    /// The update requires the dense encoding.
    TooLarge,
}

/// Raises a register to at least `value`. As in Redis, growth beyond `limit` bytes is rejected even if merging adjacent runs
/// would shrink the result again.
pub fn raise(bytes: &[u8], index: usize, value: u8, limit: usize) -> Result<Raised, Corrupt> {
    if value > MAX_VALUE {
        return Ok(Raised::TooLarge);
    }
    // Find the run that contains the register, and the run before that one.
    let (mut at, mut first, mut before) = (0, 0, None);
    let run = loop {
        if at >= bytes.len() {
            return Err(Corrupt);
        }
        let run = Run::read(&bytes[at..])?;
        if index < first + run.length {
            break run;
        }
        (before, at, first) = (Some(at), at + run.size, first + run.length);
    };
    if run.value >= value {
        return Ok(Raised::Same);
    }

    // Split the run around the register.
    let mut out = Vec::with_capacity(bytes.len() + 4);
    out.extend(&bytes[..at]);
    let (left, right) = (index - first, first + run.length - 1 - index);
    if run.is_nonzero() {
        write_values(&mut out, run.value, left);
        write_values(&mut out, value, 1);
        write_values(&mut out, run.value, right);
    } else {
        write_zeroes(&mut out, left);
        write_values(&mut out, value, 1);
        write_zeroes(&mut out, right);
    }
    out.extend(&bytes[at + run.size..]);
    if out.len() > bytes.len() && out.len() > limit {
        return Ok(Raised::TooLarge);
    }
    merge_runs(&mut out, before.unwrap_or(0));
    Ok(Raised::Registers(out))
}

/// Merges adjacent runs of equal value, starting at `at`.
fn merge_runs(bytes: &mut Vec<u8>, mut at: usize) {
    for _ in 0..MERGE_SCAN_RUNS {
        let Some(Ok(run)) = bytes.get(at..).filter(|rest| !rest.is_empty()).map(Run::read) else { return };
        let next = bytes.get(at + 1..).filter(|rest| !rest.is_empty()).map(Run::read);
        match next {
            Some(Ok(next))
                if run.is_nonzero() && next.value == run.value && run.length + next.length <= MAX_VALUE_RUN =>
            {
                bytes.remove(at);
                bytes[at] = 0x80 | (run.value - 1) << 2 | (run.length + next.length - 1) as u8;
            }
            _ => at += run.size,
        }
    }
}
