//! Identifies this build. The root crate provides the commit, so that a new commit recompiles no other crate.

use std::sync::OnceLock;

/// The package version.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

static COMMIT: OnceLock<&str> = OnceLock::new();

/// Sets the commit, which is empty if it is unknown. Later calls have no effect.
#[doc(hidden)]
pub fn set_commit(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

/// Returns the abbreviated commit, with `-dirty` if the sources were modified, or `unknown`.
pub fn commit() -> &'static str {
    COMMIT.get().copied().filter(|commit| !commit.is_empty()).unwrap_or("unknown")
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
