//! Fuzzes RESTORE. Any value that it accepts must work with every command of that type.
//! Run with `RUSTC_BOOTSTRAP=1 cargo fuzz run restore`.
#![no_main]

use coreslot::data::plane::any_payload;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| any_payload::restores(bytes));
