//! Fuzzes the parsers of JSON paths and CBOR, and the scanner of JSON text.
//! Run with `RUSTC_BOOTSTRAP=1 cargo fuzz run json`.
#![no_main]

use coreslot::data::types::json::checks;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| checks::parses_consistently(bytes));
