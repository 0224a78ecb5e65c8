//! Names and numbers everything else is built on. Imports nothing of ours; owned by no thread.

pub mod bytes;
pub mod certificate;
pub mod checksum;
pub mod chunks;
pub(crate) mod daemon;
pub mod double;
pub mod environment;
pub mod escape;
pub mod gate;
pub mod glob;
pub mod hash;
pub mod heap;
pub mod ids;
pub mod limits;
pub mod notify;
pub mod number;
pub mod pages;
pub mod parcel;
pub mod prefetch;
pub mod random;
pub mod shared_map;
pub mod shared_vec;
pub mod simulation;
pub mod text_file;
pub mod user_data;
pub mod version;
