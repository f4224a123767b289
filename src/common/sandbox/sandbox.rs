//! Takes from a child what it does not need: files, its user, capabilities and most system calls.
//!
//! The empty root directory, Landlock and the seccomp filter each keep it from the data directory alone, so a machine
//! that lacks one or two of them is still safe.

use std::ffi::CString;
use std::io;
use std::os::fd::RawFd;

use landlock::{
    ABI, Access, AccessFs, AccessNet, RestrictSelfAttr, Ruleset, RulesetAttr, RulesetError, RulesetStatus, Scope,
};
use nix::unistd::{self, Gid, Uid};
use rustix::process::{DumpableBehavior, Resource, Rlimit, getrlimit, set_dumpable_behavior, setrlimit};
use rustix::thread::{self, CapabilitySet, CapabilitySets};

use super::{Kind, Options};

/// The kernel counts address space: stacks, and what the allocator has reserved or given back.
const ADDRESS_SPACE_FACTOR: u64 = 2;
const ADDRESS_SPACE_EXTRA_BYTES: u64 = 256 << 20;
const STACKS_PER_CORE_BYTES: u64 = 16 << 20;

/// Closes all files but the standard ones. A library of the parent may have opened its own without `O_CLOEXEC`.
pub fn close_inherited_files() -> io::Result<()> {
    let names = std::fs::read_dir("/proc/self/fd")?.flatten().map(|file| file.file_name());
    let numbers: Vec<RawFd> = names.filter_map(|name| name.to_str()?.parse().ok()).collect();
    // That of the listing itself is closed already.
    numbers.into_iter().filter(|number| *number > 2).for_each(|number| _ = unistd::close(number));
    Ok(())
}

/// Returns the mechanisms that this machine lacks. Any other failure is an error: the child must not run then.
pub fn enter(kind: &Kind, options: &Options) -> io::Result<Vec<&'static str>> {
    thread::set_name(&CString::new(kind.program)?)?;
    // The binary that records a profile for the compiler has to write it at its exit. It is never released.
    if cfg!(skiff_instrumented) {
        return Ok(Vec::new());
    }

    let mut lacking = Vec::new();
    let mut attempt = |mechanism, result: io::Result<()>| match result {
        Err(error) if is_unavailable(&error) => {
            lacking.push(mechanism);
            Ok(())
        }
        other => other.map_err(|error| io::Error::new(error.kind(), format!("cannot use {mechanism}: {error}"))),
    };
    attempt("resource limits", limit_resources(options))?;
    // Only root can enter the directory of the control sockets.
    attempt("chroot", std::os::unix::fs::chroot(&options.dir).and_then(|()| std::env::set_current_dir("/")))?;
    attempt("a user of its own", become_user(kind.id))?;

    // Without a user of its own, it still has them.
    let none = CapabilitySet::empty();
    thread::set_capabilities(None, CapabilitySets { effective: none, permitted: none, inheritable: none })?;
    thread::set_no_new_privs(true)?;
    // Nobody else with this ID may read the keys in its memory.
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;

    attempt("Landlock", apply_landlock())?;
    attempt("seccomp", apply_seccomp())?;
    Ok(lacking)
}

/// An old kernel, a user namespace with a single ID, or a container without the capability.
fn is_unavailable(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem, Unsupported};
    matches!(error.kind(), InvalidInput | PermissionDenied | ReadOnlyFilesystem | Unsupported)
}

fn limit_resources(options: &Options) -> io::Result<()> {
    let files = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: files, maximum: files })?;

    let extra = ADDRESS_SPACE_EXTRA_BYTES + STACKS_PER_CORE_BYTES * skiff_base::service::compute::cores() as u64;
    let wanted = options.memory_bytes.saturating_mul(ADDRESS_SPACE_FACTOR).saturating_add(extra);
    let data = Some(wanted.min(getrlimit(Resource::Data).maximum.unwrap_or(u64::MAX)));
    setrlimit(Resource::Data, Rlimit { current: data, maximum: data })?;

    // The unit protects skiff from the OOM killer. A child is the cheaper victim.
    std::fs::write("/proc/self/oom_score_adj", "0")
}

fn become_user(id: u32) -> io::Result<()> {
    for bit in 0..u64::BITS {
        // Fails for those that the kernel does not know. `no_new_privs` has the same effect.
        let _ = thread::remove_capability_from_bounding_set(CapabilitySet::from_bits_retain(1 << bit));
    }

    // With libc, which changes all threads: the allocator has started one.
    let uid = Uid::from_raw(id);
    let gid = Gid::from_raw(id);
    unistd::setgroups(&[])?;
    unistd::setresgid(gid, gid, gid)?;
    Ok(unistd::setresuid(uid, uid, uid)?)
}

/// No files, no listening ports, and neither signals nor abstract sockets of other processes, as far as the kernel can.
fn apply_landlock() -> io::Result<()> {
    let restrict = || -> Result<RulesetStatus, RulesetError> {
        let rules = Ruleset::default().handle_access(AccessFs::from_all(ABI::V6))?.handle_access(AccessNet::BindTcp)?;
        Ok(rules.scope(Scope::from_all(ABI::V6))?.create()?.all_threads(true)?.restrict_self()?.ruleset)
    };
    match restrict().map_err(io::Error::other)? {
        RulesetStatus::NotEnforced => Err(io::ErrorKind::Unsupported.into()),
        RulesetStatus::FullyEnforced | RulesetStatus::PartiallyEnforced => Ok(()),
    }
}

#[cfg(target_pointer_width = "64")]
use super::seccomp::apply as apply_seccomp;

/// The compiler of filters knows only 64-bit architectures.
#[cfg(not(target_pointer_width = "64"))]
fn apply_seccomp() -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
