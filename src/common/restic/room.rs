//! Makes restic give way to pods and volumes: it waits for memory, and its caches go when their disk is short.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use crate::process::Operation;
use crate::{Error, scratch};
use skiff_base::room::{self, Chore, Kind, Shortage};

/// With less above the eviction threshold, restic would be stopped before it has derived its key.
pub const MEMORY_BYTES_MIN: u64 = 16 << 20;
/// Hooks of a backup may hold something meanwhile, so a job does its long waiting before them.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// Lets a shortage of disk space remove the caches in `cache_dir`, also before restic has run.
pub fn offer_caches(cache_dir: &Path) {
    room::add_cache(cache_dir, remove_idle_caches);
}

pub(crate) async fn wait_for_memory() -> Result<(), Error> {
    if room::wait_for_memory(MEMORY_BYTES_MIN, WAIT_MAX).await { Ok(()) } else { Err(Error::NoRoom(Shortage::Memory)) }
}

pub(crate) fn chore(operation: Operation, cache_dir: &Path) -> Chore {
    offer_caches(cache_dir);
    Chore::begin(if operation == Operation::Restore { Kind::Copy } else { Kind::Restic }, cache_dir)
}

fn remove_idle_caches(cache_dir: &Path) {
    // As in `Scratch::create`: no process may be between the creation of a directory and its lock.
    let Ok(_turn) = File::open(cache_dir).and_then(|turn| turn.lock().map(|()| turn)) else { return };
    for path in ["repositories", "tmp"].into_iter().flat_map(|name| scratch::unlocked(&cache_dir.join(name), "")) {
        // What stays is tried again at the next shortage.
        let _ = fs::remove_dir_all(path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scratch::Scratch;
    use skiff_volume_api::backups::RepositoryId;

    #[test]
    fn a_shortage_removes_only_the_caches_that_no_process_uses() {
        let dir = tempfile::tempdir().unwrap();
        let create = |claim: &str| {
            let id = RepositoryId::try_from(format!("c/shop/db_{claim}")).unwrap();
            Scratch::create(dir.path(), &id, claim).unwrap()
        };
        let idle = create("u1").cache.clone();
        let running = create("u2");

        remove_idle_caches(dir.path());
        assert!(!idle.exists() && running.cache.exists() && running.temporary.exists());
    }
}
