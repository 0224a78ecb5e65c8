//! Fuzzes the parsers of FT.CREATE, FT.ALTER, FT.SEARCH, queries and Redis's index records. Input bytes of 0x80 and above
//! expand to keywords.
//! Run with `RUSTC_BOOTSTRAP=1 cargo fuzz run search`.
#![no_main]

use coreslot_search::request::checks;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| checks::parses_consistently(bytes));
