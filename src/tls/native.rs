//! Bindings for the OpenSSL settings that the `openssl` crate does not expose.

#![allow(unsafe_code, reason = "C functions are called")]

use coreslot_base::heap;
use openssl::ssl::SslContextBuilder;
use std::ffi::{c_char, c_int, c_long, c_void};
use std::ptr;

/// From `openssl/ssl.h`.
const SSL_CTRL_SET_DH_AUTO: c_int = 118;

unsafe extern "C" {
    fn CRYPTO_set_mem_functions(
        malloc: unsafe extern "C" fn(usize, *const c_char, c_int) -> *mut c_void,
        realloc: unsafe extern "C" fn(*mut c_void, usize, *const c_char, c_int) -> *mut c_void,
        free: unsafe extern "C" fn(*mut c_void, *const c_char, c_int),
    ) -> c_int;
    fn SSL_CTX_ctrl(context: *mut c_void, command: c_int, number: c_long, pointer: *mut c_void) -> c_long;
    fn SSL_CTX_set_timeout(context: *mut c_void, seconds: c_long) -> c_long;
}

/// Sets how long a session can be resumed.
pub(super) fn set_session_timeout(context: &mut SslContextBuilder, seconds: u32) {
    // SAFETY:
    // - The builder owns a valid SSL_CTX, and has exclusive access until it is built.
    // - The function only stores the timeout.
    unsafe { SSL_CTX_set_timeout(context.as_ptr().cast(), c_long::from(seconds)) };
}

/// Lets OpenSSL choose Diffie-Hellman parameters that fit the key.
pub(super) fn choose_dh_params(context: &mut SslContextBuilder) {
    // SAFETY:
    // - The builder owns a valid SSL_CTX, and has exclusive access until it is built.
    // - This command takes a number and no pointer.
    unsafe { SSL_CTX_ctrl(context.as_ptr().cast(), SSL_CTRL_SET_DH_AUTO, 1, ptr::null_mut()) };
}

/// Makes OpenSSL allocate from the node's heap, which returns free pages to the system. Call it before starting threads. It has no
/// effect once OpenSSL has allocated anything.
pub fn use_heap() {
    unsafe extern "C" fn malloc(size: usize, _: *const c_char, _: c_int) -> *mut c_void {
        // SAFETY: any size is valid.
        unsafe { heap::malloc(size) }
    }
    unsafe extern "C" fn realloc(old: *mut c_void, size: usize, _: *const c_char, _: c_int) -> *mut c_void {
        // SAFETY: OpenSSL passes null, or a live allocation from these functions.
        unsafe { heap::realloc(old, size) }
    }
    unsafe extern "C" fn free(old: *mut c_void, _: *const c_char, _: c_int) {
        // SAFETY: as for `realloc`.
        unsafe { heap::free(old) }
    }
    // SAFETY: the signatures match `openssl/crypto.h`, and OpenSSL refuses the change after its first allocation.
    unsafe { CRYPTO_set_mem_functions(malloc, realloc, free) };
}
