//! The steps that FT.AGGREGATE and FT.HYBRID apply to matching documents.
//!
//! A [`Pipeline`] is a list of *stages*. A stage evaluates `APPLY` and `FILTER` on each row, and puts the rest in a [`Table`], which
//! groups or sorts them. The stores run the first stage, and their tables are merged. The client's core runs the others.
//!
//! **Invariant:** merging two tables equals adding the rows of both to one, so an answer does not depend on how the documents are
//! divided among cores and nodes. Only the rounding of sums may. `command/tests.rs` compares several divisions.

mod columns;
mod expression;
mod functions;
mod pipeline;
mod reducers;
mod table;
mod value;

pub use columns::Origin;
pub(crate) use columns::{Columns, fill, load};
pub(crate) use pipeline::{Pipeline, Steps};
pub(crate) use table::Table;
pub(crate) use value::{Row, Value};
