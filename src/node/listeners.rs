//! The sockets the node listens on: which there are, for which core, and how they change while it runs.
//!
//! Owned by the bus core, which binds them. The data cores accept on duplicates: core 0 on the canonical port and the
//! Unix socket, whose connections are handed out to all cores in turn; each core on its own port, if core ports are on.
//! `port 0`, which shuts plain text out, closes the core ports without TLS as well.
//!
//! CONFIG SET of `port`, `tls-port` and `bind`: the old listeners are shut first, since new ones may want the same
//! addresses, and listen again if the new ones can't be had. Whatever comes of it, every core is told what to accept on
//! now.

use super::config::Config;
use crate::cores::bus::socket;
use crate::data::plane::message::{ClientListener, ListenerKind};
use crate::node::start_error::StartError;
use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener, ToSocketAddrs};
use std::ops::Range;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How long the start waits for an address that is in use. Of a process that was killed, the kernel closes what its rings
/// had some ten milliseconds after it has gone, and whoever starts nodes may be quicker.
pub const PREDECESSOR: Duration = Duration::from_secs(1);

/// What one data core accepts on.
pub type Share = Vec<ClientListener>;

/// All listeners of the node.
pub struct Listeners {
    tcp: Vec<Listener>,
    unix: Vec<(UnixListener, PathBuf, ListenerKind)>,
    cores: usize,
}

struct Listener {
    socket: TcpListener,
    /// The core that accepts on it.
    core: usize,
    kind: ListenerKind,
}

impl Listeners {
    /// Binds all that the configuration asks for.
    ///
    /// # Errors
    /// Names the address that can't be had.
    pub fn open(config: &Config, cores: usize) -> Result<Listeners, StartError> {
        let tcp = bind_all(config, cores, PREDECESSOR)?;
        let mut unix = Vec::new();
        for (name, is_proxied) in [("unixsocket", false), ("proxy-unixsocket", true)] {
            let Some(path) = config.path(name) else { continue };
            unix.push((
                bind_unix(&path, config.number("unixsocketperm"), group_id(config.text("unixsocketgroup"))?)?,
                path,
                ListenerKind { is_shared: true, tls: false, is_proxied },
            ));
        }
        // While it runs, a node may be told to listen nowhere (`bind ""`).
        if unix.is_empty() && !tcp.iter().any(|listener| listener.kind.is_shared) {
            return Err("Configured to not listen anywhere, exiting.".into());
        }
        Ok(Listeners { tcp, unix, cores })
    }

    /// Duplicates for the data cores, in their order.
    ///
    /// # Errors
    /// When the process has no descriptor left.
    pub fn shares(&self) -> io::Result<Vec<Share>> {
        let mut shares: Vec<Share> = (0..self.cores).map(|_| Vec::new()).collect();
        for listener in &self.tcp {
            let Listener { ref socket, core, kind } = *listener;
            shares[core].push(ClientListener { listener: socket.try_clone()?.into(), kind });
        }
        for (socket, _, kind) in &self.unix {
            shares[0].push(ClientListener { listener: socket.try_clone()?.into(), kind: *kind });
        }
        Ok(shares)
    }

    /// Binds the ports of data cores that are to come, so that so many have one.
    ///
    /// # Errors
    /// Names the address that can't be had.
    pub fn add_cores(&mut self, config: &Config, cores: usize) -> Result<(), StartError> {
        self.tcp.extend(bind_core_ports(config, self.cores..cores, Duration::ZERO)?);
        self.cores = self.cores.max(cores);
        Ok(())
    }

    /// Follows a change of `port`, `tls-port` or `bind`. After an error the old listeners listen again.
    ///
    /// # Errors
    /// Names the address that can't be had.
    pub fn reopen(&mut self, config: &Config) -> Result<(), StartError> {
        self.shut();
        match bind_all(config, self.cores, Duration::ZERO) {
            Ok(tcp) => self.tcp = tcp,
            Err(error) => {
                for listener in &self.tcp {
                    socket2::SockRef::from(&listener.socket).listen(config.number("tcp-backlog"))?;
                }
                return Err(error);
            }
        }
        Ok(())
    }

    /// Takes no more connections, also where a data core has a duplicate: whoever finds its connection closed, which
    /// another core does perhaps before that one, is to find nobody listening. The Unix socket's file goes.
    pub fn close(&mut self) {
        self.shut();
        self.tcp.clear();
        for (_, path, _) in self.unix.drain(..) {
            let _ = std::fs::remove_file(path);
        }
    }

    fn shut(&self) {
        for listener in &self.tcp {
            // One that is not listening any more has what it should have.
            let _ = socket2::SockRef::from(&listener.socket).shutdown(Shutdown::Both);
        }
    }
}

/// How many new HTTP connections the kernel may hold ready.
pub const HTTP_BACKLOG: i32 = 511;

/// The listeners of the HTTP endpoint, if it has a port.
///
/// # Errors
/// Names the address that can't be had.
pub fn bind_http(config: &Config, patience: Duration) -> Result<Vec<TcpListener>, StartError> {
    let port = config.number("http-port");
    let addresses = config.addresses("http-bind").iter().filter(|_| port != 0);
    let listeners = addresses.map(|address| bind(&String::from_utf8_lossy(address), port, HTTP_BACKLOG, patience));
    listeners.filter_map(Result::transpose).collect()
}

fn bind_all(config: &Config, cores: usize, patience: Duration) -> Result<Vec<Listener>, StartError> {
    let canonical = [
        ("port", false, false),
        ("tls-port", true, false),
        ("proxy-port", false, true),
        ("proxy-tls-port", true, true),
    ]
    .map(|(name, tls, is_proxied)| (config.number::<u16>(name), ListenerKind { is_shared: true, tls, is_proxied }));
    let backlog: i32 = config.number("tcp-backlog");
    if config.core_port_base(false).is_none() && config.number::<u16>("core-port-base") != 0 {
        log::warn!("Plaintext core ports are disabled because port is 0");
    }
    let mut all = Vec::new();
    for address in config.addresses("bind") {
        let address = String::from_utf8_lossy(address);
        for (port, kind) in canonical.into_iter().filter(|(port, _)| *port != 0) {
            if let Some(socket) = bind(&address, port, backlog, patience)? {
                all.push(Listener { socket, core: 0, kind });
            }
        }
    }
    all.iter().try_for_each(|listener| set_options(&listener.socket, config))?;
    all.extend(bind_core_ports(config, 0..cores, patience)?);
    Ok(all)
}

fn bind_core_ports(config: &Config, cores: Range<usize>, patience: Duration) -> Result<Vec<Listener>, StartError> {
    let mut all = Vec::new();
    for (core, tls) in cores.flat_map(|core| [(core, false), (core, true)]) {
        let Some(base) = config.core_port_base(tls) else { continue };
        let port = base.checked_add(core as u16).ok_or("core-port-base is too high for this many data cores")?;
        for address in config.addresses("bind") {
            if let Some(socket) = bind(&String::from_utf8_lossy(address), port, config.number("tcp-backlog"), patience)?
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
    if config.flag("debug-tiny-io") {
        crate::cores::sockets::shrink_buffers(listener)?;
    }
    let mark: u32 = config.number("socket-mark-id");
    if mark == 0 {
        return Ok(());
    }
    let marked = socket2::SockRef::from(listener).set_mark(mark);
    marked.map_err(|error| format!("Cannot set socket-mark-id {mark} (requires CAP_NET_ADMIN): {error}").into())
}

/// A listener; none if the address may be missing (`-::1`) and is.
fn bind(address: &str, port: u16, backlog: i32, patience: Duration) -> Result<Option<TcpListener>, StartError> {
    const PAUSE: Duration = Duration::from_millis(5);
    let (name, optional) = address.strip_prefix('-').map_or((address, false), |name| (name, true));
    let end = Instant::now() + patience;
    let mut bound = try_bind(name, port, backlog);
    while matches!(&bound, Err(error) if error.kind() == io::ErrorKind::AddrInUse) && Instant::now() < end {
        std::thread::sleep(PAUSE);
        bound = try_bind(name, port, backlog);
    }
    match bound {
        Ok(listener) => Ok(Some(listener)),
        Err(error) if optional && error.kind() != io::ErrorKind::AddrInUse => Ok(None),
        Err(error) => {
            let cure = match error.kind() {
                io::ErrorKind::AddrInUse => {
                    " Free the port, or change port, core-port-base, proxy-port, cluster-port or http-port."
                }
                io::ErrorKind::AddrNotAvailable => " Set bind to addresses of this host.",
                _ => "",
            };
            Err(format!(
                "Could not create server TCP listening socket {name}:{port}: bind: {error}.{cure} \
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

/// The listeners of the cluster bus, which stay as they are for as long as the node runs. What is accepted from them
/// has their options.
///
/// # Errors
/// Names the address that can't be had.
pub fn bind_bus(config: &Config, port: u16) -> Result<Vec<TcpListener>, StartError> {
    const BACKLOG: i32 = 511;
    let mut listeners = Vec::new();
    for address in config.addresses("bind") {
        let address = String::from_utf8_lossy(address);
        let Some(listener) = bind(&address, port, BACKLOG, PREDECESSOR)? else { continue };
        set_options(&listener, config)?;
        let socket = socket2::SockRef::from(&listener);
        socket.set_tcp_nodelay(true)?;
        socket.set_tcp_keepalive(&socket::keepalive())?;
        listeners.push(listener);
    }
    if listeners.is_empty() {
        return Err(format!("Failed listening on port {port} (cluster), aborting.").into());
    }
    Ok(listeners)
}

/// Resolves `unixsocketgroup`.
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

/// The Unix socket. A file that is in the way is taken for a dead node's, as Redis does.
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

    /// Two ports that nobody has; they stay bound until dropped.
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
    fn a_node_that_ends_listens_no_more_though_its_data_cores_have_their_duplicates() {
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
    fn a_node_that_starts_waits_for_the_sockets_of_one_that_was_killed() {
        let (taken, _second, port, _) = two_ports();
        let starting =
            std::thread::spawn(move || Listeners::open(&config(format!("bind 127.0.0.1\nport {port}\n")), 1));
        drop(taken);
        assert!(starting.join().unwrap().is_ok());
    }

    #[test]
    fn an_address_may_become_wider_on_the_same_port() {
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
        // Nobody could ever reach a node that starts so.
        assert!(Listeners::open(&lines(0), 1).is_err_and(|error| error.to_string().contains("not listen anywhere")));
        assert!(!answers());
    }

    #[test]
    fn a_unix_socket_is_for_core_0_and_goes_with_the_node() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("socket");
        let lines = format!("port 0\nunixsocket {}\nunixsocketperm 700\n", path.display());
        let mut listeners = Listeners::open(&config(lines), 2).unwrap();
        let shares: Vec<usize> = listeners.shares().unwrap().iter().map(Vec::len).collect();
        assert_eq!(shares, [1, 0]);
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o700);
        listeners.close();
        assert!(!path.exists());
    }
}
