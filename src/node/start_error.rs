//! The startup error type.

/// A startup failure, with a message for the operator.
pub type StartError = Box<dyn std::error::Error + Send + Sync>;
