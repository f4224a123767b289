//! The platform of this build, in the names of Go, OCI and the label `kubernetes.io/arch`.

/// The architecture, such as `amd64`.
pub fn arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// The operating system and the architecture, such as `linux/amd64`.
pub fn name() -> String {
    format!("{}/{}", std::env::consts::OS, arch())
}
