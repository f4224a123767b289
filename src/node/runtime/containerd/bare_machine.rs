//! What containerd needs on a machine that lacks the usual directories and files, or whose root is read-only.
//!
//! An ordinary machine gets none of it, so its containerd's configuration stays the same.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use super::config::quoted;
use skiff_cri::paths::{Paths, is_read_only};

/// Where Go looks for CA certificates.
const SYSTEM_CERTIFICATES: [&str; 4] =
    ["/etc/ssl/certs", "/etc/pki/tls", "/etc/ssl/ca-bundle.pem", "/etc/ssl/cert.pem"];

/// Configuration that keeps network namespaces and the socket of NRI out of `/var/run`, if that cannot be written.
pub fn settings(paths: &Paths) -> Option<String> {
    let socket = quoted(paths.run.join("containerd/nri.sock"));
    is_read_only(Path::new("/var/run")).then(|| {
        format!(
            "[plugins.'io.containerd.grpc.v1.cri']\nnetns_mounts_under_state_dir = true\n\
             [plugins.'io.containerd.nri.v1.nri']\nsocket_path = {socket}\n"
        )
    })
}

/// Variables for the containerd at `program`, unless skiff's environment has them.
pub fn variables(paths: &Paths, program: &Path) -> Vec<(&'static str, OsString)> {
    let mut variables = Vec::new();
    // Each exec is described in a temporary file.
    if is_read_only(Path::new("/tmp")) || !Path::new("/tmp").exists() {
        variables.push(("TMPDIR", paths.run.join("containerd").into()));
    }

    let embedded: PathBuf = program.with_file_name("../ca-certificates.crt");
    if !SYSTEM_CERTIFICATES.iter().any(|path| Path::new(path).exists()) && embedded.exists() {
        variables.push(("SSL_CERT_FILE", embedded.into()));
    }
    variables
}
