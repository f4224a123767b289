//! The pause program: a static ELF file of a few hundred bytes, assembled here.
//!
//! It waits for SIGINT, SIGTERM and SIGCHLD. The first two make it exit with code 0; for the third it reaps zombies,
//! since it is process 1 in pods with `shareProcessNamespace`.

/// Bit `n - 1` is signal `n`: SIGINT (2), SIGTERM (15), SIGCHLD (17).
const WAITED_SIGNALS: u64 = 1 << 1 | 1 << 14 | 1 << 16;

const LOAD_ADDRESS: u64 = 0x40_0000;

/// Supported architectures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Arch {
    Amd64,
    Arm64,
    Arm,
}

impl Arch {
    /// The architecture of this build, if it is supported.
    pub fn current() -> Option<Self> {
        [Self::Amd64, Self::Arm64, Self::Arm].into_iter().find(|arch| arch.name() == skiff_base::platform::arch())
    }

    /// The name in OCI and in the label `kubernetes.io/arch`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
            Self::Arm => "arm",
        }
    }
}

/// The executable file.
pub(crate) fn elf(arch: Arch) -> Vec<u8> {
    const EABI_5: u64 = 5 << 24;
    const EXECUTABLE: (u64, usize) = (2, 2);
    const LOAD: (u64, usize) = (1, 4);
    const READ_AND_EXECUTE: (u64, usize) = (5, 4);
    let (machine, flags, word, code) = match arch {
        Arch::Amd64 => (62, 0, 8, amd64()),
        Arch::Arm64 => (183, 0, 8, arm64()),
        Arch::Arm => (40, EABI_5, 4, arm()),
    };
    let (class, file_header_len, program_header_len) = if word == 8 { (2, 64, 56) } else { (1, 52, 32) };
    let text_offset = file_header_len + program_header_len;
    let size = text_offset + code.len() as u64;
    // Values with their width in bytes. One program header, no section headers.
    let mut fields = vec![EXECUTABLE, (machine, 2), (1, 4)];
    fields.extend([LOAD_ADDRESS + text_offset, file_header_len, 0].map(|value| (value, word)));
    fields.push((flags, 4));
    fields.extend([file_header_len, program_header_len, 1, 0, 0, 0].map(|value| (value, 2)));
    fields.push(LOAD);
    let mut segment = [0, LOAD_ADDRESS, LOAD_ADDRESS, size, size, 0x1000].map(|value| (value, word)).to_vec();
    segment.insert(if word == 8 { 0 } else { 5 }, READ_AND_EXECUTE);
    fields.extend(segment);

    let mut file = vec![0x7f, b'E', b'L', b'F', class, 1, 1]; // little endian, version 1
    file.resize(16, 0);
    for (value, width) in fields {
        file.extend(&value.to_le_bytes()[..width]);
    }
    file.extend(code);
    file
}

fn amd64() -> Vec<u8> {
    #[rustfmt::skip]
    let mut code: Vec<u8> = vec![
        // start: rt_sigprocmask(SIG_BLOCK, &mask, NULL, 8)
        0xb8, 14, 0, 0, 0,                      // mov eax, 14
        0x31, 0xff,                             // xor edi, edi
        0x48, 0x8d, 0x35, 82, 0, 0, 0,          // lea rsi, [rip + mask]
        0x31, 0xd2,                             // xor edx, edx
        0x41, 0xba, 8, 0, 0, 0,                 // mov r10d, 8
        0x0f, 0x05,                             // syscall
        // wait (24): rt_sigtimedwait(&mask, NULL, NULL, 8)
        0xb8, 128, 0, 0, 0,                     // mov eax, 128
        0x48, 0x8d, 0x3d, 60, 0, 0, 0,          // lea rdi, [rip + mask]
        0x31, 0xf6,                             // xor esi, esi
        0x31, 0xd2,                             // xor edx, edx
        0x41, 0xba, 8, 0, 0, 0,                 // mov r10d, 8
        0x0f, 0x05,                             // syscall
        0x83, 0xf8, 17,                         // cmp eax, SIGCHLD
        0x74, 19,                               // je reap
        0x83, 0xf8, 15,                         // cmp eax, SIGTERM
        0x74, 5,                                // je exit
        0x83, 0xf8, 2,                          // cmp eax, SIGINT
        0x75, 0xd9,                             // jne wait
        // exit (63): exit_group(0); nine bytes
        0x31, 0xff,                             // xor edi, edi
        0xb8, 231, 0, 0, 0,                     // mov eax, 231
        0x0f, 0x05,                             // syscall
        // reap (72): wait4(-1, NULL, WNOHANG, NULL) while it finds one
        0xb8, 61, 0, 0, 0,                      // mov eax, 61
        0x48, 0x83, 0xcf, 0xff,                 // or rdi, -1
        0x31, 0xf6,                             // xor esi, esi
        0xba, 1, 0, 0, 0,                       // mov edx, 1
        0x45, 0x31, 0xd2,                       // xor r10d, r10d
        0x0f, 0x05,                             // syscall
        0x85, 0xc0,                             // test eax, eax
        0x7f, 0xe7,                             // jg reap
        0xeb, 0xb5,                             // jmp wait
        // mask (99)
    ];
    let mask_at = code.len();
    set_relative(&mut code, 10, mask_at);
    set_relative(&mut code, 32, mask_at);
    code.extend(WAITED_SIGNALS.to_le_bytes());
    code
}

/// Points the 32-bit displacement at `at`, which ends its instruction, to `target`.
fn set_relative(code: &mut [u8], at: usize, target: usize) {
    let displacement = target as i32 - (at as i32 + 4);
    code[at..at + 4].copy_from_slice(&displacement.to_le_bytes());
}

fn arm64() -> Vec<u8> {
    const SVC: u32 = 0xd400_0001;
    let movz = |register: u32, value: u32| 0xd280_0000 | value << 5 | register;
    let cmp_x0 = |value: u32| 0xf100_001f | value << 10;
    // Distances are in instructions, from the branch itself.
    let branch_if = |condition: u32, distance: i32| 0x5400_0000 | (distance as u32 & 0x7ffff) << 5 | condition;
    let adr = |register: u32, distance: i32| 0x1000_0000 | (distance as u32 & 0x7ffff) << 5 | register;
    const EQ: u32 = 0;
    const NE: u32 = 1;
    const GT: u32 = 12;
    const MASK: i32 = 32;
    #[rustfmt::skip]
    let code = [
        // start: rt_sigprocmask(SIG_BLOCK, &mask, NULL, 8)
        movz(8, 135), movz(0, 0), adr(1, MASK - 2), movz(2, 0), movz(3, 8), SVC,
        // wait (6): rt_sigtimedwait(&mask, NULL, NULL, 8)
        movz(8, 137), adr(0, MASK - 7), movz(1, 0), movz(2, 0), movz(3, 8), SVC,
        cmp_x0(17), branch_if(EQ, 21 - 13),
        cmp_x0(15), branch_if(EQ, 18 - 15),
        cmp_x0(2), branch_if(NE, 6 - 17),
        // exit (18): exit_group(0)
        movz(0, 0), movz(8, 94), SVC,
        // reap (21): wait4(-1, NULL, WNOHANG, NULL) while it finds one
        0x9280_0000, movz(1, 0), movz(2, 1), movz(3, 0), movz(8, 260), SVC,
        cmp_x0(0), branch_if(GT, 21 - 28),
        0x1400_0000 | ((6 - 29) as u32 & 0x3ff_ffff),
        // padding: the mask lies at a multiple of eight
        0xd503_201f, 0xd503_201f,
        WAITED_SIGNALS as u32, (WAITED_SIGNALS >> 32) as u32,
    ];
    code.iter().flat_map(|word: &u32| word.to_le_bytes()).collect()
}

fn arm() -> Vec<u8> {
    const SVC: u32 = 0xef00_0000;
    let mov = |register: u32, value: u32| 0xe3a0_0000 | register << 12 | value;
    let cmp_r0 = |value: u32| 0xe350_0000 | value;
    // Distances are in instructions. The program counter is two instructions ahead.
    let branch_if = |condition: u32, distance: i32| condition << 28 | 0x0a00_0000 | ((distance - 2) as u32 & 0xff_ffff);
    let adr = |register: u32, distance: u32| 0xe28f_0000 | register << 12 | (distance - 2) << 2;
    const EQ: u32 = 0;
    const NE: u32 = 1;
    const GT: u32 = 12;
    const ALWAYS: u32 = 14;
    const MASK: u32 = 30;
    #[rustfmt::skip]
    let code = [
        // start: rt_sigprocmask(SIG_BLOCK, &mask, NULL, 8)
        mov(7, 175), mov(0, 0), adr(1, MASK - 2), mov(2, 0), mov(3, 8), SVC,
        // wait (6): rt_sigtimedwait(&mask, NULL, NULL, 8)
        mov(7, 177), adr(0, MASK - 7), mov(1, 0), mov(2, 0), mov(3, 8), SVC,
        cmp_r0(17), branch_if(EQ, 21 - 13),
        cmp_r0(15), branch_if(EQ, 18 - 15),
        cmp_r0(2), branch_if(NE, 6 - 17),
        // exit (18): exit_group(0)
        mov(0, 0), mov(7, 248), SVC,
        // reap (21): wait4(-1, NULL, WNOHANG, NULL) while it finds one
        0xe3e0_0000, mov(1, 0), mov(2, 1), mov(3, 0), mov(7, 114), SVC,
        cmp_r0(0), branch_if(GT, 21 - 28),
        branch_if(ALWAYS, 6 - 29),
        WAITED_SIGNALS as u32, (WAITED_SIGNALS >> 32) as u32,
    ];
    code.iter().flat_map(|word: &u32| word.to_le_bytes()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mask_is_where_the_code_looks_for_it() {
        let code = amd64();
        let mask_at = code.len() - 8;
        assert_eq!(mask_at, 99);
        assert_eq!(arm()[120..], WAITED_SIGNALS.to_le_bytes());
        let arm = arm64();
        assert_eq!(arm.len(), 34 * 4);
        assert_eq!(arm[128..136], WAITED_SIGNALS.to_le_bytes());
    }

    #[test]
    fn the_program_ends_on_sigterm_with_code_zero() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pause");
        std::fs::write(&path, elf(Arch::current().unwrap())).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        let mut child = std::process::Command::new(&path).spawn().unwrap();
        nix::sys::signal::kill(nix::unistd::Pid::from_raw(child.id() as i32), nix::sys::signal::Signal::SIGCHLD)
            .unwrap();
        assert!(child.try_wait().unwrap().is_none(), "a dead child does not end it");
        // Wait until the process blocks its signals; before that, SIGTERM kills it.
        let pid = nix::unistd::Pid::from_raw(child.id() as i32);
        while !std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap().contains("State:\tS") {
            std::thread::yield_now();
        }
        nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM).unwrap();
        assert_eq!(child.wait().unwrap().code(), Some(0));
    }
}
