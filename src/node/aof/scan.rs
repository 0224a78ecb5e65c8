//! Reads an AOF file command by command, and tracks where the last complete one ends.
//!
//! The file is read in *units*: single commands or whole transactions. A transaction without its EXEC is therefore discarded
//! entirely. Malformed input is reported as a [`Fault`], with no attempt to repair it.

use arrayvec::ArrayVec;
use coreslot_command::foreign;
use coreslot_replication::lineage::Replay;
use coreslot_resp::parse::{Args, Limits, ParseState, Parsed, Span, parse};
use std::io::{self, BufRead, Read};

/// The maximum line length. Source: Redis 7.0 `AOF_ANNOTATION_LINE_MAX_LEN`.
const MAX_LINE: u64 = 1024;
/// The maximum argument length. Real arguments are far shorter.
const MAX_ARGUMENT: u64 = 1 << 40;

/// The prefix of the annotation (a line that starts with `#`) that records the replication offset of the preceding commands.
/// Redis skips unknown annotations, so it can still load the file.
pub use coreslot_contract::log::OFFSET_ANNOTATION;

/// The reason why the next unit cannot be read.
#[derive(Debug)]
pub enum Fault {
    /// The file ends in the middle of a command.
    Short,
    /// The file ends in the middle of a transaction.
    Unfinished,
    /// The input is not a valid RESP command.
    Format,
    /// An unknown command: its name and an explanation.
    Unknown(Vec<u8>, String),
    /// An I/O error.
    Unreadable(io::Error),
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Fault {
        Fault::Unreadable(error)
    }
}

/// A sequential reader of AOF commands and transactions.
pub struct Scan<R> {
    source: R,
    /// The current file offset.
    position: u64,
    /// The file offset at which the last complete unit ends.
    valid: u64,
    line: Vec<u8>,
    /// The argument positions within the last command.
    spans: Args,
    /// The replication offset in the last offset annotation.
    offset: Option<u64>,
    timestamp: Option<u64>,
    lineage: Replay,
}

impl<R: BufRead> Scan<R> {
    /// Scans `source`, whose current file offset is `position`.
    pub fn new(source: R, position: u64) -> Scan<R> {
        Scan {
            source,
            position,
            valid: position,
            line: Vec::new(),
            spans: Args::new(),
            offset: None,
            timestamp: None,
            lineage: Replay::default(),
        }
    }

    /// Returns the lineage up to the last unit.
    pub(super) fn lineage(&mut self) -> &mut Replay {
        &mut self.lineage
    }

    /// Returns the end offset of the last complete unit.
    pub fn valid(&self) -> u64 {
        self.valid
    }

    /// Returns the replication offset in the last offset annotation, if any. It is only a lower bound, because commands may
    /// follow that annotation.
    pub fn offset(&self) -> Option<u64> {
        self.offset
    }

    /// Returns the time of the last unit in Unix seconds, if the file has timestamps.
    pub fn timestamp(&self) -> Option<u64> {
        self.timestamp
    }

    /// Appends the next unit to `unit` in RESP. Returns false at a clean end of file. `is_known` receives a command's name and
    /// first argument, and returns whether the command exists.
    pub fn next(&mut self, unit: &mut Vec<u8>, is_known: impl Fn(&[&[u8]]) -> bool) -> Result<bool, Fault> {
        let start = unit.len();
        let mut in_transaction = false;
        loop {
            match self.command(unit, &is_known) {
                Ok(None) if in_transaction => return Err(Fault::Unfinished),
                Ok(None) => return Ok(false),
                Ok(Some(CommandKind::Multi)) => in_transaction = true,
                Ok(Some(CommandKind::Other)) if in_transaction => {}
                Ok(Some(_)) => {
                    self.valid = self.position;
                    self.lineage.count(unit.len() - start);
                    return Ok(true);
                }
                Err(fault) => return Err(fault),
            }
        }
    }

    /// Appends the next command to `unit`. Returns its kind, or `None` at end of file.
    fn command(
        &mut self,
        unit: &mut Vec<u8>,
        is_known: &impl Fn(&[&[u8]]) -> bool,
    ) -> Result<Option<CommandKind>, Fault> {
        let start = unit.len();
        if !self.copy_command(unit) && !self.read_command(unit)? {
            return Ok(None);
        }
        // The name and the subcommand are enough to identify any command.
        let args: ArrayVec<&[u8], 2> = self.spans.iter().take(2).map(|span| span.of(&unit[start..])).collect();
        if !is_known(&args) {
            return Err(Fault::Unknown(args[0].to_vec(), foreign::explain(&args)));
        }
        let is = |name: &[u8]| args[0].eq_ignore_ascii_case(name);
        Ok(Some(if is(b"multi") {
            CommandKind::Multi
        } else if is(b"exec") || is(b"discard") {
            CommandKind::Exec
        } else {
            CommandKind::Other
        }))
    }

    /// Copies the next command verbatim to `unit` if it is fully buffered and in canonical RESP. Returns whether it was copied.
    fn copy_command(&mut self, unit: &mut Vec<u8>) -> bool {
        let Ok(bytes) = self.source.fill_buf() else { return false };
        self.spans.clear();
        let parsed = parse(bytes, &mut ParseState::default(), &Limits::primary(), &mut self.spans);
        let Parsed::Command { consumed } = parsed else { return false };
        // The parser does not fully validate line terminators, so check them here before copying the bytes verbatim.
        let is_delimited =
            |span: &Span| bytes[span.start - 1] == b'\n' && bytes[span.start + span.len..].starts_with(b"\r\n");
        let after_count = bytes.iter().skip_while(|byte| **byte != b'\r').nth(1);
        if after_count != Some(&b'\n') || !self.spans.iter().all(is_delimited) {
            return false;
        }
        unit.extend_from_slice(&bytes[..consumed]);
        self.source.consume(consumed);
        self.position += consumed as u64;
        true
    }

    /// Reads the next command into `unit` line by line, and records the positions of its name and first argument in `spans`.
    /// Returns false at end of file.
    fn read_command(&mut self, unit: &mut Vec<u8>) -> Result<bool, Fault> {
        let begin = unit.len();
        let count = loop {
            if !self.read_line()? {
                return Ok(false);
            }
            self.lineage.read(&self.line);
            match self.line.first() {
                Some(b'#') if self.line.starts_with(b"#TS:") => self.timestamp = number(&self.line[4..]),
                Some(b'#') => self.offset = annotated_offset(&self.line).or(self.offset),
                Some(b'*') => break number(&self.line[1..]).filter(|count| *count > 0).ok_or(Fault::Format)?,
                _ => return Err(Fault::Format),
            }
        };
        unit.extend(format!("*{count}\r\n").into_bytes());
        self.spans.clear();
        for index in 0..count {
            if !self.read_line()? {
                return Err(Fault::Short);
            }
            let length = match self.line.split_first() {
                Some((b'$', length)) => number(length).filter(|length| *length <= MAX_ARGUMENT),
                _ => None,
            };
            let length = length.ok_or(Fault::Format)?;
            unit.extend(format!("${length}\r\n").into_bytes());
            let start = unit.len();
            let read = self.source.by_ref().take(length).read_to_end(unit)? as u64;
            let end = io::copy(&mut self.source.by_ref().take(2), &mut io::sink())?;
            self.position += read + end;
            if read < length || end < 2 {
                return Err(Fault::Short);
            }
            if index < 2 {
                self.spans.push(Span { start: start - begin, len: unit.len() - start });
            }
            unit.extend(b"\r\n");
        }
        Ok(true)
    }

    /// Reads a line. Returns false at end of file.
    fn read_line(&mut self) -> Result<bool, Fault> {
        self.line.clear();
        let read = self.source.by_ref().take(MAX_LINE).read_until(b'\n', &mut self.line)? as u64;
        self.position += read;
        if read == 0 {
            return Ok(false);
        }
        match self.line.ends_with(b"\n") {
            true => Ok(true),
            false if read == MAX_LINE => Err(Fault::Format),
            false => Err(Fault::Short),
        }
    }
}

enum CommandKind {
    Multi,
    Exec,
    Other,
}

/// Parses an offset annotation. Offsets are signed 64-bit integers in the replication protocol, so values of 2^62 or more are
/// rejected to leave the offset room to grow.
fn annotated_offset(line: &[u8]) -> Option<u64> {
    number(line.strip_prefix(OFFSET_ANNOTATION.as_bytes())?).filter(|offset| *offset < 1 << 62)
}

fn number(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text).ok()?.trim_end().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::assert_matches;

    fn encode(line: &str) -> String {
        let args: Vec<&str> = line.split(' ').collect();
        args.iter().fold(format!("*{}\r\n", args.len()), |text, arg| text + &format!("${}\r\n{arg}\r\n", arg.len()))
    }

    fn scan(text: &str) -> (Vec<String>, u64, Option<Fault>) {
        scan_source(text.as_bytes())
    }

    fn scan_source(source: impl BufRead) -> (Vec<String>, u64, Option<Fault>) {
        let (mut scan, mut units) = (Scan::new(source, 0), Vec::new());
        loop {
            let mut unit = Vec::new();
            match scan.next(&mut unit, |args| args[0] != b"BAD") {
                Ok(true) => units.push(String::from_utf8(unit).unwrap()),
                Ok(false) => return (units, scan.valid(), None),
                Err(fault) => return (units, scan.valid(), Some(fault)),
            }
        }
    }

    #[test]
    fn commands_and_transactions_are_units() {
        let transaction = encode("MULTI") + &encode("SET a 1") + &encode("exec");
        let text = format!("{}#TS:1\r\n{transaction}#TS:2\r\n", encode("SET a 0"));
        let (units, valid, fault) = scan(&text);
        assert_eq!(units, [encode("SET a 0"), transaction]);
        assert!(fault.is_none() && valid == text.len() as u64 - 7);
    }

    #[test]
    fn last_valid_offset_annotation_wins() {
        let offset = |text: String| {
            let mut scan = Scan::new(text.as_bytes(), 0);
            while let Ok(true) = scan.next(&mut Vec::new(), |_| true) {}
            scan.offset()
        };
        let start = format!("#OFFSET:5\r\n{}#OFFSET:32\r\n", encode("SET a 0"));
        assert_eq!(offset(encode("SET a 0")), None);
        for end in ["", "#TS:1\r\n", "#OFFSET:99", "#OFFSET:x\r\n", "#OFFSET:18446744073709551615\r\n", "*1\r\n"] {
            assert_eq!(offset(start.clone() + end), Some(32), "{end:?}");
        }
    }

    #[test]
    fn tracks_end_of_last_complete_unit() {
        let whole = encode("SET a 0");
        let (units, valid, fault) = scan(&(whole.clone() + &encode("MULTI") + &encode("SET a 1")));
        assert!(units.len() == 1 && valid == whole.len() as u64 && matches!(fault, Some(Fault::Unfinished)));
        let (units, valid, fault) = scan(&(whole.clone() + &encode("SET b 1")[..12]));
        assert!(units.len() == 1 && valid == whole.len() as u64 && matches!(fault, Some(Fault::Short)));
        assert_matches!(scan(&(whole.clone() + "!!!\r\n")).2, Some(Fault::Format));
        assert_matches!(scan("*1\r\n*1\r\n").2, Some(Fault::Format));
        assert_matches!(scan(&encode("BAD 1")).2, Some(Fault::Unknown(name, _)) if name == b"BAD");
    }

    #[test]
    fn corrupt_input_scans_identically_at_any_buffer_size() {
        let lines = ["SET a 0", "MULTI", "SET  0123456789", "exec", "PING", "BAD x y"];
        for text in ["", "#TS:1\r\n"].map(|between| lines.map(encode).join(between)) {
            for (at, byte) in (0..text.len()).flat_map(|at| b"\r\n*$01-x ".map(|byte| (at, byte))) {
                let mut bytes = text.as_bytes().to_vec();
                bytes[at] = byte;
                let (buffered, bytewise) =
                    (scan_source(&bytes[..]), scan_source(io::BufReader::with_capacity(1, &bytes[..])));
                assert_eq!(format!("{buffered:?}"), format!("{bytewise:?}"), "{:?}", bytes.escape_ascii().to_string());
            }
        }
    }

    proptest! {
        #[test]
        fn scanning_never_panics(bytes in proptest::collection::vec(prop_oneof![Just(b'*'), Just(b'$'), Just(b'1'),
            Just(b'\r'), Just(b'\n'), any::<u8>()], 0..64)) {
            let mut scan = Scan::new(&bytes[..], 0);
            while let Ok(true) = scan.next(&mut Vec::new(), |_| true) {}
            prop_assert!(scan.valid() <= bytes.len() as u64);
        }
    }
}
