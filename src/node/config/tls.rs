//! Builds the TLS options from the configuration.

use super::{Changes, Config, key};
use coreslot_tls::{ClientAuth, Options, Pair};

impl Config {
    /// Returns the values of the TLS directives.
    pub fn tls_options(&self) -> Options {
        let text = |key| Some(String::from_utf8_lossy(self.text(key)).into_owned()).filter(|text| !text.is_empty());
        let pair =
            |cert, key, password| Pair { cert_file: text(cert), key_file: text(key), key_password: text(password) };
        Options {
            own: pair(key!("tls-cert-file"), key!("tls-key-file"), key!("tls-key-file-pass")),
            client: pair(key!("tls-client-cert-file"), key!("tls-client-key-file"), key!("tls-client-key-file-pass")),
            ca_file: text(key!("tls-ca-cert-file")),
            ca_folder: text(key!("tls-ca-cert-dir")),
            client_auth: match self.choice(key!("tls-auth-clients")) {
                "no" => ClientAuth::No,
                "optional" => ClientAuth::Optional,
                _ => ClientAuth::Yes,
            },
            opens_connections: self.flag(key!("tls-cluster")) || self.flag(key!("tls-replication")),
            protocols: text(key!("tls-protocols")),
            ciphers: text(key!("tls-ciphers")),
            ciphersuites: text(key!("tls-ciphersuites")),
            prefer_server_ciphers: self.flag(key!("tls-prefer-server-ciphers")),
            dh_params_file: text(key!("tls-dh-params-file")),
            session_caching: self.flag(key!("tls-session-caching")),
            session_cache_size: self.number(key!("tls-session-cache-size")),
            session_cache_timeout: self.number(key!("tls-session-cache-timeout")),
        }
    }

    /// Returns whether any listener or link uses TLS, and so needs certificates.
    pub fn uses_tls(&self) -> bool {
        [key!("tls-port"), key!("proxy-tls-port")].into_iter().any(|key| self.number::<u16>(key) != 0)
            || self.flag(key!("tls-cluster"))
            || self.flag(key!("tls-replication"))
    }

    /// Fails if the cluster bus would accept any peer, although `cluster-bus-port-protected-mode` forbids that.
    pub(super) fn check_bus_protection(&self) -> Result<(), &'static str> {
        let is_open = self.flag(key!("cluster-enabled")) && !self.flag(key!("tls-cluster"));
        if is_open && self.flag(key!("cluster-bus-port-protected-mode")) {
            return Err(
                "cluster-bus-port-protected-mode requires tls-cluster, which authenticates the cluster bus. Set \
                        tls-cluster yes, or firewall the bus port and set cluster-bus-port-protected-mode no",
            );
        }
        Ok(())
    }
}

impl Changes {
    /// Returns the name of the first changed TLS parameter.
    pub fn of_tls(&self) -> Option<&'static str> {
        self.names().find(|name| name.starts_with("tls-"))
    }
}
