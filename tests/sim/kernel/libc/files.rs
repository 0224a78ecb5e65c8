//! The file and directory functions. There are no symbolic links or permissions, and locks always succeed.

use super::descriptors::new_id;
use super::{CALL, bytes, bytes_mut, call, text};
use crate::kernel::disk::{Disk, Inode, Metadata};
use crate::kernel::process::OpenFile;
use crate::kernel::{self, Errno, Io, Kernel, MS, Object, SECOND, spend, with};
use libc::{AT_FDCWD, ENOENT, O_APPEND, O_CREAT, O_EXCL, O_TMPFILE, O_TRUNC, c_char, c_int, dirent64};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// An open directory stream.
struct Listing {
    fd: c_int,
    entries: std::vec::IntoIter<(OsString, Metadata)>,
    current: dirent64,
}

fn disk(kernel: &mut Kernel) -> &mut Disk {
    kernel.disk(kernel.host())
}

fn resolve(path: &[u8]) -> PathBuf {
    with(|kernel| kernel.process().resolve(Path::new(OsStr::from_bytes(path))))
}

/// Runs a system call on a path. A missing path costs no simulated time, so the caller is not suspended. This matters because
/// libraries probe system files while they hold locks that all simulated processes share.
fn on_path<T>(path: &[u8], work: impl FnOnce(&mut Kernel, &Path) -> Result<T, Errno>) -> Result<T, Errno> {
    let path = resolve(path);
    let result = with(|kernel| work(kernel, &path));
    if !matches!(result, Err(ENOENT)) {
        spend(5 * CALL);
    }
    result
}

/// Reports a modification, and waits until the disk can take it.
fn begin(io: Io<'_>) {
    kernel::tap(io);
    while with(|kernel| disk(kernel).is_hung()) {
        kernel::sleep(20 * MS);
    }
}

/// Runs a call that changes a directory, and traces it.
fn change(name: &str, path: &[u8], work: impl FnOnce(&mut Disk, &Path) -> Result<(), Errno>) -> Result<c_int, Errno> {
    begin(Io::Entry(path));
    on_path(path, |kernel, path| work(disk(kernel), path))?;
    kernel::trace(format_args!("disk: {name} {}", path.escape_ascii()));
    Ok(0)
}

fn open_path(path: &[u8], flags: c_int) -> Result<c_int, Errno> {
    on_path(path, |kernel, path| {
        let fd = kernel.process().free_descriptor(0)?;
        if path == Path::new("/dev/urandom") {
            return Ok(kernel.process().insert(fd, Object::Random));
        }
        let disk = disk(kernel);
        let inode = match disk.find(path) {
            Ok(_) if flags & O_TMPFILE == O_TMPFILE => disk.create_unnamed()?,
            Ok(_) if flags & O_EXCL != 0 => return Err(libc::EEXIST),
            Ok(inode) if flags & O_TRUNC != 0 => disk.resize(inode, 0).map(|()| inode)?,
            Err(ENOENT) if flags & O_CREAT != 0 => disk.create(path, false)?,
            found => found?,
        };
        let (id, file) = (new_id(kernel), OpenFile { inode, offset: 0, appends: flags & O_APPEND != 0 });
        Ok(kernel.process().insert_file(fd, id, file))
    })
}

fn inode_of(fd: c_int) -> Result<Inode, Errno> {
    with(|kernel| Ok(kernel.process().file(fd)?.inode))
}

/// Reads at `position` if given, and otherwise at the file's current offset.
pub fn read(fd: c_int, buffer: &mut [u8], position: Option<usize>) -> Result<usize, Errno> {
    call(|kernel| {
        let OpenFile { inode, offset, .. } = *kernel.process().file(fd)?;
        let count = disk(kernel).read(inode, position.unwrap_or(offset), buffer)?;
        kernel.process().file(fd)?.offset += if position.is_none() { count } else { 0 };
        Ok(count)
    })
}

/// Writes at `position` if given, and otherwise at the file's current offset.
pub fn write(fd: c_int, bytes: &[u8], position: Option<usize>) -> Result<usize, Errno> {
    begin(Io::Write(inode_of(fd)?, bytes));
    spend(3 * CALL + with(|kernel| disk(kernel).write_time()));
    call(|kernel| {
        let OpenFile { inode, offset, appends } = *kernel.process().file(fd)?;
        let start = if appends { disk(kernel).metadata(inode).size } else { position.unwrap_or(offset) };
        let count = disk(kernel).write(inode, start, bytes)?;
        kernel.process().file(fd)?.offset = if position.is_none() { start + count } else { offset };
        Ok(count)
    })
}

fn sync(fd: c_int) -> Result<c_int, Errno> {
    let inode = inode_of(fd)?;
    begin(Io::Sync(inode));
    let (changes, time) = call(|kernel| Ok((disk(kernel).changes(inode), disk(kernel).sync_time())))?;
    kernel::sleep(time);
    with(|kernel| disk(kernel).finish_sync(inode, changes))?;
    let (taps, host) = with(|kernel| (kernel.taps, kernel.host()));
    (taps.after_fsync)(host);
    Ok(0)
}

pub fn rename_with(from: &[u8], to: &[u8], flags: u32) -> Result<c_int, Errno> {
    let (name, source) = (format!("rename {} to", from.escape_ascii()), resolve(from));
    change(&name, to, |disk, target| disk.rename(&source, target, flags == libc::RENAME_EXCHANGE))
}

fn find(path: &[u8]) -> Result<Inode, Errno> {
    on_path(path, |kernel, path| disk(kernel).find(path))
}

/// Returns the metadata of `path`, which is relative to the directory `fd`. If `path` is empty, returns the metadata of `fd`.
fn metadata_at(fd: c_int, path: &[u8]) -> Result<Metadata, Errno> {
    if path.is_empty() || fd == AT_FDCWD {
        let inode = if fd == AT_FDCWD { find(path)? } else { inode_of(fd)? };
        return with(|kernel| Ok(disk(kernel).metadata(inode)));
    }
    let directory = inode_of(fd)?;
    let entries = call(|kernel| disk(kernel).list(directory))?;
    entries.into_iter().find(|(name, _)| name.as_bytes() == path).map(|(_, metadata)| metadata).ok_or(ENOENT)
}

/// # Safety
/// `out` must have room for the text and a terminator.
unsafe fn write_text(text: &[u8], out: *mut c_char) -> *mut c_char {
    // SAFETY: the caller guarantees room for the text and its terminator.
    unsafe { bytes_mut(out.cast(), text.len() + 1) }.copy_from_slice(&[text, b"\0"].concat());
    out
}

#[unsafe(no_mangle)]
unsafe extern "C" fn open(path: *const c_char, flags: c_int, mut rest: ...) -> c_int {
    let has_mode = flags & O_CREAT != 0 || flags & O_TMPFILE == O_TMPFILE;
    // SAFETY: the caller passes a mode with those flags, and `open64` has the same contract.
    unsafe { open64(path, flags, if has_mode { rest.next_arg() } else { 0 }) }
}

replace! {
    fn open64(path: *const c_char, flags: c_int, mode: u32) -> c_int {
        open_path(text(path), flags)
    }

    fn pread64(fd: c_int, buffer: *mut u8, length: usize, offset: i64) -> isize {
        Ok(read(fd, bytes_mut(buffer, length), Some(offset as usize))? as isize)
    }

    fn pwrite64(fd: c_int, buffer: *const u8, length: usize, offset: i64) -> isize {
        Ok(write(fd, bytes(buffer, length), Some(offset as usize))? as isize)
    }

    // Always reports free space, so that a full disk is first noticed when a write fails.
    fn statvfs64(path: *const c_char, status: *mut libc::statvfs64) -> c_int {
        status.write_bytes(0, 1);
        ((*status).f_bavail, (*status).f_frsize) = (1 << 20, 4096);
        Ok(0)
    }

    // Reports an unknown type of file system, which counts as a disk.
    fn statfs64(path: *const c_char, status: *mut libc::statfs64) -> c_int {
        status.write_bytes(0, 1);
        Ok(0)
    }

    fn fstatfs64(fd: c_int, status: *mut libc::statfs64) -> c_int {
        status.write_bytes(0, 1);
        Ok(0)
    }

    fn lseek64(fd: c_int, distance: i64, from: c_int) -> i64 {
        call(|kernel| {
            let OpenFile { inode, offset, .. } = *kernel.process().file(fd)?;
            let start = [0, offset, disk(kernel).metadata(inode).size][from as usize];
            let offset = start.checked_add_signed(distance as isize).ok_or(libc::EINVAL)?;
            kernel.process().file(fd)?.offset = offset;
            Ok(offset as i64)
        })
    }

    fn ftruncate64(fd: c_int, length: i64) -> c_int {
        let inode = inode_of(fd)?;
        call(|kernel| disk(kernel).resize(inode, length as usize)).map(|()| 0)
    }

    fn fsync(fd: c_int) -> c_int {
        sync(fd)
    }

    fn fdatasync(fd: c_int) -> c_int {
        sync(fd)
    }

    fn flock(fd: c_int, operation: c_int) -> c_int {
        inode_of(fd).map(|_| 0)
    }

    fn fchmod(fd: c_int, mode: u32) -> c_int {
        inode_of(fd).map(|_| 0)
    }

    fn access(path: *const c_char, mode: c_int) -> c_int {
        find(text(path)).map(|_| 0)
    }

    fn statx(fd: c_int, path: *const c_char, flags: c_int, mask: u32, out: *mut libc::statx) -> c_int {
        // `std` probes for this function with null pointers.
        if out.is_null() {
            return Err(libc::EFAULT);
        }
        let found = metadata_at(fd, text(path))?;
        let mut status: libc::statx = std::mem::zeroed();
        status.stx_mask = libc::STATX_BASIC_STATS;
        status.stx_mode = if found.is_directory { libc::S_IFDIR | 0o755 } else { libc::S_IFREG | 0o644 } as u16;
        (status.stx_ino, status.stx_size, status.stx_nlink) = (found.inode as u64, found.size as u64, 1);
        status.stx_mtime.tv_sec = (found.modified / SECOND) as i64;
        status.stx_mtime.tv_nsec = (found.modified % SECOND) as u32;
        out.write(status);
        Ok(0)
    }

    fn mkdir(path: *const c_char, mode: u32) -> c_int {
        change("mkdir", text(path), |disk, path| disk.create(path, true).map(drop))
    }

    fn rmdir(path: *const c_char) -> c_int {
        change("rmdir", text(path), |disk, path| disk.remove(path, true))
    }

    fn unlink(path: *const c_char) -> c_int {
        change("unlink", text(path), |disk, path| disk.remove(path, false))
    }

    fn rename(from: *const c_char, to: *const c_char) -> c_int {
        rename_with(text(from), text(to), 0)
    }

    fn renameat2(from_directory: c_int, from: *const c_char, to_directory: c_int, to: *const c_char, flags: u32) -> c_int {
        rename_with(text(from), text(to), flags)
    }

    fn linkat(from_directory: c_int, from: *const c_char, to_directory: c_int, to: *const c_char, flags: c_int) -> c_int {
        let source = resolve(text(from));
        change("link", text(to), |disk, target| disk.link(&source, target))
    }

    fn readlink(path: *const c_char, buffer: *mut c_char, length: usize) -> isize {
        find(text(path)).and(Err(libc::EINVAL))
    }

    fn realpath(path: *const c_char, out: *mut c_char) -> *mut c_char {
        find(text(path))?;
        let out = if out.is_null() { libc::malloc(libc::PATH_MAX as usize).cast() } else { out };
        Ok(write_text(resolve(text(path)).as_os_str().as_bytes(), out))
    }

    fn getcwd(out: *mut c_char, length: usize) -> *mut c_char {
        let path = resolve(b".");
        if path.as_os_str().len() < length { Ok(write_text(path.as_os_str().as_bytes(), out)) } else { Err(libc::ERANGE) }
    }

    fn chdir(path: *const c_char) -> c_int {
        find(text(path))?;
        let path = resolve(text(path));
        with(|kernel| kernel.process().set_directory(path));
        Ok(0)
    }

    fn opendir(path: *const c_char) -> *mut Listing {
        let entries = on_path(text(path), |kernel, path| disk(kernel).find(path).and_then(|it| disk(kernel).list(it)))?;
        let fd = open_path(text(path), 0)?;
        Ok(Box::into_raw(Box::new(Listing { fd, entries: entries.into_iter(), current: std::mem::zeroed() })))
    }

    fn readdir64(listing: *mut Listing) -> *mut dirent64 {
        let Listing { entries, current, .. } = &mut *listing;
        let Some((name, found)) = entries.next() else { return Ok(std::ptr::null_mut()) };
        (current.d_ino, current.d_type) = (found.inode as u64, if found.is_directory { libc::DT_DIR } else { libc::DT_REG });
        assert!(name.len() < current.d_name.len());
        write_text(name.as_bytes(), current.d_name.as_mut_ptr());
        Ok(current)
    }

    fn dirfd(listing: *mut Listing) -> c_int {
        Ok((*listing).fd)
    }

    fn closedir(listing: *mut Listing) -> c_int {
        Ok(libc::close(Box::from_raw(listing).fd))
    }
}
