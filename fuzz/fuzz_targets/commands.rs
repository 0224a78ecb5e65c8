//! Fuzzes every command with arbitrary arguments. The node must reply and keep running.
//! Run with `RUSTC_BOOTSTRAP=1 cargo fuzz run commands`.
#![no_main]

use coreslot::data::plane::any_command;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| any_command::answers(bytes));
