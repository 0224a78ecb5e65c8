//! The doors of a data core: the listeners it accepts on.
//!
//! They are watched through one epoll descriptor, and the ring watches that. The ring must not hold a listener itself:
//! what a ring holds outlives a killed process for a moment, and for that long the port would be taken and clients
//! would connect to nobody. An epoll descriptor keeps none of the sockets in it alive.

use crate::data::plane::message::{ClientListener, Way};
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::io::Errno;
use socket2::Socket;
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};

/// Connections taken from one listener before others get their turn.
const AT_ONCE: usize = 64;

/// See the module's header.
pub struct Acceptor {
    epoll: OwnedFd,
    listeners: Vec<(Socket, Way)>,
}

impl Acceptor {
    /// No doors yet.
    ///
    /// # Errors
    /// When the process has no descriptor left.
    pub fn new() -> io::Result<Acceptor> {
        Ok(Acceptor { epoll: epoll::create(CreateFlags::CLOEXEC)?, listeners: Vec::new() })
    }

    /// Accepts on these from now on, and on no others.
    pub fn replace(&mut self, listeners: Vec<ClientListener>) -> io::Result<()> {
        for (listener, _) in self.listeners.drain(..) {
            // Other descriptors of the socket may stay open, so it does not leave by itself.
            let _ = epoll::delete(&self.epoll, &listener);
        }
        for ClientListener { listener, way } in listeners {
            let listener = Socket::from(listener);
            listener.set_nonblocking(true)?;
            epoll::add(&self.epoll, &listener, EventData::new_u64(0), EventFlags::IN)?;
            self.listeners.push((listener, way));
        }
        Ok(())
    }

    /// The descriptor that is readable when somebody is at a door.
    pub fn raw_fd(&self) -> RawFd {
        self.epoll.as_raw_fd()
    }

    /// Lets in who is at the doors, some at once.
    ///
    /// # Errors
    /// When connections can't be taken (no descriptor left): try again later.
    pub fn open(&mut self, mut let_in: impl FnMut(OwnedFd, Way)) -> io::Result<()> {
        let mut trouble = Ok(());
        self.listeners.retain(|(listener, way)| {
            for _ in 0..AT_ONCE {
                match listener.accept() {
                    Ok((socket, _)) => let_in(socket.into(), *way),
                    Err(error) if ended_before_accepted(&error) => {}
                    Err(error) => match error.kind() {
                        ErrorKind::WouldBlock => break,
                        // It was shut, to be replaced.
                        ErrorKind::InvalidInput => {
                            let _ = epoll::delete(&self.epoll, listener);
                            return false;
                        }
                        _ => {
                            trouble = Err(error);
                            break;
                        }
                    },
                }
            }
            true
        });
        trouble
    }
}

/// Returns whether accepting failed for this one connection, so that the next can be taken at once. Who makes such
/// connections must not keep others out (CVE-2025-48367). Nothing that can last is among these, for it would be tried
/// again without end. Source: accept(2), "Error handling".
pub(crate) fn ended_before_accepted(error: &io::Error) -> bool {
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
    fn what_ends_one_connection_is_told_from_what_lasts() {
        let error = |errno: Errno| io::Error::from(errno);
        assert!(ended_before_accepted(&error(Errno::CONNABORTED)));
        assert!(ended_before_accepted(&error(Errno::HOSTUNREACH)));
        assert!(!ended_before_accepted(&error(Errno::MFILE)));
        assert!(!ended_before_accepted(&error(Errno::PERM)));
        assert!(!ended_before_accepted(&error(Errno::AGAIN)));
    }
}
