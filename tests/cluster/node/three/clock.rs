//! Shifts the wall clock of one running process.
//!
//! A process reads the time through the vDSO, which is copied on write. This module replaces its `clock_gettime` with
//! code that makes the system call and adds an offset to the wall clock. Other processes and monotonic clocks are
//! unaffected, and it works on static binaries, which do not support preloading.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// The injected machine code is specific to this platform.
pub const CAN_BE_SET: bool = cfg!(all(target_arch = "x86_64", target_os = "linux"));

const FUNCTION: &[u8] = b"__vdso_clock_gettime\0";
const STOP_MAX: Duration = Duration::from_secs(10);

/// Offsets the clock of the process by `secs`; zero resets it.
pub fn set_off(pid: Pid, secs: i32) {
    let memory = File::options().read(true).write(true).open(format!("/proc/{pid}/mem")).expect("its memory");
    let maps = std::fs::read_to_string(format!("/proc/{pid}/maps")).expect("its maps");
    let line = maps.lines().find(|line| line.ends_with("[vdso]")).expect("a vDSO mapping");
    let (start, rest) = line.split_once('-').expect("a range");
    let end = rest.split_once(' ').expect("a range").0;
    let address = |text| u64::from_str_radix(text, 16).expect("an address");
    let page = address(start)..address(end);
    let mut image = vec![0; (page.end - page.start) as usize];
    memory.read_exact_at(&mut image, page.start).expect("the vDSO");
    let (place, size) = function(&image).expect("clock_gettime in the vDSO");
    let code = code(secs);
    assert!(code.len() as u64 <= size, "no room for {} bytes in {size}", code.len());
    let began = Instant::now();
    while !stopped_outside(pid, &page) {
        kill(pid, Signal::SIGCONT).expect("a running process");
        assert!(began.elapsed() < STOP_MAX, "timed out stopping the process outside the vDSO");
        std::thread::sleep(Duration::from_millis(1));
    }
    memory.write_all_at(&code, page.start + place).expect("the vDSO");
    kill(pid, Signal::SIGCONT).expect("a running process");
}

/// `int clock_gettime(clockid_t which /* edi */, struct timespec *time /* rsi */)`
fn code(secs: i32) -> Vec<u8> {
    let syscall = [0xb8, 228, 0, 0, 0, 0x0f, 0x05]; // mov eax, SYS_clock_gettime; syscall
    let unless_wall = [0x85, 0xff, 0x75, 7]; // test edi, edi; jnz to the end, if it is not CLOCK_REALTIME
    let add = [0x48, 0x81, 0x06]; // add qword [rsi], secs
    [&syscall[..], &unless_wall, &add, &secs.to_le_bytes(), &[0xc3]].concat()
}

/// Stops the process. Returns whether all its threads are outside `page`.
fn stopped_outside(pid: Pid, page: &std::ops::Range<u64>) -> bool {
    kill(pid, Signal::SIGSTOP).expect("a running process");
    let began = Instant::now();
    let threads = || std::fs::read_dir(format!("/proc/{pid}/task")).expect("its threads").flatten();
    let is_stopped = |stat: String| stat.rsplit(')').next().is_some_and(|rest| rest.trim_start().starts_with('T'));
    let read = |thread: &std::fs::DirEntry, what: &str| std::fs::read_to_string(thread.path().join(what)).ok();
    while !threads().all(|thread| read(&thread, "stat").is_none_or(is_stopped)) {
        assert!(began.elapsed() < STOP_MAX, "timed out waiting for the process to stop");
        std::thread::sleep(Duration::from_millis(1));
    }
    // The last field is the thread's program counter.
    threads().filter_map(|thread| read(&thread, "syscall")).all(|state| {
        let at = state.trim().rsplit("0x").next().and_then(|at| u64::from_str_radix(at, 16).ok());
        at.is_some_and(|at| !page.contains(&at))
    })
}

/// The offset and size of the function in the vDSO image.
fn function(image: &[u8]) -> Option<(u64, u64)> {
    const SYMBOLS: u64 = 11; // SHT_DYNSYM
    const SYMBOL_BYTES: u64 = 24;
    let number = |at: u64, bytes: usize| {
        let part = image.get(at as usize..at as usize + bytes)?;
        Some(part.iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
    };
    let (table, count) = (number(0x28, 8)?, number(0x3c, 2)?);
    let section = |index: u64| table + index * 64;
    let symbols = section((0..count).find(|index| number(section(*index) + 4, 4) == Some(SYMBOLS))?);
    let names = number(section(number(symbols + 40, 4)?) + 24, 8)?;
    let (first, bytes) = (number(symbols + 24, 8)?, number(symbols + 32, 8)?);
    let mut all = (first..first + bytes).step_by(SYMBOL_BYTES as usize);
    let symbol = all.find(|symbol| {
        let name = number(*symbol, 4).map(|name| (names + name) as usize);
        name.and_then(|name| image.get(name..)).is_some_and(|name| name.starts_with(FUNCTION))
    })?;
    Some((number(symbol + 8, 8)?, number(symbol + 16, 8)?))
}
