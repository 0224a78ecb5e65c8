//! coreslot needs only symbols that exist in glibc 2.28, so that it can be built on RHEL 8.
#![cfg(target_env = "gnu")]

use crate::common::program;
use std::collections::BTreeSet;
use std::process::Command;

const OLDEST_MINOR: u32 = 28;
/// Functions exempt from the check: before glibc 2.33, they are linked statically from libc_nonshared.a.
const LINKED_STATICALLY: [&str; 4] = ["stat", "fstat", "lstat", "fstatat"];

pub(super) fn output(tool: &str, args: &[&str]) -> String {
    let output = Command::new(tool).args(args).output().expect("binutils is installed");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the type, name and minor version of each glibc symbol in a file.
pub(super) fn symbols(path: &str) -> Vec<(char, String, u32)> {
    let parse = |line: &str| {
        let (start, version) = line.split_once("@GLIBC_2.")?;
        let (kind, name) = start.trim_end_matches('@').rsplit_once(' ')?;
        Some((kind.chars().last()?, name.to_owned(), version.split('.').next()?.parse().ok()?))
    };
    output("nm", &["--dynamic", "--with-symbol-versions", path]).lines().filter_map(parse).collect()
}

/// glibc keeps every version of a symbol, so the installed library shows when each symbol first appeared.
#[test]
fn every_required_symbol_exists_in_the_oldest_glibc() {
    let libraries = output("ldd", &[&program()]);
    let exported = libraries.split_whitespace().filter(|word| word.starts_with('/')).flat_map(symbols);
    let old = BTreeSet::from_iter(exported.filter(|(.., minor)| *minor <= OLDEST_MINOR).map(|(_, name, _)| name));
    let mut required = Vec::from_iter(symbols(&program()).into_iter().filter(|(kind, ..)| *kind == 'U'));
    assert!(!required.is_empty());
    // Ignore the prefix `__isoc23_`, which newer glibc headers add to `strtol` and similar functions in C dependencies.
    required.retain(|(_, name, _)| {
        !old.contains(name.trim_start_matches("__isoc23_")) && !LINKED_STATICALLY.contains(&name.trim_end_matches("64"))
    });
    assert!(required.is_empty(), "not in glibc 2.{OLDEST_MINOR}, so use libc::syscall: {required:?}");
}
