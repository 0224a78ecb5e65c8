//! Resource limits. Each client needs a file descriptor, and a login shell usually allows only 1024.
//!
//! Like Redis, the node raises its limit as far as permitted. If that is not enough, it lowers `maxclients` and logs a warning.
//! It also raises the limit on locked memory, which io_uring needs.

use super::config::{Caller, Config, key};
use coreslot_cores::acceptor::SPARE_DESCRIPTORS;
use std::io;
use std::num::NonZero;
use std::sync::LazyLock;

/// Descriptors of the bus core and the background threads: listeners, wakers, the AOF and replication links.
pub const RESERVED: u64 = 64;

/// Descriptors of a data core: its ring (two with epoll), acceptor, wake socket, three wakers and CPU claim.
const PER_CORE: u64 = 8;
/// Descriptors of the HTTP endpoint: its client connections, and the connections from its workers to the node.
const HTTP: u64 = 160;
/// The most connections to the discovery port of a group.
const SENTINEL: u64 = 10_000;
/// Extra descriptors to request if the hard limit allows, for the proxy, MIGRATE and later changes of the configuration.
const OUTGOING: u64 = 65_536;

/// The number of usable CPUs. It is first read at startup, before pinning restricts the thread to one CPU.
static CPUS: LazyLock<usize> = LazyLock::new(|| std::thread::available_parallelism().map_or(1, NonZero::get));

/// Descriptors for cluster bus links: two per peer at the largest recommended cluster size.
const BUS_LINKS: u64 = 2 * 1000;
/// Bus links, HTTP and the discovery port each reserve at most `1 / RESERVE_DIVISOR` of the open file limit. At the usual limit of 1024, that is
/// enough for the bus links of 64 nodes.
const RESERVE_DIVISOR: u64 = 8;

/// Raises the limits on open files, locked memory and address space, as far as permitted.
pub fn raise_limits(config: &mut Config) {
    adjust(config);
    raise_locked_memory();
    raise_address_space();
}

/// Raises the soft limit on locked memory to the hard limit.
fn raise_locked_memory() {
    if let Ok((soft, hard)) = rlimit::Resource::MEMLOCK.get()
        && soft < hard
        && let Err(error) = rlimit::Resource::MEMLOCK.set(hard, hard)
    {
        log::warn!("Cannot raise the locked memory limit above {soft} bytes: {error}");
    }
}

/// Raises the address space limit as far as permitted. Warns if a limit remains, because reaching it aborts the node.
fn raise_address_space() {
    let Ok((soft, hard)) = rlimit::Resource::AS.get() else { return };
    let left = if soft < hard && rlimit::Resource::AS.set(hard, hard).is_ok() { hard } else { soft };
    if left != rlimit::INFINITY {
        log::warn!(
            "The address space is limited to {} MiB, and the node aborts if it runs out. Set ulimit -v unlimited \
                 or LimitAS=infinity, and limit the data with maxmemory.",
            left >> 20
        );
    }
}

/// Returns the number of descriptors that are not available to clients if the open file limit is `allowed`.
fn reserved(config: &Config, allowed: u64) -> u64 {
    let cores = config.data_cores(*CPUS) as u64;
    let core_ports = [false, true].into_iter().filter_map(|tls| config.core_port_base(tls)).count();
    // The bus core and the accepting core each have a descriptor for a listener.
    let listeners = 2 * (core_ports * config.addresses(key!("bind")).len()) as u64;
    let links = if config.has_bus() { BUS_LINKS } else { 0 };
    let http = if config.number::<u16>(key!("http-port")) != 0 { HTTP } else { 0 };
    let sentinel = if config.number::<u16>(key!("sentinel-port")) != 0 { SENTINEL } else { 0 };
    let capped: u64 = [links, http, sentinel].into_iter().map(|wanted| wanted.min(allowed / RESERVE_DIVISOR)).sum();
    RESERVED + SPARE_DESCRIPTORS + cores * (PER_CORE + listeners) + capped
}

/// Returns the connection limit of the discovery port.
pub(crate) fn sentinel_connections() -> usize {
    let allowed = rlimit::Resource::NOFILE.get().map_or(u64::MAX, |(soft, _)| soft);
    SENTINEL.min(allowed / RESERVE_DIVISOR) as usize
}

fn needed(config: &Config) -> u64 {
    config.number::<u64>(key!("maxclients")) + reserved(config, u64::MAX)
}

/// Raises the open file limit toward what `config` needs. Returns the resulting limit, and the number of clients that it allows.
pub(crate) fn raise_file_limit(config: &Config) -> io::Result<(u64, u64)> {
    let (needed, (soft, hard)) = (needed(config), rlimit::Resource::NOFILE.get()?);
    // Raising the hard limit requires privileges, so fall back to a value within it.
    let targets = [(needed + OUTGOING).min(hard.max(needed)), needed.min(hard)];
    let is_set = |limit: &u64| *limit > soft && rlimit::Resource::NOFILE.set(*limit, hard.max(*limit)).is_ok();
    let allowed = targets.into_iter().find(is_set).unwrap_or(soft);
    if soft < needed && allowed > soft {
        log::info!("Increased maximum number of open files to {allowed} (it was originally set to {soft}).");
    }
    Ok((allowed, allowed.saturating_sub(reserved(config, allowed)).max(1)))
}

/// Raises the open file limit to fit `maxclients`. If that fails, lowers `maxclients` to what the limit allows.
pub fn adjust(config: &mut Config) {
    let (wanted, needed) = (config.number::<u64>(key!("maxclients")), needed(config));
    let (allowed, clients) = match raise_file_limit(config) {
        Ok(room) => room,
        Err(error) => return log::warn!("Cannot read the open file limit: {error}"),
    };
    if clients >= wanted {
        return;
    }
    log::warn!("You requested maxclients of {wanted} requiring at least {needed} max file descriptors.");
    log::warn!(
        "Current maximum open files is {allowed}. maxclients has been reduced to {clients} to compensate for low \
         ulimit. If you need higher maxclients increase 'ulimit -n'."
    );
    let clients = clients.to_string();
    if let Err(error) = config.set(&[b"maxclients", clients.as_bytes()], Caller { local: true, loading: true }) {
        log::warn!("Cannot reduce maxclients: {error}");
    }
}
