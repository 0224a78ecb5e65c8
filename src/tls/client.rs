//! Blocking TLS for the command-line tools, with the options of redis-cli.

use openssl::ssl::{Ssl, SslContext, SslFiletype, SslMethod, SslMode, SslOptions, SslVerifyMode};
use std::io::{self, Read, Write};
use std::path::PathBuf;

/// The TLS options of a tool. As in redis-cli, the server's certificate must have a trusted issuer, but may carry any name.
#[derive(Clone, Debug, Default)]
pub struct ClientOptions {
    /// The client certificate.
    pub cert: Option<PathBuf>,
    /// The private key of the client certificate. If unset, the key is read from the `cert` file.
    pub key: Option<PathBuf>,
    /// A file of trusted CAs. If neither this nor `ca_dir` is set, the system's CAs are used.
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
        let mut builder = SslContext::builder(SslMethod::tls_client())?;
        builder.set_options(SslOptions::NO_COMPRESSION | SslOptions::NO_SSLV3);
        builder.set_mode(SslMode::AUTO_RETRY);
        builder.set_cipher_list("HIGH:!aNULL")?;
        builder.set_verify(if self.insecure { SslVerifyMode::NONE } else { SslVerifyMode::PEER });
        if self.ca_file.is_some() || self.ca_dir.is_some() {
            builder.load_verify_locations(self.ca_file.as_deref(), self.ca_dir.as_deref())?;
        } else if !self.insecure {
            // Load the system's CAs only when they are needed, because that takes much longer than a handshake.
            builder.set_default_verify_paths()?;
        }
        if let Some(cert) = &self.cert {
            builder.set_certificate_chain_file(cert)?;
            builder.set_private_key_file(self.key.as_ref().unwrap_or(cert), SslFiletype::PEM)?;
        }
        let mut session = Ssl::new(&builder.build())?;
        self.sni.iter().try_for_each(|name| session.set_hostname(name))?;
        session.connect(stream).map_err(|error| io::Error::other(error.to_string()))
    }
}
