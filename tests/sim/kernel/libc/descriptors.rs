//! Functions for any kind of descriptor, and polling.

use super::{CALL, bytes, bytes_mut, call, files, sockets, system};
use crate::kernel::scheduler::Wait;
use crate::kernel::{self, Errno, Kernel, MS, Object, block, now, spend, with};
use libc::{EAGAIN, EINVAL, EPOLLERR, EPOLLHUP, EPOLLIN, c_int, epoll_event, iovec};

pub fn object(fd: c_int) -> Result<Object, Errno> {
    with(|kernel| kernel.process().object(fd))
}

/// Returns an ID for a new epoll instance, eventfd or open file.
pub fn new_id(kernel: &mut Kernel) -> u64 {
    kernel.chance.below(u64::MAX)
}

pub fn create_counter() -> Result<c_int, Errno> {
    call(|kernel| {
        let (fd, id) = (kernel.process().free_descriptor(0)?, new_id(kernel));
        Ok(kernel.process().insert(fd, Object::Counter(id)))
    })
}

fn read_from(fd: c_int, buffer: &mut [u8]) -> Result<isize, Errno> {
    let count = match object(fd)? {
        Object::Socket(_) => sockets::receive(fd, buffer, 0)?,
        Object::File(_) => files::read(fd, buffer, None)?,
        Object::Random => system::fill_randomly(buffer),
        Object::Console | Object::Poller(_) | Object::Counter(_) => return Err(EINVAL),
    };
    Ok(count as isize)
}

fn write_to(fd: c_int, bytes: &[u8]) -> Result<isize, Errno> {
    match object(fd)? {
        Object::Socket(_) => return Ok(sockets::send_bytes(fd, bytes, 0)? as isize),
        Object::File(_) => return Ok(files::write(fd, bytes, None)? as isize),
        // Console writes take no simulated time, because spending time can suspend the thread. It must not be suspended while it
        // holds the `stderr` lock, which all simulated processes share.
        Object::Console if bytes.trim_ascii().is_empty() => {}
        Object::Console => kernel::trace(format_args!("{}", String::from_utf8_lossy(bytes).trim_end())),
        counter @ Object::Counter(_) => call(|kernel| {
            kernel.process().signal(counter);
            kernel.notify(kernel.current_pid(), counter, EPOLLIN);
            Ok(())
        })?,
        Object::Random | Object::Poller(_) => return Err(EINVAL),
    }
    Ok(bytes.len() as isize)
}

/// # Safety
/// The vectors and their memory must be valid.
pub unsafe fn gather(vectors: *const iovec, count: usize) -> Vec<u8> {
    // SAFETY: the caller guarantees that the vectors and their buffers are valid.
    let part = |index| unsafe { bytes((*vectors.add(index)).iov_base.cast(), (*vectors.add(index)).iov_len) };
    (0..count).map(part).collect::<Vec<_>>().concat()
}

/// Runs `attempt`. While it fails with `EAGAIN`, waits for an event on one of `objects` and retries, until `timeout` expires.
pub fn wait_for<T>(
    objects: &[Object],
    timeout: Option<u64>,
    mut attempt: impl FnMut(&mut Kernel) -> Result<T, Errno>,
) -> Result<T, Errno> {
    spend(CALL);
    let deadline = timeout.map(|timeout| now().saturating_add(timeout));
    loop {
        match with(&mut attempt) {
            Err(EAGAIN) if deadline.is_none_or(|deadline| now() < deadline) => {
                block(&objects.iter().copied().map(Wait::Object).collect::<Vec<_>>(), deadline);
            }
            result => return result,
        }
    }
}

/// Implements `poll`. The `POLL*` flags have the same values as the `EPOLL*` flags, so they need no conversion.
fn wait_for_entries(entries: &mut [libc::pollfd], timeout: Option<u64>) -> Result<c_int, Errno> {
    let objects = entries.iter().map(|entry| object(entry.fd)).collect::<Result<Vec<_>, _>>()?;
    let ready = wait_for(&objects, timeout, |kernel| {
        for (entry, object) in entries.iter_mut().zip(&objects) {
            entry.revents = (kernel.readiness(*object) & (c_int::from(entry.events) | EPOLLERR | EPOLLHUP)) as i16;
        }
        Some(entries.iter().filter(|entry| entry.revents != 0).count()).filter(|ready| *ready > 0).ok_or(EAGAIN)
    });
    Ok(ready.unwrap_or(0) as c_int)
}

fn milliseconds(timeout: c_int) -> Option<u64> {
    u64::try_from(timeout).ok().map(|timeout| timeout * MS)
}

/// # Safety
/// `events` must have room for `limit` entries.
unsafe fn wait_for_events(fd: c_int, events: *mut epoll_event, limit: c_int, timeout: c_int) -> Result<c_int, Errno> {
    let poller @ Object::Poller(id) = object(fd)? else { return Err(EINVAL) };
    let collect =
        |kernel: &mut Kernel| Some(kernel.collect_events(id, limit as usize)).filter(|it| !it.is_empty()).ok_or(EAGAIN);
    let found = wait_for(&[poller], milliseconds(timeout), collect).unwrap_or_default();
    match found.is_empty() {
        true => spend(with(|kernel| kernel.scheduler.idle_poll_cost())),
        false => with(|kernel| kernel.scheduler.made_progress()),
    }
    for (index, (flags, data)) in found.iter().enumerate() {
        // SAFETY: the caller guarantees room for `limit` entries, and at most that many were collected.
        unsafe { events.add(index).write(epoll_event { events: *flags as u32, u64: *data }) };
    }
    Ok(found.len() as c_int)
}

fn control(fd: c_int, command: c_int, argument: c_int) -> Result<c_int, Errno> {
    // `std` calls F_GETFD before closing a descriptor, but only in debug builds. The call takes no simulated time, so that a run
    // does not depend on the build profile.
    if command == libc::F_GETFD {
        return object(fd).map(|_| libc::FD_CLOEXEC);
    }
    call(|kernel| {
        let process = kernel.process();
        let object = process.object(fd)?;
        match command {
            libc::F_DUPFD_CLOEXEC => return Ok(process.insert(process.free_descriptor(argument)?, object)),
            libc::F_GETFL if process.is_nonblocking(object) => return Ok(libc::O_RDWR | libc::O_NONBLOCK),
            libc::F_GETFL => return Ok(libc::O_RDWR),
            libc::F_SETFL => process.set_nonblocking(object, argument & libc::O_NONBLOCK != 0),
            libc::F_SETFD => {}
            _ => panic!("fcntl command {command} is not simulated"),
        }
        Ok(0)
    })
}

replace! {
    fn read(fd: c_int, buffer: *mut libc::c_void, length: usize) -> isize {
        read_from(fd, bytes_mut(buffer.cast(), length))
    }

    fn write(fd: c_int, buffer: *const libc::c_void, length: usize) -> isize {
        write_to(fd, bytes(buffer.cast(), length))
    }

    fn writev(fd: c_int, vectors: *const iovec, count: c_int) -> isize {
        write_to(fd, &gather(vectors, count as usize))
    }

    fn close(fd: c_int) -> c_int {
        call(|kernel| {
            if let Some(Object::Socket(socket)) = kernel.process().close(fd)? {
                kernel.network.close(socket);
            }
            Ok(0)
        })
    }

    fn fcntl(fd: c_int, command: c_int, argument: usize) -> c_int {
        control(fd, command, argument as c_int)
    }

    fn ioctl(fd: c_int, request: libc::Ioctl, argument: *mut c_int) -> c_int {
        assert_eq!(request, libc::FIONBIO, "this ioctl is not simulated");
        control(fd, libc::F_SETFL, if *argument == 0 { 0 } else { libc::O_NONBLOCK })
    }

    fn eventfd(initial: u32, flags: c_int) -> c_int {
        create_counter()
    }

    fn epoll_create1(flags: c_int) -> c_int {
        call(|kernel| {
            let (fd, id) = (kernel.process().free_descriptor(0)?, new_id(kernel));
            Ok(kernel.process().insert_poller(fd, id))
        })
    }

    fn epoll_ctl(poller: c_int, operation: c_int, fd: c_int, event: *mut epoll_event) -> c_int {
        let (events, data) = event.as_ref().map_or((0, 0), |event| (event.events as c_int, event.u64));
        call(|kernel| {
            let (poller, target) = (kernel.process().object(poller)?, kernel.process().object(fd)?);
            let Object::Poller(id) = poller else { return Err(EINVAL) };
            kernel.process().poller_mut(id).control(operation, (target, fd), events, data)?;
            if kernel.readiness(target) & events != 0 {
                kernel.notify(kernel.current_pid(), poller, EPOLLIN);
            }
            Ok(0)
        })
    }

    fn epoll_wait(fd: c_int, events: *mut epoll_event, limit: c_int, timeout: c_int) -> c_int {
        wait_for_events(fd, events, limit, timeout)
    }

    fn poll(entries: *mut libc::pollfd, count: libc::nfds_t, timeout: c_int) -> c_int {
        wait_for_entries(std::slice::from_raw_parts_mut(entries, count as usize), milliseconds(timeout))
    }

    fn ppoll(entries: *mut libc::pollfd, count: libc::nfds_t, timeout: *const libc::timespec, mask: *const libc::sigset_t) -> c_int {
        wait_for_entries(std::slice::from_raw_parts_mut(entries, count as usize), timeout.as_ref().map(system::nanoseconds))
    }
}
