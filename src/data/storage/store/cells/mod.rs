//! A store's allocators: fixed-size cells ([`arena`]) and indexed values ([`slab`]). [`free_log`] detects stale handles.

pub(crate) mod arena;
pub(crate) mod free_log;
pub(crate) mod slab;
