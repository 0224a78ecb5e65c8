//! Round trips, copy-on-write and damaged input.

use super::rdb::{self, Builder};
use super::{Bloom, Refusal};
use crate::codec::input::{Fault, Input};
use coreslot_base::heap::{Defrag, Relocator};
use proptest::collection::vec;
use proptest::prelude::*;

const LIMIT: u64 = 1 << 24;

fn filled(capacity: u64, expansion: u32, items: u32) -> Bloom {
    let mut bloom = Bloom::new(capacity, 0.01, expansion, true, LIMIT).unwrap();
    for item in 0..items {
        bloom.insert(&item.to_le_bytes(), LIMIT).unwrap();
    }
    bloom
}

fn encode(bloom: &Bloom, compressed: bool) -> Vec<u8> {
    let (mut out, mut number) = (Vec::new(), 0);
    rdb::put_head(&mut out, bloom);
    while rdb::put_piece(&mut out, bloom, number, compressed) {
        number += 1;
    }
    out
}

/// Decodes a filter, supplying only as many bytes as the builder requests. This exercises incomplete input at every field.
fn decode(bytes: &[u8]) -> Result<Bloom, Fault> {
    let mut head = Input::new(bytes);
    head.length()?;
    let mut builder = Builder::new(&mut head)?;
    let (mut start, mut end) = (head.position(), head.position());
    loop {
        let mut input = Input::new(&bytes[start..end]);
        match builder.part(&mut input) {
            Ok(Some(bloom)) => return Ok(bloom),
            Ok(None) => start += input.position(),
            Err(Fault::Short(needed)) if start + needed <= bytes.len() => end = start + needed,
            Err(fault) => return Err(fault),
        }
    }
}

fn assert_round_trips(bloom: &Bloom) {
    for compressed in [false, true] {
        assert!(decode(&encode(bloom, compressed)).unwrap() == *bloom);
    }
    let mut rewritten = Bloom::default();
    bloom.visit_pieces(|cursor, data| match cursor {
        1 => rewritten = Bloom::from_header(data, LIMIT).unwrap(),
        _ => rewritten.load_chunk(cursor, data).unwrap(),
    });
    assert!(rewritten == *bloom);
}

#[test]
fn large_filter_is_copied_on_write_and_freed_in_steps() {
    let mut bloom = filled(4_000_000, 2, 50);
    let mut snapshot = bloom.clone();
    assert_eq!(bloom.insert(b"new", LIMIT), Ok(true));
    assert!(snapshot == filled(4_000_000, 2, 50));
    assert_eq!((0..10).take_while(|_| snapshot.release(1)).count(), 3);
    assert!((0..1000).any(|part| !bloom.defrag(part, &mut Relocator::default())));
    assert!(bloom.contains(b"new"));
    assert_round_trips(&bloom);
}

#[test]
fn header_respects_the_limit() {
    let huge = Bloom::new(1 << 30, 1e-300, 2, true, u64::MAX).unwrap();
    assert_eq!(Bloom::from_header(&huge.header(), LIMIT).err(), Some(Refusal::TooLarge));
}

#[test]
fn default_filter_is_small() {
    assert_eq!(filled(100, 2, 100).heap_bytes(), 224);
}

proptest! {
    #[test]
    fn filters_round_trip(capacity in 1..40u64, expansion in prop_oneof![1..4u32, 500..900u32], items in 0..80u32) {
        let bloom = filled(capacity, expansion, items);
        prop_assert!((0..items).all(|item| bloom.contains(&item.to_le_bytes())));
        assert_round_trips(&bloom);
    }

    #[test]
    fn chunks_match_a_flat_bitmap(chunks in vec((0..30_000usize, 1..20_000usize, 0..3u8), 0..8), from in 0..27_000usize) {
        let mut bloom = filled(20_000, 2, 0);
        let mut flat = vec![0u8; bloom.bitmap_bytes() as usize];
        for (at, length, byte) in chunks {
            let is_loaded = bloom.load_chunk(1 + at + length, &vec![byte; length]).is_ok();
            prop_assert_eq!(is_loaded, at + length <= flat.len());
            if is_loaded {
                flat[at..at + length].fill(byte);
            }
        }
        prop_assert!(bloom.chunk_after(1 + from).concat() == flat[from..]);
    }

    #[test]
    fn damaged_input_is_refused_or_usable(format in 0..3u8, damage in vec(any::<(usize, u8)>(), 1..4)) {
        let bloom = filled(4, 8, 6);
        let mut bytes = if format == 0 { bloom.header() } else { encode(&bloom, format == 1) };
        let length = bytes.len();
        for (at, byte) in damage {
            bytes[at % length] = byte;
        }
        let loaded = if format == 0 { Bloom::from_header(&bytes, LIMIT).ok() } else { decode(&bytes).ok() };
        if let Some(mut bloom) = loaded {
            for item in 0..50u8 {
                prop_assert!(bloom.insert(&[item], 100_000).is_err() || bloom.contains(&[item]));
            }
            prop_assert!(!bloom.describe().is_empty());
            assert_round_trips(&bloom);
        }
    }
}
