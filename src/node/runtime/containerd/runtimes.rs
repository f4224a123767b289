//! The OCI runtimes and shims that containerd offers as runtime handlers, under the names that k3s gives them.

use std::path::{Path, PathBuf};

/// The handlers that can be the default without `--default-runtime`.
pub const RUNC: &str = "runc";
pub const CRUN: &str = "crun";

/// Where NVIDIA's GPU operator installs its runtimes. It takes precedence over `PATH`.
const NVIDIA_TOOLKIT_DIR: &str = "/usr/local/nvidia/toolkit";
const SHIM_PREFIX: &str = "containerd-shim-";

/// Handlers and their programs. A program is a shim, or a replacement for runc.
pub const RUNTIMES: &[(&str, &str)] = &[
    (RUNC, "runc"),
    (CRUN, "crun"),
    ("kata", "containerd-shim-kata-v2"),
    ("lunatic", "containerd-shim-lunatic-v1"),
    ("nvidia", "nvidia-container-runtime"),
    ("nvidia-cdi", "nvidia-container-runtime.cdi"),
    ("nvidia-experimental", "nvidia-container-runtime-experimental"),
    ("runsc", "containerd-shim-runsc-v1"),
    ("slight", "containerd-shim-slight-v1"),
    ("spin", "containerd-shim-spin-v2"),
    ("wasmedge", "containerd-shim-wasmedge-v1"),
    ("wasmer", "containerd-shim-wasmer-v1"),
    ("wasmtime", "containerd-shim-wasmtime-v1"),
    ("wws", "containerd-shim-wws-v1"),
];

/// An installed runtime.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Runtime {
    pub handler: &'static str,
    /// containerd's name of the shim.
    pub runtime_type: String,
    /// The program that runc's shim calls; `None` for other shims.
    pub binary: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
#[error("{program} is not installed: install it, or choose another --default-runtime")]
pub struct MissingRuntime {
    program: &'static str,
}

impl Runtime {
    pub fn new(handler: &'static str, program: PathBuf) -> Self {
        let name = program.file_name().unwrap_or_default().to_string_lossy();
        match name.strip_prefix(SHIM_PREFIX) {
            Some(shim) => {
                Self { handler, runtime_type: format!("io.containerd.{}", shim.replace('-', ".")), binary: None }
            }
            None => Self { handler, runtime_type: "io.containerd.runc.v2".into(), binary: Some(program) },
        }
    }
}

/// The runtimes on this machine.
pub fn installed() -> Vec<Runtime> {
    RUNTIMES.iter().filter_map(|(handler, program)| Some(Runtime::new(handler, find(program)?))).collect()
}

/// The path of the program of the default runtime.
pub fn require(handler: &'static str) -> Result<PathBuf, MissingRuntime> {
    let program = RUNTIMES.iter().find(|(known, _)| *known == handler).map_or(handler, |(_, program)| program);
    find(program).ok_or(MissingRuntime { program })
}

fn find(program: &str) -> Option<PathBuf> {
    let of_operator = Path::new(NVIDIA_TOOLKIT_DIR).join(program);
    if of_operator.is_file() { Some(of_operator) } else { skiff_cri::paths::find_program(program) }
}
