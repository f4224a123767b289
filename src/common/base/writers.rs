//! Tells whether a program has a file open for writing, as during a copy that has not finished.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use nix::libc;

/// The `libc` crate does not have it for every C library.
const F_SETSIG: libc::c_int = 10;
/// NFS, CIFS and SMB2 also refuse a lease that their server has not delegated.
const REMOTE_FILE_SYSTEMS: [u32; 3] = [0x6969, 0xFF53_4D42, 0xFE53_4D42];

/// Whether the kernel knows of a writer of `file`, which must be open for reading only.
///
/// The answer is no where the kernel cannot tell: on a network share, and for another user's file without `CAP_LEASE`.
pub fn has_writer(file: &File) -> bool {
    let is_local = rustix::fs::fstatfs(file).is_ok_and(|it| !REMOTE_FILE_SYSTEMS.contains(&(it.f_type as u32)));
    // A writer that comes during the lease causes a signal. SIGIO would end this process, and SIGURG is ignored.
    if !is_local || control(file, F_SETSIG, libc::SIGURG).is_err() {
        return false;
    }

    // The kernel grants a read lease only while the file has no writer.
    let leased =
        control(file, libc::F_SETLEASE, libc::F_RDLCK).and_then(|()| control(file, libc::F_SETLEASE, libc::F_UNLCK));
    leased.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}

#[expect(unsafe_code, reason = "neither nix nor rustix has leases")]
fn control(file: &File, command: libc::c_int, argument: libc::c_int) -> io::Result<()> {
    // SAFETY: the descriptor is open, and these commands take a number and touch no memory.
    let result = unsafe { libc::fcntl(file.as_raw_fd(), command, argument) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_a_writer_while_it_is_open_for_writing() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a");
        let writer = File::create(&path).unwrap();
        let reader = File::open(&path).unwrap();
        assert!(has_writer(&reader));

        drop(writer);
        // A child that another test has just forked may still hold the descriptor.
        assert!((0..1_000_000).any(|_| !has_writer(&reader)));
    }
}
