//! The DEBUG subcommands that inspect keys and hash tables.

use coreslot_base::ids::Db;
use coreslot_contract::settings::Settings;
use coreslot_resp::Error;
use coreslot_storage::key::Key;
use coreslot_storage::rdb::dump;
use coreslot_storage::rdb::write::Style;
use coreslot_storage::store::Store;
use coreslot_storage::types::list::List;
use coreslot_storage::types::listpack::Listpack;
use coreslot_storage::types::value::Value;
use std::borrow::Cow;
use std::fmt::Write;

/// `DEBUG OBJECT key`: returns a line of `name:value` fields in Redis's order, or `None` if the key is missing. The
/// value's address is always reported as 0.
pub fn object_line(store: &mut Store, db: Db, key: &Key<'_>, settings: &Settings, now: u64) -> Option<String> {
    // Passing time 0 includes expired keys.
    let handle = store.peek(db, key, 0)?;
    let encoding = store.encoding(handle);
    let value = store.value(handle);
    let length = serialized_length(value, Style::of(settings));
    let details = match value {
        Value::List(list) => list_details(list, settings),
        _ => String::new(),
    };
    let idle = store.idle_seconds(handle, now);
    let clock = (now / 1000).saturating_sub(idle) & LRU_CLOCK_MAX;
    Some(format!(
        "Value at:0x0 refcount:1 encoding:{encoding} serializedlength:{length} lru:{clock} \
         lru_seconds_idle:{idle}{details}"
    ))
}

/// The maximum value of Redis's LRU clock, which stores the time of the last access in seconds, in 24 bits.
const LRU_CLOCK_MAX: u64 = (1 << 24) - 1;

/// Returns the size of a value in an RDB file, in bytes.
fn serialized_length(value: Value<'_>, style: Style) -> usize {
    /// The bytes that DUMP adds to the value: type, RDB version and checksum.
    const DUMP_OVERHEAD: usize = 1 + 2 + 8;
    dump::dump(value, style).len() - DUMP_OVERHEAD
}

fn list_details(list: &List, settings: &Settings) -> String {
    let (nodes, fill) = (list.node_count(), settings.encodings.list_size);
    let average = list.len() as f64 / nodes as f64;
    let compressed = u8::from(settings.encodings.list_compress_depth > 0);
    let bytes: usize = list.nodes().map(|node| node.size()).sum();
    format!(
        " ql_nodes:{nodes} ql_avg_node:{average:.2} ql_listpack_max:{fill} ql_compressed:{compressed} \
         ql_uncompressed_size:{bytes}"
    )
}

/// `DEBUG LISTPACK key`: describes the value's listpack, one line per entry.
///
/// # Errors
///
/// Fails if the key is missing or is not listpack-encoded.
pub fn listpack_text(store: &mut Store, db: Db, key: &Key<'_>) -> Result<String, Error> {
    let handle = store.peek(db, key, 0).ok_or_else(|| Error::NoSuchKey)?;
    let pack = match store.value(handle) {
        Value::Hash(hash) => hash.to_listpack(),
        Value::Zset(zset) => zset.listpack().map(Cow::Borrowed),
        _ => None,
    };
    pack.as_deref().map(describe_listpack).ok_or_else(|| Error::new("ERR Not a listpack encoded object."))
}

fn describe_listpack(pack: &Listpack) -> String {
    /// The maximum number of bytes shown per value.
    const MAX_SHOWN_BYTES: usize = 40;
    let mut text = format!("{{total bytes {}}} {{num entries {}}}", pack.as_bytes().len(), pack.len());
    for (index, raw) in pack.raw_entries().enumerate() {
        let (bytes, value) = (&pack.as_bytes()[raw.entry.clone()], raw.value.to_vec());
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}|")).collect();
        let shown = value[..value.len().min(MAX_SHOWN_BYTES)].escape_ascii();
        let more = if value.len() > MAX_SHOWN_BYTES { "..." } else { "" };
        // Writing to a `String` cannot fail.
        let _ = write!(
            text,
            "\n{{index: {index}, offset: {}, hdr+entrylen+backlen: {}, backlen: {}, bytes: {hex} [str]{shown}{more}}}",
            raw.entry.start,
            bytes.len(),
            raw.back,
        );
    }
    text + "\n{end}"
}

/// Formats the reply to `DEBUG HTSTATS`. `histogram[n]` is the number of buckets with `n` entries.
pub fn table_text(histogram: &[u64], keys_with_ttl: u64) -> String {
    const EMPTY: &str = "No stats available for empty dictionaries\n";
    let mut text = "[Dictionary HT]\nHash table 0 stats (main hash table):\n".to_owned();
    let (size, entries) = (
        histogram.iter().sum::<u64>(),
        (0..).zip(histogram).map(|(chain_length, count)| chain_length * count).sum::<u64>(),
    );
    if entries == 0 {
        text += EMPTY;
    } else {
        let used = size - histogram[0];
        let average = entries as f64 / used as f64;
        let longest = histogram.iter().rposition(|count| *count > 0).unwrap_or(0);
        let _ = write!(
            text,
            " table size: {size}\n number of elements: {entries}\n different slots: {used}\n max chain length: {longest}\n \
             avg chain length (counted): {average:.2}\n avg chain length (computed): {average:.2}\n Chain length \
             distribution:\n"
        );
        for (chain_length, count) in histogram.iter().enumerate().filter(|(_, count)| **count > 0) {
            let _ = writeln!(text, "   {chain_length}: {count} ({:.2}%)", *count as f64 / size as f64 * 100.0);
        }
    }
    text += "[Expires HT]\nHash table 0 stats (main hash table):\n";
    match keys_with_ttl {
        0 => text + EMPTY,
        // Expiry times are not kept in a hash table, so there are no chain statistics.
        _ => text + &format!(" number of elements: {keys_with_ttl}\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serialized_string_length() {
        let length =
            |text: &[u8]| serialized_length(Value::Bytes(text), Style { compressed: true, ..Style::default() });
        let lengths = ["", "1", "-128", "128", "32768", "2147483648", "hello"].map(|text| length(text.as_bytes()));
        assert_eq!(lengths, [1, 2, 2, 3, 5, 11, 6]);
        // Redis reports 203 and 13: its LZF encoder differs, and it also compresses the short string.
        assert_eq!((length(&[b'x'; 16_384]), length(&[b'x'; 64])), (199, 66));
    }

    #[test]
    fn listpack_description() {
        let mut pack = Listpack::new();
        pack.push_back(b"hello");
        pack.push_back(b"1");
        assert_eq!(
            describe_listpack(&pack),
            "{total bytes 16} {num entries 2}\n\
             {index: 0, offset: 6, hdr+entrylen+backlen: 7, backlen: 1, bytes: 85|68|65|6c|6c|6f|06| [str]hello}\n\
             {index: 1, offset: 13, hdr+entrylen+backlen: 2, backlen: 1, bytes: 01|01| [str]1}\n{end}"
        );
    }

    #[test]
    fn htstats_reports_chain_lengths() {
        let text = table_text(&[1, 2, 0, 1], 0);
        assert!(text.contains(" table size: 4\n number of elements: 5\n different slots: 3\n max chain length: 3\n"));
        assert!(text.contains("   1: 2 (50.00%)\n   3: 1 (25.00%)\n") && text.ends_with("for empty dictionaries\n"));
    }
}
