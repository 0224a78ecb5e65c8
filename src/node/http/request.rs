//! Parses the request line and headers of an HTTP request. No route accepts a body.

use super::host::Host;
use super::refusal::Refusal;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;

/// The maximum size of a request head, in bytes.
pub(super) const MAX_HEAD_BYTES: usize = 8 * 1024;
const MAX_HEADERS: usize = 64;

/// A parsed GET or HEAD request.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Request {
    /// The path, without the query string.
    pub path: String,
    pub query: String,
    /// The host from the request target if the target is an absolute URL, otherwise from the `Host` header.
    pub host: Host,
    /// Whether this is a HEAD request.
    pub head_only: bool,
    /// The user name and password, if given.
    pub user: Option<(String, String)>,
}

/// Parses a request head. Returns `None` while it is incomplete.
pub(super) fn parse(head: &[u8]) -> Result<Option<Request>, Refusal> {
    let mut lines = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut request = httparse::Request::new(&mut lines);
    match request.parse(head) {
        Ok(httparse::Status::Complete(_)) => {}
        Ok(httparse::Status::Partial) => return Ok(None),
        Err(httparse::Error::TooManyHeaders) => return Err(Refusal::TOO_LONG),
        Err(_) => return Err(Refusal::BAD_REQUEST),
    }
    let head_only = match request.method {
        Some("GET") => false,
        Some("HEAD") => true,
        _ => return Err(Refusal::METHOD),
    };
    let (host, path) = target(&request).ok_or_else(Refusal::bad_host)?;
    let user = request.headers.iter().find(|line| line.name.eq_ignore_ascii_case("authorization"));
    let user = user.map(|line| parse_basic_auth(line.value).ok_or(Refusal::PASSWORD)).transpose()?;
    let query = request.path.and_then(|target| target.split_once('?')).map_or("", |(_, query)| query).into();
    Ok(Some(Request { path, query, host, head_only, user }))
}

/// Returns the host and the path, or `None` if the host is missing, repeated or invalid.
fn target(request: &httparse::Request<'_, '_>) -> Option<(Host, String)> {
    let mut hosts = request.headers.iter().filter(|header| header.name.eq_ignore_ascii_case("host"));
    let host = match (hosts.next(), hosts.next()) {
        (Some(header), None) => Host::parse(header.value)?,
        (None, _) if request.version == Some(0) => Host::default(),
        _ => return None,
    };
    let target = request.path?.split('?').next()?;
    match target.split_once("://") {
        Some((scheme, rest)) if ["http", "https"].iter().any(|known| scheme.eq_ignore_ascii_case(known)) => {
            let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
            Some((Host::parse(authority.as_bytes()).filter(|host| *host != Host::default())?, format!("/{path}")))
        }
        _ => Some((host, target.to_owned())),
    }
}

/// Parses the user name and password from a Basic `Authorization` header. Source: RFC 7617.
fn parse_basic_auth(value: &[u8]) -> Option<(String, String)> {
    let (scheme, encoded) = std::str::from_utf8(value).ok()?.trim().split_once(' ')?;
    let decoded = BASE64_STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let text = String::from_utf8(decoded).ok()?;
    text.split_once(':').map(|(name, password)| (name.to_owned(), password.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_is_parsed_once_complete() {
        let text = b"GET /metrics?name=x HTTP/1.1\r\nHost: a\r\naUTHORIZATION: basic  dTpwOnE=\r\n\r\n";
        assert_eq!(parse(&text[..text.len() - 1]).unwrap(), None);
        let host = Host::parse(b"a").unwrap();
        let user = Some(("u".to_owned(), "p:q".to_owned()));
        assert_eq!(
            parse(text).unwrap(),
            Some(Request { path: "/metrics".into(), query: "name=x".into(), host, head_only: false, user })
        );
        let head = parse(b"HEAD / HTTP/1.0\r\n\r\n").unwrap().unwrap();
        assert!(head.head_only && head.user.is_none());
    }

    #[test]
    fn invalid_requests_get_matching_status() {
        let refused = |text: &[u8]| parse(text).unwrap_err();
        assert_eq!(refused(b"POST / HTTP/1.1\r\n\r\n"), Refusal::METHOD);
        assert_eq!(refused(b"*1\r\n$4\r\nPING\r\n"), Refusal::BAD_REQUEST);
        assert_eq!(refused(b"GET / HTTP/1.0\r\nAuthorization: Bearer x\r\n\r\n"), Refusal::PASSWORD);
    }
}
