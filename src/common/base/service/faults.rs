//! Faults on request, for the tests of recovery. Optimized builds have none.
//!
//! `SKIFF_TEST_FAULTS` names a directory. A file `panic/TASK` in it makes a supervised task of that name panic, and is
//! removed. A file `abort` with `COMPONENT KEY` aborts the process whenever that component works on that object.

use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

static DIR: LazyLock<Option<PathBuf>> = LazyLock::new(|| std::env::var_os("SKIFF_TEST_FAULTS").map(PathBuf::from));

fn dir() -> Option<&'static PathBuf> {
    if cfg!(debug_assertions) { DIR.as_ref() } else { None }
}

/// Aborts the process if a test has asked for that.
pub fn abort_if_requested(component: &str, key: &str) {
    let wanted = dir().and_then(|dir| std::fs::read_to_string(dir.join("abort")).ok());
    if wanted.is_some_and(|wanted| wanted == format!("{component} {key}")) {
        std::process::abort();
    }
}

pub(super) async fn injected_panic(task: &str) -> ! {
    let Some(dir) = dir() else { std::future::pending::<!>().await };
    let request = dir.join("panic").join(task);
    while std::fs::remove_file(&request).is_err() {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    panic!("injected into the task {task}");
}
