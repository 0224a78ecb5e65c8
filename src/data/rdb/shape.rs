//! What the bytes of each type consist of, so that a value can be passed over without making anything of it.
//!
//! A [`Passage`] keeps no bytes: it goes on where the input ended, even within a string.

use super::input::{Fault, Input};
use super::{Error, kind};

/// A part of a value.
#[derive(Clone, Copy, Debug)]
pub enum Part {
    /// So many lengths, or numbers that are written like them.
    Lengths(u8),
    /// A string in any of its forms.
    Text,
    /// So many bytes.
    Bytes(u8),
    /// A number as text with its length before it.
    Float,
    /// A length, and so many times these parts.
    Each(&'static [Part]),
    /// What a module wrote: parts with a mark before each, up to the mark 0.
    Marked,
    /// An array: how many elements, perhaps where the next is inserted, then each with its index.
    Array,
    /// An element of an array: a mark, then a text or a number.
    Element,
}

use Part::{Array, Bytes, Each, Element, Float, Lengths, Marked, Text};

/// An id of a stream as it is in memory, and a time.
const ID: Part = Bytes(16);
const TIME: Part = Bytes(8);

/// The nodes of a stream.
const NODES: Part = Each(&[Text, Text]);
/// What a group has given out: id, time, how often.
const GIVEN: Part = Each(&[ID, TIME, Lengths(1)]);
/// Consumers with the time they were seen, since Redis 7.2 also when they got something, and what they have.
const CONSUMERS: Part = Each(&[Text, TIME, Each(&[ID])]);
const CONSUMERS_3: Part = Each(&[Text, TIME, TIME, Each(&[ID])]);
const GROUPS_3: Part = Each(&[Text, Lengths(3), GIVEN, CONSUMERS_3]);
/// Since Redis 8.8 also what was given back.
const GROUPS_5: Part = Each(&[Text, Lengths(3), GIVEN, CONSUMERS_3, Each(&[ID])]);
/// What producers sent last, by which a stream of Redis 8.6 knows entries that come again.
const PRODUCERS: Part = Each(&[Text, Each(&[Text, Lengths(2)])]);

/// Returns what the value of a key in the form `kind` consists of; none: that is not known.
#[inline]
pub fn of(kind: u8) -> Option<&'static [Part]> {
    Some(match kind {
        kind::STRING | kind::HASH_ZIPMAP | kind::LIST_ZIPLIST | kind::SET_INTSET => &[Text],
        kind::ZSET_ZIPLIST | kind::HASH_ZIPLIST | kind::HASH_LISTPACK => &[Text],
        kind::ZSET_LISTPACK | kind::SET_LISTPACK => &[Text],
        kind::LIST | kind::SET | kind::QUICKLIST => &[Each(&[Text])],
        kind::HASH => &[Each(&[Text, Text])],
        kind::ZSET => &[Each(&[Text, Float])],
        kind::ZSET_2 => &[Each(&[Text, Bytes(8)])],
        kind::QUICKLIST_2 => &[Each(&[Lengths(1), Text])],
        // A deadline before each field, 0 for none, and the first of all in front.
        kind::HASH_EXPIRING_EARLY => &[Each(&[Lengths(1), Text, Text])],
        kind::HASH_LISTPACK_EXPIRING_EARLY => &[Text],
        kind::HASH_EXPIRING => &[TIME, Each(&[Lengths(1), Text, Text])],
        kind::HASH_LISTPACK_EXPIRING => &[TIME, Text],
        kind::VALKEY_HASH_2 => &[Each(&[Text, Text, TIME])],
        kind::STREAM => &[NODES, Lengths(3), Each(&[Text, Lengths(2), GIVEN, CONSUMERS])],
        kind::STREAM_2 => &[NODES, Lengths(8), Each(&[Text, Lengths(3), GIVEN, CONSUMERS])],
        kind::STREAM_3 => &[NODES, Lengths(8), GROUPS_3],
        kind::STREAM_4 => &[NODES, Lengths(8), GROUPS_3, Lengths(2), PRODUCERS, Lengths(2)],
        kind::STREAM_5 => &[NODES, Lengths(8), GROUPS_5, Lengths(2), PRODUCERS, Lengths(2)],
        kind::ARRAY => &[Array],
        kind::MODULE_2 => &[Lengths(1), Marked],
        _ => return None,
    })
}

/// Parts under way.
struct Row {
    parts: &'static [Part],
    next: usize,
    /// How often they are still to come, with this time.
    left: u64,
}

/// A value that is being passed over.
pub struct Passage {
    rows: Vec<Row>,
    /// Bytes to pass over before the next part.
    bytes: u64,
}

impl Passage {
    /// Over these parts.
    pub fn over(parts: &'static [Part]) -> Passage {
        Passage { rows: vec![Row { parts, next: 0, left: 1 }], bytes: 0 }
    }

    /// Passes on. When the input is too short, what was passed stays passed.
    pub fn read(&mut self, input: &mut Input<'_>) -> Result<(), Fault> {
        loop {
            self.bytes -= input.pass(self.bytes);
            if self.bytes > 0 {
                return Err(Fault::Short(input.position() + 1));
            }
            let Some(row) = self.rows.last_mut() else { return Ok(()) };
            let Some(part) = row.parts.get(row.next) else {
                (row.next, row.left) = (0, row.left - 1);
                if row.left == 0 {
                    self.rows.pop();
                }
                continue;
            };
            row.next += 1;
            let start = input.position();
            if let Err(fault) = self.part(*part, input) {
                input.rewind(start);
                if let Some(row) = self.rows.last_mut() {
                    row.next -= 1;
                }
                return Err(fault);
            }
        }
    }

    fn part(&mut self, part: Part, input: &mut Input<'_>) -> Result<(), Fault> {
        match part {
            Lengths(count) => (0..count).try_for_each(|_| input.length().map(drop))?,
            Text => self.bytes = input.text_length()?,
            Bytes(count) => self.bytes = count.into(),
            // From 253 on it is one of the three that have no digits.
            Float => self.bytes = Some(input.byte()?).filter(|length| *length < 253).unwrap_or(0).into(),
            Each(parts) => {
                let left = input.length()?;
                if left > 0 {
                    self.rows.push(Row { parts, next: 0, left });
                }
            }
            Array => {
                let left = input.length()?;
                if input.length()? != 0 {
                    input.length()?;
                }
                self.rows.extend((left > 0).then_some(Row { parts: &[Lengths(1), Element], next: 0, left }));
            }
            Element => match input.length()? {
                0 | 3 => self.bytes = input.text_length()?,
                1 | 2 => self.bytes = 8,
                _ => return Err(Error::Corrupt("an element of an array with an unknown mark").into()),
            },
            Marked => {
                let parts: &[Part] = match input.length()? {
                    0 => return Ok(()),
                    1 | 2 => &[Lengths(1), Marked],
                    3 => &[Bytes(4), Marked],
                    4 => &[Bytes(8), Marked],
                    5 => &[Text, Marked],
                    _ => return Err(Error::Corrupt("a module's value with an unknown mark").into()),
                };
                // In the place of this one, which was the last of its row: else each would be kept until the end.
                self.rows.pop_if(|row| row.next == row.parts.len() && row.left == 1);
                self.rows.push(Row { parts, next: 0, left: 1 });
            }
        }
        Ok(())
    }
}
