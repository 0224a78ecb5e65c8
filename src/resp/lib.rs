//! The client protocols, RESP2 and RESP3. Operates on byte slices, without I/O or shared state.
#![warn(missing_docs)]

pub mod double;
pub mod error;
pub mod frame;
pub mod inline;
#[doc(hidden)]
pub mod overflow;
pub mod parse;
pub mod quote;
pub mod reply;

pub use error::Error;
pub use reply::{Proto, Reply};
