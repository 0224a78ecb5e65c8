//! TLS helpers: test certificates, and the server options and client connections that use them.

#[path = "../../../src/tls/testing.rs"]
mod testing;

use super::client::Client;
use openssl::ssl::{Ssl, SslContext, SslContextBuilder, SslFiletype, SslMethod, SslStream, SslVerifyMode};
use std::io;
use std::net::TcpStream;
pub use testing::Certificates;

impl Certificates {
    /// Returns the command-line options that make a node use the certificate `name`.
    pub fn directives(&self, name: &str) -> Vec<String> {
        let files = [
            ("--tls-cert-file", format!("{name}.crt")),
            ("--tls-key-file", format!("{name}.key")),
            ("--tls-ca-cert-file", "ca.crt".to_owned()),
        ];
        files.into_iter().flat_map(|(directive, file)| [directive.to_owned(), self.path(&file)]).collect()
    }

    /// Connects over TLS with the `client` certificate.
    pub fn connect(&self, port: u16) -> Client {
        Client::over_tls(self.handshake(port, Some("client")).unwrap_or_else(|error| panic!("port {port}: {error}")))
    }

    /// Connects and performs a TLS handshake, presenting the certificate `name` if one is given.
    pub fn handshake(&self, port: u16, name: Option<&str>) -> io::Result<SslStream<TcpStream>> {
        let ssl = Ssl::new(&self.context(name))?;
        ssl.connect(TcpStream::connect(("127.0.0.1", port))?).map_err(io::Error::other)
    }

    fn context(&self, name: Option<&str>) -> SslContext {
        let build = || {
            let mut context = SslContextBuilder::new(SslMethod::tls_client())?;
            context.set_ca_file(self.path("ca.crt"))?;
            context.set_verify(SslVerifyMode::PEER);
            if let Some(name) = name {
                context.set_certificate_file(self.path(&format!("{name}.crt")), SslFiletype::PEM)?;
                context.set_private_key_file(self.path(&format!("{name}.key")), SslFiletype::PEM)?;
            }
            Ok::<_, openssl::error::ErrorStack>(context.build())
        };
        build().expect("valid test certificates")
    }
}
