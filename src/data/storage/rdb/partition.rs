//! Divides an RDB stream by slot into standard RDB files. Records are copied unchanged, including module records.

use super::Error;
use super::checksum::Checksum;
use super::input::{Fault, Input};
use super::item::{Item, Leniency};
use super::parser::{Parser, Scope};
use crate::key::KeyHasher;
use coreslot_contract::settings::EncodingLimits;
use coreslot_slot::Slot;

/// A stream that is being divided.
pub struct Partition {
    parser: Parser,
    /// For each slot, the index of the output file (*part*) that gets its keys, or `None` if they are dropped.
    part_of: Vec<Option<usize>>,
    unparsed: Vec<u8>,
    /// The number of bytes that `unparsed` must hold before parsing can continue.
    wanted: usize,
    scope: Scope,
    /// The encoded attributes of the next key, buffered until its slot is known.
    attributes: Vec<u8>,
    input_checksum: Checksum,
    checksums: Vec<Checksum>,
    keys: u64,
    libraries: Vec<Vec<u8>>,
}

impl Partition {
    pub fn new(parts: usize, part_of: impl Fn(Slot) -> Option<usize>) -> Partition {
        let leniency = Leniency { skips: true, any_version: false };
        Partition {
            parser: Parser::new(EncodingLimits::default(), KeyHasher::new(0)).lenient(leniency).looking(),
            part_of: Slot::all().map(part_of).collect(),
            unparsed: Vec::new(),
            wanted: 0,
            scope: Scope::File,
            attributes: Vec::new(),
            input_checksum: Checksum::default(),
            checksums: vec![Checksum::default(); parts],
            keys: 0,
            libraries: Vec::new(),
        }
    }

    /// Parses more input, and returns the bytes to append to each output file. Input after the end of the stream is ignored.
    pub fn push(&mut self, bytes: &[u8]) -> Result<Vec<Vec<u8>>, Error> {
        let (mut parts, mut unparsed) = (vec![Vec::new(); self.checksums.len()], std::mem::take(&mut self.unparsed));
        unparsed.extend_from_slice(if self.parser.is_ended() { &[] } else { bytes });
        let mut at = 0;
        while !self.parser.is_past_data() && unparsed.len() - at >= self.wanted {
            let mut input = Input::new(&unparsed[at..]);
            self.wanted = match self.step(&mut input, &mut parts) {
                Ok(()) => 0,
                Err(Fault::Short(needed)) => needed - input.position(),
                Err(Fault::Bad(error)) => return Err(error),
            };
            at += input.position();
        }
        self.input_checksum.update(unparsed.drain(..at).as_slice());
        self.checksums.iter_mut().zip(&parts).for_each(|(checksum, part)| checksum.update(part));
        if self.parser.is_past_data() && matches!(self.parser.step(&mut Input::new(&unparsed)), Ok(Some(Item::End))) {
            self.parser.verify(&self.input_checksum)?;
            self.checksums.iter().zip(&mut parts).for_each(|(sum, part)| part.extend(sum.value().to_le_bytes()));
        }
        self.unparsed = unparsed;
        Ok(parts)
    }

    /// Returns the number of keys that were kept, once the stream has ended.
    pub fn keys(&self) -> Result<u64, Error> {
        if self.parser.is_ended() { Ok(self.keys) } else { Err(Error::Truncated) }
    }

    /// Returns the code of the function libraries so far.
    #[doc(hidden)]
    pub fn libraries(&self) -> &[Vec<u8>] {
        &self.libraries
    }

    fn step(&mut self, input: &mut Input<'_>, parts: &mut [Vec<u8>]) -> Result<(), Fault> {
        let is_opcode = self.parser.expects_opcode();
        if is_opcode {
            let is_metadata = self.parser.is_key_metadata(input.clone().byte()?);
            self.scope = if is_metadata { Scope::NextKey } else { Parser::scope(input.clone())? };
        }
        let (result, bytes) = (self.parser.step(input), input.consumed());
        match (self.scope, &result) {
            // Drop these fields, because a file with only some slots cannot resume the node's replication stream or migrations.
            (_, Ok(Some(Item::Aux(name, _)))) if name.starts_with(b"repl-") || name == b"slot-imports" => {}
            (Scope::File | Scope::LaterKeys, _) => parts.iter_mut().for_each(|part| part.extend_from_slice(bytes)),
            (Scope::NextKey, _) => self.attributes.extend_from_slice(bytes),
            (Scope::Key(slot), _) => match self.part_of[slot.index()] {
                Some(part) => {
                    parts[part].append(&mut self.attributes);
                    parts[part].extend_from_slice(bytes);
                    self.keys += u64::from(is_opcode && result.is_ok());
                }
                None => self.attributes.clear(),
            },
        }
        if let Some(Item::Function(code)) = result? {
            self.libraries.push(code);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::checksum::checksum;
    use super::super::write::{self, Record, Style};
    use super::*;
    use crate::types::value::Value;
    use coreslot_base::ids::Db;
    use std::assert_matches;

    fn file(has: impl Fn(Slot) -> bool) -> Vec<u8> {
        let mut bytes = Vec::new();
        write::header(&mut bytes, 10);
        write::function(&mut bytes, b"code", Style::default());
        write::select(&mut bytes, Db(3));
        for number in (0..60).filter(|number| has(Slot::of_key(&[*number]))) {
            let (value, deadline) = (Value::Bytes(&[number; 90]), (number % 2 == 0).then_some(number.into()));
            write::record(
                &mut bytes,
                &Record { key: &[number], value, deadline, idle: 0, frequency: 0 },
                Style::default(),
            );
        }
        write::end(&mut bytes);
        [&bytes[..], &checksum(&bytes).to_le_bytes()].concat()
    }

    #[test]
    fn parts_equal_files_of_their_slots_at_any_block_size() {
        let (part_of, mut whole) = (|slot: Slot| (slot.index() % 3).checked_sub(1), file(|_| true));
        for size in [1, 2, 7, 100, whole.len()] {
            let (mut partition, mut parts) = (Partition::new(2, part_of), [Vec::new(), Vec::new()]);
            for block in whole.chunks(size) {
                assert_eq!(partition.keys(), Err(Error::Truncated));
                parts.iter_mut().zip(partition.push(block).unwrap()).for_each(|(part, bytes)| part.extend(bytes));
            }
            assert_eq!(partition.libraries(), [b"code"]);
            assert_eq!(parts, [0, 1].map(|part| file(|slot| part_of(slot) == Some(part))));
        }
        *whole.iter_mut().nth_back(20).unwrap() ^= 1;
        assert_matches!(Partition::new(2, part_of).push(&whole), Err(Error::Checksum { .. }));
    }
}
