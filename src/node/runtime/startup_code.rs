//! Gives back the memory of code that only the start of a program needs.
//!
//! The start of skiff or containerd touches most of its file, and the kernel keeps mapped code longer than other cached
//! files. So all of it is paged out once, and what is in use comes back. That happens in a quiet moment, since those
//! pages are read from the disk again. Kernels before 5.10 cannot do it, and lose nothing else.

use std::fs;
use std::io;
use std::ops::Range;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::ptr::NonNull;
use std::time::Duration;

use nix::errno::Errno;
use nix::libc;
use nix::sys::mman::{MmapAdvise, madvise};
use rustix::process::{Pid, PidfdFlags, pidfd_open};

use skiff_base::process_stat::ProcessStat;
use skiff_base::service::Scope;

const QUIET_PERIOD: Duration = Duration::from_secs(5);
/// CPU time in a quiet period, in hundredths of a second.
const QUIET_TICKS_MAX: u64 = 10;
/// A process that is busy for so many periods is left alone.
const PERIODS_MAX: usize = 120;
/// The parts into which [`Unmapped`] cuts a mapping. A process may have 65,530 mappings by default.
const PARTS_MAX: usize = 16_384;

/// This process has unmapped its code. Until the value is dropped, a fault maps only the page that is used.
///
/// Otherwise the kernel also maps the 64 KiB around that page, but never beyond its mapping. So the mappings are cut into
/// pages, by a flag that has no effect on code. They join again at the end, since each costs memory in the kernel.
pub struct Unmapped(Vec<Range<usize>>);

/// Waits until the process is quiet, and pages out its code.
pub async fn release(pid: u32) {
    if let Err(error) = release_when_quiet(pid).await {
        tracing::debug!(pid, %error, "cannot page out the code of the start");
    }
}

/// Unmaps the pages of code that this process has used so far, so that it can lock only those that it uses from now on.
pub fn unmap_own() -> io::Result<Unmapped> {
    let unmapped = Unmapped(unchanged_code(&fs::read_to_string("/proc/self/smaps")?));

    for range in &unmapped.0 {
        let part_bytes = range.len().div_ceil(PARTS_MAX).next_multiple_of(rustix::param::page_size());
        for start in range.clone().step_by(2 * part_bytes) {
            advise(start..range.end.min(start + part_bytes), MmapAdvise::MADV_DONTDUMP)?;
        }
    }
    for range in &unmapped.0 {
        advise(range.clone(), MmapAdvise::MADV_DONTNEED)?;
    }
    Ok(unmapped)
}

impl Drop for Unmapped {
    fn drop(&mut self) {
        for range in &self.0 {
            // A mapping that stays in parts works as well.
            let _ = advise(range.clone(), MmapAdvise::MADV_DODUMP);
        }
    }
}

#[expect(unsafe_code, reason = "nix leaves it to the caller to choose a harmless advice")]
fn advise(code: Range<usize>, advice: MmapAdvise) -> nix::Result<()> {
    let start = NonNull::new(std::ptr::without_provenance_mut(code.start)).ok_or(Errno::EINVAL)?;
    // SAFETY: the mapping is read-only and has no changed page, so the next access reads the same bytes from its file.
    unsafe { madvise(start, code.len(), advice) }
}

async fn release_when_quiet(pid: u32) -> io::Result<()> {
    let id = Pid::from_raw(pid.cast_signed()).ok_or(io::ErrorKind::InvalidInput)?;
    let process = pidfd_open(id, PidfdFlags::empty())?;

    for _ in 0..PERIODS_MAX {
        let before = cpu_ticks(pid)?;
        tokio::time::sleep(QUIET_PERIOD).await;
        if cpu_ticks(pid)?.saturating_sub(before) <= QUIET_TICKS_MAX {
            return Scope::blocking(move || page_out_code(&process, pid)).await;
        }
    }
    Ok(())
}

fn cpu_ticks(pid: u32) -> io::Result<u64> {
    Ok(ProcessStat::read(Path::new(&format!("/proc/{pid}")))?.cpu_ticks)
}

fn page_out_code(process: &OwnedFd, pid: u32) -> io::Result<()> {
    let smaps = fs::read_to_string(format!("/proc/{pid}/smaps"))?;
    unchanged_code(&smaps).into_iter().try_for_each(|range| page_out(process, range))
}

/// Private read-only mappings of files. One with relocated pages is left out: those would go to swap.
fn unchanged_code(smaps: &str) -> Vec<Range<usize>> {
    let mut ranges = Vec::new();
    let mut mapping = None;
    for line in smaps.lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            [addresses, "r--p" | "r-xp", _offset, _device, inode, ..] if inode != "0" => mapping = range_of(addresses),
            ["Anonymous:", "0", _] => ranges.extend(mapping.take()),
            ["Anonymous:", ..] => mapping = None,
            _ => (),
        }
    }
    ranges
}

fn range_of(addresses: &str) -> Option<Range<usize>> {
    let (start, end) = addresses.split_once('-')?;
    Some(usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?)
}

#[expect(unsafe_code, reason = "neither nix nor rustix has process_madvise")]
fn page_out(process: &OwnedFd, range: Range<usize>) -> io::Result<()> {
    const MADV_PAGEOUT: libc::c_int = 21;

    let pages = libc::iovec { iov_base: std::ptr::without_provenance_mut(range.start), iov_len: range.len() };
    let fd = process.as_raw_fd();
    // SAFETY: the kernel only reads `pages`, and this advice changes the content of no memory.
    let advised = unsafe { libc::syscall(libc::SYS_process_madvise, fd, &raw const pages, 1_usize, MADV_PAGEOUT, 0) };
    Errno::result(advised)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_code_that_its_file_has_is_paged_out() {
        let smaps = "\
            1000-2000 r--p 00000000 fe:00 7 /opt/my skiff\nRss: 4 kB\nAnonymous:   0 kB\n\
            2000-5000 r-xp 00001000 fe:00 7 /opt/my skiff\nAnonymous: 0 kB\n\
            5000-6000 r--p 00004000 fe:00 7 /opt/my skiff\nAnonymous: 4 kB\n\
            6000-7000 rw-p 00005000 fe:00 7 /opt/my skiff\nAnonymous: 0 kB\n\
            7000-8000 r--s 00000000 fe:00 8 /data/meta.db\nAnonymous: 0 kB\n\
            8000-9000 r-xp 00000000 00:00 0 [vdso]\nAnonymous: 0 kB\n";
        assert_eq!(unchanged_code(smaps), [0x1000..0x2000, 0x2000..0x5000]);
    }

    #[test]
    fn the_running_code_is_found() {
        let here = the_running_code_is_found as fn() as usize;
        let ranges = unchanged_code(&fs::read_to_string("/proc/self/smaps").unwrap());
        assert!(ranges.iter().any(|range| range.contains(&here)));
    }
}
