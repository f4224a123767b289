//! What the tests of the whole program share. A failure is a panic, which fails the test.

pub mod admin;
pub mod cluster;
pub mod command;
pub mod image;
pub mod network;
pub mod process;
pub mod server;
pub mod wait;
pub mod watch;
pub mod writer;

use std::env;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// The absolute path of the program under test: `SKIFF_BINARY`, or else this build.
pub fn binary() -> &'static str {
    static BINARY: LazyLock<PathBuf> = LazyLock::new(|| {
        // A server would read the machine's configuration, and so could join its cluster or write to its bucket.
        assert!(env::var_os("LAB_ISOLATED").is_some(), "start this test with cargo, or under tools/lab/isolate");
        let path = match env::var_os("SKIFF_BINARY").or_else(|| env::var_os("CARGO_BIN_EXE_skiff")) {
            Some(named) => PathBuf::from(named),
            // Started without cargo. Tests are below `build`, which is beside the program.
            None => env::current_exe()
                .unwrap()
                .ancestors()
                .find(|dir| dir.ends_with("build"))
                .unwrap()
                .with_file_name("skiff"),
        };
        assert!(path.exists(), "{} does not exist", path.display());
        std::path::absolute(path).unwrap()
    });
    BINARY.to_str().expect("a path in UTF-8")
}

/// The top of the repository.
pub fn sources() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}

/// The number in an environment variable.
pub fn setting(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name}={text} is no number")))
}

#[track_caller]
pub fn require_root() {
    assert!(nix::unistd::geteuid().is_root(), "these tests make namespaces and run containers: run them as root");
}
