//! Blocking TLS for HTTPS clients.

use openssl::ssl::{HandshakeError, Ssl, SslContext, SslMethod, SslMode, SslStream, SslVerifyMode, SslVersion};
use openssl::x509::X509VerifyResult;
use openssl::x509::verify::X509VerifyFlags;
use std::io::{self, Read, Write};
use std::path::Path;

/// Performs the handshake with an HTTPS server, whose certificate must name `host`. Every certificate in `ca_file` is trusted, even
/// an intermediate one whose own issuer is absent.
///
/// # Errors
/// When the file cannot be loaded, or the handshake fails.
pub fn connect_to_host<S: Read + Write>(host: &str, ca_file: &Path, stream: S) -> io::Result<SslStream<S>> {
    let mut builder = SslContext::builder(SslMethod::tls_client())?;
    builder.set_min_proto_version(Some(SslVersion::TLS1_2))?;
    builder.set_mode(SslMode::AUTO_RETRY);
    builder.set_verify(SslVerifyMode::PEER);
    builder.set_ca_file(ca_file)?;
    let mut session = Ssl::new(&builder.build())?;
    session.param_mut().set_flags(X509VerifyFlags::PARTIAL_CHAIN)?;
    match host.parse() {
        Ok(ip) => session.param_mut().set_ip(ip)?,
        Err(_) => {
            session.param_mut().set_host(host)?;
            session.set_hostname(host)?;
        }
    }
    session.connect(stream).map_err(|error| match error {
        HandshakeError::SetupFailure(error) => error.into(),
        HandshakeError::Failure(failed) | HandshakeError::WouldBlock(failed) => match failed.ssl().verify_result() {
            X509VerifyResult::OK => io::Error::other(failed.into_error()),
            reason => io::Error::other(format!("{} does not verify the server: {reason}", ca_file.display())),
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Certificates;
    use openssl::ssl::{SslAcceptor, SslFiletype};

    #[test]
    fn an_https_server_needs_its_name_and_any_ca_of_its_chain() {
        let files = Certificates::make();
        let connects = |host, trusted: &str| {
            let mut server = SslAcceptor::mozilla_intermediate_v5(SslMethod::tls()).unwrap();
            server.set_certificate_chain_file(files.path("node.crt")).unwrap();
            server.set_private_key_file(files.path("node.key"), SslFiletype::PEM).unwrap();
            let (near, far) = std::os::unix::net::UnixStream::pair().unwrap();
            std::thread::scope(|scope| {
                scope.spawn(|| server.build().accept(far).is_ok());
                connect_to_host(host, files.path(trusted).as_ref(), near).is_ok()
            })
        };
        assert!(connects("node", "ca.crt"));
        assert!(connects("node", "node.crt"), "the trusted certificate need not be a root");
        assert!(!connects("node", "stranger.crt"));
        assert!(!connects("other", "ca.crt"));
        assert!(!connects("127.0.0.1", "ca.crt"));
    }
}
