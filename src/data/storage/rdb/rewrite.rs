//! Converts an RDB stream to commands. This produces the base file of an AOF when `aof-use-rdb-preamble` is off.

use super::Error;
use super::commands;
use super::keyless::SEARCH_DEFINITION;
use super::read::{Item, Reader, Record};
use super::value::Built;
use crate::codec::batch::command;
use crate::key::KeyHasher;
use coreslot_base::ids::Db;
use coreslot_contract::settings::EncodingLimits;

/// An incremental converter from RDB to commands.
pub struct Rewriter {
    reader: Reader,
    db: Option<Db>,
}

impl Rewriter {
    /// Creates a rewriter for a new stream.
    pub fn new(hasher: KeyHasher) -> Rewriter {
        Rewriter { reader: Reader::new(EncodingLimits::default(), hasher, false), db: None }
    }

    /// Parses the next bytes of the snapshot, and appends the resulting commands to `out`.
    ///
    /// # Errors
    /// If the input is not valid RDB.
    pub fn push(&mut self, bytes: Vec<u8>, out: &mut Vec<u8>) -> Result<(), Error> {
        self.reader.push_owned(bytes);
        while let Some(item) = self.reader.item()? {
            match item {
                Item::Function(source) => command(out, &[b"FUNCTION", b"LOAD", &source]),
                Item::Aux(name, command) if name == SEARCH_DEFINITION.as_bytes() => {
                    self.select(Db(0), out);
                    out.extend(command);
                }
                Item::Record(record) => self.record(record, out),
                Item::Aux(..) | Item::Skipped(..) | Item::End => {}
            }
        }
        Ok(())
    }

    fn select(&mut self, db: Db, out: &mut Vec<u8>) {
        if self.db.replace(db) != Some(db) {
            commands::select(out, db);
        }
    }

    fn record(&mut self, record: Record, out: &mut Vec<u8>) {
        let Record { db, key, value, deadline, .. } = record;
        let Built::Value(value) = value else { return };
        self.select(db, out);
        commands::put_value(out, &key, value.value());
        commands::put_expiry(out, &key, deadline);
    }
}

#[cfg(test)]
mod tests {
    use super::super::write::{self, Style};
    use super::*;
    use crate::types::EncodingConfig;
    use crate::types::hash::Hash;
    use crate::types::set::Set;
    use crate::types::value::Object;

    fn rewritten(records: &[(Db, &str, Object, Option<u64>)]) -> String {
        let (mut snapshot, hasher) = (Vec::new(), KeyHasher::new(1));
        write::header(&mut snapshot, 0);
        write::function(&mut snapshot, b"code", Style::default());
        for (db, key, object, deadline) in records {
            write::select(&mut snapshot, *db);
            let key = key.as_bytes();
            let record = write::Record { key, value: object.value(), deadline: *deadline, idle: 0, frequency: 0 };
            write::record(&mut snapshot, &record, Style::default());
        }
        let (mut rewriter, mut out) = (Rewriter::new(hasher), Vec::new());
        snapshot.chunks(3).for_each(|bytes| rewriter.push(bytes.to_vec(), &mut out).unwrap());
        let text = String::from_utf8(out).unwrap();
        let tokens = text.split("\r\n").filter(|token| !token.starts_with('$'));
        tokens.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn values_are_rewritten_as_commands() {
        let (limits, hasher) = (EncodingLimits::default(), KeyHasher::new(1));
        let encoding = EncodingConfig { limits: &limits, hasher };
        let (mut set, mut hash) = (Set::new(), Hash::new());
        (0..65).for_each(|member| assert!(set.insert(member.to_string().as_bytes(), encoding)));
        hash.set(b"f", b"v", encoding);
        let text = rewritten(&[
            (Db(0), "s", Object::string(b"v".to_vec()), Some(5)),
            (Db(0), "h", Object::Hash(hash), None),
            (Db(2), "many", Object::Set(set), None),
        ]);
        let before =
            "*3 FUNCTION LOAD code *2 SELECT 0 *3 SET s v *3 PEXPIREAT s 5 *4 HMSET h f v *2 SELECT 2 *66 SADD";
        assert!(text.starts_with(before) && text.ends_with("63 *3 SADD many 64 "), "{text}");
    }
}
