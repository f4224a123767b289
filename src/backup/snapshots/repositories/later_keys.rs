//! The keys of the repositories that were begun after rotations of the token.
//!
//! Whoever has had a token may have the master key, and the keys of restic's repositories, which cannot be changed. So
//! each later token has a key and repositories of its own. Its key is derived from the master key and the token, which
//! lets servers and restored snapshots agree on it. The list of all these keys is sealed with the current token, in a
//! Secret and in the destination. It only grows.

use super::keys::{self, KeyStore, MasterKey, StoredKey};
use super::{Error, Storage};
use skiff_base::service::Scope;
use skiff_security::sealed;
use skiff_volume_api::backups::RepositoryId;

/// The Secret of `kube-system` with the sealed list.
pub const LATER_KEYS_SECRET: &str = "skiff-volume-backup-later-keys";

/// What a cluster knows about the rotations of its token.
#[derive(Clone, Default)]
pub struct RotationState {
    /// The content of [`LATER_KEYS_SECRET`].
    pub stored: Option<StoredKey>,
    /// The retired tokens that the cluster from which this one was restored may still use.
    pub inherited_tokens: Vec<String>,
}

/// All keys of a cluster's repositories.
#[derive(Clone)]
pub(super) struct Keys {
    pub master: MasterKey,
    /// The newest key is the last.
    later: Vec<MasterKey>,
}

/// The list, while its two places are brought up to date.
#[derive(Default)]
pub(super) struct LaterKeys {
    keys: Vec<MasterKey>,
    stored: StoredKey,
    /// This is the content of `stored`, if the current token seals it.
    saved: Vec<MasterKey>,
    /// No known token opens the Secret, and the destination has not made up for it.
    is_locked: bool,
}

impl Keys {
    pub fn password(&self, id: &RepositoryId) -> Option<String> {
        let key = match id.generation() {
            "" => Some(&self.master),
            _ => self.later.iter().find(|key| key.repository(id) == *id),
        };
        key.map(|key| key.password(id))
    }

    pub fn newest_first(self) -> Vec<MasterKey> {
        self.later.into_iter().rev().chain([self.master]).collect()
    }

    /// The repositories that the claim of `id` may have, the newest last.
    pub fn generations(&self, id: &RepositoryId) -> Vec<RepositoryId> {
        std::iter::once(id.first()).chain(self.later.iter().map(|key| key.repository(id))).collect()
    }

    /// The repository for new backups of the claim of `id`.
    pub fn current(&self, id: &RepositoryId) -> RepositoryId {
        self.later.last().map_or_else(|| id.first(), |key| key.repository(id))
    }
}

impl LaterKeys {
    /// The current token is the first of `tokens`.
    pub async fn of_secret(stored: Option<StoredKey>, tokens: &[String]) -> Self {
        let Some(stored) = stored else { return Self::default() };
        let Some((keys, index)) = open(&stored.sealed, tokens).await else {
            return Self { stored, is_locked: true, ..Self::default() };
        };
        let saved = if index == 0 { keys.clone() } else { Vec::new() };
        Self { keys, stored, saved, is_locked: false }
    }

    /// Adds the keys from the copies that `tokens` open. The Secret of a restored snapshot lacks the newest.
    pub async fn add_copies(
        &mut self,
        storage: &Storage,
        cluster: &str,
        master: &MasterKey,
        tokens: &[String],
    ) -> Result<(), Error> {
        let files = keys::files(storage, cluster).await?;
        for token in tokens.iter().rev().filter(|token| files.contains(&copy_name(master, token))) {
            let text = storage.read_small(&keys::copy_path(cluster, &copy_name(master, token))).await?;
            let Some(text) = text.filter(|text| *text != self.stored.sealed) else { continue };

            // A damaged copy is one that does not open.
            let (keys, _) = open(&text, std::slice::from_ref(token)).await.unwrap_or_default();
            self.is_locked &= keys.is_empty();
            for key in keys {
                if !self.keys.contains(&key) {
                    self.keys.push(key);
                }
            }
        }
        Ok(())
    }

    /// Makes the key of `token` the newest one, and saves the list in the Secret. Does nothing for a cluster's first token.
    ///
    /// `is_exposed` says that another token has opened the master key.
    pub async fn save(
        &mut self,
        store: &dyn KeyStore,
        master: &MasterKey,
        token: &str,
        is_exposed: bool,
    ) -> Result<(), Error> {
        if self.is_locked {
            return Err(Error::OtherToken);
        }
        if self.keys.is_empty() && !is_exposed {
            return Ok(());
        }
        let current = master.successor(token);
        self.keys.retain(|key| *key != current);
        self.keys.push(current);
        if self.keys == self.saved {
            return Ok(());
        }

        let text: Vec<u8> = self.keys.iter().flat_map(|key| key.0).collect();
        let token = token.to_owned();
        self.stored.sealed = Scope::blocking(move || sealed::seal(&token, &text)).await.map_err(Error::Seal)?;
        self.stored.version = store.write_later_keys(&self.stored).await.map_err(Error::Cluster)?;
        self.saved = self.keys.clone();
        Ok(())
    }

    /// Returns the saved list, or `None` if there are no later keys.
    pub fn sealed(&self) -> Option<&[u8]> {
        (!self.saved.is_empty()).then_some(self.stored.sealed.as_slice())
    }

    pub fn with(self, master: MasterKey) -> Keys {
        Keys { master, later: self.keys }
    }
}

pub(super) fn copy_name(master: &MasterKey, token: &str) -> String {
    format!("later-{}", master.copy_name(token))
}

async fn open(text: &[u8], tokens: &[String]) -> Option<(Vec<MasterKey>, usize)> {
    let (bytes, index) = keys::unseal(text, tokens).await?;
    Some((bytes.as_chunks().0.iter().copied().map(MasterKey).collect(), index))
}
