//! Where the server or agent of this machine has its files. That takes reading its configuration, so it is done only
//! for a command that needs it.

use std::path::PathBuf;
use std::sync::OnceLock;

pub struct LocalNode {
    pub data_dir: PathBuf,
    pub kubeconfig: PathBuf,
    /// The container runtime, unless skiff starts containerd.
    pub runtime_endpoint: Option<String>,
}

static FIND: OnceLock<fn() -> LocalNode> = OnceLock::new();
static FOUND: OnceLock<LocalNode> = OnceLock::new();

pub(crate) fn set_finder(find: fn() -> LocalNode) {
    FIND.get_or_init(|| find);
}

pub(crate) fn get() -> &'static LocalNode {
    let defaults = || LocalNode {
        data_dir: skiff_cri::paths::DEFAULT_DATA_DIR.into(),
        kubeconfig: super::kubeconfig::SERVER_KUBECONFIG.into(),
        runtime_endpoint: None,
    };
    FOUND.get_or_init(|| FIND.get().map_or_else(defaults, |find| find()))
}
