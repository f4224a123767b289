//! Restores a snapshot into the data directory of a stopped server, or resets the server to its own state.
//!
//! Nothing is replaced before the whole snapshot is verified and the store is locked. A marker file then keeps the
//! server from starting until the restore is complete: with the cluster's CAs but without its objects, it would tell the
//! nodes that all their pods are gone. A restore that was cut off is repeated with the same command.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};

use super::choice::{Access, Authorities, Choice, Existing, Mode, choose};
use super::source::{Keys, OpenKeys, Snapshot, Source};
use super::{drill, remote};
use skiff_backup::journal::{Journal, QUIET_DAYS};
use skiff_backup::lineage::Lineage;
use skiff_base::clock::SystemClock;
use skiff_base::fs;
use skiff_base::rand::{self, SystemRand};
use skiff_base::seal::SealRef;
use skiff_client::identity::Identity;
use skiff_cluster::join::token_record;
use skiff_cluster::{datastore, encryption};
use skiff_config::{EncryptionConfig, restored, snapshots};
use skiff_object::{Object, Revision, Timestamp};
use skiff_security::join::{JoinToken, SERVER};
use skiff_security::pki::{self, Pki};
use skiff_security::rotation;
use skiff_store::files::SystemDisk;
use skiff_store::{Payload, PendingReset, Reset, State};

/// Exists while a restore is incomplete, and contains the name of the snapshot.
const MARKER: &str = "restore-incomplete";
/// Where the EncryptionConfiguration of a snapshot goes if no flag names a file.
const RULES: &str = "restored-encryption-config.yaml";
/// These credentials are objects, and nothing outside the replaced state records their deletion.
const REVOKED_OBJECTS: &str = "\nbootstrap tokens, service accounts and permissions are those of the snapshot: delete \
                               again those that you have revoked since";
/// What a server knows of its cluster, besides the state, the token and encryption keys.
const IDENTITY: [&str; 5] = ["tls", "agent-token", "joined.json", "joined-ca.crt", "peers.json"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Recovery,
    /// `--drill`
    Drill,
}

impl Purpose {
    pub fn of(is_drill: bool) -> Self {
        if is_drill { Self::Drill } else { Self::Recovery }
    }
}

/// Fails if a restore into `server_dir` was cut off.
pub fn refuse_incomplete(server_dir: &Path) -> Result<()> {
    let Some(name) = fs::read_if_exists(&server_dir.join(MARKER))? else { return Ok(()) };
    bail!("the restore of {} into {} did not finish: run the restore again", name.trim(), server_dir.display())
}

/// Makes the server the only member of its cluster, with its own state.
pub async fn reset(data_dir: &Path, config: &EncryptionConfig) -> Result<()> {
    let server_dir = data_dir.join("server");
    datastore::refuse_external(&server_dir)?;
    refuse_incomplete(&server_dir)?;
    ensure!(
        datastore::has_embedded(&server_dir),
        "{} contains no cluster: check --data-dir, or restore a snapshot with --from",
        data_dir.display()
    );

    let seal = encryption::open(&server_dir, config).await?.seal();
    let mut pending = lock(data_dir, &seal)?;
    ensure!(
        !pending.existing().is_some_and(State::is_empty),
        "this server has never received the cluster's state: reset another server, or restore a snapshot with --from"
    );

    // The disk may be a clone, and the other servers may still be running.
    let identity = pending.existing().and_then(ended);
    begin_incarnation(&mut pending, identity, data_dir)?;

    let done = pending.keep_state(&seal, &*SystemRand::shared());
    report(done.context("cannot reset the cluster")?);
    print_next_step(data_dir);
    Ok(())
}

/// Makes the server the only member of a cluster with the state of the snapshot `file`.
pub async fn restore(source: &Source, file: &Path, mode: Mode, purpose: Purpose) -> Result<()> {
    datastore::refuse_external(&source.server_dir())?;
    eprintln!("[1/3] reading and verifying {}", file.display());
    let snapshot = source.read(file).await?;

    let note = replace_state(source, file, &snapshot, mode, purpose).await?;
    print_next_step(&source.data_dir);
    println!("{note}");
    Ok(())
}

/// As [`restore`], with the content of `file`, and without saying how to start the server. Returns a note for the user.
pub async fn replace_state(
    source: &Source,
    file: &Path,
    snapshot: &Snapshot,
    mode: Mode,
    purpose: Purpose,
) -> Result<String> {
    let server_dir = source.server_dir();
    datastore::refuse_external(&server_dir)?;
    let authorities = authorities(&server_dir, snapshot);
    let access = access(source, &snapshot.keys);

    if purpose == Purpose::Drill {
        let has_cluster = authorities == Authorities::Own && datastore::has_embedded(&server_dir);
        // Removing the drill would erase the agent's volumes.
        let is_agent = source.data_dir.join("agent/joined.json").exists();
        ensure!(!(has_cluster || is_agent) || drill::is_drill(&source.data_dir)?, drill::NO_SPARE_MACHINE);
        drill::refuse_reachable_volumes(&snapshot.state)?;
    }

    // Locking creates a store, after which a server would no longer join another one. So what is refused even for an
    // empty store is refused first.
    if !datastore::has_embedded(&server_dir) {
        refuse(choose(mode, Existing::Nothing, authorities, access), source)?;
    }
    eprintln!("[2/3] opening the store in {}", server_dir.display());
    let mut pending = lock(&source.data_dir, &seal_for(source, snapshot).await?)?;
    let choice = choose(mode, Existing::of(pending.existing(), &snapshot.state), authorities, access);
    refuse(choice, source)?;

    // This only adds keys, so the existing store stays readable if it fails.
    let (seal, rules_file) = open_encryption(source, &snapshot.keys).await?;

    let aside = skiff_backup::replaced::folder(&server_dir, encryption::now_secs());
    let replaced = keep_replaced(&pending, &aside, &seal)?;

    let marker = server_dir.join(MARKER);
    fs::write_atomic(&marker, format!("{}\n", file.display()).as_bytes(), 0o600)?;
    if purpose == Purpose::Drill {
        drill::begin(&source.data_dir, &snapshot.state)?;
    }
    let (kept, mut note) = match (&snapshot.keys, choice) {
        (Keys::Open(keys), Choice::TakeKeys) => (Vec::new(), take_keys(source, keys, &aside)?),
        // A token that was retired after the snapshot stays retired, and backups go on to the present destination.
        _ => (token_record::keys(), note_on_kept_keys(authorities).to_owned()),
    };
    if let Some(keys) = snapshot.keys.cluster() {
        keys.restore_token_records(&mut pending, &kept)?;
    }
    if let Some(path) = rules_file {
        let mut settings = restored::read(&source.data_dir)?;
        settings.insert("encryption-provider-config".into(), vec![path.to_string_lossy().into_owned()]);
        restored::write(&source.data_dir, &settings)?;
    }

    let mut identity = ended(&snapshot.state);
    if let Some((identity, replaced)) = identity.as_mut().zip(pending.existing().and_then(ended)) {
        identity.inherit(replaced);
    }
    begin_incarnation(&mut pending, identity, &source.data_dir)?;
    if drill::is_drill(&source.data_dir)? {
        for (object, payload) in remote::renamed(&snapshot.state, Purpose::Drill)? {
            pending.add(object.key().clone(), payload);
        }
    }

    eprintln!("[3/3] writing {} objects", snapshot.state.len());
    let done = pending.replace_state(snapshot.state.clone(), &kept, &seal, &*SystemRand::shared());
    let done = done.context("cannot restore the snapshot; the server does not start until a restore succeeds")?;
    fs::remove_if_exists(&marker)?;
    sync(&server_dir)?;

    report(done);
    note += REVOKED_OBJECTS;
    if let Some(file) = replaced {
        note += &format!("\nthe replaced state stays until this server has saved snapshots on {QUIET_DAYS} days");
        note += &format!("\nto get the replaced state back, run: skiff snapshot restore {}", file.display());
    }
    if drill::is_drill(&source.data_dir)? {
        note += "\nthis server is a restore drill: it writes no snapshots or backups to the destination, and uses no \
                 NFS, iSCSI or CSI volumes";
    }
    Ok(note)
}

/// Saves the state that is about to be replaced into `aside`, and returns the file. A blank store gives none.
fn keep_replaced(pending: &PendingReset, aside: &Path, seal: &SealRef) -> Result<Option<PathBuf>> {
    let Some(state) = pending.existing().filter(|state| !state.is_empty()) else { return Ok(None) };
    // Two restores can fall into one second.
    let file = aside.join(format!("revision-{}.snapshot.gz", state.revision()));
    fs::private_dir(aside)?;
    pending.save_existing(&file, seal).context("cannot keep the present state, so nothing was replaced")?;
    sync(aside.parent().unwrap_or(aside))?;
    Ok(Some(file))
}

/// The identity of `state`, whose incarnation ends here.
fn ended(state: &State) -> Option<Identity> {
    Some(Identity::find(|key| state.get(key))?.ended_at(state.revision()))
}

/// Makes the new state the successor of `identity`. A state without one becomes a new cluster at its first start.
fn begin_incarnation(pending: &mut PendingReset, identity: Option<Identity>, data_dir: &Path) -> Result<()> {
    let Some(identity) = identity else { return Ok(()) };
    let id = rand::uuid(&*SystemRand::shared());
    let record = identity.record_of_next(&id, Timestamp::from_secs(encryption::now_secs()));
    let payload = Payload::find(record.to_string()).context("the record of the incarnation has no resource version")?;
    pending.add(Identity::record_key(), payload);

    let next = Identity::read(Object::new(Identity::record_key(), Revision(0), record.to_string().into()).meta());
    Ok(Journal::begin_incarnation(&snapshots::ledger(data_dir), Lineage::at(&next, Revision(0)))?)
}

/// Whether the store has no state, as when a server has lost its files and waits for the others.
pub(super) async fn is_blank(source: &Source, snapshot: &Snapshot) -> Result<bool> {
    let db = source.server_dir().join("db");
    let has_files = |dir: &str| std::fs::read_dir(db.join(dir)).is_ok_and(|mut files| files.next().is_some());
    if has_files("snapshots") || db.join("checkpoint/state").exists() {
        return Ok(false);
    }

    // Such a server gets its state as a snapshot of the store, and holds the lock while it waits.
    if db.join("joined").exists() {
        return Ok(true);
    }
    // A founder has its state in the log at first. If the store is locked, the founder is running.
    let pending = lock(&source.data_dir, &seal_for(source, snapshot).await?);
    Ok(pending.is_ok_and(|pending| pending.existing().is_none_or(State::is_empty)))
}

/// Fails if a store that seemed blank has files that were moved aside, with a state that may be newer than `snapshot`.
pub(super) async fn refuse_surviving_state(source: &Source, snapshot: &Snapshot) -> Result<()> {
    let pending = lock(&source.data_dir, &seal_for(source, snapshot).await?)?;
    ensure!(
        pending.existing().is_none_or(State::is_empty),
        "this server still has a state of the cluster, which may be newer than the snapshot. If the other servers are \
         lost, run `skiff server --cluster-reset`. To go back to the snapshot, run `skiff snapshot restore`"
    );
    Ok(())
}

async fn seal_for(source: &Source, snapshot: &Snapshot) -> Result<SealRef> {
    source.seal(&snapshot.keys, source.rules()?.or(snapshot.keys.rules()?)).await
}

fn lock(data_dir: &Path, seal: &SealRef) -> Result<PendingReset> {
    skiff_host::format::migrate(data_dir)?;
    let dir = data_dir.join("server/db");
    Ok(PendingReset::open(&dir, &SystemDisk::shared(), seal, SystemClock::shared(), &*SystemRand::shared())?)
}

pub fn authorities(server_dir: &Path, snapshot: &Snapshot) -> Authorities {
    let lineage = pki::lineage(&server_dir.join("tls"));
    match &snapshot.authority_hash {
        _ if lineage.is_empty() => Authorities::Missing,
        Some(hash) if lineage.contains(hash) => Authorities::Own,
        _ => Authorities::Foreign,
    }
}

pub fn access(source: &Source, keys: &Keys) -> Access {
    let given = source.token.as_ref().map(|token| JoinToken::parse(&token.0));
    match keys {
        Keys::Absent => Access::NoKeys,
        Keys::Locked => Access::Locked,
        Keys::Open(keys) if given.is_some_and(|given| given.accepts_secret(&keys.secret)) => Access::GivenToken,
        Keys::Open(_) => Access::StoredToken,
    }
}

fn refuse(choice: Choice, source: &Source) -> Result<()> {
    match choice {
        Choice::TakeKeys | Choice::KeepKeys => Ok(()),
        Choice::RefuseOtherCluster => bail!(
            "the snapshot belongs to another cluster than {dir}. To bring its cluster back, move {dir} away and set \
             --token. To restore only its objects and keep the CAs and tokens of this directory, set --other-cluster",
            dir = source.server_dir().display()
        ),
        Choice::RefuseWithoutToken => bail!(
            "{}: set --token to the server token from when the snapshot was saved. Without it, --other-cluster \
             restores only the objects: agents have to join again, and existing kubeconfigs stop working",
            match source.token {
                Some(_) => "the token does not decrypt the CAs in the snapshot",
                None => "the CAs in the snapshot are encrypted",
            }
        ),
    }
}

/// Adds the snapshot's encryption keys to the directory, so that what was encrypted stays encrypted. Also returns the
/// EncryptionConfiguration that the server has to use although no flag names it.
async fn open_encryption(source: &Source, keys: &Keys) -> Result<(SealRef, Option<PathBuf>)> {
    let server_dir = source.server_dir();
    let mut config = source.encryption.clone();
    let mut unnamed = None;

    if let Some(keys) = keys.cluster() {
        encryption::open(&server_dir, &EncryptionConfig::default()).await?.adopt(&keys.encryption_keys)?;
    }

    let saved = keys.cluster().and_then(|keys| keys.encryption_config.as_ref());
    if let Some(text) = saved.filter(|_| !config.secrets && !config.rules.as_deref().is_some_and(Path::exists)) {
        let path = config.rules.get_or_insert_with(|| unnamed.insert(server_dir.join(RULES)).clone());
        fs::private_dir(path.parent().unwrap_or(&server_dir))?;
        fs::write_atomic(path, text.as_bytes(), 0o600)?;
        eprintln!("wrote the EncryptionConfiguration of the snapshot to {}", path.display());
    }

    Ok((encryption::open(&server_dir, &config).await?.seal(), unnamed))
}

/// Replaces the identity of the server by that in the snapshot. Returns a note for the user.
fn take_keys(source: &Source, keys: &OpenKeys, aside: &Path) -> Result<String> {
    let OpenKeys { cluster, secret } = keys;
    let server_dir = source.server_dir();
    let mut note = "the CAs, service account key and tokens are those of the snapshot".to_owned();

    let replaced: Vec<&str> = IDENTITY.into_iter().filter(|name| server_dir.join(name).exists()).collect();
    if !replaced.is_empty() {
        fs::private_dir(aside)?;
        for name in replaced {
            rename(&server_dir.join(name), &aside.join(name))?;
        }
        note += &format!("; the previous CAs are in {}", aside.display());
    }

    let authority = cluster.files.get("server-ca.crt").context("the snapshot has no server CA")?;
    JoinToken::new(SERVER, secret, authority).kept(&server_dir.join("token"))?;
    if let Some(token) = &cluster.agent_token {
        JoinToken::parse(token).kept(&server_dir.join("agent-token"))?;
    }
    restored::write(&source.data_dir, &cluster.settings)?;

    // The CAs appear at once and last: a repeated restore that finds them takes all of this for done.
    let draft = server_dir.join("tls.restoring");
    if draft.exists() {
        std::fs::remove_dir_all(&draft).with_context(|| format!("cannot remove {}", draft.display()))?;
    }
    Pki::adopt(&draft, &cluster.files)?;
    if let Some(staged) = &cluster.staged {
        rotation::stage_in(&draft, staged)?;
    }
    rename(&draft, &server_dir.join("tls"))?;
    sync(&server_dir)?;
    Ok(note)
}

fn note_on_kept_keys(authorities: Authorities) -> &'static str {
    match authorities {
        Authorities::Own | Authorities::Foreign => "the CAs and tokens remain those of the data directory",
        Authorities::Missing => {
            "warning: the server will create new CAs, unless you copy server/tls from a server of the cluster first. With \
             new CAs, agents have to join again and existing kubeconfigs stop working"
        }
    }
}

fn report(Reset { objects, revision }: Reset) {
    println!("this server is now the only member of its cluster: {objects} objects at revision {revision}");
}

/// The rest of their data directories holds the local volumes.
pub(super) const OTHERS_JOIN_AGAIN: &str =
    "on each other server, move the folder `server` out of the data directory, and let it join again";

fn print_next_step(data_dir: &Path) {
    println!("start it on {} without --cluster-reset and --server; {OTHERS_JOIN_AGAIN}", data_dir.display());
}

fn rename(from: &Path, to: &Path) -> Result<()> {
    std::fs::rename(from, to).with_context(|| format!("cannot rename {} to {}", from.display(), to.display()))
}

fn sync(dir: &Path) -> Result<()> {
    File::open(dir).and_then(|dir| dir.sync_all()).with_context(|| format!("cannot sync {}", dir.display()))
}
