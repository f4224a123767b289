//! The master key, from which passwords and tickets are derived, and its copies in a Secret and in the destination.
//!
//! A key is created only where no trace of another exists. A copy is deleted only if a retired token of this cluster
//! seals it that no other cluster is known to have, and only after one with the current token was read back.

use futures_util::future::BoxFuture;
use ring::digest::{SHA256, digest};
use ring::hmac;

use super::later_keys::{self, Keys, LaterKeys, RotationState};
use super::storage::VOLUMES;
use super::{Error, Storage};
use crate::KeyError;
use crate::s3::Depth;
use skiff_base::hex::hex;
use skiff_base::service::Scope;
use skiff_security::{random_bytes, sealed};
use skiff_volume_api::backups::RepositoryId;

/// The Secret of `kube-system` with the sealed key.
pub const KEY_SECRET: &str = "skiff-volume-backup-key";
/// The Secret of `kube-system` in which an administrator offers a token that the servers do not know.
pub const TOKEN_SECRET: &str = "skiff-volume-backup-token";

/// The cluster's side of the key.
pub trait KeyStore: Send + Sync {
    fn read(&self) -> BoxFuture<'_, Result<KeyState, KeyError>>;
    /// Fails unless the Secret has the version of `key`. Returns its new version.
    fn write<'a>(&'a self, key: &'a StoredKey) -> BoxFuture<'a, Result<String, KeyError>>;
    fn delete_offered_token(&self) -> BoxFuture<'_, Result<(), KeyError>>;

    /// Whether this server may take an empty directory for a new destination. On another, the share may not be mounted.
    fn decides(&self) -> bool {
        true
    }

    /// A store without this method and the next one leaves the later keys to the destination alone.
    fn read_rotations(&self) -> BoxFuture<'_, Result<RotationState, KeyError>> {
        Box::pin(async { Ok(RotationState::default()) })
    }

    /// Works like [`KeyStore::write`], but writes the Secret with the later keys.
    fn write_later_keys<'a>(&'a self, _keys: &'a StoredKey) -> BoxFuture<'a, Result<String, KeyError>> {
        Box::pin(async { Ok(String::new()) })
    }
}

/// Tokens are given by their secrets.
#[derive(Clone, Default)]
pub struct KeyState {
    /// The UID of `kube-system`.
    pub cluster: String,
    pub token: String,
    /// The newest first.
    pub retired_tokens: Vec<String>,
    pub offered_token: Option<String>,
    pub stored: Option<StoredKey>,
}

/// The content of [`KEY_SECRET`].
#[derive(Clone, Default, PartialEq, Eq)]
pub struct StoredKey {
    pub sealed: Vec<u8>,
    /// Tells which key this is without the token.
    pub fingerprint: String,
    /// The destination that last had a copy. If that one is empty, it is not mounted.
    pub destination: String,
    /// The resource version; empty for a Secret that does not exist yet.
    pub version: String,
}

#[derive(Clone, PartialEq, Eq)]
pub(super) struct MasterKey(pub [u8; 32]);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum IfMissing {
    Create,
    Leave,
}

impl MasterKey {
    pub fn password(&self, id: &RepositoryId) -> String {
        self.derive("password", &id.to_string())
    }

    /// Stored data depends on this: a change loses every backup.
    pub fn derive(&self, purpose: &str, text: &str) -> String {
        hex(&self.derive_bytes(purpose, text))
    }

    pub fn derive_bytes(&self, purpose: &str, text: &str) -> [u8; 32] {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &self.0);
        let tag = hmac::sign(&key, format!("{purpose}\n{text}").as_bytes());
        std::array::from_fn(|at| tag.as_ref()[at])
    }

    /// The key of the repositories that are begun while the cluster has `token`.
    pub fn successor(&self, token: &str) -> Self {
        Self(self.derive_bytes("successor", token))
    }

    /// The repository that this later key has for the claim of `id`.
    pub fn repository(&self, id: &RepositoryId) -> RepositoryId {
        let [a, b, c, d, ..] = self.derive_bytes("fingerprint", "");
        id.with_key([a, b, c, d])
    }

    fn fingerprint(&self) -> String {
        self.derive("fingerprint", "")[..16].to_owned()
    }

    /// All servers give the copy for one token the same name.
    pub fn copy_name(&self, token: &str) -> String {
        format!("{}-{}", self.fingerprint(), &self.derive("copy", token)[..16])
    }

    async fn seal(&self, token: &str) -> Result<Vec<u8>, Error> {
        let token = token.to_owned();
        let key = self.0;
        Scope::blocking(move || sealed::seal(&token, &key)).await.map_err(Error::Seal)
    }

    /// The key, and the index of the token that opens it.
    async fn open(text: &[u8], tokens: &[String]) -> Option<(Self, usize)> {
        let (key, index) = unseal(text, tokens).await?;
        Some((Self(key.try_into().ok()?), index))
    }
}

/// The content, and the index of the token that opens it. Slow on purpose.
pub(super) async fn unseal(text: &[u8], tokens: &[String]) -> Option<(Vec<u8>, usize)> {
    let text = text.to_vec();
    let tokens = tokens.to_vec();
    // A damaged copy is one that does not open.
    let open = move |(index, token): (usize, &String)| Some((sealed::open(token, &text).ok()??, index));
    Scope::blocking(move || tokens.iter().enumerate().find_map(open)).await
}

/// Brings both places to one key that the current token opens. Any step may be the last: the next call continues.
///
/// `known` is the key that this process has used.
pub(super) async fn synchronize(
    store: &dyn KeyStore,
    storage: &Storage,
    known: Option<MasterKey>,
    if_missing: IfMissing,
) -> Result<Option<Keys>, Error> {
    let state = store.read().await.map_err(Error::Cluster)?;
    let mut tokens = vec![state.token.clone()];
    tokens.extend(state.offered_token.clone());
    tokens.extend(state.retired_tokens.clone());
    // Read after the master key and written before it, so that no server sees a rotation without its key.
    let rotations = store.read_rotations().await.map_err(Error::Cluster)?;
    let mut later = LaterKeys::of_secret(rotations.stored, &tokens).await;

    // The Secret comes first, so that snapshots have it with the new token while the destination is unreachable.
    let mut stored = state.stored.clone().unwrap_or_default();
    let opened = MasterKey::open(&stored.sealed, &tokens).await;
    if storage.is_read_only() {
        let found = if opened.is_some() { opened } else { read_copy(storage, &state, &tokens).await? };
        let Some((key, _)) = found else { return Ok(None) };
        later.add_copies(storage, &state.cluster, &key, &tokens).await?;
        return Ok(Some(later.with(key)));
    }
    if let Some((key, 1..)) = &opened {
        later.save(store, key, &state.token, true).await?;
        seal_into_secret(store, &mut stored, key, &state.token).await?;
    }

    let destination = storage.locate(VOLUMES);
    let is_in_use = state.stored.is_some() || if_missing == IfMissing::Create;
    let is_new = is_in_use && stored.destination != destination;
    if let Some(directory) = storage.directory().filter(|_| is_new && store.decides()) {
        directory.prepare().await?;
    }
    let copies = match copies(storage, &state.cluster).await {
        Err(Error::NoBackups(_)) if !is_in_use => return Ok(None),
        copies => copies?,
    };

    let location = storage.locate(&format!("{VOLUMES}/{}", state.cluster));
    let is_in_secret = opened.is_some();
    let found = match opened {
        Some(opened) => Some(opened),
        None => open_copies(storage, &state.cluster, &copies, &tokens).await?,
    };
    let opener = found.as_ref().map(|(_, index)| &tokens[*index]);
    // A key that no token opens any more was sealed with an earlier one.
    let is_exposed = opener.map_or(known.is_some() && !copies.is_empty(), |token| *token != state.token);
    let key = match found.map(|(key, _)| key).or(known) {
        Some(key) => key,
        None if state.stored.is_some() || !copies.is_empty() => return Err(Error::OtherToken),
        None if if_missing == IfMissing::Leave => return Ok(None),
        None if !storage.repositories(&state.cluster).await?.is_empty() => return Err(Error::KeyLost(location)),
        None => MasterKey(random_bytes()),
    };

    let fingerprint = key.fingerprint();
    let secret_has_other = !is_in_secret && state.stored.is_some() && stored.fingerprint != fingerprint;
    if secret_has_other || copies.iter().any(|name| !name.starts_with(&fingerprint)) {
        return Err(Error::OtherKey(location));
    }

    // An offered token may be newer than this cluster's. Its keys must not be sealed with one that it has replaced.
    let mut own_tokens = tokens.clone();
    own_tokens.retain(|token| Some(token) == opener || *token == state.token || state.retired_tokens.contains(token));
    later.add_copies(storage, &state.cluster, &key, &own_tokens).await?;
    later.save(store, &key, &state.token, is_exposed).await?;

    // Of two servers that create a key, this write stops one before its key reaches the destination.
    if !is_in_secret {
        seal_into_secret(store, &mut stored, &key, &state.token).await?;
    }

    if let Some(text) = later.sealed() {
        store_copy(storage, &state.cluster, &later_keys::copy_name(&key, &state.token), text).await?;
    }
    store_copy(storage, &state.cluster, &key.copy_name(&state.token), &stored.sealed).await?;

    let is_unused = |token: &&String| **token != state.token && !rotations.inherited_tokens.contains(token);
    for token in state.retired_tokens.iter().filter(is_unused) {
        let name = key.copy_name(token);
        if copies.contains(&name) {
            storage.delete(&copy_path(&state.cluster, &later_keys::copy_name(&key, token))).await?;
            storage.delete(&copy_path(&state.cluster, &name)).await?;
        }
    }

    if stored.destination != destination {
        store.write(&StoredKey { destination, ..stored }).await.map_err(Error::Cluster)?;
    }
    if state.offered_token.is_some() {
        store.delete_offered_token().await.map_err(Error::Cluster)?;
    }
    Ok(Some(later.with(key)))
}

/// The key from the destination alone, for a snapshot that is older than the Secret.
async fn read_copy(
    storage: &Storage,
    state: &KeyState,
    tokens: &[String],
) -> Result<Option<(MasterKey, usize)>, Error> {
    let copies = copies(storage, &state.cluster).await?;
    match open_copies(storage, &state.cluster, &copies, tokens).await? {
        None if state.stored.is_some() || !copies.is_empty() => Err(Error::OtherToken),
        found => Ok(found),
    }
}

/// The names of the copies in the destination.
pub(super) async fn copies(storage: &Storage, cluster: &str) -> Result<Vec<String>, Error> {
    let is_copy = |name: &String| name.len() == 33 && name.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit());
    Ok(files(storage, cluster).await?.into_iter().filter(is_copy).collect())
}

pub(super) async fn files(storage: &Storage, cluster: &str) -> Result<Vec<String>, Error> {
    let listing = storage.list(&format!("{VOLUMES}/{cluster}/_keys"), Depth::Children).await?;
    Ok(listing.files.into_iter().map(|(name, _)| name).collect())
}

/// The key, and the index of the token that opens it.
pub(super) async fn open_copies(
    storage: &Storage,
    cluster: &str,
    copies: &[String],
    tokens: &[String],
) -> Result<Option<(MasterKey, usize)>, Error> {
    for name in copies {
        if let Some(text) = storage.read_small(&copy_path(cluster, name)).await?
            && let Some(opened) = MasterKey::open(&text, tokens).await
        {
            return Ok(Some(opened));
        }
    }
    Ok(None)
}

async fn seal_into_secret(
    store: &dyn KeyStore,
    stored: &mut StoredKey,
    key: &MasterKey,
    token: &str,
) -> Result<(), Error> {
    stored.sealed = key.seal(token).await?;
    stored.fingerprint = key.fingerprint();
    stored.version = store.write(stored).await.map_err(Error::Cluster)?;
    Ok(())
}

/// `text` is sealed with the current token.
async fn store_copy(storage: &Storage, cluster: &str, name: &str, text: &[u8]) -> Result<(), Error> {
    let path = copy_path(cluster, name);
    if storage.read_small(&path).await?.as_deref() == Some(text) {
        return Ok(());
    }

    let sha256 = hex(digest(&SHA256, text).as_ref());
    storage.put(&path, text.to_vec().into(), sha256).await?;
    if storage.read_small(&path).await?.as_deref() == Some(text) {
        return Ok(());
    }
    Err(Error::KeyNotStored(storage.locate(&path)))
}

pub(super) fn copy_path(cluster: &str, name: &str) -> String {
    format!("{VOLUMES}/{cluster}/_keys/{name}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_derivation_of_passwords_never_changes() {
        let id = RepositoryId::try_from("c1/shop/db_u1".to_owned()).unwrap();
        assert_eq!(
            MasterKey([7; 32]).password(&id),
            "7834284152af2dd68e163ab9ef1d15618c0ce987d71ad4c73747166cf005ac4d"
        );
    }
}
