//! Which snapshot of a cluster contains the state of which other one. Pure.
//!
//! Revisions and incarnations decide that. The order of saving can only contradict them, as it does after a server was
//! put back from an older image of its disk.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::name::Name;
use skiff_client::identity::Identity;
use skiff_object::Revision;
use skiff_store::State;

/// A restore raises the revision by this much. Versions before 0.4 left no other trace of one.
const RESTORE_JUMP: u64 = 1_000_000_000;
/// The servers of a cluster save at the same time, each by its own clock.
const CLOCK_SKEW_SECS: i64 = 300;
/// Without a stamp, two snapshots may also be of one server, which needs longer than this to go back to an image.
const UNSTAMPED_SKEW_SECS: i64 = 5;

/// A lineage places a state in the history of its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Lineage {
    pub cluster: String,
    pub incarnation: String,
    /// See [`Identity::ancestors`].
    pub ancestors: BTreeMap<String, Revision>,
    pub revision: Revision,
}

/// A stamp says who has saved a snapshot, and after which others. Versions up to 0.4.0 wrote none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Stamp {
    /// Greater than that of every snapshot of the cluster that the server has seen, and at least the time in seconds.
    pub sequence: i64,
    /// The highest sequence number that the server found when its incarnation began.
    pub began: Option<i64>,
    /// The server's member ID.
    pub server: u64,
    /// Nobody has asked for the snapshot, so retention applies.
    pub is_scheduled: bool,
    /// The name under which it was saved. A file with another name is a copy that somebody wants to keep.
    pub file: String,
}

/// The first block of a snapshot tells this without the token.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Header {
    pub lineage: Option<Lineage>,
    pub stamp: Option<Stamp>,
}

/// A snapshot whose lineage is known.
#[derive(Clone, Debug)]
pub struct Saved {
    pub name: String,
    pub lineage: Lineage,
    pub stamp: Option<Stamp>,
}

impl Lineage {
    /// Returns `None` for a state without `kube-system`.
    pub fn of(state: &State) -> Option<Self> {
        Some(Self::at(&Identity::find(|key| state.get(key))?, state.revision()))
    }

    pub fn at(identity: &Identity, revision: Revision) -> Self {
        Self {
            cluster: identity.cluster().to_owned(),
            incarnation: identity.incarnation().to_owned(),
            ancestors: identity.ancestors().clone(),
            revision,
        }
    }

    /// Whether `other` is of an ancestor, and this incarnation has taken it over or was restored in its place.
    pub(crate) fn descends_from(&self, other: &Self) -> bool {
        self.cluster == other.cluster
            && self.ancestors.get(&other.incarnation).is_some_and(|last| other.revision <= *last)
    }

    /// Whether `other` is of this incarnation or of its past.
    pub fn continues(&self, other: &Self) -> bool {
        self.incarnation == other.incarnation || self.descends_from(other)
    }
}

impl Header {
    /// Returns `None` for keys in a format of their own.
    pub fn parse(keys: &[u8]) -> Option<Self> {
        serde_json::from_slice(keys).ok()
    }

    /// Adds `stamp` to the first block of a snapshot, unless that is no JSON object.
    pub(crate) fn stamped(keys: Vec<u8>, stamp: &Stamp) -> Vec<u8> {
        let Ok(serde_json::Value::Object(mut fields)) = serde_json::from_slice(&keys) else { return keys };
        fields.insert("stamp".to_owned(), serde_json::json!(stamp));
        serde_json::Value::Object(fields).to_string().into_bytes()
    }
}

impl Saved {
    /// Its place in the order of saving. Without a stamp, the time in its name stands for that.
    pub fn sequence(&self) -> Option<i64> {
        self.stamp.as_ref().map(|stamp| stamp.sequence).or_else(|| Name::sequence_of(&self.name))
    }

    /// Returns the stamp, or `None` for a file that somebody has copied or renamed.
    pub(crate) fn own_stamp(&self) -> Option<&Stamp> {
        self.stamp.as_ref().filter(|stamp| stamp.file == self.name)
    }

    /// Whether all evidence says that this snapshot supersedes `other`.
    pub(crate) fn follows(&self, other: &Self) -> bool {
        let own = &self.lineage;
        let others = &other.lineage;
        let is_same_incarnation = own.cluster == others.cluster && own.incarnation == others.incarnation;
        if !((is_same_incarnation && own.revision > others.revision) || own.descends_from(others)) {
            return false;
        }

        // An ancestor that has saved since the restore has lived on, perhaps from an older image of its disk.
        let began = self.stamp.as_ref().and_then(|stamp| stamp.began).filter(|_| !is_same_incarnation);
        if began.is_some() && other.sequence() > began {
            return false;
        }

        let has_jumped = own.revision.0 / RESTORE_JUMP > others.revision.0 / RESTORE_JUMP;
        let skew_secs = match self.stamp.as_ref().zip(other.stamp.as_ref()) {
            Some((own, others)) if is_same_incarnation && own.server != others.server => CLOCK_SKEW_SECS,
            Some(_) => 0,
            None if is_same_incarnation && has_jumped => 0,
            // The restore has begun at that very state.
            None if own.ancestors.get(&others.incarnation) == Some(&others.revision) => return true,
            None => UNSTAMPED_SKEW_SECS,
        };
        self.sequence().zip(other.sequence()).is_none_or(|(own, others)| others <= own.saturating_add(skew_secs))
    }
}
