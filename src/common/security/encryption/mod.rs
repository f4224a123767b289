//! Encryption at rest: keys, and rules for which resources they encrypt.
//!
//! The store encrypts and decrypts through a [`Keyring`]. A key is durable in the [`KeyFile`] before it is used, so a
//! crash never leaves data that cannot be decrypted. The design is in `docs/development/design/encryption.md`.

mod cipher;
pub mod config;
mod keyfile;
mod kms;
mod rules;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::{Mutex, MutexGuard};

use super::{SecurityError, random_bytes};
use cipher::{Form, Key};
use config::{Config, Provider};
pub(crate) use keyfile::KeyFile;
use keyfile::{Secret, StoredKey, Wrapped};
use kms::Kms;
pub(crate) use kms::KmsError;
use rules::Rules;
use skiff_base::seal::{Seal, SealError, SealRef};

/// The resource that `--secrets-encryption` encrypts.
const SECRETS: &str = "secrets";
/// Retries of a plugin that is not running yet when the server starts.
const PLUGIN_TRIES: u32 = 10;
const PLUGIN_RETRY: Duration = Duration::from_secs(1);
const PLUGIN_SECRET_BYTES: usize = 32;

/// Why keys cannot be used or changed. The previous settings stay in use.
#[derive(Debug, thiserror::Error)]
pub enum EncryptionError {
    #[error("cannot write the key file")]
    File(#[from] SecurityError),
    #[error(transparent)]
    Kms(#[from] KmsError),
    #[error("encryption is configured by --encryption-provider-config: change that file instead")]
    Configured,
    #[error("encryption is not enabled: run `skiff secrets-encrypt enable` first")]
    Disabled,
    #[error("the key {0:?} has another secret than the one that data may be encrypted with: give it a new name")]
    KeyReplaced(String),
}

/// All keys of this server, and the current rules.
pub struct Keyring {
    file: PathBuf,
    inner: Mutex<Inner>,
    rules: ArcSwap<Rules>,
    /// Held while keys are changed.
    changing: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Inner {
    stored: KeyFile,
    config: Option<Config>,
    plugins: BTreeMap<String, Plugin>,
    /// Keys that KMS plugins decrypted.
    unwrapped: BTreeMap<String, Arc<Key>>,
}

struct Plugin {
    kms: Kms,
    /// Name of the current key in the key file.
    primary: Option<String>,
    health: Result<(), String>,
}

/// The status that `skiff secrets-encrypt status` shows.
#[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct View {
    pub generation: u64,
    pub enabled: bool,
    /// The rules are in an EncryptionConfiguration.
    pub configured: bool,
    pub resources: Vec<Resources>,
    /// Names of all available keys.
    pub keys: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct Resources {
    pub names: Vec<String>,
    /// Empty if the resources are not encrypted.
    pub key: String,
}

impl Keyring {
    /// Opens the key file. It may not exist yet.
    pub fn open(file: PathBuf) -> Result<Arc<Self>, SecurityError> {
        let stored = KeyFile::read(&file)?;
        let keyring = Self {
            file,
            inner: Mutex::new(Inner { stored, ..Inner::default() }),
            rules: ArcSwap::default(),
            changing: tokio::sync::Mutex::default(),
        };
        keyring.refresh();
        Ok(Arc::new(keyring))
    }

    /// The interface for the store. It always uses the current rules.
    pub fn seal(self: &Arc<Self>) -> SealRef {
        Arc::new(KeyringSeal(self.clone()))
    }

    /// Enables encryption of Secrets on a new server. Has no effect on existing settings.
    pub fn begin(&self, now_secs: i64) -> Result<(), SecurityError> {
        let is_new = self.lock().stored.generation == 0;
        if !is_new {
            return Ok(());
        }
        self.change(|file| {
            file.enabled = true;
            file.add_primary(now_secs);
        })
    }

    pub fn enable(&self, now_secs: i64) -> Result<(), EncryptionError> {
        self.check_free()?;
        if self.lock().stored.enabled {
            return Ok(());
        }
        Ok(self.change(|file| {
            file.enabled = true;
            if file.primary.is_empty() {
                file.add_primary(now_secs);
            }
        })?)
    }

    pub fn disable(&self) -> Result<(), EncryptionError> {
        self.check_free()?;
        Ok(self.change(|file| file.enabled = false)?)
    }

    /// Generates a key and uses it for new data.
    pub fn rotate(&self, now_secs: i64) -> Result<(), EncryptionError> {
        self.check_free()?;
        if !self.lock().stored.enabled {
            return Err(EncryptionError::Disabled);
        }
        Ok(self.change(|file| file.add_primary(now_secs))?)
    }

    /// Content of the key file, for the other servers.
    pub fn text(&self) -> String {
        self.lock().stored.text()
    }

    /// Content of the EncryptionConfiguration in use.
    pub fn config_text(&self) -> Option<String> {
        self.lock().config.as_ref().map(|config| config.text.clone())
    }

    /// Merges the key file of another server. Returns whether anything changed.
    pub fn adopt(&self, text: &str) -> Result<bool, SecurityError> {
        let other = KeyFile::parse(text).map_err(|why| SecurityError::damaged("another server's key file", why))?;
        let mut inner = self.lock();
        let merged = inner.stored.merge(&other);
        if merged == inner.stored || merged.keys.is_empty() {
            return Ok(false);
        }
        merged.write(&self.file)?;
        inner.stored = merged;
        drop(inner);
        self.refresh();
        Ok(true)
    }

    /// As [`Keyring::adopt`], but in memory only.
    pub fn know(&self, text: &str) -> Result<(), SecurityError> {
        let other = KeyFile::parse(text).map_err(|why| SecurityError::damaged("the key file", why))?;
        let mut inner = self.lock();
        inner.stored = inner.stored.merge(&other);
        drop(inner);
        self.refresh();
        Ok(())
    }

    /// Adds the keys of an EncryptionConfiguration, for decryption only.
    pub async fn look_at(&self, config: Config) -> Result<(), EncryptionError> {
        for plugin in config.plugins() {
            self.unwrap_all(&Kms::new(plugin.clone())?).await?;
        }
        self.lock().config = Some(config);
        self.refresh();
        Ok(())
    }

    /// Replaces the rules by those of an EncryptionConfiguration, after its plugins have responded. `patient` retries
    /// plugins that are not running yet.
    pub async fn configure(&self, config: Option<Config>, now_secs: i64, patient: bool) -> Result<(), EncryptionError> {
        let _changing = self.changing.lock().await;

        // Data names its key. It would be served from memory until the next start, and be unreadable then.
        // The name of a key that has left the file is free: a rotation may alternate between two names.
        let in_use: Vec<Arc<Key>> = self.lock().config.iter().flat_map(Config::keys).cloned().collect();
        let is_replaced = |key: &&Arc<Key>| in_use.iter().any(|old| old.name == key.name && !old.is_same(key));
        if let Some(key) = config.iter().flat_map(Config::keys).find(is_replaced) {
            return Err(EncryptionError::KeyReplaced(key.name.clone()));
        }
        for warning in config.iter().flat_map(Config::warnings) {
            tracing::warn!("--encryption-provider-config: {warning}");
        }

        let wanted: Vec<_> = config.iter().flat_map(Config::plugins).cloned().collect();
        let mut plugins = BTreeMap::new();
        for plugin in wanted {
            let kms = Kms::new(plugin)?;
            let primary = self.primary_of(&kms, now_secs, if patient { PLUGIN_TRIES } else { 1 }).await?;
            plugins.insert(kms.plugin.name.clone(), Plugin { kms, primary: Some(primary), health: Ok(()) });
        }
        let mut inner = self.lock();
        inner.plugins = plugins;
        inner.config = config;
        drop(inner);
        self.refresh();
        Ok(())
    }

    /// Checks the health of all plugins, and creates a key if a plugin has rotated its own.
    pub async fn look_after_plugins(&self, now_secs: i64) {
        let _changing = self.changing.lock().await;
        let plugins: Vec<Kms> = self.lock().plugins.values().map(|plugin| plugin.kms.clone()).collect();
        for kms in plugins {
            let asked = self.primary_of(&kms, now_secs, 1).await;
            let mut inner = self.lock();
            let Some(plugin) = inner.plugins.get_mut(&kms.plugin.name) else { continue };
            let changed = asked.as_ref().is_ok_and(|primary| plugin.primary.as_ref() != Some(primary));
            plugin.health = asked.as_ref().map(|_| ()).map_err(ToString::to_string);
            plugin.primary = asked.ok().or(plugin.primary.take());
            drop(inner);
            if changed {
                tracing::info!(plugin = kms.plugin.name, "the KMS plugin rotated its key; encrypting with a new key");
                self.refresh();
            }
        }
    }

    pub fn has_plugins(&self) -> bool {
        !self.lock().plugins.is_empty()
    }

    /// Result of the last health check.
    pub fn health(&self) -> Result<(), String> {
        let inner = self.lock();
        let unwell: Vec<&str> =
            inner.plugins.values().filter_map(|it| it.health.as_ref().err()).map(String::as_str).collect();
        if unwell.is_empty() { Ok(()) } else { Err(unwell.join("; ")) }
    }

    pub fn view(&self) -> View {
        let (rules, inner) = (self.rules.load_full(), self.lock());
        let resources = rules
            .entries()
            .map(|(names, key)| Resources { names: names.to_vec(), key: key.unwrap_or_default().into() });
        View {
            generation: inner.stored.generation,
            enabled: rules.generation() != 0,
            configured: inner.config.is_some(),
            resources: resources.collect(),
            keys: rules.keys().map(|key| key.name.clone()).collect(),
        }
    }

    /// Decrypts the plugin's keys. Returns the name of the key to encrypt with, which is created if there is none for
    /// the plugin's current key.
    async fn primary_of(&self, kms: &Kms, now_secs: i64, tries: u32) -> Result<String, EncryptionError> {
        let mut tried = 1;
        let key_id = loop {
            match kms.status().await {
                Ok(key_id) => break key_id,
                Err(KmsError::Unreachable { .. }) if tried < tries => tokio::time::sleep(PLUGIN_RETRY).await,
                Err(error) => return Err(error.into()),
            }
            tried += 1;
        };
        self.unwrap_all(kms).await?;
        let known = {
            let inner = self.lock();
            let known = inner.stored.wrapped_by(&kms.plugin.name, &key_id).map(|key| key.name.clone());
            known.filter(|name| inner.unwrapped.contains_key(name))
        };
        if let Some(name) = known {
            return Ok(name);
        }
        let secret = random_bytes::<PLUGIN_SECRET_BYTES>();
        let wrapped = kms.encrypt(&secret).await?;
        if wrapped.key_id != key_id || kms.decrypt(&wrapped).await? != secret {
            let why = "it cannot decrypt what it encrypted, or used another key than it reported".into();
            return Err(KmsError::Wrong { plugin: kms.plugin.name.clone(), why }.into());
        }
        match self.keep_wrapped(kms, wrapped, &secret, now_secs) {
            // A key that is not on the disk must not be used. The next check of the plugin tries again.
            Err(error) if skiff_base::fs::is_disk_full(&error) => Ok(self.newest_of(kms).ok_or(error)?),
            kept => Ok(kept?),
        }
    }

    /// The name of the newest key that the plugin has decrypted.
    fn newest_of(&self, kms: &Kms) -> Option<String> {
        let inner = self.lock();
        let of_plugin = |key: &&StoredKey| matches!(&key.secret, Secret::Kms(it) if it.plugin == kms.plugin.name);
        let newest = inner.stored.keys.iter().filter(of_plugin).rfind(|key| inner.unwrapped.contains_key(&key.name));
        newest.map(|key| key.name.clone())
    }

    async fn unwrap_all(&self, kms: &Kms) -> Result<(), EncryptionError> {
        let locked: Vec<(String, Wrapped)> = {
            let inner = self.lock();
            let of_plugin = |key: &StoredKey| match &key.secret {
                Secret::Kms(it) if it.plugin == kms.plugin.name && !inner.unwrapped.contains_key(&key.name) => {
                    Some((key.name.clone(), it.clone()))
                }
                Secret::Kms(_) | Secret::Plain(_) => None,
            };
            inner.stored.keys.iter().filter_map(of_plugin).collect()
        };
        for (name, wrapped) in locked {
            match kms.decrypt(&wrapped).await {
                Ok(secret) => {
                    let key = Arc::new(Key::new(&*name, Form::Aes256Gcm, secret));
                    self.lock().unwrapped.insert(name, key);
                }
                Err(error @ KmsError::Unreachable { .. }) => return Err(error.into()),
                // The plugin may have deleted an old key on purpose.
                Err(error) => tracing::warn!(key = name, %error, "cannot decrypt an encryption key"),
            }
        }
        Ok(())
    }

    fn keep_wrapped(&self, kms: &Kms, wrapped: Wrapped, secret: &[u8], now_secs: i64) -> Result<String, SecurityError> {
        let name = format!("kms:{}:{now_secs}-{}", kms.plugin.name, skiff_base::hex::hex(&random_bytes::<4>()));
        let mut inner = self.lock();
        let mut stored = inner.stored.clone();
        stored.keys.push(StoredKey { name: name.clone(), created: now_secs, secret: Secret::Kms(wrapped) });
        stored.write(&self.file)?;
        inner.stored = stored;
        inner.unwrapped.insert(name.clone(), Arc::new(Key::new(&*name, Form::Aes256Gcm, secret)));
        Ok(name)
    }

    /// Writes the changed file, then applies the change.
    fn change(&self, change: impl FnOnce(&mut KeyFile)) -> Result<(), SecurityError> {
        let mut inner = self.lock();
        let mut stored = inner.stored.clone();
        change(&mut stored);
        stored.generation += 1;
        stored.write(&self.file)?;
        inner.stored = stored;
        drop(inner);
        self.refresh();
        Ok(())
    }

    fn check_free(&self) -> Result<(), EncryptionError> {
        if self.lock().config.is_some() { Err(EncryptionError::Configured) } else { Ok(()) }
    }

    /// Recomputes the rules. Available keys stay available.
    fn refresh(&self) {
        let inner = self.lock();
        let before = self.rules.load_full();
        let local: Vec<Arc<Key>> = inner.stored.keys.iter().filter_map(StoredKey::plain).collect();
        let entries = match &inner.config {
            Some(config) => {
                config.entries.iter().map(|it| (it.resources.clone(), inner.first(&it.providers))).collect()
            }
            None if inner.stored.enabled => {
                let primary = local.iter().find(|key| key.name == inner.stored.primary).cloned();
                vec![(vec![SECRETS.to_owned()], primary)]
            }
            None => Vec::new(),
        };
        let configured = inner.config.iter().flat_map(Config::keys).cloned();
        let known =
            before.keys().cloned().chain(local.clone()).chain(inner.unwrapped.values().cloned()).chain(configured);
        self.rules.store(Arc::new(Rules::new(entries, known)));
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}

impl Inner {
    fn first(&self, providers: &[Provider]) -> Option<Arc<Key>> {
        match providers.first()? {
            Provider::Identity => None,
            Provider::Keys(keys) => keys.first().cloned(),
            Provider::Kms(plugin) => self.unwrapped.get(self.plugins.get(&plugin.name)?.primary.as_ref()?).cloned(),
        }
    }
}

/// Uses the current rules of a keyring.
struct KeyringSeal(Arc<Keyring>);

impl Seal for KeyringSeal {
    fn generation(&self) -> u64 {
        self.0.rules.load().generation()
    }

    fn covers(&self, resource: &str) -> bool {
        self.0.rules.load().covers(resource)
    }

    fn seal(&self, resource: &str, plain: &[u8], context: &[u8]) -> Result<Vec<u8>, SealError> {
        self.0.rules.load().seal(resource, plain, context)
    }

    fn open(&self, sealed: &[u8], context: &[u8]) -> Result<Vec<u8>, SealError> {
        self.0.rules.load().open(sealed, context)
    }

    fn now(&self) -> SealRef {
        self.0.rules.load_full()
    }
}

#[cfg(test)]
mod mounted_tests;
#[cfg(test)]
mod tests;
