//! Blocking TLS for the command-line tools, with the options of redis-cli.

use openssl::ssl::{SslConnector, SslFiletype, SslMethod, SslVerifyMode};
use std::io::{self, Read, Write};
use std::path::PathBuf;

/// As in redis-cli, the server's certificate must have a trusted issuer, but may carry any name.
#[derive(Clone, Debug, Default)]
pub struct ClientOptions {
    /// The client certificate.
    pub cert: Option<PathBuf>,
    /// Its private key, if that is in another file.
    pub key: Option<PathBuf>,
    /// Trusted CAs. Without this or `ca_dir`, those of the system.
    pub ca_file: Option<PathBuf>,
    /// A directory of trusted CAs.
    pub ca_dir: Option<PathBuf>,
    /// The server name to send.
    pub sni: Option<String>,
    /// Whether to accept any certificate.
    pub insecure: bool,
}

impl ClientOptions {
    /// Performs the handshake.
    ///
    /// # Errors
    /// When a file cannot be loaded, or the handshake fails.
    pub fn connect<S: Read + Write + std::fmt::Debug>(&self, stream: S) -> io::Result<impl Read + Write + use<S>> {
        let mut builder = SslConnector::builder(SslMethod::tls_client())?;
        if self.ca_file.is_some() || self.ca_dir.is_some() {
            builder.set_cert_store(openssl::x509::store::X509StoreBuilder::new()?.build());
            builder.load_verify_locations(self.ca_file.as_deref(), self.ca_dir.as_deref())?;
        }
        if let Some(cert) = &self.cert {
            builder.set_certificate_chain_file(cert)?;
            builder.set_private_key_file(self.key.as_ref().unwrap_or(cert), SslFiletype::PEM)?;
        }
        if self.insecure {
            builder.set_verify(SslVerifyMode::NONE);
        }
        let session =
            builder.build().configure()?.verify_hostname(false).use_server_name_indication(self.sni.is_some());
        session
            .connect(self.sni.as_deref().unwrap_or_default(), stream)
            .map_err(|error| io::Error::other(error.to_string()))
    }
}
