//! `skiff ctr`: runs containerd's own `ctr` on this node's socket, in the namespace of Kubernetes.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;

use skiff_cri::paths::{CURRENT_RUNTIME, Paths, embedded_runtimes, find_program};

/// Returns only if `ctr` cannot be started.
pub fn run(args: &[OsString]) -> u8 {
    let is_skiff = |path: &PathBuf| path.canonicalize().ok() == std::env::current_exe().ok();
    let embedded = embedded_runtimes(&super::local::get().data_dir).join(CURRENT_RUNTIME).join("bin/ctr");
    let of_host = || find_program("ctr").filter(|path| !is_skiff(path));
    let Some(program) = embedded.is_file().then_some(embedded).or_else(of_host) else {
        eprintln!(
            "error: ctr is not installed: it is part of containerd's package, and of a started node's embedded runtime"
        );
        return 1;
    };
    let mut command = std::process::Command::new(&program);
    for (name, default) in
        [("CONTAINERD_ADDRESS", socket().into()), ("CONTAINERD_NAMESPACE", skiff_cri::NAMESPACE.into())]
    {
        command.env(name, std::env::var_os(name).unwrap_or(default));
    }
    eprintln!("error: cannot run {}: {}", program.display(), command.args(args).exec());
    1
}

/// The socket of this node's container runtime.
pub fn socket() -> PathBuf {
    let node = super::local::get();
    match &node.runtime_endpoint {
        Some(endpoint) => endpoint.trim_start_matches("unix://").into(),
        None => Paths::of(&node.data_dir).containerd_socket(),
    }
}
