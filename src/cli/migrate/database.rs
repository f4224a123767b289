//! Opens a datastore file read-only, and detects its format and whether its owner is running.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;

use super::bolt;
use super::sqlite::{self, Database, Value};
use super::wal::LogProblem;
use skiff_object::Revision;
use skiff_store::EtcdEntry;

/// What a datastore contains.
pub struct Contents {
    pub entries: Vec<EtcdEntry>,
    pub(crate) log_problem: Option<LogProblem>,
}

impl From<Vec<EtcdEntry>> for Contents {
    fn from(entries: Vec<EtcdEntry>) -> Self {
        Self { entries, log_problem: None }
    }
}

/// Why a datastore file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum DatabaseError {
    #[error(transparent)]
    Io(io::Error),
    #[error("the file is corrupted or was changed while it was read: {0}")]
    Corrupted(&'static str),
    #[error("{0}")]
    Unsupported(&'static str),
}

impl From<io::Error> for DatabaseError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::Corrupted("it is truncated"),
            _ => Self::Io(error),
        }
    }
}

/// Whether another process has the database open. SQLite holds a record lock, etcd a `flock`.
pub fn is_in_use(path: &Path) -> bool {
    let Ok(file) = File::open(path) else { return false };
    let mut lock = libc::flock { l_type: libc::F_WRLCK as _, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 };
    let has_record_lock =
        fcntl(&file, FcntlArg::F_GETLK(&mut lock)).is_ok() && lock.l_type != libc::F_UNLCK as libc::c_short;
    has_record_lock || matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock))
}

/// The current keys in kine's SQLite database, in etcd's database, or in an etcd snapshot.
pub fn read(path: &Path) -> Result<Contents, DatabaseError> {
    let file = File::open(path)?;
    let mut head = [0; 20];
    file.read_exact_at(&mut head, 0)?;
    match head {
        _ if head.starts_with(sqlite::MAGIC) => {
            let database = Database::open(file, path)?;
            // The log of a running server ends within a frame for a moment.
            let log_problem = database.log_problem.filter(|_| !is_in_use(path));
            Ok(Contents { entries: kine(&database)?, log_problem })
        }
        _ if head.ends_with(&bolt::MAGIC) => etcd(&file).map(Contents::from),
        [b'P', b'K', ..] | [0x1f, 0x8b, ..] => {
            Err(DatabaseError::Unsupported("the file is compressed: unpack it first"))
        }
        _ => Err(DatabaseError::Unsupported("expected a SQLite database or an etcd snapshot")),
    }
}

/// kine appends a row for every write. The row ID is the revision.
fn kine(database: &Database) -> Result<Vec<EtcdEntry>, DatabaseError> {
    let table = database.table("kine")?.ok_or(DatabaseError::Unsupported("the database has no table kine"))?;
    let mut entries = BTreeMap::new();
    database.scan(table, &mut |id, row| {
        // id, name, created, deleted, create_revision, prev_revision, lease, value, old_value
        let [_, name, _, Value::Integer(deleted), _, _, _, value, ..] = row else {
            return Err(DatabaseError::Unsupported("the table kine has unexpected columns"));
        };
        let key = String::from_utf8_lossy(name.bytes()).into_owned();
        match deleted {
            0 => entries
                .insert(key.clone(), EtcdEntry { key, value: value.bytes().to_vec().into(), revision: Revision(id) }),
            _ => entries.remove(&key),
        };
        Ok(())
    })?;
    Ok(entries.into_values().collect())
}

/// etcd keeps every write under its revision, which is followed by a `t` for a deletion.
fn etcd(file: &File) -> Result<Vec<EtcdEntry>, DatabaseError> {
    const REVISION_BYTES: usize = 17;
    let mut entries = BTreeMap::new();
    bolt::scan(file, b"key", &mut |revision, record| {
        let entry = EtcdEntry::decode(record).ok_or(DatabaseError::Corrupted("invalid record"))?;
        match revision.get(REVISION_BYTES) {
            Some(b't') => entries.remove(&entry.key),
            _ => entries.insert(entry.key.clone(), entry),
        };
        Ok(())
    })?;
    Ok(entries.into_values().collect())
}

/// `len` bytes of a page, from `at`.
pub(super) fn slice(page: &[u8], at: usize, len: usize) -> Result<&[u8], DatabaseError> {
    page.get(at..).and_then(|rest| rest.get(..len)).ok_or(DatabaseError::Corrupted("an offset is outside of its page"))
}

pub(super) fn read_at(file: &File, offset: u64, len: usize) -> Result<Vec<u8>, DatabaseError> {
    let mut bytes = vec![0; len];
    file.read_exact_at(&mut bytes, offset)?;
    Ok(bytes)
}
