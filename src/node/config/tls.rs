//! Builds the TLS options from the configuration.

use super::{Changes, Config};
use crate::tls::{ClientAuth, Options, Pair};

impl Config {
    /// Returns the values of the TLS directives.
    pub fn tls_options(&self) -> Options {
        let text =
            |name: &str| Some(String::from_utf8_lossy(self.text(name)).into_owned()).filter(|text| !text.is_empty());
        let pair = |prefix: &str| Pair {
            cert_file: text(&format!("{prefix}-cert-file")),
            key_file: text(&format!("{prefix}-key-file")),
            key_password: text(&format!("{prefix}-key-file-pass")),
        };
        Options {
            own: pair("tls"),
            client: pair("tls-client"),
            ca_file: text("tls-ca-cert-file"),
            ca_folder: text("tls-ca-cert-dir"),
            client_auth: match self.choice("tls-auth-clients") {
                "no" => ClientAuth::No,
                "optional" => ClientAuth::Optional,
                _ => ClientAuth::Yes,
            },
            opens_connections: self.flag("tls-cluster") || self.flag("tls-replication"),
            protocols: text("tls-protocols"),
            ciphers: text("tls-ciphers"),
            ciphersuites: text("tls-ciphersuites"),
            prefer_server_ciphers: self.flag("tls-prefer-server-ciphers"),
            dh_params_file: text("tls-dh-params-file"),
            session_caching: self.flag("tls-session-caching"),
            session_cache_size: self.number("tls-session-cache-size"),
            session_cache_timeout: self.number("tls-session-cache-timeout"),
        }
    }

    /// Returns whether any listener or link uses TLS, and so needs certificates.
    pub fn uses_tls(&self) -> bool {
        ["tls-port", "proxy-tls-port"].iter().any(|name| self.number::<u16>(name) != 0)
            || self.flag("tls-cluster")
            || self.flag("tls-replication")
    }
}

impl Changes {
    /// Returns the first changed TLS parameter.
    pub fn of_tls(&self) -> Option<&'static str> {
        self.names().find(|name| name.starts_with("tls-"))
    }
}
