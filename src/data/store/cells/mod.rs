//! The memory of a store: cells of fixed sizes in an arena ([`arena`]), and numbered places ([`slab`]). [`free_log`] detects stale handles.

pub(crate) mod arena;
pub(crate) mod free_log;
pub(crate) mod slab;
