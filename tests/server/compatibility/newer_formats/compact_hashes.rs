//! The compact hashes of RDB 15. These inputs are built from the format's description, not recorded from Redis 8.10.

use crate::common::Node;
use coreslot::data::key::KeyHasher;
use coreslot::data::rdb::read::Reader;
use tempfile::TempDir;

/// The field names `id` and `name`, as a length-prefixed list and as a listpack.
const NAMES: &[u8] = b"\x02\x02id\x04name";
const PACKED_NAMES: &[u8] = b"\x11\x11\0\0\0\x02\0\x82id\x03\x84name\x05\xff";
/// The values `42` and `ann`, plain and as a listpack that starts with template ID 7.
const VALUES: &[u8] = b"\xc0\x2a\x03ann";
const PACKED_VALUES: &[u8] = b"\x10\x10\0\0\0\x03\0\x07\x01\x2a\x01\x83ann\x04\xff";
const EXPECTED: [&str; 4] = ["id", "42", "name", "ann"];
const RECORDS: &[&[u8]] = &[b"\x1e\x01a", PACKED_VALUES, b"\x20\x01b\x07", VALUES, b"\x1f\x01c\x01", NAMES, VALUES];

/// Returns an RDB file that defines hash template 7 with the fields `NAMES`, followed by `records`.
fn file(records: &[&[u8]]) -> Vec<u8> {
    [b"REDIS0015\xf2\x07", NAMES, b"\xfe\0", &records.concat(), b"\xff", &[0; 8]].concat()
}

fn folder(records: &[&[u8]]) -> TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::write(folder.path().join("dump.rdb"), file(records)).expect("a file");
    folder
}

#[test]
fn files_and_payloads_load_as_ordinary_hashes() {
    let folder = folder(RECORDS);
    let node = Node::start(&["--dir", folder.path().to_str().expect("a UTF-8 path"), "--data-cores", "3"]);
    let mut client = node.connect();
    for key in ["a", "b", "c"] {
        assert_eq!(client.call(&["HGETALL", key]).strings(), EXPECTED);
    }
    for (kind, values) in [(29, PACKED_VALUES), (31, VALUES)] {
        for (format, names) in [(0, PACKED_NAMES), (1, NAMES)] {
            let value = [&[kind, format], names, values].concat();
            for end in 1..=value.len() {
                let payload = [&value[..end], &[15], &[0; 9]].concat();
                let reply = client.call(&[&b"RESTORE"[..], b"k", b"0", &payload, b"REPLACE"]);
                assert_eq!(reply, if end == value.len() { "+OK\r\n" } else { "-ERR Bad data format\r\n" });
            }
            assert_eq!(client.run("HGETALL k").strings(), EXPECTED);
        }
    }
}

#[test]
fn a_file_can_arrive_byte_by_byte() {
    let [whole, bytewise] = [usize::MAX, 1].map(|size| {
        let (mut reader, mut items) = (Reader::new(Default::default(), KeyHasher::new(1), true), Vec::new());
        for chunk in file(RECORDS).chunks(size) {
            reader.push(chunk);
            items.extend(std::iter::from_fn(|| reader.item().expect("a valid file")));
        }
        items
    });
    assert_eq!((whole.len(), whole), (4, bytewise));
}

#[test]
fn invalid_templates_and_unknown_types_prevent_startup() {
    let cases: [(&[&[u8]], &str); 7] = [
        (&[b"\x20\x01k\x08", VALUES], "Unknown hash template ID"),
        (&[b"\xf2\x07", NAMES], "Duplicate hash template ID"),
        (&[b"\xf2\x08\0"], "template without fields"),
        (&[b"\x1d\x01k\x01\x01\x01f", PACKED_VALUES], "do not match their template"),
        (&[b"\x1f\x01k\x01\x02\x01f\x01f", VALUES], "Duplicate hash fields"),
        (&[b"\x1f\x01k\x02"], "Unknown format of hash template"),
        (&[b"\x21\x01k\0"], "Unknown RDB encoding type"),
    ];
    for (records, error) in cases {
        let (status, log) = Node::refused(&["--dir", folder(records).path().to_str().expect("a UTF-8 path")]);
        assert!(!status.success() && log.contains(error), "{error}: {log}");
    }
}
