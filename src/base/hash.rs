//! Hash maps with a fast, randomly seeded hasher.
//!
//! foldhash derives its random seeds from addresses, which the simulator cannot control. Debug builds therefore use a fixed seed,
//! so that iteration order and table growth are the same in every process.

/// Creates the hashers of one table.
#[cfg(not(debug_assertions))]
pub type RandomState = hashbrown::DefaultHashBuilder;
/// Creates the hashers of one table.
#[cfg(debug_assertions)]
pub type RandomState = foldhash::fast::FixedState;

/// A hashbrown map that uses [`RandomState`].
pub type HashMap<K, V> = hashbrown::HashMap<K, V, RandomState>;

/// A hashbrown set that uses [`RandomState`].
pub type HashSet<T> = hashbrown::HashSet<T, RandomState>;
