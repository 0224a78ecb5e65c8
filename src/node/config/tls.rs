//! Builds the TLS options from the configuration.

use super::{Changes, Config, key};
use coreslot_cores::clock;
use coreslot_tls::{ClientAuth, Identity, Options, Pair};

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
            || self.flag(key!("sentinel-tls"))
            || self.flag(key!("tls-cluster"))
            || self.flag(key!("tls-replication"))
    }

    /// Loads the configured certificates into `identity`, and logs a warning if peers would reject their dates.
    pub(crate) fn load_certificates(&self, identity: &Identity) -> Result<(), String> {
        identity.load(&self.tls_options())?;
        if let Some(warning) = validity_warning(identity) {
            log::warn!("{warning}");
        }
        Ok(())
    }

    /// Returns the warning that `load_certificates` would log.
    pub(super) fn certificate_warning(&self) -> Option<String> {
        let identity = self.uses_tls().then(Identity::default)?;
        identity.load(&self.tls_options()).ok()?;
        validity_warning(&identity)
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

fn validity_warning(identity: &Identity) -> Option<String> {
    let validity = identity.validity()?;
    let now = (clock::unix_us() / 1_000_000) as i64;
    if validity.contains(&now) {
        return None;
    }
    let (state, time) =
        if now < validity.end { ("is not valid until", validity.start) } else { ("expired at", validity.end) };
    let time = jiff::Timestamp::from_second(time).unwrap_or(jiff::Timestamp::MAX);
    Some(format!(
        "WARNING: a TLS certificate of this node, or its CA, {state} {time}, so new connections will fail. Replace the \
         certificate, or correct the clock."
    ))
}

impl Changes {
    /// Returns the name of the first changed TLS parameter.
    pub fn of_tls(&self) -> Option<&'static str> {
        self.names().find(|name| name.starts_with("tls-"))
    }
}
