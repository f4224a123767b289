//! Repairs containerd's cache of CNI results after a power cut or a full disk.
//!
//! containerd neither syncs these files nor writes them atomically. If one is damaged, containerd 1.x cannot stop that
//! sandbox, release its address or delete its pod. Without the file, it can.

use std::fs;
use std::path::Path;

use serde::de::IgnoredAny;

/// Fixed in the CNI library. The embedded containerd has its results in `/run`, where none outlives a power cut.
pub const DIR: &str = "/var/lib/cni/results";

/// Which results to examine.
#[derive(Clone, Copy)]
pub enum Results<'a> {
    /// Only while containerd is stopped, since a file that it is writing looks damaged too.
    All,
    OfSandbox(&'a str),
}

impl Results<'_> {
    /// A file is called `NETWORK-SANDBOX-INTERFACE`.
    fn includes(self, file_name: &str) -> bool {
        match self {
            Self::All => true,
            Self::OfSandbox(id) => file_name.contains(&format!("-{id}-")),
        }
    }
}

/// Removes the chosen files in `dir` that are not JSON, and returns how many went. Failures are logged.
pub fn remove_damaged(dir: &Path, results: Results) -> usize {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let chosen = entries.filter(|entry| results.includes(&entry.file_name().to_string_lossy()));

    let mut removed = 0;
    for path in chosen.map(|entry| entry.path()).filter(|path| is_damaged(path)) {
        match fs::remove_file(&path) {
            Ok(()) => {
                tracing::info!(path = %path.display(), "removed a damaged CNI result");
                removed += 1;
            }
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "cannot remove a damaged CNI result; delete it")
            }
        }
    }
    removed
}

fn is_damaged(path: &Path) -> bool {
    fs::read(path).is_ok_and(|text| serde_json::from_slice::<IgnoredAny>(&text).is_err())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remaining(files: &[(&str, &str)], results: Results) -> Vec<String> {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in files {
            fs::write(dir.path().join(name), text).unwrap();
        }
        let removed = remove_damaged(dir.path(), results);

        let entries = fs::read_dir(dir.path()).unwrap();
        let mut left: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        left.sort();
        assert_eq!(removed, files.len() - left.len());
        left
    }

    #[test]
    fn only_complete_results_remain() {
        let files = [("empty", ""), ("zeroed", "\0\0"), ("cut", r#"{"kind":"#), ("whole", r#"{"kind":"x"}"#)];
        assert_eq!(remaining(&files, Results::All), ["whole"]);
    }

    #[test]
    fn results_that_are_being_written_for_other_sandboxes_remain() {
        let files = [("skiff0-a1-eth0", ""), ("cni-loopback-a1-lo", "{}"), ("skiff0-a12-eth0", "")];
        assert_eq!(remaining(&files, Results::OfSandbox("a1")), ["cni-loopback-a1-lo", "skiff0-a12-eth0"]);
    }
}
