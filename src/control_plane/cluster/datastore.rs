//! `--datastore-endpoint`: keeps the state in an existing etcd, and shares certificates between servers through it.
//!
//! The first server stores the certificate authorities and the network configuration in etcd, encrypted with the join
//! token. The other servers need only the token.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use nix::fcntl::{Flock, FlockArg};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::founding;
use super::identities::open_identities;
use super::join::{ClusterNetwork, retired, tokens};
use super::settings::{DatastoreConfig, MemberSettings};
use skiff_base::clock::ClockRef;
use skiff_base::fs;
use skiff_base::hex::hex;
use skiff_base::service::Scope;
use skiff_base::text;
use skiff_security::join::JoinToken;
use skiff_security::pki::{self, Pki, SharedFiles};
use skiff_security::{Identity, random_bytes, sealed, tls};
use skiff_settings::NetworkConfig;
use skiff_store::{Etcd, EtcdError, EtcdErrorKind, EtcdOptions, External, ExternalError, RingLimits, Store};

/// Timeout of the connection at startup. The service manager restarts the server afterwards.
const START_MAX: Duration = Duration::from_secs(15);
/// Key of the shared data in etcd.
const SHARED: &str = "bootstrap";

/// Data that all servers need. It is encrypted with the join token.
#[derive(Serialize, Deserialize)]
struct SharedData {
    files: BTreeMap<String, String>,
    network: ClusterNetwork,
}

struct Identities {
    pki: Arc<Pki>,
    token: JoinToken,
    /// What the shared data in etcd is encrypted with.
    note_secret: String,
}

/// How the CAs in etcd relate to those in the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kinship {
    /// They are the same or have replaced them, or the directory has none.
    EtcdIsCurrent,
    EtcdIsOlder,
    Unrelated,
}

impl Kinship {
    /// Each rotation adds to a lineage.
    fn of(own: &[String], in_etcd: &[String]) -> Self {
        if own.iter().all(|hash| in_etcd.contains(hash)) {
            Self::EtcdIsCurrent
        } else if in_etcd.iter().all(|hash| own.contains(hash)) {
            Self::EtcdIsOlder
        } else {
            Self::Unrelated
        }
    }
}

/// The store in etcd, and the identity of this server.
pub struct OpenedDatastore {
    pub store: Store,
    pub pki: Arc<Pki>,
    pub token: JoinToken,
    pub etcd: Etcd,
    /// The networks of the cluster, which may differ from the configured ones.
    pub network: NetworkConfig,
    /// Locks the data directory.
    pub lock: DataDirLock,
}

pub struct DataDirLock {
    _file: Flock<File>,
}

/// Connects to etcd and opens the store.
pub async fn open(
    mut config: MemberSettings,
    datastore: &DatastoreConfig,
    clock: ClockRef,
    scope: &Scope,
) -> Result<OpenedDatastore> {
    let folder = config.data_dir.join("server");
    if has_embedded(&folder) {
        bail!(
            "{} contains an embedded datastore, which --datastore-endpoint does not migrate: choose another --data-dir, or delete it",
            folder.join("db").display()
        );
    }
    fs::private_dir(&folder)?;
    let (instance, lock) = take_instance(&folder)?;
    let etcd = connect(datastore).await?;
    let Identities { pki, token, note_secret } =
        identities(&mut config, &folder, &etcd, &clock).await.map_err(|error| explain(error, datastore))?;
    let external = External {
        etcd: etcd.clone(),
        id: id_of(&config.name),
        dir: folder.join("db"),
        instance,
        clock,
        history: RingLimits::default(),
    };
    let store = Store::external(external, scope).await.map_err(|error| match error {
        ExternalError::Etcd(error) => explain(error.into(), datastore),
        duplicate @ ExternalError::DuplicateName => duplicate.into(),
    })?;

    // Unless the cluster has gone back to the earlier token while this server was off, etcd was restored.
    if token.secret() != note_secret && !tokens::is_retired(&store, &pki, token.secret()).await? {
        tracing::warn!("etcd has a retired token, as after a restore: storing the current one there");
        reseal(&etcd, note_secret, token.secret().to_owned()).await?;
    }
    Ok(OpenedDatastore { store, pki, token, etcd, network: config.network, lock })
}

/// File that marks a data directory whose state is in etcd. It contains an ID that tells apart servers of the same
/// name.
fn instance_file(server_dir: &Path) -> PathBuf {
    server_dir.join("etcd-instance")
}

/// Whether an embedded store has ever been opened there. Its folder alone may be the mount point of a new disk.
pub fn has_embedded(server_dir: &Path) -> bool {
    ["db/member", "db/log"].iter().any(|part| server_dir.join(part).exists())
}

/// Fails if the state of the server is in etcd.
pub fn refuse_external(server_dir: &Path) -> Result<()> {
    let file = instance_file(server_dir);
    if file.exists() {
        bail!(
            "the state of this server is in etcd (--datastore-endpoint), not in {}: use `etcdctl snapshot`. To create an \
            embedded datastore instead, delete {} first",
            server_dir.display(),
            file.display()
        );
    }
    Ok(())
}

fn take_instance(server_dir: &Path) -> Result<(String, DataDirLock)> {
    let path = instance_file(server_dir);
    if fs::read_if_exists(&path)?.is_none() {
        fs::write_atomic(&path, hex(&random_bytes::<8>()).as_bytes(), 0o600)?;
    }
    let file = File::open(&path).with_context(|| format!("cannot open {}", path.display()))?;
    let lock = Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|(_, errno)| errno);
    let file = lock.with_context(|| format!("{} is in use by another process", server_dir.display()))?;
    let instance = fs::read_if_exists(&path)?.unwrap_or_default();
    Ok((instance.trim().to_owned(), DataDirLock { _file: file }))
}

/// The member ID is derived from the node name, so that a server needs no disk to keep it.
fn id_of(name: &str) -> u64 {
    let digest = Sha256::digest(name.as_bytes());
    digest.first_chunk().map_or(1, |bytes| u64::from_be_bytes(*bytes).max(1))
}

pub async fn connect(datastore: &DatastoreConfig) -> Result<Etcd> {
    let read =
        |flag: &str, path: &Path| text::read(path).with_context(|| format!("cannot read {flag} {}", path.display()));
    let identity = match (&datastore.certificate, &datastore.key) {
        (Some(certificate), Some(key)) => Some(Identity {
            certificate: read("--datastore-certfile", certificate)?,
            key: read("--datastore-keyfile", key)?,
        }),
        _ => None,
    };
    let tls = if datastore.endpoints.iter().any(|endpoint| endpoint.is_tls) {
        let authorities = match &datastore.authority {
            Some(path) => read("--datastore-cafile", path)?,
            None => tls::system_roots().context("set --datastore-cafile")?,
        };
        let config = tls::client_config(&authorities, identity.as_ref());
        Some(config.context("--datastore-cafile, --datastore-certfile and --datastore-keyfile must be PEM files")?)
    } else {
        None
    };
    let options = EtcdOptions { endpoints: datastore.endpoints.clone(), tls, prefix: datastore.prefix.clone() };
    let etcd = Etcd::new(&options);
    etcd.ready(START_MAX).await.map_err(|error| explain(error.into(), datastore))?;
    Ok(etcd)
}

/// Certificates and token of the cluster, which the first server creates.
async fn identities(config: &mut MemberSettings, folder: &Path, etcd: &Etcd, clock: &ClockRef) -> Result<Identities> {
    if let Some(note) = etcd.note(SHARED).await? {
        return adopt(config, folder, etcd, note.to_vec(), clock).await;
    }
    founding::refuse(
        folder,
        "etcd has no cluster",
        "check --datastore-endpoint and --datastore-prefix, or restore etcd",
    )?;

    let (pki, token) = open_identities(config, folder, clock.clone()).await?;
    let shared = SharedData { files: pki.shared()?, network: (&config.network).into() };
    let (secret, text) = (token.secret().to_owned(), serde_json::to_vec(&shared)?);
    let note = Scope::blocking(move || sealed::seal(&secret, &text)).await?;
    if etcd.create_note(SHARED, note.into()).await? {
        return Ok(Identities { pki, note_secret: token.secret().to_owned(), token });
    }
    // Another server stored its keys first.
    let note = etcd.note(SHARED).await?.context("the shared keys are missing in etcd")?;
    adopt(config, folder, etcd, note.to_vec(), clock).await
}

async fn adopt(
    config: &mut MemberSettings,
    folder: &Path,
    etcd: &Etcd,
    note: Vec<u8>,
    clock: &ClockRef,
) -> Result<Identities> {
    let (shared, secret) = open_note(config, folder, note).await?;

    let tls = folder.join("tls");
    let kinship = Kinship::of(&pki::lineage(&tls), &pki::lineage_of(&shared.files));
    // A server that has never run may have created CAs, and then lost the race to found the cluster.
    ensure!(
        kinship != Kinship::Unrelated || !founding::has_had_cluster(folder),
        "etcd has another cluster than {}: check --datastore-endpoint and --datastore-prefix, or choose an empty --data-dir",
        folder.display()
    );
    if kinship != Kinship::EtcdIsOlder {
        // The rotation may have gone on while this server was off, and etcd has its latest step.
        skiff_security::rotation::unstage(&tls)?;
        Pki::adopt(&tls, &shared.files)?;
    }

    let mut network: NetworkConfig = shared.network.into();
    network.choose_backend(config.backend);
    if config.network != network {
        tracing::info!("using the networks of the cluster in etcd instead of those in this server's configuration");
        config.network = network;
    }
    let (pki, token) = open_identities(config, folder, clock.clone()).await?;

    // After a restore, etcd must not hand retired credentials to the next server.
    if kinship == Kinship::EtcdIsOlder {
        tracing::warn!("etcd has CAs that were replaced, as after a restore: storing the current ones there");
        replace_files(etcd, secret.clone(), pki.shared()?).await?;
    }
    Ok(Identities { pki, token, note_secret: secret })
}

/// Decrypts the shared data. Also returns the secret that has opened it.
async fn open_note(config: &MemberSettings, folder: &Path, note: Vec<u8>) -> Result<(SharedData, String)> {
    let secret_of = |token: &str| JoinToken::parse(token).secret().to_owned();
    let given = config.token.as_ref().map(|token| secret_of(&token.0));
    let is_retired = given.as_deref().map(|secret| retired::contains(folder, secret)).transpose()?;
    let stored = fs::read_if_exists(&folder.join("token"))?.filter(|_| is_retired != Some(false));

    let secrets: Vec<String> = stored.as_deref().map(secret_of).into_iter().chain(given).collect();
    ensure!(
        !secrets.is_empty(),
        "etcd contains a cluster: set its --token or --token-file; `skiff token` prints the token on another server"
    );
    for secret in secrets {
        let (key, note) = (secret.clone(), note.clone());
        if let Some(text) = Scope::blocking(move || sealed::open(&key, &note)).await? {
            return Ok((serde_json::from_slice(&text).context("the shared keys in etcd are damaged")?, secret));
        }
    }
    bail!(
        "--token does not match the cluster in etcd: a running server has the token in its file server/token. If etcd was restored \
         from before a rotation, set the earlier token for one start"
    )
}

/// Re-encrypts the shared data in etcd with the secret that replaces `old`.
pub(crate) async fn reseal(etcd: &Etcd, old: String, new: String) -> Result<()> {
    let note = etcd.note(SHARED).await?.context("the shared keys are missing in etcd")?;
    let sealed = Scope::blocking(move || resealed(&note, &old, &new)).await?;
    Ok(etcd.replace_note(SHARED, sealed.into()).await?)
}

fn resealed(note: &[u8], old: &str, new: &str) -> Result<Vec<u8>> {
    // A rotation that has failed after this step has left the note with the new secret.
    let text = [old, new].into_iter().find_map(|secret| sealed::open(secret, note).transpose()).context(
        "this server's token does not match the cluster in etcd: if a rotation has failed, repeat that one first",
    )??;
    Ok(sealed::seal(new, &text)?)
}

/// Replaces the certificate authorities and keys that the servers share in etcd.
pub(crate) async fn replace_files(etcd: &Etcd, secret: String, files: SharedFiles) -> Result<()> {
    let note = etcd.note(SHARED).await?.context("the shared keys are missing in etcd")?;
    let sealed = Scope::blocking(move || -> Result<Vec<u8>> {
        let text = sealed::open(&secret, &note)?.context("this server's token does not match the cluster in etcd")?;
        let shared = SharedData { files, ..serde_json::from_slice(&text)? };
        Ok(sealed::seal(&secret, &serde_json::to_vec(&shared)?)?)
    });
    Ok(etcd.replace_note(SHARED, sealed.await?.into()).await?)
}

/// Adds the flag that fixes the error.
fn explain(error: anyhow::Error, datastore: &DatastoreConfig) -> anyhow::Error {
    let Some(kind) = error.downcast_ref::<EtcdError>().map(|error| error.kind) else { return error };
    let prefix = &datastore.prefix;
    let hint: String = match kind {
        EtcdErrorKind::Unreachable | EtcdErrorKind::Lost | EtcdErrorKind::Unavailable => {
            "etcd does not respond: check that it is running and listens at --datastore-endpoint".into()
        }
        EtcdErrorKind::Tls => "etcd does not use TLS, but --datastore-endpoint starts with https".into(),
        EtcdErrorKind::Untrusted => {
            "the certificate of etcd is not trusted: set --datastore-cafile to its CA, and use a host name that it contains in --datastore-endpoint".into()
        }
        EtcdErrorKind::Certificate => {
            "etcd requires a client certificate: set --datastore-certfile and --datastore-keyfile".into()
        }
        EtcdErrorKind::Denied => format!(
            "the user in --datastore-certfile has no permission for {prefix}/ in etcd: grant its role readwrite access"
        ),
        EtcdErrorKind::Foreign => "--datastore-endpoint is not an etcd v3 server".into(),
        EtcdErrorKind::Full | EtcdErrorKind::TooLarge | EtcdErrorKind::Compacted | EtcdErrorKind::LeaseGone => {
            "etcd rejected a request that the server needs to start".into()
        }
    };
    error.context::<String>(hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_server_id_depends_on_the_name_only() {
        assert_eq!(id_of("a"), id_of("a"));
        assert_ne!(id_of("a"), id_of("b"));
    }

    #[test]
    fn a_rotation_that_has_failed_after_resealing_can_be_repeated() {
        let note = resealed(&sealed::seal("old", b"keys").unwrap(), "old", "new").unwrap();
        let repeated = resealed(&note, "old", "new").unwrap();
        assert_eq!(sealed::open("new", &repeated).unwrap().as_deref(), Some(&b"keys"[..]));
        assert!(resealed(&note, "old", "other").is_err());
    }

    #[test]
    fn only_cas_that_are_the_same_or_newer_are_current() {
        let kinship = |own: &str, in_etcd: &str| {
            let [own, in_etcd] = [own, in_etcd].map(|hashes| Vec::from_iter(hashes.chars().map(String::from)));
            Kinship::of(&own, &in_etcd)
        };
        assert_eq!([kinship("", "a"), kinship("a", "a"), kinship("a", "ab")], [Kinship::EtcdIsCurrent; 3]);
        assert_eq!(kinship("abc", "a"), Kinship::EtcdIsOlder);
        assert_eq!([kinship("a", "x"), kinship("ab", "ac")], [Kinship::Unrelated; 2]);
    }

    #[test]
    fn a_data_directory_is_locked_by_one_process() {
        let folder = tempfile::tempdir().unwrap();
        assert!(refuse_external(folder.path()).is_ok());
        let (instance, lock) = take_instance(folder.path()).unwrap();
        assert!(take_instance(folder.path()).is_err());
        drop(lock);
        assert_eq!(take_instance(folder.path()).unwrap().0, instance);
        assert!(refuse_external(folder.path()).unwrap_err().to_string().contains("--datastore-endpoint"));
    }
}
