//! Lets a test mount file systems and fill them. It needs root, so `tests/run.sh quick` leaves out the modules `mounted_tests`.

use std::path::Path;
use std::process::Command;

/// Set in the process that has the mounts of its own.
const IS_INSIDE: &str = "SKIFF_TEST_HAS_OWN_MOUNTS";

/// Runs `test` in a process with a mount namespace of its own, and gives it an empty directory.
///
/// Returns what that process has printed, with `ROOT` for the directory. The process runs the calling test again up to
/// this call, so nothing should come before it. A thread would not do, since `/proc/self` shows the mounts of the first.
pub fn with_own_mounts(test: impl FnOnce(&Path)) -> String {
    let temporary = std::env::temp_dir().canonicalize().expect("a temporary directory");
    let root = temporary.join("root");
    if std::env::var_os(IS_INSIDE).is_some() {
        tmpfs(&temporary, "size=256m");
        std::fs::create_dir(&root).expect("room in a new file system");
        println!("{IS_INSIDE}");
        test(&root);
        std::process::exit(0);
    }

    let thread = std::thread::current();
    let mut command = Command::new("unshare");
    command.arg("--mount").arg(std::env::current_exe().expect("the program of this test"));
    command.args(["--exact", "--nocapture", thread.name().expect("a thread with the name of its test")]);
    // The test may put its stand-ins for programs into `/usr/local/bin`, and files into its home.
    command.env("PATH", format!("/usr/local/bin:{}", std::env::var("PATH").expect("a PATH")));
    command.env("HOME", temporary.join("home"));
    let output = command.env(IS_INSIDE, "1").output().expect("util-linux's unshare");

    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{printed}{}", String::from_utf8_lossy(&output.stderr));
    let (_, of_test) = printed.split_once(&format!("{IS_INSIDE}\n")).expect("the test to have run");
    of_test.replace(&*root.to_string_lossy(), "ROOT")
}

/// Creates `dir`, and mounts a new file system there, with options such as `size=1m,nr_inodes=20`.
pub fn tmpfs(dir: &Path, options: &str) {
    mount(&["--types", "tmpfs", "--options", options, "tmpfs"], dir);
}

/// Creates `dir`, and runs `mount ARGUMENTS DIR`.
pub fn mount(arguments: &[&str], dir: &Path) {
    assert!(std::env::var_os(IS_INSIDE).is_some(), "this would change the machine's mounts");
    std::fs::create_dir_all(dir).expect("a mount point");
    let status = Command::new("mount").args(arguments).arg(dir).status().expect("util-linux's mount");
    assert!(status.success(), "cannot mount {arguments:?} at {}", dir.display());
}
