//! Error replies. Messages that also exist in Redis 7.0 match it exactly.

use std::borrow::Cow;

/// Why a command was refused. `Display` is the line on the wire without `-` and CRLF.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The key holds another type.
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongType,
    /// Arguments do not fit the command's grammar.
    #[error("ERR syntax error")]
    Syntax,
    /// An argument or value is not a valid 64-bit integer.
    #[error("ERR value is not an integer or out of range")]
    NotAnInteger,
    /// An argument or value is not a valid float.
    #[error("ERR value is not a valid float")]
    NotAFloat,
    /// A required key does not exist.
    #[error("ERR no such key")]
    NoSuchKey,
    /// An index is out of range.
    #[error("ERR index out of range")]
    IndexOutOfRange,
    /// The database index is out of range.
    #[error("ERR DB index is out of range")]
    NoSuchDatabase,
    /// An offset is out of range.
    #[error("ERR offset is out of range")]
    OffsetOutOfRange,
    /// The result would overflow 64 bits.
    #[error("ERR increment or decrement would overflow")]
    Overflow,
    /// A string would grow beyond proto-max-bulk-len.
    #[error("ERR string exceeds maximum allowed size (proto-max-bulk-len)")]
    StringTooLong,
    /// An invalid expiry time. Holds the lowercase command name.
    #[error("ERR invalid expire time in '{0}' command")]
    InvalidExpire(Cow<'static, str>),
    /// Wrong number of arguments. Holds the command's full name, lower case.
    #[error("ERR wrong number of arguments for '{0}' command")]
    Arity(Cow<'static, str>),
    /// The command's keys hash to different slots.
    #[error("CROSSSLOT Keys in request don't hash to the same slot")]
    CrossSlot,
    /// The slot of the key has no owner.
    #[error("CLUSTERDOWN Hash slot not served")]
    SlotNotServed,
    /// The whole cluster is down.
    #[error("CLUSTERDOWN The cluster is down")]
    ClusterDown,
    /// A write is rejected because memory usage exceeds `maxmemory`.
    #[error("OOM command not allowed when used memory > 'maxmemory'.")]
    OutOfMemory,
    /// A write is rejected because the node is a read-only replica.
    #[error("READONLY You can't write against a read only replica.")]
    ReadOnly,
    /// A standalone replica redirects the client to its primary, `host:port`.
    #[error("REDIRECT {0}")]
    Redirect(Box<str>),
    /// The data is being loaded.
    #[error("LOADING Redis is loading the dataset in memory")]
    Loading,
    /// A write is rejected because too few replicas are available.
    #[error("NOREPLICAS Not enough good replicas to write.")]
    NotEnoughReplicas,
    /// The named replica has not confirmed a migration step or an epoch.
    #[error(
        "NOREPLICAS Replica {0} does not answer, and could still be elected without knowing of this. Try again when it is \
         back, or CLUSTER FORGET it."
    )]
    ReplicaUnconfirmed(Box<str>),
    /// A newly imported slot cannot migrate again yet: the named node may still claim it, so the slot could be lost.
    #[error("ERR Hash slot {0} has just come from node {1}, which has not confirmed that yet. Try again.")]
    SlotUnreleased(u16, Box<str>),
    /// Any other message, including its error code.
    #[error("{0}")]
    Other(Cow<'static, str>),
    /// Like `Other`, for messages that echo client input and may not be valid UTF-8.
    #[error("{}", String::from_utf8_lossy(.0))]
    Bytes(Vec<u8>),
}

impl Error {
    /// Creates an error with a custom message. `text` starts with the error code (`ERR ...`).
    pub fn new(text: impl Into<Cow<'static, str>>) -> Error {
        Error::Other(text.into())
    }

    /// Creates the error for an unknown command. `args` excludes the name.
    pub fn unknown_command(name: &[u8], args: &[&[u8]]) -> Error {
        let mut echoed = Vec::new();
        for arg in args {
            if echoed.len() >= MAX_ECHOED {
                break;
            }
            let room = MAX_ECHOED - echoed.len();
            echoed.push(b'\'');
            echoed.extend_from_slice(truncate(arg, room));
            echoed.extend_from_slice(b"' ");
        }
        let name = truncate(name, MAX_ECHOED);
        Error::Bytes([b"ERR unknown command '", name, b"', with args beginning with: ", &echoed].concat())
    }

    /// Creates the error for an unknown subcommand of `container`.
    pub fn unknown_subcommand(container: &[u8], name: &[u8]) -> Error {
        let (container, name) = (container.to_ascii_uppercase(), truncate(name, MAX_ECHOED));
        Error::Bytes([b"ERR unknown subcommand '", name, b"'. Try ", &container, b" HELP."].concat())
    }
}

/// The approximate limit on the bytes of client input that an error message echoes.
const MAX_ECHOED: usize = 128;

/// Truncates to `length` bytes or at the first NUL, because Redis formats arguments as C strings.
fn truncate(bytes: &[u8], length: usize) -> &[u8] {
    let bytes = &bytes[..bytes.len().min(length)];
    &bytes[..memchr::memchr(0, bytes).unwrap_or(bytes.len())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_command_error_truncates_arguments() {
        let error_text = |name: &[u8], args: &[&[u8]]| Error::unknown_command(name, args).to_string();
        assert_eq!(
            error_text(b"nope", &[b"a", b"b"]),
            "ERR unknown command 'nope', with args beginning with: 'a' 'b' "
        );
        assert_eq!(error_text(b"nope", &[]), "ERR unknown command 'nope', with args beginning with: ");
        let (long, rest) = ([b'x'; 200], [b'y'; 100]);
        assert_eq!(
            error_text(&long, &[&rest, &rest, b"z"]),
            format!(
                "ERR unknown command '{}', with args beginning with: '{}' '{}' ",
                "x".repeat(128),
                "y".repeat(100),
                "y".repeat(25)
            )
        );
    }

    #[test]
    fn unknown_subcommand_error_uppercases_container() {
        let error = Error::unknown_subcommand(b"config", b"no\0pe");
        assert_eq!(error.to_string(), "ERR unknown subcommand 'no'. Try CONFIG HELP.");
    }
}
