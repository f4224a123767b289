//! Commands that clients propose to the store, and their outcomes.
//!
//! A [`Command`] is a transaction: all its writes are applied at one revision, or none. Random values and timestamps
//! are chosen before proposing, so that applying a command to equal states gives equal states.

use bytes::Bytes;

use skiff_object::{Key, Object, ObjectRef, Revision};

/// Maximum size of an object, the same as etcd's default request limit.
pub const OBJECT_BYTES_MAX: usize = 1_572_864;
/// Maximum number of writes in a command: etcd accepts 128 operations by default, some of which are added by the
/// backend.
pub const COMMAND_WRITES_MAX: usize = 120;
/// Maximum size of a command: a few objects of maximum size.
pub(crate) const COMMAND_BYTES_MAX: usize = 4 * OBJECT_BYTES_MAX;
/// Maximum length of a key: resource, namespace and name at their limits.
pub(crate) const KEY_BYTES_MAX: usize = 1_024;

/// Writes that are applied atomically at one revision.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Command {
    pub writes: Vec<Write>,
    /// Rejects the command unless it is applied in this Raft term, so that controllers of a deposed leader cannot
    /// write.
    pub term: Option<u64>,
    /// The write may be lost in a crash, as lease renewals may. It is applied in memory without a disk write when
    /// nothing else is being written. Applies only to overwriting existing objects; everything else is durable anyway.
    pub volatile: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Write {
    pub key: Key,
    pub expect: Expect,
    pub action: Action,
}

/// The precondition of a write: what its key must currently hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expect {
    Any,
    Absent,
    Present,
    Revision(Revision),
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    Put(Payload),
    /// Fails if the key does not exist, whatever the precondition.
    Delete,
}

/// An object's canonical JSON without its revision: the digits belong at `revision_at`, between the quotes of
/// `"resourceVersion":""`.
#[derive(Clone, Debug, PartialEq)]
pub struct Payload {
    pub bytes: Bytes,
    pub revision_at: u32,
}

/// The result of a command.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// The object that each write created, or for a deletion the last state with the deletion's revision.
    Committed { revision: Revision, objects: Vec<ObjectRef> },
    /// The precondition of the write at `index` failed; nothing was written.
    Failed { index: usize, current: Option<ObjectRef> },
    /// The command was proposed in another term; nothing was written.
    Deposed { term: u64 },
}

/// Why a command is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    #[error("command has {len} writes: must be 1 to {COMMAND_WRITES_MAX}")]
    Writes { len: usize },
    #[error("object {key} has {len} bytes: must be at most {OBJECT_BYTES_MAX}")]
    ObjectTooLarge { key: Key, len: usize },
    #[error("command has {len} bytes: must be at most {COMMAND_BYTES_MAX}")]
    TooLarge { len: usize },
    #[error("key has {len} bytes: must be at most {KEY_BYTES_MAX} and have three parts")]
    Key { len: usize },
    #[error("object {key} has no empty resourceVersion")]
    NoRevision { key: Key },
}

impl Command {
    pub fn new(writes: Vec<Write>) -> Self {
        Self { writes, term: None, volatile: false }
    }

    /// Creates the object; fails if the key exists.
    pub fn create(key: Key, payload: Payload) -> Self {
        Self::new(vec![Write { key, expect: Expect::Absent, action: Action::Put(payload) }])
    }

    /// Updates the object; fails unless it was last written at `revision`.
    pub fn update(key: Key, revision: Revision, payload: Payload) -> Self {
        Self::new(vec![Write { key, expect: Expect::Revision(revision), action: Action::Put(payload) }])
    }

    /// Deletes the object; fails unless it was last written at `revision`.
    pub fn delete(key: Key, revision: Revision) -> Self {
        Self::new(vec![Write { key, expect: Expect::Revision(revision), action: Action::Delete }])
    }

    pub fn in_term(self, term: u64) -> Self {
        Self { term: Some(term), ..self }
    }

    pub fn volatile(self) -> Self {
        Self { volatile: true, ..self }
    }

    /// Checks the size limits.
    pub fn check(&self) -> Result<(), CommandError> {
        if self.writes.is_empty() || self.writes.len() > COMMAND_WRITES_MAX {
            return Err(CommandError::Writes { len: self.writes.len() });
        }
        self.writes.iter().try_for_each(Write::check)?;
        let len = self.writes.iter().map(Write::size).sum();
        if len > COMMAND_BYTES_MAX { Err(CommandError::TooLarge { len }) } else { Ok(()) }
    }
}

impl Write {
    pub(super) fn size(&self) -> usize {
        let object = match &self.action {
            Action::Put(payload) => payload.bytes.len(),
            Action::Delete => 0,
        };
        self.key.as_str().len() + object
    }

    fn check(&self) -> Result<(), CommandError> {
        let text = self.key.as_str();
        if text.len() > KEY_BYTES_MAX || text.matches('/').count() != 2 {
            return Err(CommandError::Key { len: text.len() });
        }
        let Action::Put(payload) = &self.action else { return Ok(()) };
        let len = payload.bytes.len();
        if len > OBJECT_BYTES_MAX {
            return Err(CommandError::ObjectTooLarge { key: self.key.clone(), len });
        }
        match (1..=len).contains(&(payload.revision_at as usize)) {
            true => Ok(()),
            false => Err(CommandError::NoRevision { key: self.key.clone() }),
        }
    }
}

impl Payload {
    /// The payload of a stored object.
    pub fn of_object(object: &Object) -> Self {
        let (bytes, at) = (object.bytes(), object.revision_at() as usize);
        let digits = bytes[at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        Self { bytes: [&bytes[..at], &bytes[at + digits..]].concat().into(), revision_at: object.revision_at() }
    }

    /// Locates the revision placeholder: the first `"resourceVersion":""` in the JSON.
    ///
    /// For callers without an encoder; encoders know the position and set it directly.
    pub fn find(bytes: impl Into<Bytes>) -> Option<Self> {
        const HOLE: &[u8] = b"\"resourceVersion\":\"\"";
        let bytes = bytes.into();
        let at = bytes.windows(HOLE.len()).position(|window| window == HOLE)?;
        Some(Self { revision_at: u32::try_from(at + HOLE.len() - 1).ok()?, bytes })
    }
}
