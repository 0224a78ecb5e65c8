//! Basic types, limits and utilities. They depend on no other module of the crate and are not tied to a thread.
#![warn(missing_docs)]

mod before_main;
pub mod bytes;
pub mod certificate;
#[doc(hidden)]
pub mod chain;
pub mod checksum;
pub mod chunks;
#[doc(hidden)]
pub mod daemon;
pub mod digest;
pub mod double;
pub mod environment;
pub mod escape;
pub mod gate;
pub mod glob;
pub mod hash;
pub mod heap;
pub mod ids;
pub mod limits;
pub mod lock;
#[doc(hidden)]
pub mod long_arguments;
pub mod notify;
pub mod number;
pub mod pages;
pub mod parcel;
pub mod prefetch;
pub mod random;
pub mod shared_map;
pub mod shared_vec;
#[doc(hidden)]
pub mod silence;
#[doc(hidden)]
pub mod simd;
pub mod simulation;
pub mod text_file;
pub mod user_data;
pub mod version;

#[cfg(test)]
before_main!(simulation::install_for_unit_tests());
