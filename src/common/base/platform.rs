//! The platform of this build, in the names of Go, OCI and the label `kubernetes.io/arch`, and the boot ID.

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

/// Changes at each boot. Empty without `/proc`.
pub fn boot_id() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
}
