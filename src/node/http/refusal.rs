//! HTTP error responses.

const FORBIDDEN: &str = "403 Forbidden";
const HOST_HINT: &str = "In protected mode, connect from this machine and use localhost, an IP address or a name \
                         listed in http-allowed-hosts. Otherwise set a password.";

/// An HTTP error status with an explanation.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Refusal {
    /// The status code and reason phrase.
    pub status: &'static str,
    /// A human-readable explanation.
    pub reason: String,
}

impl Refusal {
    pub const BAD_REQUEST: Refusal = Refusal::new("400 Bad Request");
    pub const METHOD: Refusal = Refusal::new("405 Method Not Allowed");
    pub const TOO_LONG: Refusal = Refusal::new("431 Request Header Fields Too Large");
    pub const PASSWORD: Refusal = Refusal::new("401 Unauthorized");
    pub const UNKNOWN: Refusal = Refusal::new("404 Not Found");

    pub const UNAVAILABLE: &'static str = "503 Service Unavailable";

    const fn new(status: &'static str) -> Refusal {
        Refusal { status, reason: String::new() }
    }

    pub fn bad_host() -> Refusal {
        Refusal { reason: "Send exactly one valid Host header.".into(), ..Refusal::BAD_REQUEST }
    }

    /// Maps a Redis error reply to an HTTP error.
    pub fn of(error: &str) -> Refusal {
        let status = match error.split(' ').next().unwrap_or_default() {
            "NOAUTH" | "WRONGPASS" => Refusal::PASSWORD.status,
            "NOPERM" => FORBIDDEN,
            "DENIED" => return Refusal { status: FORBIDDEN, reason: format!("{error}\n{HOST_HINT}") },
            _ => Refusal::UNAVAILABLE,
        };
        Refusal { status, reason: error.to_owned() }
    }
}
