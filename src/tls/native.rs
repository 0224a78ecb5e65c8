//! Bindings for two OpenSSL settings that the `openssl` crate does not expose.

#![allow(unsafe_code, reason = "C functions are called")]

use openssl::ssl::SslContextBuilder;
use std::ffi::{c_int, c_long, c_void};
use std::ptr;

/// From `openssl/ssl.h`.
const SSL_CTRL_SET_DH_AUTO: c_int = 118;

unsafe extern "C" {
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
