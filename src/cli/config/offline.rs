//! The flags for the copy with which an agent starts its pods without a server.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;

#[derive(Debug, Args)]
#[command(next_help_heading = "Offline")]
pub struct OfflineFlags {
    /// Keep no copy of pods and Secrets on disk; pods then need a server to start
    #[arg(long, env = "SKIFF_DISABLE_OFFLINE")]
    disable_offline: bool,
    /// File from whose content the copy's key is derived [default: a random one in the data directory]
    #[arg(long, value_name = "FILE", env = "SKIFF_OFFLINE_KEY_FILE", conflicts_with = "disable_offline")]
    offline_key_file: Option<PathBuf>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Offline {
    Disabled,
    #[default]
    WithOwnKey,
    WithKeyFile(PathBuf),
}

impl OfflineFlags {
    pub fn read(self) -> Result<Offline> {
        Ok(match self.offline_key_file {
            _ if self.disable_offline => Offline::Disabled,
            Some(file) => Offline::WithKeyFile(super::absolute(&file)?),
            None => Offline::WithOwnKey,
        })
    }
}
