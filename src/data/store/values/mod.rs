//! Values that do not fit beside their key: strings, collections and streams ([`object_table`]), and how they are freed
//! in small steps ([`lazy_free`]).

pub(crate) mod lazy_free;
pub(crate) mod object_table;
pub(crate) mod objects;
mod prefetch;
pub(crate) mod strings;
