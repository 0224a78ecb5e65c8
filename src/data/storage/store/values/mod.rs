//! Values stored outside their entry's cell ([`object_table`]), and their incremental freeing ([`lazy_free`]).

pub(crate) mod lazy_free;
pub(crate) mod object_table;
pub(crate) mod objects;
pub mod packed;
mod prefetch;
pub(crate) mod strings;
