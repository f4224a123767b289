//! Finds a snapshot on the disk or in a bucket, and decrypts it.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail};

use super::keys::{ClusterKeys, SealedKeys};
use skiff_backup::lineage::{Header, Stamp};
use skiff_backup::s3::{S3, S3Config};
use skiff_base::clock::SystemClock;
use skiff_base::fs;
use skiff_base::seal::SealRef;
use skiff_cluster::encryption;
use skiff_config::flags::SnapshotSourceFlags;
use skiff_config::values::SecretText;
use skiff_config::{EncryptionConfig, ServerConfig};
use skiff_security::encryption::config::Config;
use skiff_security::join::JoinToken;
use skiff_store::{self as store, SnapshotError, SnapshotKey, State};

/// The keys of most clusters end well before this.
const START_BYTES: usize = 64 << 10;

/// Where snapshots are, and what decrypts them.
pub struct Source {
    pub data_dir: PathBuf,
    pub folder: PathBuf,
    pub bucket: Bucket,
    pub token: Option<SecretText>,
    pub encryption: EncryptionConfig,
}

pub enum Bucket {
    None,
    /// The server uploads to it. Local files come first.
    Configured(S3),
    /// The command is about the bucket alone.
    Requested(S3),
}

/// Where one snapshot is.
#[derive(Clone, Debug)]
pub enum Location {
    File(PathBuf),
    /// Its name in the bucket.
    Bucket(PathBuf),
}

impl Location {
    pub fn path(&self) -> &Path {
        let (Self::File(path) | Self::Bucket(path)) = self;
        path
    }
}

/// A verified snapshot.
pub struct Snapshot {
    pub state: State,
    pub keys: Keys,
    /// Hash of the server CA among the keys.
    pub authority_hash: Option<String>,
}

pub enum Keys {
    /// Earlier versions saved none.
    Absent,
    /// No known token decrypts them.
    Locked,
    Open(Box<OpenKeys>),
}

pub struct OpenKeys {
    pub cluster: ClusterKeys,
    /// The secret of the token that decrypted them.
    pub secret: String,
}

impl Keys {
    pub fn cluster(&self) -> Option<&ClusterKeys> {
        match self {
            Self::Open(open) => Some(&open.cluster),
            Self::Absent | Self::Locked => None,
        }
    }

    /// The EncryptionConfiguration that was in use.
    pub fn rules(&self) -> Result<Option<Config>> {
        let text = self.cluster().and_then(|keys| keys.encryption_config.as_deref());
        let rules = text.map(Config::parse).transpose();
        rules.map_err(|why| anyhow!("the EncryptionConfiguration in the snapshot is invalid: {why}"))
    }
}

impl Source {
    pub fn of(flags: &SnapshotSourceFlags) -> Result<Self> {
        let data_dir = std::path::absolute(&flags.dir.data_dir).context("invalid --data-dir")?;
        let bucket = match client(flags.s3.settings()?)? {
            Some(s3) => Bucket::Requested(s3),
            None if flags.s3_configured => client(flags.s3.bucket()?)?.map_or(Bucket::None, Bucket::Configured),
            None => Bucket::None,
        };

        Ok(Self {
            folder: flags.folder.folder(&data_dir)?,
            data_dir,
            bucket,
            token: flags.token()?,
            encryption: flags.encryption(),
        })
    }

    pub fn of_server(config: &ServerConfig) -> Result<Self> {
        Ok(Self {
            data_dir: config.data_dir.clone(),
            folder: config.shared.backup.folder.clone(),
            bucket: client(config.shared.backup.s3.clone())?.map_or(Bucket::None, Bucket::Configured),
            token: config.token.clone(),
            encryption: config.encryption.clone(),
        })
    }

    pub(crate) fn server_dir(&self) -> PathBuf {
        self.data_dir.join("server")
    }

    /// Reads and verifies the snapshot `file`.
    pub async fn read(&self, file: &Path) -> Result<Snapshot> {
        self.read_at(&self.locate(file)).await
    }

    pub(crate) async fn read_at(&self, location: &Location) -> Result<Snapshot> {
        let local = self.fetch(location, None).await?;
        let snapshot = self.decrypt(&local.path).await;
        snapshot.with_context(|| format!("cannot read the snapshot {}", location.path().display()))
    }

    /// The first block of a snapshot, without downloading the rest. `None` for the snapshots of early versions.
    pub(crate) async fn read_header(&self, location: &Location) -> Result<Option<(SealedKeys, Option<Stamp>)>> {
        let start = self.fetch(location, Some(START_BYTES)).await?;
        let mut header = store::read_snapshot_keys(&start.path);
        if header.is_err() && start.is_download {
            drop(start);
            header = store::read_snapshot_keys(&self.fetch(location, None).await?.path);
        }

        let header = header.with_context(|| format!("cannot read the snapshot {}", location.path().display()))?;
        let Some(bytes) = header else { return Ok(None) };
        Ok(Some((SealedKeys::parse(&bytes)?, Header::parse(&bytes).and_then(|header| header.stamp))))
    }

    /// What a user means by `file`.
    pub(crate) fn locate(&self, file: &Path) -> Location {
        let found = [file.to_owned(), self.folder.join(file)].into_iter().find(|path| path.exists());
        match (&self.bucket, found) {
            (Bucket::Requested(_), _) => Location::Bucket(file.to_owned()),
            (Bucket::Configured(_), None) if file.is_relative() => Location::Bucket(file.to_owned()),
            (_, found) => Location::File(found.unwrap_or_else(|| file.to_owned())),
        }
    }

    /// `--encryption-provider-config`, unless the file is missing, as on a new machine.
    pub fn rules(&self) -> Result<Option<Config>> {
        Ok(self.encryption.rules.as_deref().filter(|path| path.exists()).map(Config::read).transpose()?)
    }

    /// Decrypts with all keys at hand.
    pub async fn seal(&self, keys: &Keys, rules: Option<Config>) -> Result<SealRef> {
        let saved = keys.cluster().map(|keys| keys.encryption_keys.as_str());
        encryption::look(&self.server_dir(), self.encryption.keys.as_deref(), saved, rules).await
    }

    async fn decrypt(&self, path: &Path) -> Result<Snapshot> {
        let sealed = store::read_snapshot_keys(path)?.map(|bytes| SealedKeys::parse(&bytes)).transpose()?;
        let keys = sealed.as_ref().map_or(Ok(Keys::Absent), |sealed| self.unlock(sealed))?;

        let key = keys.cluster().map(|keys| SnapshotKey::of(&keys.snapshot_key));
        let read = |seal: SealRef| match (store::read_snapshot(path, &seal), &key) {
            (Err(SnapshotError::Encrypted { .. }), Some(key)) => store::read_encrypted_snapshot(path, key, &seal),
            (read, _) => read,
        };

        // This machine's configuration comes first, because it knows where the KMS plugins are. It may lack an old key,
        // or have another one under the same name.
        let mut state = read(self.seal(&keys, self.rules()?).await?);
        if let (Err(_), Some(rules)) = (&state, keys.rules()?) {
            state = read(self.seal(&keys, Some(rules)).await?);
        }

        let state = match (state, &keys) {
            (Err(error @ SnapshotError::Locked { .. }), Keys::Locked) => {
                Err(error).context("its encryption keys need the server token from when it was saved: set --token")?
            }
            (Err(SnapshotError::Encrypted { .. }), _) => {
                bail!("it is encrypted with the server token from when it was saved: set --token to that token")
            }
            (state, _) => state?,
        };
        Ok(Snapshot { state, keys, authority_hash: sealed.map(|sealed| sealed.authority_hash) })
    }

    /// Tries `--token`, then the token of the data directory: after a rotation, the configuration may have the old one.
    fn unlock(&self, sealed: &SealedKeys) -> Result<Keys> {
        let given = self.token.as_ref().map(|token| token.0.clone());
        // Users without access to the directory may still inspect a copy of a snapshot.
        let stored = fs::read_if_exists(&self.server_dir().join("token")).ok().flatten();

        for token in given.into_iter().chain(stored) {
            let secret = JoinToken::parse(&token).secret().to_owned();
            if let Some(cluster) = sealed.open(&secret)? {
                return Ok(Keys::Open(Box::new(OpenKeys { cluster, secret })));
            }
        }
        Ok(Keys::Locked)
    }

    /// With `bytes`, only the start is downloaded.
    async fn fetch(&self, location: &Location, bytes: Option<usize>) -> Result<LocalFile> {
        let (Location::Bucket(name), Bucket::Requested(s3) | Bucket::Configured(s3)) = (location, &self.bucket) else {
            return Ok(LocalFile { path: location.path().to_owned(), is_download: false });
        };

        fs::private_dir(&self.folder)?;
        let name = name.to_string_lossy();
        let path = self.folder.join(format!("{}.download", name.replace('/', "_")));
        let local = LocalFile { path, is_download: true };
        let downloaded = match bytes {
            Some(bytes) => s3.get_start(&name, &local.path, bytes).await,
            None => {
                eprintln!("downloading {name} from the bucket");
                s3.get(&name, &local.path).await
            }
        };
        downloaded.with_context(|| format!("cannot download {name}"))?;
        Ok(local)
    }
}

/// A snapshot on the local disk. One from a bucket is deleted afterwards.
struct LocalFile {
    path: PathBuf,
    is_download: bool,
}

impl Drop for LocalFile {
    fn drop(&mut self) {
        if self.is_download {
            let _ = std::fs::remove_file(&self.path); // the next download overwrites it
        }
    }
}

pub fn client(config: Option<S3Config>) -> Result<Option<S3>> {
    Ok(config.map(|config| S3::new(config, SystemClock::shared())).transpose()?)
}
