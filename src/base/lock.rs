//! Mutexes and condition variables without poisoning. A panic terminates the process, so no thread can see a poisoned lock.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Locks a mutex.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Waits until `is_ready` holds, or for at most `timeout`.
pub fn wait_until<'a, T>(
    changed: &Condvar,
    guard: MutexGuard<'a, T>,
    timeout: Option<Duration>,
    is_ready: impl Fn(&T) -> bool,
) -> MutexGuard<'a, T> {
    let waits = |state: &mut T| !is_ready(state);
    match timeout {
        Some(timeout) => changed.wait_timeout_while(guard, timeout, waits).unwrap_or_else(PoisonError::into_inner).0,
        None => changed.wait_while(guard, waits).unwrap_or_else(PoisonError::into_inner),
    }
}
