//! The union of HyperLogLogs: the maximum of each register.

use super::{Corrupt, DENSE, HEADER, REGISTERS, count_registers, dense, merge_into, raise, registers, set_dense};
use coreslot_base::simd::Width;

/// A union in progress. Dense inputs stay packed, which is faster than unpacking each and packing the result.
#[derive(Default)]
pub struct Union {
    /// The union of the dense inputs, as a complete value.
    dense: Option<Vec<u8>>,
    /// The union of the sparse inputs, with one byte per register.
    sparse: Option<Box<[u8; REGISTERS]>>,
}

impl Union {
    /// Adds a HyperLogLog, which must have a valid header.
    pub fn add(&mut self, bytes: &[u8]) -> Result<(), Corrupt> {
        match &mut self.dense {
            _ if bytes[4] != DENSE => merge_into(self.sparse.get_or_insert_with(zeroed), bytes)?,
            Some(merged) => dense::raise_all(&mut merged[HEADER..], registers(bytes), Width::BEST),
            None => self.dense = Some(bytes.to_vec()),
        }
        Ok(())
    }

    /// Estimates the cardinality.
    pub fn count(self) -> u64 {
        let mut values = self.sparse.unwrap_or_else(zeroed);
        if let Some(merged) = &self.dense {
            dense::merge_into(&mut values, registers(merged), Width::BEST);
        }
        count_registers(&values)
    }

    /// Returns the new value of `target`, which must have been added. It is dense if any input was.
    pub fn replace(self, target: &[u8], sparse_max: usize) -> Result<Vec<u8>, Corrupt> {
        let Some(mut bytes) = self.dense else {
            let mut bytes = target.to_vec();
            for (index, &value) in self.sparse.iter().flat_map(|it| it.iter()).enumerate().filter(|it| *it.1 > 0) {
                raise(&mut bytes, index, value, sparse_max)?;
            }
            return Ok(bytes);
        };
        if let Some(mut values) = self.sparse {
            dense::merge_into(&mut values, registers(&bytes), Width::BEST);
            set_dense(&mut bytes, &values);
        }
        bytes[..HEADER].copy_from_slice(&target[..HEADER]);
        bytes[4] = DENSE;
        Ok(bytes)
    }
}

fn zeroed() -> Box<[u8; REGISTERS]> {
    Box::new([0; REGISTERS])
}
