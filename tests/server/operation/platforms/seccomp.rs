//! The container's seccomp profile allows the system calls of the node and all tools, including those on rare paths.
#![cfg(target_env = "gnu")]

use super::glibc::{output, symbols};
use crate::common::program;
use crate::operation::manual::read;

/// glibc implements `eventfd` with `eventfd2`. The standard library imports `chroot` for an option that coreslot does not use.
const NEVER_CALLED: [&str; 2] = ["eventfd", "chroot"];

/// In a test build, rustix calls the C library too, so its system calls appear as imported functions.
#[test]
fn every_imported_system_call_is_allowed() {
    let profile: serde_json::Value = serde_json::from_str(&read("tuning/seccomp.json")).unwrap();
    let rules = profile["syscalls"].as_array().unwrap().iter().filter(|rule| rule["action"] == "SCMP_ACT_ALLOW");
    let allowed = Vec::from_iter(rules.flat_map(|rule| rule["names"].as_array().unwrap()).flat_map(|it| it.as_str()));
    let macros = output("cc", &["-dM", "-E", "-include", "sys/syscall.h", "-x", "c", "/dev/null"]);
    let imports = symbols(&program());
    let names = imports.iter().flat_map(|(_, name, _)| [name.as_str(), name.trim_end_matches("64")]);
    let mut calls = Vec::from_iter(names.filter(|name| macros.contains(&format!(" SYS_{name} "))));
    assert!(calls.contains(&"write"), "{calls:?}");
    calls.retain(|name| !allowed.contains(name) && !NEVER_CALLED.contains(name));
    assert!(calls.is_empty(), "add these to tuning/seccomp.json: {calls:?}");
}
