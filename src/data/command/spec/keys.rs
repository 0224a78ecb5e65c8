//! Key extraction: finds the key arguments of a command and their access flags.
//!
//! [`key_positions`] is the single source of truth: routing, ACL, COMMAND GETKEYS and the proxy all use it. It follows the
//! command's key specs, or calls the command's key extraction function if the keys depend on options. It never fails, but may
//! return no keys for a malformed command. The handler then reports the error without accessing any key.

use super::Spec;
use super::flags::access::{ACCESS, DELETE, OW, RM, RO, RW, UPDATE};
use super::options::{MigrateOption, SortOption, XreadOption, georadius_destination};
use super::row::{Begin, Find, KeySpec, KeyUse, KeyUses};
use coreslot_base::number::parse_i64;

/// Returns the argument index of the first key, for routing.
#[inline]
pub fn first_key(spec: &Spec, args: &[&[u8]]) -> Option<usize> {
    if !spec.has_movable_keys() {
        let first = spec.range.first as usize;
        return (first != 0 && first < args.len()).then_some(first);
    }
    key_positions(spec, args).first().map(|key| key.position)
}

/// Returns the keys of a command with their access flags. Shard channels are included, flagged `NOT_KEY`.
pub fn key_positions(spec: &Spec, args: &[&[u8]]) -> KeyUses {
    let mut found = KeyUses::new();
    if !spec.arity_fits(args.len()) {
        return found;
    }
    if let Some(get_keys) = spec.get_keys() {
        get_keys(args, &mut found);
        return found;
    }
    for keys in spec.key_specs() {
        let Some(positions) = positions(keys, args) else { return KeyUses::new() };
        found.extend(positions.map(|position| KeyUse { position, access: keys.access }));
    }
    found
}

/// Returns the argument indexes that one key spec selects, or `None` if the key spec cannot be applied to `args`.
fn positions(spec: &KeySpec, args: &[&[u8]]) -> Option<impl Iterator<Item = usize>> {
    let Begin::Index(begin) = spec.begin else { return None };
    let begin = begin as usize;
    let (first, end, step) = match spec.find {
        Find::Range { last, step, .. } if last >= 0 => (begin, begin + last as usize + 1, step),
        Find::Range { last, step, .. } => (begin, (args.len() + 1).checked_sub(last.unsigned_abs().into())?, step),
        Find::Counted { count, first, step } => {
            let count =
                usize::try_from(leading_integer(args.get(begin + count as usize)?)).ok().filter(|count| *count > 0)?;
            let first = begin + first as usize;
            (first, count.checked_mul(step.into())?.checked_add(first)?, step)
        }
        Find::Unknown => return None,
    };
    (end <= args.len()).then(|| (first..end).step_by(step.into()))
}

/// Parses the integer prefix of `text`, or returns 0. Matches C's `atoi`, which Redis uses for the key count.
fn leading_integer(text: &[u8]) -> i64 {
    let text = text.trim_ascii_start();
    let (negative, digits) = match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        _ => (false, text),
    };
    let value = digits
        .iter()
        .take_while(|byte| byte.is_ascii_digit())
        .fold(0i64, |value, digit| value.saturating_mul(10).saturating_add(i64::from(digit - b'0')));
    if negative { -value } else { value }
}

/// Extracts the source key of SORT_RO. The keys that BY and GET read cannot be determined from the arguments.
pub(super) fn sort_ro(_: &[&[u8]], out: &mut KeyUses) {
    out.push(KeyUse { position: 1, access: RO | ACCESS });
}

/// Extracts the keys of SORT: the source, as in [`sort_ro`], and the destination of the last STORE option.
pub(super) fn sort(args: &[&[u8]], out: &mut KeyUses) {
    sort_ro(args, out);
    let store = SortOption::scan(args).flatten().filter(|parsed| parsed.option == SortOption::Store).last();
    out.extend(store.map(|store| KeyUse { position: store.index, access: OW | UPDATE }));
}

/// Returns whether a SORT command has a BY or GET pattern that contains `*`, and therefore reads other keys.
pub fn has_sort_pattern(args: &[&[u8]]) -> bool {
    let mut options = SortOption::scan(args).flatten();
    options.any(|parsed| matches!(parsed.option, SortOption::By | SortOption::Get) && parsed.values[0].contains(&b'*'))
}

/// Returns the first option of SORT that needs permission to read all keys: `BY` with a pattern, or `GET`. Options after an
/// invalid one are ignored, because the command fails there.
pub fn sort_reach(spec: &Spec, args: &[&[u8]]) -> Option<&'static str> {
    for parsed in SortOption::scan(args) {
        let parsed = parsed.ok()?;
        match parsed.option {
            SortOption::Limit if parsed.values.iter().any(|value| parse_i64(value).is_none()) => return None,
            SortOption::Store if spec.name() == "sort_ro" => return None,
            SortOption::By if parsed.values[0].contains(&b'*') => return Some("BY"),
            SortOption::Get => return Some("GET"),
            _ => {}
        }
    }
    None
}

/// Extracts the keys of MIGRATE: all arguments after KEYS if that option is present, or `args[3]` otherwise.
pub(super) fn migrate(args: &[&[u8]], out: &mut KeyUses) {
    let keys = match MigrateOption::scan(args).flatten().find(|parsed| parsed.option == MigrateOption::Keys) {
        None => 3..4,
        Some(keys) if args[3].is_empty() => keys.index..args.len(),
        // Passing both a key and KEYS is an error, which the handler reports.
        Some(_) => return,
    };
    out.extend(keys.map(|position| KeyUse { position, access: RW | ACCESS | DELETE }));
}

/// Extracts the keys of GEORADIUS and GEORADIUSBYMEMBER: the source, and the destination of the last STORE or STOREDIST option.
pub(super) fn georadius<const FIRST_OPTION: usize>(args: &[&[u8]], out: &mut KeyUses) {
    out.push(KeyUse { position: 1, access: RO | ACCESS });
    out.extend(georadius_destination(args, FIRST_OPTION).map(|position| KeyUse { position, access: OW | UPDATE }));
}

/// Extracts the keys of XREAD and XREADGROUP: the first half of the arguments after STREAMS.
pub(super) fn xread(args: &[&[u8]], out: &mut KeyUses) {
    let streams = XreadOption::scan(args).map_while(Result::ok).find(|parsed| parsed.option == XreadOption::Streams);
    if let Some(streams) = streams.filter(|streams| streams.values.len().is_multiple_of(2)) {
        let keys = streams.index..streams.index + streams.values.len() / 2;
        out.extend(keys.map(|position| KeyUse { position, access: RO | ACCESS }));
    }
}

/// Extracts the key of SET. The GET option adds read access.
pub(super) fn set(args: &[&[u8]], out: &mut KeyUses) {
    let reads = args.iter().skip(3).any(|arg| arg.eq_ignore_ascii_case(b"get"));
    out.push(KeyUse { position: 1, access: if reads { RW | ACCESS | UPDATE } else { OW | UPDATE } });
}

/// Extracts the key of DELEX. A conditional DELEX compares the value before deleting it, so its key is flagged RW instead of RM.
pub(super) fn delex(args: &[&[u8]], out: &mut KeyUses) {
    out.push(KeyUse { position: 1, access: if args.len() > 2 { RW | DELETE } else { RM | DELETE } });
}

/// Extracts the key of BITFIELD. Access is read-only if every operation is a GET.
pub(super) fn bitfield(args: &[&[u8]], out: &mut KeyUses) {
    let mut at = 2;
    let only_reads = loop {
        let Some(arg) = args.get(at) else { break true };
        let remaining = args.len() - at - 1;
        at += if arg.eq_ignore_ascii_case(b"get") && remaining >= 2 {
            3
        } else if arg.eq_ignore_ascii_case(b"overflow") && remaining >= 1 {
            2
        } else {
            break false;
        };
    };
    out.push(KeyUse { position: 1, access: if only_reads { RO | ACCESS } else { RW | ACCESS | UPDATE } });
}

#[cfg(test)]
mod tests {
    use super::super::access::{INCOMPLETE, INSERT, NOT_KEY, VARIABLE_FLAGS};
    use super::super::{all, lookup};
    use super::*;
    use proptest::prelude::*;

    fn split_args(line: &str) -> Vec<&[u8]> {
        line.split(' ').map(|arg| if arg == "_" { b"" } else { arg.as_bytes() }).collect()
    }

    fn found(line: &str) -> Vec<(usize, u16)> {
        let out = key_positions(lookup(&split_args(line)).expect(line), &split_args(line));
        out.iter().map(|key| (key.position, key.access)).collect()
    }

    fn positions(line: &str) -> Vec<usize> {
        found(line).iter().map(|key| key.0).collect()
    }

    #[test]
    fn key_positions_match_handlers() {
        let cases: &[(&str, &[usize])] = &[
            ("GET a", &[1]),
            ("MGET a b c", &[1, 2, 3]),
            ("MSET a 1 b 2", &[1, 3]),
            ("MSETEX 2 a 1 b 2 NX", &[2, 4]),
            ("MSETEX 3 a 1 b 2", &[]),
            ("BITOP AND d a b", &[2, 3, 4]),
            ("BLPOP a b 0", &[1, 2]),
            ("OBJECT ENCODING a", &[2]),
            ("EVAL s 2 a b c", &[3, 4]),
            ("EVAL s 0 a", &[]),
            ("EVAL s 3 a b", &[]),
            ("EVAL s 1x a", &[3]),
            ("EVAL s x a", &[]),
            ("EVAL s -1 a", &[]),
            ("EVAL s 99999999999999999999 a", &[]),
            ("ZUNIONSTORE d 2 a b WEIGHTS 1 2", &[1, 3, 4]),
            ("ZUNIONSTORE d 3 a b", &[]),
            ("ZINTER 2 a b", &[2, 3]),
            ("BLMPOP 0 2 a b LEFT", &[3, 4]),
            ("SORT a BY b GET c STORE d", &[1, 7]),
            ("SORT a STORE d STORE e", &[1, 5]),
            ("SORT a GET store STORE d", &[1, 5]),
            ("SORT_RO a BY x", &[1]),
            ("MIGRATE h 1 k 0 10", &[3]),
            ("MIGRATE h 1 _ 0 10 KEYS a b", &[7, 8]),
            ("MIGRATE h 1 _ 0 10 AUTH keys KEYS a", &[9]),
            ("MIGRATE h 1 _ 0 10 AUTH2 u keys KEYS a", &[10]),
            ("XREAD COUNT 2 STREAMS a b 0 0", &[4, 5]),
            ("XREAD STREAMS a b 1", &[]),
            ("XREADGROUP GROUP g c CLAIM 5 STREAMS a >", &[7]),
            ("XREADGROUP COUNT 1 GROUP streams c STREAMS a >", &[7]),
            ("SORT a STORE by STORE e", &[1, 5]),
            ("SORT a STORE store ALPHA", &[1, 3]),
            ("PFMERGE d", &[1]),
            ("XREADGROUP GROUP STREAMS c STREAMS a >", &[5]),
            ("GEORADIUS k 1 2 3 m STORE d", &[1, 7]),
            ("GEORADIUS k 1 2 3 m STOREDIST e STORE d", &[1, 9]),
            ("GEORADIUSBYMEMBER k a 3 m STORE d STORE e", &[1, 8]),
            ("PING", &[]),
        ];
        for (line, expected) in cases {
            assert_eq!(positions(line), *expected, "{line}");
        }
    }

    #[test]
    fn access_flags_depend_on_options() {
        assert_eq!(found("SET a b"), [(1, OW | UPDATE)]);
        assert_eq!(found("SET a b EX 10 get"), [(1, RW | ACCESS | UPDATE)]);
        assert_eq!(found("BITFIELD a GET u8 0"), [(1, RO | ACCESS)]);
        assert_eq!(found("BITFIELD a GET u8 0 SET u8 0 1"), [(1, RW | ACCESS | UPDATE)]);
        assert_eq!(found("RENAMENX a b"), [(1, RW | ACCESS | DELETE), (2, OW | INSERT)]);
    }

    #[test]
    fn shard_channels_route_like_keys() {
        assert_eq!(found("SPUBLISH a b"), [(1, NOT_KEY)]);
        assert_eq!(found("SSUBSCRIBE a b"), [(1, NOT_KEY), (2, NOT_KEY)]);
        assert_eq!(found("PUBLISH a b"), []);
    }

    #[test]
    fn rows_whose_keys_depend_on_options_have_a_function() {
        for spec in all().iter().filter(|spec| spec.get_keys().is_none()) {
            for keys in spec.key_specs() {
                let is_positional = matches!(
                    (&keys.begin, &keys.find),
                    (Begin::Index(_), Find::Range { limit: 0, .. } | Find::Counted { .. })
                );
                assert!(is_positional && keys.access & (INCOMPLETE | VARIABLE_FLAGS) == 0, "{spec:?}");
            }
        }
    }

    #[test]
    fn first_key_position() {
        let first = |line| first_key(lookup(&split_args(line)).expect(line), &split_args(line));
        assert_eq!(first("GET a"), Some(1));
        assert_eq!(first("OBJECT ENCODING a"), Some(2));
        assert_eq!(first("EVAL s 1 a"), Some(3));
        assert_eq!(first("EVAL s 0"), None);
        assert_eq!(first("XREAD STREAMS a 0"), Some(2));
        assert_eq!(first("PING"), None);
    }

    proptest! {
        #[test]
        fn fast_paths_match_key_positions(
            id in 0..all().len(),
            rest in proptest::collection::vec(
                proptest::sample::select(&["a", "", "0", "1", "3", "-1", "keys", "store", "streams", "by", "get", "auth"]),
                0..9,
            ),
        ) {
            let spec = &all()[id];
            let args: Vec<&[u8]> = spec.full_name().split('|').chain(rest).map(str::as_bytes).collect();
            let keys = spec.key_indexes(&args);
            prop_assert!(keys.iter().all(|key| (1..args.len()).contains(key)), "{:?}", keys);
            prop_assert!(spec.keys_in(&args).into_iter().eq(keys.iter().map(|key| args[*key])));
            if spec.arity_fits(args.len()) {
                prop_assert_eq!(first_key(spec, &args), keys.first().copied());
            }
        }
    }
}
