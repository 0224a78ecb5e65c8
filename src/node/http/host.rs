//! Protection against DNS rebinding.
//!
//! A web page can point its own domain at 127.0.0.1 and then read this endpoint through the visitor's browser. The request comes
//! from a loopback address, but its `Host` header has the page's domain. Protected mode therefore treats a request with an
//! untrusted host name as remote.

use crate::config::{Config, key};
use std::net::{Ipv4Addr, Ipv6Addr};

/// The host name of a request, in lower case and without a port or trailing dot. Empty if the request has no host name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Host(String);

impl Host {
    /// Parses `host[:port]`.
    pub(super) fn parse(authority: &[u8]) -> Option<Host> {
        let text = std::str::from_utf8(authority).ok()?;
        if !text.bytes().all(|byte| byte.is_ascii_graphic() && !b"/\\?#@".contains(&byte)) {
            return None;
        }
        let name = match text.rsplit_once(':') {
            Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
            _ => text,
        };
        Some(Host(name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase()))
    }

    /// Returns whether this is an IP address, or a name that a third party cannot control.
    pub(crate) fn is_trusted(&self, config: &Config) -> bool {
        let name = self.0.as_str();
        let is = |known: &[u8]| known.trim_ascii().eq_ignore_ascii_case(name.as_bytes());
        matches!(name, "" | "localhost")
            || name.ends_with(".localhost")
            || name.parse::<Ipv4Addr>().is_ok()
            || name.trim_matches(['[', ']']).parse::<Ipv6Addr>().is_ok()
            || is(config.text(key!("cluster-announce-hostname")))
            || config.addresses(key!("http-bind")).iter().any(|bound| is(bound.strip_prefix(b"-").unwrap_or(bound)))
            || config.addresses(key!("http-allowed-hosts")).iter().any(|allowed| is(allowed))
            || std::fs::read("/proc/sys/kernel/hostname").is_ok_and(|own| is(&own))
    }
}
