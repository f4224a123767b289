//! The history that clients and watchers observed. Times are positions in one sequence of all events.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

pub type Name = Arc<str>;

/// An object as clients see it. Every write has a unique value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Seen {
    pub value: u64,
    pub revision: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Want {
    Anything,
    Nothing,
    Something,
    Revision(u64),
}

impl Want {
    pub(crate) fn is_met(self, by: Option<Seen>) -> bool {
        match self {
            Self::Anything => true,
            Self::Nothing => by.is_none(),
            Self::Something => by.is_some(),
            Self::Revision(revision) => by.is_some_and(|seen| seen.revision == revision),
        }
    }
}

/// A write of a command; `None` deletes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub key: Name,
    pub want: Want,
    pub value: Option<u64>,
}

#[derive(Clone, Debug)]
pub enum Call {
    /// Applied atomically.
    Write(Vec<Change>),
    Get(Name),
    /// All objects, at the current revision or a past one.
    List {
        at: Option<u64>,
    },
}

#[derive(Clone, Debug)]
pub enum Answer {
    Written {
        revision: u64,
    },
    /// The precondition of the write at `index` failed.
    Failed {
        index: usize,
        current: Option<Seen>,
    },
    /// The precondition of a single write failed; the response does not say why.
    Refused,
    /// A get whose response has no revision.
    Read {
        object: Option<Seen>,
    },
    Got {
        at: u64,
        object: Option<Seen>,
    },
    Listed {
        at: u64,
        objects: BTreeMap<Name, Seen>,
    },
    /// The outcome is unknown.
    Lost,
}

#[derive(Clone, Debug)]
pub struct Op {
    pub client: usize,
    pub call: Call,
    pub invoked: u64,
    pub answer: Answer,
    pub answered: u64,
}

/// A change as delivered to a watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedEvent {
    pub revision: u64,
    pub key: Name,
    /// `None` if it was deleted.
    pub value: Option<u64>,
    /// The previous revision of the object; 0 if there was none.
    pub before: u64,
}

#[derive(Clone, Debug)]
pub enum Item {
    Event(ObservedEvent),
    /// Everything up to this revision was delivered.
    Bookmark(u64),
}

/// One watch of the keys that start with `prefix`.
#[derive(Clone, Debug)]
pub struct Session {
    pub watcher: usize,
    pub server: usize,
    pub prefix: Name,
    pub from: u64,
    /// It resumes from the end of the watcher's previous session, so nothing may be missing in between.
    pub resumes: bool,
    pub items: Vec<(u64, Item)>,
}

impl Session {
    /// The revision up to which the watcher has received everything.
    pub fn end(&self) -> u64 {
        let bookmarks = self.items.iter().filter_map(|(_, item)| match item {
            Item::Bookmark(at) => Some(*at),
            Item::Event(_) => None,
        });
        bookmarks.max().unwrap_or(self.from)
    }
}

/// A violation found in a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault(pub String);

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// All changes that were observed or acknowledged, by revision and key.
#[derive(Debug, Default)]
pub struct Changes(pub BTreeMap<u64, BTreeMap<Name, Option<u64>>>);

impl Changes {
    /// Combines the events of watchers with the responses of writes; they must not contradict each other.
    pub(crate) fn gather<'a>(observed: impl IntoIterator<Item = &'a ObservedEvent>, ops: &[Op]) -> Result<Self, Fault> {
        let mut changes = Self::default();
        for observed in observed {
            changes.add(observed.revision, &observed.key, observed.value)?;
        }
        for op in ops {
            let (Call::Write(writes), Answer::Written { revision }) = (&op.call, &op.answer) else { continue };
            for write in writes {
                changes.add(*revision, &write.key, write.value)?;
            }
            let known = changes.0[revision].len();
            if known != writes.len() {
                return Err(Fault(format!(
                    "{known} keys changed at {revision}, and not the {} of {op:?}",
                    writes.len()
                )));
            }
        }
        changes.once()?;
        Ok(changes)
    }

    /// Every value was written once.
    fn once(&self) -> Result<(), Fault> {
        let mut known = BTreeMap::new();
        for (revision, written) in &self.0 {
            for (key, value) in written.iter().filter_map(|(key, value)| Some((key, (*value)?))) {
                if let Some((other, before)) = known.insert((key, value), *revision).map(|before| (key, before)) {
                    return Err(Fault(format!("{other}={value} was written at {before} and again at {revision}")));
                }
            }
        }
        Ok(())
    }

    fn add(&mut self, revision: u64, key: &Name, value: Option<u64>) -> Result<(), Fault> {
        match self.0.entry(revision).or_default().insert(key.clone(), value) {
            Some(other) if other != value => {
                Err(Fault(format!("{key} became both {other:?} and {value:?} at {revision}")))
            }
            _ => Ok(()),
        }
    }

    /// Visits the states between changes, oldest first, at each requested revision.
    pub(crate) fn replay(&self, mut revisions: Vec<u64>, mut visit: impl FnMut(u64, &BTreeMap<Name, Seen>)) {
        revisions.sort_unstable();
        revisions.dedup();
        let mut state = BTreeMap::new();
        let mut changes = self.0.iter().peekable();
        for at in revisions {
            while let Some((revision, written)) = changes.next_if(|(revision, _)| **revision <= at) {
                for (key, value) in written {
                    match value {
                        Some(value) => drop(state.insert(key.clone(), Seen { value: *value, revision: *revision })),
                        None => drop(state.remove(key)),
                    }
                }
            }
            visit(at, &state);
        }
    }
}
