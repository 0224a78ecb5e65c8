//! The node's listening sockets: binding, assignment to cores, and reconfiguration.
//!
//! The bus core binds and owns the sockets, and the data cores accept on duplicates of their descriptors. Core 0 accepts on the
//! shared ports (such as `port` and `tls-port`) and the Unix socket, and distributes those connections round-robin. If *core
//! ports* are configured (`core-port-base`), each core also accepts on its own port. `port 0` disables plaintext, so it also
//! closes the plaintext core ports.
//!
//! CONFIG SET of `port`, `tls-port` or `bind` first shuts down the old listeners, because the new ones may need the same
//! addresses. If binding fails, the old ones resume. In either case, every core is sent its current listeners.

use super::config::{Config, key};
use crate::start_error::StartError;
use coreslot_cores::bus::socket;
use coreslot_plane::message::{ClientListener, ListenerKind};
use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener, ToSocketAddrs};
use std::ops::Range;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How long startup waits for an address that is in use. After a process is killed, its io_uring instances keep its sockets open
/// for tens of milliseconds, so a quick restart can find the address still bound.
pub const PREDECESSOR: Duration = Duration::from_secs(1);

/// The shared ports are watched by core 0, and by core 1 in case core 0 is busy.
const ACCEPTING_CORES: usize = 2;

/// The listeners of one data core.
pub type Share = Vec<ClientListener>;

/// All listeners of the node.
pub struct Listeners {
    tcp: Vec<Listener>,
    unix: Vec<(UnixListener, PathBuf, ListenerKind)>,
    cores: usize,
}

struct Listener {
    socket: TcpListener,
    /// The data core that accepts connections on this socket.
    core: usize,
    kind: ListenerKind,
}

impl Listeners {
    /// Binds all configured client listeners.
    ///
    /// # Errors
    /// If an address cannot be bound. The error names the address.
    pub fn open(config: &Config, cores: usize) -> Result<Listeners, StartError> {
        let tcp = bind_all(config, cores, PREDECESSOR)?;
        let mut unix = Vec::new();
        for (name, is_proxied) in [(key!("unixsocket"), false), (key!("proxy-unixsocket"), true)] {
            let Some(path) = config.path(name) else { continue };
            unix.push((
                bind_unix(
                    &path,
                    config.number(key!("unixsocketperm")),
                    group_id(config.text(key!("unixsocketgroup")))?,
                )?,
                path,
                ListenerKind { is_shared: true, tls: false, is_proxied },
            ));
        }
        // Having no listener is an error only at startup. At runtime, `bind ""` is allowed.
        if unix.is_empty() && !tcp.iter().any(|listener| listener.kind.is_shared) {
            return Err("Configured to not listen anywhere, exiting.".into());
        }
        Ok(Listeners { tcp, unix, cores })
    }

    /// Returns duplicates of the listeners, indexed by data core.
    ///
    /// # Errors
    /// When the process has no descriptor left.
    pub fn shares(&self) -> io::Result<Vec<Share>> {
        let mut shares: Vec<Share> = (0..self.cores).map(|_| Vec::new()).collect();
        for listener in &self.tcp {
            let Listener { ref socket, core, kind } = *listener;
            for share in shares[core..].iter_mut().take(if kind.is_shared { ACCEPTING_CORES } else { 1 }) {
                share.push(ClientListener { listener: socket.try_clone()?.into(), kind });
            }
        }
        for (socket, _, kind) in &self.unix {
            for share in shares.iter_mut().take(ACCEPTING_CORES) {
                share.push(ClientListener { listener: socket.try_clone()?.into(), kind: *kind });
            }
        }
        Ok(shares)
    }

    /// Binds the ports of additional data cores, up to a total of `cores`.
    ///
    /// # Errors
    /// If an address cannot be bound. The error names the address.
    pub fn add_cores(&mut self, config: &Config, cores: usize) -> Result<(), StartError> {
        self.tcp.extend(bind_core_ports(config, self.cores..cores, Duration::ZERO)?);
        self.cores = self.cores.max(cores);
        Ok(())
    }

    /// Returns the number of data cores whose ports are bound.
    pub(crate) fn cores(&self) -> usize {
        self.cores
    }

    /// Undoes `add_cores`: closes the ports of all but the first `cores` data cores.
    pub(crate) fn truncate_cores(&mut self, cores: usize) {
        self.tcp.retain(|listener| listener.core < cores);
        self.cores = cores;
    }

    /// Applies a change of `port`, `tls-port` or `bind`. On error, the old listeners resume.
    ///
    /// # Errors
    /// If an address cannot be bound. The error names the address.
    pub fn reopen(&mut self, config: &Config) -> Result<(), StartError> {
        self.shut_down_tcp();
        match bind_all(config, self.cores, Duration::ZERO) {
            Ok(tcp) => self.tcp = tcp,
            Err(error) => {
                for listener in &self.tcp {
                    socket2::SockRef::from(&listener.socket).listen(config.number(key!("tcp-backlog")))?;
                }
                return Err(error);
            }
        }
        Ok(())
    }

    /// Stops listening, including on the data cores' duplicates, and removes the Unix socket files. A client disconnected by one
    /// core must not be able to reconnect through another that has not stopped yet.
    pub fn close(&mut self) {
        self.shut_down_tcp();
        self.tcp.clear();
        for (_, path, _) in self.unix.drain(..) {
            let _ = std::fs::remove_file(path);
        }
    }

    fn shut_down_tcp(&self) {
        for listener in &self.tcp {
            // Ignore the error from a socket that is already shut down.
            let _ = socket2::SockRef::from(&listener.socket).shutdown(Shutdown::Both);
        }
    }
}

/// The accept backlog of the HTTP listeners.
pub const HTTP_BACKLOG: i32 = 511;

/// Binds the HTTP listeners, if `http-port` is set.
///
/// # Errors
/// If an address cannot be bound. The error names the address.
pub fn bind_http(config: &Config, retry_timeout: Duration) -> Result<Vec<TcpListener>, StartError> {
    let port = config.number(key!("http-port"));
    let addresses = config.addresses(key!("http-bind")).iter().filter(|_| port != 0);
    let listeners = addresses.map(|address| bind(&String::from_utf8_lossy(address), port, HTTP_BACKLOG, retry_timeout));
    listeners.filter_map(Result::transpose).collect()
}

/// Binds the listeners of a group's discovery port. Accepted connections inherit their socket options.
pub(crate) fn bind_sentinel(config: &Config, retry_timeout: Duration) -> Result<Vec<TcpListener>, StartError> {
    let (port, backlog) = (config.number(key!("sentinel-port")), config.number(key!("tcp-backlog")));
    bind_long_lived(config, port, backlog, retry_timeout)
}

/// Binds `port` on every address of `bind`, for connections that send small messages and may idle.
fn bind_long_lived(
    config: &Config,
    port: u16,
    backlog: i32,
    retry_timeout: Duration,
) -> Result<Vec<TcpListener>, StartError> {
    let mut listeners = Vec::new();
    for address in config.addresses(key!("bind")) {
        let address = String::from_utf8_lossy(address);
        let Some(listener) = bind(&address, port, backlog, retry_timeout)? else { continue };
        set_options(&listener, config)?;
        let socket = socket2::SockRef::from(&listener);
        socket.set_tcp_nodelay(true)?;
        socket.set_tcp_keepalive(&socket::keepalive())?;
        listeners.push(listener);
    }
    Ok(listeners)
}

fn bind_all(config: &Config, cores: usize, retry_timeout: Duration) -> Result<Vec<Listener>, StartError> {
    let canonical = [
        (key!("port"), false, false),
        (key!("tls-port"), true, false),
        (key!("proxy-port"), false, true),
        (key!("proxy-tls-port"), true, true),
    ]
    .map(|(name, tls, is_proxied)| (config.number::<u16>(name), ListenerKind { is_shared: true, tls, is_proxied }));
    let backlog: i32 = config.number(key!("tcp-backlog"));
    if config.core_port_base(false).is_none() && config.number::<u16>(key!("core-port-base")) != 0 {
        log::warn!("Plaintext core ports are disabled because port is 0");
    }
    let mut all = Vec::new();
    for address in config.addresses(key!("bind")) {
        let address = String::from_utf8_lossy(address);
        for (port, kind) in canonical.into_iter().filter(|(port, _)| *port != 0) {
            if let Some(socket) = bind(&address, port, backlog, retry_timeout)? {
                all.push(Listener { socket, core: 0, kind });
            }
        }
    }
    all.iter().try_for_each(|listener| set_options(&listener.socket, config))?;
    all.extend(bind_core_ports(config, 0..cores, retry_timeout)?);
    Ok(all)
}

fn bind_core_ports(config: &Config, cores: Range<usize>, retry_timeout: Duration) -> Result<Vec<Listener>, StartError> {
    let mut all = Vec::new();
    for (core, tls) in cores.flat_map(|core| [(core, false), (core, true)]) {
        let Some(base) = config.core_port_base(tls) else { continue };
        let port = base.checked_add(core as u16).ok_or("core-port-base is too high for this many data cores")?;
        for address in config.addresses(key!("bind")) {
            if let Some(socket) =
                bind(&String::from_utf8_lossy(address), port, config.number(key!("tcp-backlog")), retry_timeout)?
            {
                set_options(&socket, config)?;
                all.push(Listener { socket, core, kind: ListenerKind { tls, ..ListenerKind::default() } });
            }
        }
    }
    Ok(all)
}

/// Sets the configured socket options on a listener. Accepted connections inherit them.
fn set_options(listener: &TcpListener, config: &Config) -> Result<(), StartError> {
    if config.flag(key!("debug-tiny-io")) {
        coreslot_cores::sockets::shrink_buffers(listener)?;
    }
    let mark: u32 = config.number(key!("socket-mark-id"));
    if mark == 0 {
        return Ok(());
    }
    let marked = socket2::SockRef::from(listener).set_mark(mark);
    marked.map_err(|error| format!("Cannot set socket-mark-id {mark} (requires CAP_NET_ADMIN): {error}").into())
}

/// Binds a listener. Returns `None` if the address is optional (`-::1`) and unavailable.
fn bind(address: &str, port: u16, backlog: i32, retry_timeout: Duration) -> Result<Option<TcpListener>, StartError> {
    const PAUSE: Duration = Duration::from_millis(5);
    let (name, optional) = address.strip_prefix('-').map_or((address, false), |name| (name, true));
    let deadline = Instant::now() + retry_timeout;
    let mut bound = try_bind(name, port, backlog);
    while matches!(&bound, Err(error) if error.kind() == io::ErrorKind::AddrInUse) && Instant::now() < deadline {
        std::thread::sleep(PAUSE);
        bound = try_bind(name, port, backlog);
    }
    match bound {
        Ok(listener) => Ok(Some(listener)),
        Err(error) if optional && error.kind() != io::ErrorKind::AddrInUse => Ok(None),
        Err(error) => {
            let hint = match error.kind() {
                io::ErrorKind::AddrInUse => {
                    " Free the port, or change port, core-port-base, proxy-port, cluster-port, sentinel-port or http-port."
                }
                io::ErrorKind::AddrNotAvailable => " Set bind to addresses of this host.",
                _ => "",
            };
            Err(format!(
                "Could not create server TCP listening socket {name}:{port}: bind: {error}.{hint} \
                 Failed listening on port {port} (TCP), aborting."
            )
            .into())
        }
    }
}

fn try_bind(name: &str, port: u16, backlog: i32) -> io::Result<TcpListener> {
    let address: SocketAddr = match name {
        "*" => SocketAddr::from(([0, 0, 0, 0], port)),
        "::*" => SocketAddr::from(([0u16; 8], port)),
        name => (name, port).to_socket_addrs()?.next().ok_or(io::ErrorKind::AddrNotAvailable)?,
    };
    let socket = socket2::Socket::new(socket2::Domain::for_address(address), socket2::Type::STREAM, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.listen(backlog)?;
    Ok(socket.into())
}

/// Binds the cluster bus listeners, which never change at runtime. Accepted connections inherit their socket options.
///
/// # Errors
/// If an address cannot be bound. The error names the address.
pub fn bind_bus(config: &Config, port: u16) -> Result<Vec<TcpListener>, StartError> {
    const BACKLOG: i32 = 511;
    let listeners = bind_long_lived(config, port, BACKLOG, PREDECESSOR)?;
    if listeners.is_empty() {
        return Err(format!("Failed listening on port {port} (cluster), aborting.").into());
    }
    Ok(listeners)
}

/// Resolves `unixsocketgroup` to a group ID. Returns `None` if it is not set.
fn group_id(group: &[u8]) -> Result<Option<u32>, StartError> {
    if group.is_empty() {
        return Ok(None);
    }
    let group = String::from_utf8_lossy(group);
    let groups = std::fs::read_to_string("/etc/group").unwrap_or_default();
    let listed = groups.lines().find_map(|line| line.strip_prefix(&*group)?.strip_prefix(':')?.split(':').nth(1));
    let id = listed.unwrap_or(&group).parse();
    id.map(Some).map_err(|_| format!("unixsocketgroup '{group}' is not in /etc/group. Use its numeric ID.").into())
}

/// Binds a Unix socket. As in Redis, an existing file is assumed to be stale and is removed.
fn bind_unix(path: &Path, mode: u32, group: Option<u32>) -> Result<UnixListener, StartError> {
    let refused = |error| format!("Failed opening Unix socket {}: bind: {error}", path.display());
    let _ = std::fs::remove_file(path);
    let socket = socket2::Socket::new(socket2::Domain::UNIX, socket2::Type::STREAM, None).map_err(refused)?;
    socket2::SockAddr::unix(path).and_then(|address| socket.bind(&address)).map_err(refused)?;
    if group.is_some() {
        std::os::unix::fs::lchown(path, None, group)
            .map_err(|error| format!("Cannot apply unixsocketgroup to {}: {error}", path.display()))?;
    }
    if mode != 0 {
        std::fs::set_permissions(path, PermissionsExt::from_mode(mode)).map_err(refused)?;
    }
    // Listen last, or anyone could connect before the permissions apply (CVE-2023-45145). The kernel caps the backlog.
    socket.listen(i32::MAX).map_err(refused)?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpStream;

    fn config(lines: String) -> Config {
        let mut config = Config::default();
        config.load_text(lines.as_bytes()).unwrap();
        config
    }

    /// Reserves two free ports, which stay bound until the listeners are dropped.
    fn two_ports() -> (TcpListener, TcpListener, u16, u16) {
        let (first, second) = (TcpListener::bind("127.0.0.1:0").unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
        let (a, b) = (first.local_addr().unwrap().port(), second.local_addr().unwrap().port());
        (first, second, a, b)
    }

    #[test]
    fn a_port_that_is_taken_leaves_the_old_listener_listening() {
        let (first, taken, port, other) = two_ports();
        drop(first);
        let mut listeners = Listeners::open(&config(format!("bind 127.0.0.1\nport {port}\n")), 2).unwrap();
        let error = listeners.reopen(&config(format!("bind 127.0.0.1\nport {other}\n"))).unwrap_err();
        assert!(error.to_string().contains(&other.to_string()), "{error}");
        assert!(TcpStream::connect(("127.0.0.1", port)).is_ok());
        drop(taken);
        listeners.reopen(&config(format!("bind 127.0.0.1\nport {other}\n"))).unwrap();
        assert!(TcpStream::connect(("127.0.0.1", other)).is_ok() && TcpStream::connect(("127.0.0.1", port)).is_err());
    }

    #[test]
    fn close_also_stops_duplicates() {
        let (first, _second, port, _) = two_ports();
        drop(first);
        let mut listeners = Listeners::open(&config(format!("bind 127.0.0.1\nport {port}\n")), 2).unwrap();
        let shares = listeners.shares().unwrap();
        assert!(TcpStream::connect(("127.0.0.1", port)).is_ok());
        listeners.close();
        assert!(TcpStream::connect(("127.0.0.1", port)).is_err());
        drop(shares);
    }

    #[test]
    fn startup_waits_for_address_in_use() {
        let (taken, _second, port, _) = two_ports();
        let starting =
            std::thread::spawn(move || Listeners::open(&config(format!("bind 127.0.0.1\nport {port}\n")), 1));
        drop(taken);
        assert!(starting.join().unwrap().is_ok());
    }

    #[test]
    fn rebinds_to_wildcard_on_same_port() {
        let (first, _second, port, _) = two_ports();
        drop(first);
        let mut listeners = Listeners::open(&config(format!("bind 127.0.0.1\nport {port}\n")), 1).unwrap();
        listeners.reopen(&config(format!("bind *\nport {port}\n"))).unwrap();
        assert!(TcpStream::connect(("127.0.0.2", port)).is_ok());
        assert_eq!(listeners.shares().unwrap()[0].len(), 1);
    }

    #[test]
    fn port_0_closes_the_core_ports_too() {
        let (first, second, port, base) = two_ports();
        drop((first, second));
        let lines = |port| config(format!("bind 127.0.0.1\nport {port}\ncore-port-base {base}\n"));
        let answers = || TcpStream::connect(("127.0.0.1", base)).is_ok();
        let mut listeners = Listeners::open(&lines(port), 1).unwrap();
        assert!(answers());
        listeners.reopen(&lines(0)).unwrap();
        assert!(!answers());
        listeners.reopen(&lines(port)).unwrap();
        assert!(answers());
        drop(listeners);
        // A node started with this configuration would be unreachable.
        assert!(Listeners::open(&lines(0), 1).is_err_and(|error| error.to_string().contains("not listen anywhere")));
        assert!(!answers());
    }

    #[test]
    fn unix_socket_is_on_two_cores_and_removed_on_close() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("socket");
        let lines = format!("port 0\nunixsocket {}\nunixsocketperm 700\n", path.display());
        let mut listeners = Listeners::open(&config(lines), 3).unwrap();
        let shares: Vec<usize> = listeners.shares().unwrap().iter().map(Vec::len).collect();
        assert_eq!(shares, [1, 1, 0]);
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o700);
        listeners.close();
        assert!(!path.exists());
    }
}
