//! What the program does beside serving: each tool is called by its name, `coreslot top`, `coreslot check DIR`.

mod access;
pub mod cluster;
pub mod inspect;
pub mod top;
