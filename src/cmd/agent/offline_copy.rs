//! Where an agent keeps its copy of the cluster's objects, and with which key.

use std::io::Read;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use skiff_base::fs;
use skiff_cluster::join::agent::{offline_copy_file, own_offline_key, remove_own_offline_key};
use skiff_config::AgentConfig;
use skiff_config::offline::Offline;
use skiff_offline::Storage;

const KEY_BYTES: std::ops::Range<usize> = 16..4_096;

/// `None` if no copy is wanted, in which case an earlier one is removed.
pub fn storage(config: &AgentConfig) -> Result<Option<Storage>> {
    let secret = match &config.offline {
        Offline::Disabled => {
            remove(&config.data_dir)?;
            return Ok(None);
        }
        Offline::WithOwnKey => own_offline_key(&config.data_dir)?.into_bytes(),
        Offline::WithKeyFile(path) => {
            remove_own_offline_key(&config.data_dir)?;
            let mut key = Vec::new();
            let read = std::fs::File::open(path).and_then(|file| file.take(KEY_BYTES.end as u64).read_to_end(&mut key));
            read.with_context(|| format!("cannot read --offline-key-file {}", path.display()))?;
            ensure!(KEY_BYTES.contains(&key.len()), "--offline-key-file must have 16 to 4,095 bytes");
            key
        }
    };
    // A renamed node has other pods.
    let secret = [&secret, config.node.name.as_bytes()].join(&0);
    Ok(Some(Storage { file: offline_copy_file(&config.data_dir), secret }))
}

/// Without the copy, pods need a server to start.
pub fn remove(data_dir: &Path) -> Result<()> {
    Ok(fs::remove_if_exists(&offline_copy_file(data_dir))?)
}
