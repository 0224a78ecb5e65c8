//! Relocation of the process environment.
#![allow(unsafe_code)] // For `std::env::set_var`.

/// Copies all environment variables to the heap, so that their original memory after `argv` can be overwritten. Call this before
/// starting threads.
pub fn move_to_heap() {
    for (name, value) in std::env::vars_os() {
        // SAFETY: no other thread exists yet, so nothing reads the environment concurrently.
        unsafe { std::env::set_var(name, value) };
    }
}
