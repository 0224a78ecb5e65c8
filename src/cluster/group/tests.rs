//! Groups on the in-memory network.
