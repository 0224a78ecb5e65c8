//! Configuration of the control plane.

use super::attributes::Attributes;
use coreslot_base::limits::STALL_TIMEOUT_MS;
use coreslot_slot::owner::{CorePorts, OwnerMap};

/// How far the bus port is above the client port. Source: the cluster specification.
pub const BUS_PORT_OFFSET: u16 = 10000;

/// The maximum length of an address. Source: the bus packet's NUL-terminated `myip[46]`.
pub const MAX_IP_LENGTH: usize = 45;

/// The longest host name. Source: Redis 7.0 `NET_HOST_STR_LEN`, 256 including the terminating NUL.
pub const MAX_HOSTNAME_LENGTH: usize = 255;

/// The default `cluster-node-timeout`.
const DEFAULT_TIMEOUT_MS: u64 = 15_000;
/// The default lease time if `ack-policy` waits for replicas and the node timeout has its default value.
const DEFAULT_LEASE_MS: u64 = 3000;

/// The minimum lease time. Leases are renewed on ticks, so a lease must span several ticks.
const MIN_LEASE_MS: u64 = 500;

/// `cluster-preferred-endpoint-type`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EndpointType {
    /// The node's address.
    #[default]
    Ip,
    /// The node's announced host name, `?` when it has none.
    Hostname,
    /// No host: clients reuse the current one with the new port.
    Unknown,
}

/// The cluster's configuration directives. `Default` gives Redis's defaults.
#[derive(Clone, Debug)]
pub struct Options {
    /// `port`.
    pub port: u16,
    /// `tls-port`.
    pub tls_port: u16,
    /// `tls-cluster`: the bus uses TLS, and the TLS port is the main port.
    pub tls_cluster: bool,
    /// `tls-replication`.
    pub tls_replication: bool,
    /// `cluster-port`; 0 means the main port plus 10000.
    pub bus_port: u16,
    /// `cluster-announce-ip`.
    pub announce_ip: Option<String>,
    /// `cluster-announce-port`; 0 means the listening port.
    pub announce_port: u16,
    /// `cluster-announce-tls-port`; 0 means the listening port.
    pub announce_tls_port: u16,
    /// `cluster-announce-bus-port`; 0 means the bus port.
    pub announce_bus_port: u16,
    /// `cluster-announce-hostname`.
    pub announce_hostname: Option<String>,
    /// The name, zone and client address to announce.
    pub attributes: Attributes,
    /// `cluster-ping-interval`; 0 means half the node timeout.
    pub ping_interval_ms: u64,
    /// `cluster-blacklist-ttl`.
    pub ban_seconds: u64,
    /// `cluster-manual-failover-timeout`.
    pub manual_failover_timeout_ms: u64,
    /// `cluster-preferred-endpoint-type`.
    pub endpoint: EndpointType,
    /// `cluster-node-timeout`, milliseconds.
    pub node_timeout_ms: u64,
    /// `cluster-lease-time`, milliseconds; if 0, derived by [`lease_ms`](Self::lease_ms).
    pub lease_time_ms: u64,
    /// How many replicas the node's `ack-policy` waits for.
    pub ack_replicas: u8,
    /// A hash of `availability-zone`, or 0 if unset.
    pub zone: u32,
    /// `cluster-require-full-coverage`.
    pub require_full_coverage: bool,
    /// `cluster-allow-replica-migration`.
    pub allow_replica_migration: bool,
    /// `cluster-replica-no-failover`.
    pub replica_no_failover: bool,
    /// `cluster-fast-failure-detection`: detects a crashed process without waiting for the node timeout (`gossip/crash.rs`), and
    /// permits cooperative probing, in which nodes ask each other to ping an unresponsive peer (`gossip/inquiry.rs`).
    pub fast_failure_detection: bool,
    /// `cluster-replica-validity-factor`: in node timeouts; 0 disables the check.
    pub replica_validity_factor: u64,
    /// `repl-ping-replica-period`, milliseconds.
    pub repl_ping_period_ms: u64,
    /// `cluster-migration-barrier`: how many replicas a primary must retain when one migrates to an orphaned primary.
    pub migration_barrier: usize,
    /// `cluster-fast-failover`: elections start as soon as is safe, not after Redis's fixed delays.
    pub fast_failover: bool,
    /// `core-port-base`: data core `i` also listens on this port plus `i`.
    pub core_port_base: Option<u16>,
    /// `tls-core-port-base`.
    pub tls_core_port_base: Option<u16>,
    /// Which data core serves which slots.
    pub cores: OwnerMap,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            port: 6379,
            tls_port: 0,
            tls_cluster: false,
            tls_replication: false,
            bus_port: 0,
            announce_ip: None,
            announce_port: 0,
            announce_tls_port: 0,
            announce_bus_port: 0,
            announce_hostname: None,
            attributes: Attributes::default(),
            ping_interval_ms: 0,
            ban_seconds: 60,
            manual_failover_timeout_ms: 5000,
            endpoint: EndpointType::Ip,
            node_timeout_ms: DEFAULT_TIMEOUT_MS,
            lease_time_ms: 0,
            ack_replicas: 0,
            zone: 0,
            require_full_coverage: true,
            allow_replica_migration: true,
            replica_no_failover: false,
            fast_failure_detection: true,
            replica_validity_factor: 10,
            repl_ping_period_ms: 10_000,
            migration_barrier: 1,
            fast_failover: true,
            core_port_base: None,
            tls_core_port_base: None,
            cores: OwnerMap::even(1),
        }
    }
}

/// Invalid options. Messages match Redis where it has an equivalent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OptionsError {
    /// `port` leaves no room for the bus port above it.
    #[error(
        "Redis port number too high. Cluster communication port is 10,000 port numbers higher than your Redis port. \
         Your Redis port number must be 55535 or less."
    )]
    PortTooHigh,
    /// `tls-cluster` is set without a `tls-port` to redirect clients to.
    #[error("tls-cluster needs a tls-port: other nodes redirect clients to it")]
    NoTlsPort,
    /// The announced host name is too long.
    #[error("Hostnames must be less than 256 characters")]
    HostnameTooLong,
    /// The hostname cannot be stored in nodes.conf.
    #[error("Hostnames may only contain alphanumeric characters, hyphens or dots")]
    HostnameCharacters,
    /// The address cannot be stored in nodes.conf or a bus packet.
    #[error("cluster-announce-ip must be an address of at most 45 characters")]
    AnnounceIp,
    /// The highest core's port would be beyond 65535.
    #[error("core-port-base leaves no port for every data core")]
    CorePorts,
}

impl Options {
    /// Rejects values that cannot be announced or would not round-trip through nodes.conf.
    pub fn check(&self) -> Result<(), OptionsError> {
        if self.bus_port == 0 && self.main_port() > u16::MAX - BUS_PORT_OFFSET {
            return Err(OptionsError::PortTooHigh);
        }
        if self.tls_cluster && self.tls_port == 0 {
            return Err(OptionsError::NoTlsPort);
        }
        if let Some(hostname) = &self.announce_hostname {
            if hostname.len() > MAX_HOSTNAME_LENGTH {
                return Err(OptionsError::HostnameTooLong);
            }
            if !is_hostname(hostname) {
                return Err(OptionsError::HostnameCharacters);
            }
        }
        if self.announce_ip.as_deref().is_some_and(|ip| !is_ip_text(ip)) {
            return Err(OptionsError::AnnounceIp);
        }
        let lacks_port = |base: u16| self.cores.cores().any(|core| base.checked_add(core.0.into()).is_none());
        if self.core_port_base.max(self.tls_core_port_base).is_some_and(lacks_port) {
            return Err(OptionsError::CorePorts);
        }
        Ok(())
    }

    /// Returns the duration of a *lease*, the other nodes' promise not to replace a primary. The default is the node timeout. If
    /// that timeout has its default value and `ack-policy` waits for replicas, the default is shorter. This allows an earlier
    /// failover, which cannot lose acknowledged writes under that policy.
    pub fn lease_ms(&self) -> u64 {
        let wanted = match (self.lease_time_ms, self.node_timeout_ms) {
            (0, DEFAULT_TIMEOUT_MS) if self.ack_replicas > 0 => DEFAULT_LEASE_MS,
            (0, timeout) => timeout,
            (lease, timeout) => lease.min(timeout),
        };
        wanted.clamp(MIN_LEASE_MS, u32::MAX.into())
    }

    /// Returns whether leases are *short*: an isolated primary stops serving, and may be replaced, before the node timeout.
    pub fn has_short_lease(&self) -> bool {
        self.fast_failure_detection && self.lease_ms() < self.node_timeout_ms
    }

    /// Returns how long data on a bus link may stay unacknowledged before the link is reconnected. Reconnecting loses the link's
    /// buffered pub/sub messages, so this is `None` unless a short lease or `ack-policy` makes clients depend on the bus.
    pub fn stall_timeout_ms(&self) -> Option<u64> {
        (self.has_short_lease() || self.ack_replicas > 0).then(|| STALL_TIMEOUT_MS.max(self.lease_ms() / 2))
    }

    /// Returns how long a replica stays eligible without contact with its primary; `None` means unlimited.
    pub(crate) fn max_data_age_ms(&self) -> Option<u64> {
        let (factor, timeout) = (self.replica_validity_factor, self.node_timeout_ms);
        let oldest = self.repl_ping_period_ms.saturating_add(timeout.saturating_mul(factor));
        // Add one node timeout, because detecting the primary's failure takes that long.
        (factor > 0).then_some(oldest.saturating_add(timeout))
    }

    fn main_port(&self) -> u16 {
        if self.tls_cluster { self.tls_port } else { self.port }
    }

    /// Returns the announced main and secondary client ports; 0 for none. The main port uses the same transport as the bus.
    pub fn client_ports(&self) -> (u16, u16) {
        let announced_or = |announced: u16, real: u16| if announced == 0 { real } else { announced };
        let plain = announced_or(self.announce_port, self.port);
        match (self.tls_cluster, self.announce_tls_port) {
            // As in Redis 7.0, if `cluster-announce-tls-port` is unset, `cluster-announce-port` also applies to a TLS port that
            // is the main or the only port.
            (true, 0) => (announced_or(self.announce_port, self.tls_port), self.port),
            (false, 0) if self.port == 0 => (plain, announced_or(self.announce_port, self.tls_port)),
            (true, tls) => (tls, plain),
            (false, tls) => (plain, announced_or(tls, self.tls_port)),
        }
    }

    /// Returns the per-core ports to announce. There are none if an announced client port differs from the listening ports.
    pub fn core_ports(&self) -> CorePorts {
        let real = [0, self.port, self.tls_port];
        let mut announced = [self.announce_port, self.announce_tls_port].into_iter().chain(self.attributes.ports);
        let is_mapped = announced.any(|port| !real.contains(&port));
        let bases = [self.core_port_base, self.tls_core_port_base].map(|base| base.filter(|_| !is_mapped).unwrap_or(0));
        CorePorts { bases, cores: if bases == [0, 0] { 0 } else { self.cores.active() as u8 } }
    }

    /// Returns the bus port to announce.
    pub fn announced_bus_port(&self) -> u16 {
        if self.announce_bus_port != 0 { self.announce_bus_port } else { self.own_bus_port() }
    }

    /// Returns the bus port to listen on.
    pub fn own_bus_port(&self) -> u16 {
        if self.bus_port != 0 { self.bus_port } else { self.main_port().saturating_add(BUS_PORT_OFFSET) }
    }
}

/// Returns whether `text` can be a host name in nodes.conf. Source: Redis 7.0 `isValidAnnouncedHostname`.
pub fn is_hostname(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.'))
}

/// Returns whether `text` is a valid address field. As in Redis, it need not be an IP address.
pub fn is_ip_text(text: &str) -> bool {
    text.len() <= MAX_IP_LENGTH && text.bytes().all(|byte| byte.is_ascii_graphic() && !matches!(byte, b',' | b'@'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_follow_the_client_port_unless_announced() {
        let options = Options { port: 7000, ..Options::default() };
        assert_eq!((options.client_ports(), options.announced_bus_port()), ((7000, 0), 17000));
        let options = Options { announce_port: 80, announce_bus_port: 81, ..options };
        assert_eq!((options.client_ports(), options.announced_bus_port()), ((80, 0), 81));
    }

    #[test]
    fn tls_cluster_uses_tls_port_as_main_port() {
        let options = Options { port: 7000, tls_port: 8000, tls_cluster: true, ..Options::default() };
        assert_eq!((options.client_ports(), options.announced_bus_port()), ((8000, 7000), 18000));
        let options = Options { announce_tls_port: 90, ..options };
        assert_eq!(options.client_ports(), (90, 7000));
        assert_eq!(Options { announce_port: 80, ..options.clone() }.client_ports(), (90, 80));
        assert_eq!(Options { tls_port: 0, ..options.clone() }.check(), Err(OptionsError::NoTlsPort));
        assert_eq!(Options { tls_cluster: false, ..options }.client_ports(), (7000, 90));
    }

    #[test]
    fn a_port_without_room_for_the_bus_port_is_refused() {
        let options = Options { port: 55536, ..Options::default() };
        assert_eq!(options.check(), Err(OptionsError::PortTooHigh));
        assert_eq!(Options { bus_port: 9000, ..options }.check(), Ok(()));
    }

    #[test]
    fn invalid_announced_addresses_are_rejected() {
        let hostname = |name: &str| Options { announce_hostname: Some(name.into()), ..Options::default() }.check();
        assert_eq!(hostname("node-1.example"), Ok(()));
        assert_eq!(hostname("a b"), Err(OptionsError::HostnameCharacters));
        assert_eq!(hostname(&"a".repeat(256)), Err(OptionsError::HostnameTooLong));
        let ip = |ip: &str| Options { announce_ip: Some(ip.into()), ..Options::default() }.check();
        assert_eq!(ip("2001:db8::1"), Ok(()));
        assert_eq!(ip("10.0.0.1 x"), Err(OptionsError::AnnounceIp));
    }

    #[test]
    fn the_lease_is_short_only_if_configured_or_writes_wait_for_replicas() {
        let lease = |lease_time_ms, ack_replicas, node_timeout_ms| {
            let options = Options { lease_time_ms, ack_replicas, node_timeout_ms, ..Options::default() };
            options.has_short_lease().then(|| options.lease_ms())
        };
        assert_eq!([lease(0, 0, 15_000), lease(0, 1, 5000), lease(9000, 0, 5000)], [None; 3]);
        assert_eq!([lease(3000, 0, 15_000), lease(0, 1, 15_000)], [Some(3000); 2]);
    }

    #[test]
    fn each_core_needs_a_port() {
        let options = |base| Options { core_port_base: Some(base), cores: OwnerMap::even(2), ..Options::default() };
        assert_eq!(options(65534).check(), Ok(()));
        assert_eq!(options(65535).check(), Err(OptionsError::CorePorts));
    }
}
