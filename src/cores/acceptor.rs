//! The listeners of a data core.
//!
//! The core's I/O ring polls an epoll descriptor instead of the listeners themselves. Files held by io_uring briefly outlive a
//! killed process, so a listener that the ring polled directly would stay bound and keep accepting connections. Epoll does not
//! keep its sockets alive.

use coreslot_plane::message::{ClientListener, ListenerKind};
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};
use socket2::SockRef;
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::Arc;

/// Maximum consecutive accepts per listener.
const MAX_ACCEPTS: usize = 512;

/// The number of file descriptors that data cores keep free for snapshots, the AOF, nodes.conf and the server log.
pub const SPARE_DESCRIPTORS: u64 = 32;

/// Returns whether a new socket's descriptor is within `SPARE_DESCRIPTORS` of the open file limit, in which case the socket
/// must be closed. The kernel assigns the lowest free number, so a number this high shows that all unreserved descriptors are
/// in use.
pub(crate) fn is_reserved_descriptor(fd: &impl AsRawFd) -> bool {
    getrlimit(Resource::Nofile).current.is_some_and(|limit| fd.as_raw_fd() as u64 + SPARE_DESCRIPTORS >= limit)
}

/// A set of listeners behind one pollable descriptor.
pub struct Acceptor {
    epoll: OwnedFd,
    listeners: Vec<(Arc<OwnedFd>, ListenerKind)>,
}

impl Acceptor {
    /// Creates an acceptor with no listeners.
    ///
    /// # Errors
    ///
    /// If the process is out of file descriptors.
    pub fn new() -> io::Result<Acceptor> {
        Ok(Acceptor { epoll: epoll::create(CreateFlags::CLOEXEC)?, listeners: Vec::new() })
    }

    /// Replaces the listeners.
    pub fn replace(&mut self, listeners: Vec<ClientListener>) {
        self.try_replace(listeners).unwrap_or_else(|error| log::warn!("Accepting client connections: {error}"));
    }

    fn try_replace(&mut self, listeners: Vec<ClientListener>) -> io::Result<()> {
        for (listener, _) in self.listeners.drain(..) {
            // Remove the socket from epoll explicitly: closing this descriptor does not do so while a duplicate is open.
            let _ = epoll::delete(&self.epoll, &listener);
        }
        for ClientListener { listener, kind } in listeners {
            SockRef::from(&listener).set_nonblocking(true)?;
            epoll::add(&self.epoll, &listener, EventData::new_u64(0), EventFlags::IN)?;
            self.listeners.push((listener.into(), kind));
        }
        Ok(())
    }

    /// Sets whether connections on the shared ports make the descriptor readable.
    pub(crate) fn watch_shared(&self, is_watched: bool) {
        let flags = if is_watched { EventFlags::IN } else { EventFlags::empty() };
        for (listener, _) in self.listeners.iter().filter(|(_, kind)| kind.is_shared) {
            // This cannot fail for a registered descriptor.
            _ = epoll::modify(&self.epoll, listener, EventData::new_u64(0), flags);
        }
    }

    /// Returns a descriptor that is readable while connections are pending.
    pub fn raw_fd(&self) -> RawFd {
        self.epoll.as_raw_fd()
    }

    /// Accepts a bounded number of pending connections.
    ///
    /// # Errors
    ///
    /// If accepting fails, for example without free descriptors. The caller should retry later.
    pub fn open(&mut self, mut on_accept: impl FnMut(OwnedFd, ListenerKind)) -> io::Result<()> {
        let mut result = Ok(());
        for (listener, kind) in self.listeners() {
            let accepted = accept(&listener, MAX_ACCEPTS, |fd| on_accept(fd, kind));
            result = result.and(accepted.map(drop).or_else(|error| self.failed(&listener, error)));
        }
        result
    }

    pub(crate) fn listeners(&self) -> Vec<(Arc<OwnedFd>, ListenerKind)> {
        self.listeners.clone()
    }

    /// Handles an error of `accept`. A listener that fails with `InvalidInput` has been shut down in order to be replaced, and is
    /// removed. Any other error is returned.
    pub(crate) fn failed(&mut self, listener: &Arc<OwnedFd>, error: io::Error) -> io::Result<()> {
        if error.kind() != ErrorKind::InvalidInput {
            return Err(error);
        }
        _ = epoll::delete(&self.epoll, listener);
        self.listeners.retain(|(other, _)| !Arc::ptr_eq(other, listener));
        Ok(())
    }
}

/// Accepts up to `max_count` connections. Returns whether more may be pending.
pub(crate) fn accept(listener: &OwnedFd, max_count: usize, mut on_accept: impl FnMut(OwnedFd)) -> io::Result<bool> {
    for _ in 0..max_count {
        match SockRef::from(listener).accept() {
            Ok((socket, _)) => on_accept(socket.into()),
            Err(error) if is_transient_accept_error(&error) => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
            Err(error) => return Err(error),
        }
    }
    Ok(true)
}

/// Returns whether an error affects only one connection, so that accepting can continue. A failed connection must not lock out
/// other clients (CVE-2025-48367). Persistent errors are excluded, because retrying them would cause a busy loop. Source:
/// accept(2), "Error handling".
pub(crate) fn is_transient_accept_error(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(
            Errno::INTR
                | Errno::CONNABORTED
                | Errno::PROTO
                | Errno::NOPROTOOPT
                | Errno::OPNOTSUPP
                | Errno::NETDOWN
                | Errno::NETUNREACH
                | Errno::NONET
                | Errno::HOSTDOWN
                | Errno::HOSTUNREACH
        )
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classifies_accept_errors() {
        let error = |errno: Errno| io::Error::from(errno);
        assert!(is_transient_accept_error(&error(Errno::CONNABORTED)));
        assert!(is_transient_accept_error(&error(Errno::HOSTUNREACH)));
        assert!(!is_transient_accept_error(&error(Errno::MFILE)));
        assert!(!is_transient_accept_error(&error(Errno::PERM)));
        assert!(!is_transient_accept_error(&error(Errno::AGAIN)));
    }
}
