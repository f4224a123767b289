//! The system calls of a child: memory, threads, time, and TCP and UDP sockets. It can neither open a file nor start a program.

use std::collections::BTreeMap;
use std::io;

use nix::libc::{self, c_int, c_long};
use seccompiler::SeccompCmpOp::{Eq, MaskedEq};
use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule,
};

#[rustfmt::skip]
const WITH_ANY_ARGUMENTS: &[c_long] = &[
    // Open files
    libc::SYS_read, libc::SYS_readv, libc::SYS_pread64, libc::SYS_write, libc::SYS_writev, libc::SYS_close, libc::SYS_fstat,
    // Sockets. `bind` gives the socket of a DNS query its port; without `listen`, it opens no server.
    libc::SYS_accept4, libc::SYS_bind, libc::SYS_connect, libc::SYS_shutdown, libc::SYS_getsockname, libc::SYS_getpeername,
    libc::SYS_getsockopt, libc::SYS_setsockopt, libc::SYS_recvfrom, libc::SYS_recvmsg, libc::SYS_sendto, libc::SYS_sendmsg,
    // Events
    libc::SYS_epoll_create1, libc::SYS_epoll_ctl, libc::SYS_epoll_pwait, libc::SYS_eventfd2,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_epoll_wait,
    // Memory
    libc::SYS_brk, libc::SYS_madvise, libc::SYS_mremap, libc::SYS_munmap,
    // Threads and signals
    libc::SYS_futex, libc::SYS_rseq, libc::SYS_set_robust_list, libc::SYS_sched_getaffinity, libc::SYS_sched_yield,
    libc::SYS_getpriority, libc::SYS_getpid, libc::SYS_gettid, libc::SYS_getcpu, libc::SYS_exit, libc::SYS_exit_group,
    libc::SYS_rt_sigaction, libc::SYS_rt_sigprocmask, libc::SYS_rt_sigreturn, libc::SYS_sigaltstack, libc::SYS_restart_syscall,
    // Time, random numbers, the host name
    libc::SYS_clock_gettime, libc::SYS_clock_nanosleep, libc::SYS_gettimeofday, libc::SYS_nanosleep, libc::SYS_getrandom,
    libc::SYS_uname,
];

/// Without `SOCK_CLOEXEC` and `SOCK_NONBLOCK`.
const SOCKET_TYPE_MASK: u64 = 0xf;

/// For all threads. Other calls fail with `ENOSYS`, upon which libraries fall back to older ones.
pub fn apply() -> io::Result<()> {
    let architecture = std::env::consts::ARCH.try_into().map_err(|_| io::ErrorKind::Unsupported)?;
    let refuse = SeccompAction::Errno(libc::ENOSYS as u32);
    let filter = rules().and_then(|rules| SeccompFilter::new(rules, refuse, SeccompAction::Allow, architecture));
    let program: BpfProgram = filter.and_then(TryInto::try_into).map_err(io::Error::other)?;

    seccompiler::apply_filter_all_threads(&program).map_err(|error| match error {
        seccompiler::Error::Seccomp(error) => error,
        other => io::Error::other(other),
    })
}

fn rules() -> Result<BTreeMap<c_long, Vec<SeccompRule>>, BackendError> {
    let mut rules: BTreeMap<_, Vec<_>> = WITH_ANY_ARGUMENTS.iter().map(|call| (*call, Vec::new())).collect();
    // The call is allowed if all of these arguments, by their index, compare as given.
    let mut allow = |call: c_long, arguments: &[(u8, SeccompCmpOp, c_int)]| {
        let condition = |(index, comparison, value): &(u8, SeccompCmpOp, c_int)| {
            SeccompCondition::new(*index, SeccompCmpArgLen::Dword, comparison.clone(), value.cast_unsigned().into())
        };
        let conditions = arguments.iter().map(condition).collect::<Result<_, _>>()?;
        rules.entry(call).or_default().push(SeccompRule::new(conditions)?);
        Ok::<_, BackendError>(())
    };

    // Unix sockets would lead to containerd and systemd, and other protocols into rarely used parts of the kernel.
    for family in [libc::AF_INET, libc::AF_INET6] {
        for (kind, protocol) in [(libc::SOCK_STREAM, libc::IPPROTO_TCP), (libc::SOCK_DGRAM, libc::IPPROTO_UDP)] {
            for protocol in [0, protocol] {
                allow(libc::SYS_socket, &[(0, Eq, family), (1, MaskedEq(SOCKET_TYPE_MASK), kind), (2, Eq, protocol)])?;
            }
        }
    }
    // For tokio's signals. A connected stream socket reaches nobody else.
    allow(libc::SYS_socketpair, &[(0, Eq, libc::AF_UNIX), (1, MaskedEq(SOCKET_TYPE_MASK), libc::SOCK_STREAM)])?;

    for call in [libc::SYS_mmap, libc::SYS_mprotect] {
        allow(call, &[(2, MaskedEq(libc::PROT_EXEC as u64), 0)])?;
    }
    allow(libc::SYS_clone, &[(0, MaskedEq(libc::CLONE_THREAD as u64), libc::CLONE_THREAD)])?;
    allow(libc::SYS_prctl, &[(0, Eq, libc::PR_SET_NAME)])?;
    allow(libc::SYS_setpriority, &[(0, Eq, 0), (1, Eq, 0)])?; // of the calling thread
    allow(libc::SYS_tgkill, &[(0, Eq, std::process::id().cast_signed())])?; // for `abort`
    for command in [libc::F_DUPFD_CLOEXEC, libc::F_GETFD, libc::F_GETFL] {
        allow(libc::SYS_fcntl, &[(1, Eq, command)])?;
    }
    // The second is for name servers such as `fe80::1%eth0`.
    for request in [libc::FIONBIO as c_int, libc::SIOCGIFINDEX as c_int] {
        allow(libc::SYS_ioctl, &[(1, Eq, request)])?;
    }
    Ok(rules)
}
