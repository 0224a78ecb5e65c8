//! Identifies this build. The build script provides the commit.
//!
//! The commit hash is read through a function that is never inlined, so that after a new commit an incremental build recompiles
//! only this module.

/// The package version.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

const UNKNOWN: &str = "unknown";

/// Returns the abbreviated commit, with `-dirty` if the sources were modified, or `unknown`.
#[inline(never)]
pub fn commit() -> &'static str {
    option_env!("CORESLOT_BUILD_COMMIT").filter(|commit| !commit.is_empty()).unwrap_or(UNKNOWN)
}

/// Returns the commit in Redis's format: eight hex digits, which are zero if it is unknown.
pub fn git_sha1() -> &'static str {
    commit().get(..8).unwrap_or("00000000")
}

/// Returns 1 if the sources were modified, and otherwise 0.
pub fn git_dirty() -> u8 {
    commit().ends_with("-dirty").into()
}

/// Returns a hex ID that differs between versions and between commits.
pub fn build_id() -> String {
    format!("{:016x}", xxhash_rust::xxh3::xxh3_64(describe().as_bytes()))
}

/// Returns the version and the commit, for logs.
pub fn describe() -> String {
    format!("{VERSION}, commit {}", commit())
}
