//! Unit tests, and property tests against a reference model.

use super::*;
use proptest::prelude::*;

const SPARSE_MAX: usize = 3000;

fn sparse_of(registers: &[u8]) -> Vec<u8> {
    [&new()[..HEADER], registers].concat()
}

#[test]
fn empty_encoding_matches_redis() {
    assert_eq!(new(), b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\0\x7f\xff");
    assert_eq!((encoding(&new()), count(&new()), cached_count(&new())), (Some(Encoding::Sparse), Ok(0), Some(0)));
}

#[test]
fn invalid_header_is_rejected() {
    for bytes in [&b""[..], b"HYLL", b"HYLX\x01\0\0\0\0\0\0\0\0\0\0\0", b"HYLL\x02\0\0\0\0\0\0\0\0\0\0\0\x7f\xff"] {
        assert_eq!(encoding(bytes), None);
    }
    assert_eq!(encoding(b"HYLL\0\0\0\0\0\0\0\0\0\0\0\0\x7f\xff"), None); // dense, but short
}

/// Covers CVE-2025-32023 and similar input: runs that span too many or too few registers, and a truncated run.
#[test]
fn corrupt_runs_are_rejected_without_modification() {
    let overlong = [0x7F, 0xFF].repeat(140_000);
    for registers in [&b""[..], &[0x7F], &[0x40], &[0x7F, 0xFE], &[0x7F, 0xFF, 0x80], &[0x80; 5000], &overlong] {
        let mut bytes = sparse_of(registers);
        assert_eq!(count(&bytes), Err(Corrupt));
        let mut merged = [0; REGISTERS];
        assert_eq!(merge_into(&mut merged, &bytes), Err(Corrupt));
        assert!(merged.iter().all(|register| *register == 0));
        assert_eq!(make_dense(&mut bytes), Err(Corrupt));
        assert_eq!(bytes, sparse_of(registers));
        let _ = add(&mut bytes, b"element", SPARSE_MAX);
    }
    assert_eq!(add(&mut sparse_of(b""), b"element", SPARSE_MAX), Err(Corrupt));
}

#[test]
fn estimates_are_accurate_in_both_encodings() {
    let (mut initially_sparse, mut always_dense) = (new(), new());
    make_dense(&mut always_dense).unwrap();
    let mut next = 1;
    for number in 1..=100_000u64 {
        add(&mut initially_sparse, &number.to_le_bytes(), SPARSE_MAX).unwrap();
        add_dense(&mut always_dense, &number.to_le_bytes());
        if number == next {
            let estimated = count(&initially_sparse).unwrap();
            assert_eq!(estimated, count(&always_dense).unwrap());
            assert!(estimated.abs_diff(number) as f64 <= (number as f64 * 0.05).ceil(), "{estimated} of {number}");
            next *= 10;
        }
    }
    assert_eq!(encoding(&initially_sparse), Some(Encoding::Dense));
}

proptest! {
    #[test]
    fn sparse_matches_dense(
        raised in prop::collection::vec((0..300usize, 1..34u8), 0..200),
        far in prop::collection::vec((0..REGISTERS, 1..20u8), 0..50),
    ) {
        let (mut bytes, mut expected) = (new(), [0; REGISTERS]);
        for (index, value) in raised.into_iter().chain(far) {
            let changed = raise(&mut bytes, index, value, SPARSE_MAX).unwrap();
            prop_assert_eq!(changed, value > expected[index]);
            expected[index] = expected[index].max(value);
        }
        prop_assert!(encoding(&bytes).is_some());
        prop_assert_eq!(count(&bytes), Ok(count_registers(&expected)));
        let mut merged = [0; REGISTERS];
        merge_into(&mut merged, &bytes).unwrap();
        prop_assert!(merged == expected);
        make_dense(&mut bytes).unwrap();
        prop_assert!((0..REGISTERS).all(|index| dense::get(registers(&bytes), index) == expected[index]));
    }

    #[test]
    fn arbitrary_input_never_panics(registers: Vec<u8>, element: Vec<u8>) {
        let bytes = sparse_of(&registers);
        let _ = count(&bytes);
        let _ = merge_into(&mut [0; REGISTERS], &bytes);
        let _ = make_dense(&mut bytes.clone());
        let _ = add(&mut bytes.clone(), &element, SPARSE_MAX);
        let _ = add(&mut bytes.clone(), &element, 0);
    }
}
