//! Tries whether this server can write backups to their directory, without writing any.

use std::path::Path;

use super::{Directory, Error, Repositories};

/// What this server is to the others.
#[derive(Clone, Copy)]
pub enum Part {
    OnlyServer,
    Leader,
    Follower,
}

/// Makes `root` a destination, unless it is one. Fails if backups could not be written there.
pub async fn prepare_new_directory(root: &Path) -> Result<(), Error> {
    let directory = Directory::new(root.to_owned());
    directory.prepare().await?;
    directory.check_writable().await
}

impl Repositories {
    /// Whether the destination is a directory that may be written.
    pub fn has_directory(&self) -> bool {
        self.storage.directory().is_some()
    }

    /// A share that is not mounted looks like a new one. So the leader marks a new one at once, for the others to see.
    pub async fn probe(&self, part: Part) -> Result<(), Error> {
        let Some(directory) = self.storage.directory() else { return Ok(()) };
        directory.check_writable().await?;
        match part {
            Part::OnlyServer => Ok(()),
            // The Secret of the key tells the next leader that the directory is not new.
            Part::Leader if self.known_key().is_none() => self.checked_key().await.map(drop),
            Part::Leader => self.prepare_directory().await,
            Part::Follower => directory.check().await,
        }
    }
}
