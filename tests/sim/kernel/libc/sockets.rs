//! The socket functions. Only IPv4 streams and Unix socket pairs exist.

use super::descriptors::{gather, wait_for};
use super::{bytes, bytes_mut, call};
use crate::kernel::network::SocketId;
use crate::kernel::{Errno, Io, Kernel, MS, Object, SECOND, US, tap, with};
use libc::{EAGAIN, EINPROGRESS, IPPROTO_TCP, SOL_SOCKET, c_int, msghdr, sockaddr_in, socklen_t};
use std::net::SocketAddrV4;

fn socket_of(kernel: &mut Kernel, fd: c_int) -> Result<SocketId, Errno> {
    if let Object::Socket(socket) = kernel.process().object(fd)? { Ok(socket) } else { Err(libc::ENOTSOCK) }
}

fn on_socket<T>(fd: c_int, work: impl FnOnce(&mut Kernel, SocketId) -> Result<T, Errno>) -> Result<T, Errno> {
    call(|kernel| socket_of(kernel, fd).and_then(|socket| work(kernel, socket)))
}

/// Like [`on_socket`], but on a blocking socket it waits and retries while `work` fails with `EAGAIN`.
fn blocking<T>(
    fd: c_int,
    flags: c_int,
    mut work: impl FnMut(&mut Kernel, SocketId) -> Result<T, Errno>,
) -> Result<T, Errno> {
    let socket = with(|kernel| socket_of(kernel, fd))?;
    let timeout = with(|kernel| {
        let blocks = flags & libc::MSG_DONTWAIT == 0 && !kernel.process().is_nonblocking(Object::Socket(socket));
        if blocks { kernel.network.options(socket).receive_timeout } else { Some(0) }
    });
    wait_for(&[Object::Socket(socket)], timeout, |kernel| work(kernel, socket))
}

pub fn receive(fd: c_int, buffer: &mut [u8], flags: c_int) -> Result<usize, Errno> {
    assert_eq!(flags & libc::MSG_PEEK, 0, "MSG_PEEK is not simulated");
    let count = blocking(fd, flags, |kernel, socket| kernel.network.receive(socket, buffer))?;
    tap(Io::Received(&buffer[..count]));
    Ok(count)
}

pub fn send_bytes(fd: c_int, bytes: &[u8], flags: c_int) -> Result<usize, Errno> {
    let destination = with(|kernel| socket_of(kernel, fd).map(|socket| kernel.network.destination(socket)))?;
    tap(Io::Send(destination, bytes));
    blocking(fd, flags, |kernel, socket| kernel.network.send(socket, bytes))
}

fn insert(kernel: &mut Kernel, fd: c_int, socket: SocketId, flags: c_int) -> c_int {
    kernel.process().set_nonblocking(Object::Socket(socket), flags & libc::SOCK_NONBLOCK != 0);
    kernel.process().insert(fd, Object::Socket(socket))
}

fn decode(address: &sockaddr_in) -> SocketAddrV4 {
    SocketAddrV4::new(u32::from_be(address.sin_addr.s_addr).into(), u16::from_be(address.sin_port))
}

fn encode(address: SocketAddrV4, out: Option<(&mut sockaddr_in, &mut socklen_t)>) -> c_int {
    if let Some((out, length)) = out {
        (out.sin_family, out.sin_port) = (libc::AF_INET as u16, address.port().to_be());
        (out.sin_addr.s_addr, *length) = (address.ip().to_bits().to_be(), size_of::<sockaddr_in>() as socklen_t);
    }
    0
}

replace! {
    fn socket(domain: c_int, kind: c_int, protocol: c_int) -> c_int {
        if domain != libc::AF_INET {
            return Err(libc::EAFNOSUPPORT);
        }
        call(|kernel| {
            let (fd, socket) = (kernel.process().free_descriptor(0)?, kernel.network.create(kernel.host()));
            Ok(insert(kernel, fd, socket, kind))
        })
    }

    fn socketpair(domain: c_int, kind: c_int, protocol: c_int, fds: *mut [c_int; 2]) -> c_int {
        call(|kernel| {
            let first = kernel.process().free_descriptor(0)?;
            let second = kernel.process().free_descriptor(first + 1)?;
            let [one, other] = kernel.network.pair(kernel.host());
            fds.write([insert(kernel, first, one, kind), insert(kernel, second, other, kind)]);
            Ok(0)
        })
    }

    fn bind(fd: c_int, address: *const sockaddr_in, length: socklen_t) -> c_int {
        on_socket(fd, |kernel, socket| kernel.network.bind(socket, decode(&*address))).map(|()| 0)
    }

    fn listen(fd: c_int, backlog: c_int) -> c_int {
        on_socket(fd, |kernel, socket| {
            kernel.network.listen(socket);
            Ok(0)
        })
    }

    fn accept4(fd: c_int, address: *mut sockaddr_in, length: *mut socklen_t, flags: c_int) -> c_int {
        blocking(fd, 0, |kernel, listener| {
            let fd = kernel.process().free_descriptor(0)?;
            let (socket, remote) = kernel.network.accept(listener)?;
            encode(remote, address.as_mut().zip(length.as_mut()));
            Ok(insert(kernel, fd, socket, flags))
        })
    }

    fn connect(fd: c_int, address: *const sockaddr_in, length: socklen_t) -> c_int {
        with(|kernel| socket_of(kernel, fd).map(|socket| kernel.network.connect(socket, decode(&*address))))?;
        match send_bytes(fd, &[], 0) {
            Err(EAGAIN) => Err(EINPROGRESS),
            result => result.map(|_| 0),
        }
    }

    fn shutdown(fd: c_int, how: c_int) -> c_int {
        on_socket(fd, |kernel, socket| kernel.network.shutdown(socket, how)).map(|()| 0)
    }

    fn getsockname(fd: c_int, address: *mut sockaddr_in, length: *mut socklen_t) -> c_int {
        let local = on_socket(fd, |kernel, socket| Ok(kernel.network.local_address(socket)))?;
        Ok(encode(local, address.as_mut().zip(length.as_mut())))
    }

    fn getpeername(fd: c_int, address: *mut sockaddr_in, length: *mut socklen_t) -> c_int {
        let remote = on_socket(fd, |kernel, socket| kernel.network.remote_address(socket))?;
        Ok(encode(remote, address.as_mut().zip(length.as_mut())))
    }

    // Only keepalive and timeout options are simulated. Others, such as buffer sizes, are accepted without effect.
    fn setsockopt(fd: c_int, level: c_int, name: c_int, value: *const c_int, length: socklen_t) -> c_int {
        on_socket(fd, |kernel, socket| {
            let (options, positive) = (kernel.network.options(socket), |time: u64| Some(time).filter(|time| *time > 0));
            match (level, name) {
                (SOL_SOCKET, libc::SO_KEEPALIVE) => options.keeps_alive = *value != 0,
                (SOL_SOCKET, libc::SO_LINGER) => {
                    let linger = value.cast::<libc::linger>().read();
                    options.aborts_on_close = linger.l_onoff != 0 && linger.l_linger == 0;
                }
                (IPPROTO_TCP, libc::TCP_KEEPIDLE) => options.keepalive_idle = positive(*value as u64 * SECOND),
                (IPPROTO_TCP, libc::TCP_USER_TIMEOUT) => options.user_timeout = positive(*value as u64 * MS),
                (SOL_SOCKET, libc::SO_RCVTIMEO) => {
                    let time = value.cast::<libc::timeval>().read();
                    options.receive_timeout = positive(time.tv_sec as u64 * SECOND + time.tv_usec as u64 * US);
                }
                _ => {}
            }
            Ok(0)
        })
    }

    fn getsockopt(fd: c_int, level: c_int, name: c_int, value: *mut c_int, length: *mut socklen_t) -> c_int {
        assert_eq!((level, name), (SOL_SOCKET, libc::SO_ERROR), "this socket option is not simulated");
        value.write(on_socket(fd, |kernel, socket| Ok(kernel.network.take_error(socket)))?.unwrap_or(0));
        Ok(0)
    }

    fn recv(fd: c_int, buffer: *mut u8, length: usize, flags: c_int) -> isize {
        Ok(receive(fd, bytes_mut(buffer, length), flags)? as isize)
    }

    fn recvmsg(fd: c_int, header: *mut msghdr, flags: c_int) -> isize {
        let vectors = std::slice::from_raw_parts((*header).msg_iov, (*header).msg_iovlen);
        let mut buffer = vec![0; vectors.iter().map(|vector| vector.iov_len).sum()];
        let count = receive(fd, &mut buffer, flags)?;
        let mut rest = &buffer[..count];
        for vector in vectors {
            let part = rest.split_off(..vector.iov_len.min(rest.len())).expect("the split is within bounds");
            bytes_mut(vector.iov_base.cast(), part.len()).copy_from_slice(part);
        }
        Ok(count as isize)
    }

    fn send(fd: c_int, buffer: *const u8, length: usize, flags: c_int) -> isize {
        Ok(send_bytes(fd, bytes(buffer, length), flags)? as isize)
    }

    fn sendmsg(fd: c_int, header: *const msghdr, flags: c_int) -> isize {
        Ok(send_bytes(fd, &gather((*header).msg_iov, (*header).msg_iovlen), flags)? as isize)
    }
}
