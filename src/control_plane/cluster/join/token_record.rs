//! The records in which the servers share their join tokens.

use serde::{Deserialize, Serialize};

use crate::sealed_record::{SealedRecord, settings_key};
use skiff_object::{GroupResource, Key};

/// A record remembers this many former tokens.
const RETIRED_MAX: usize = 64;

/// The content of a record.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Rotation {
    pub secret: String,
    /// These secrets are no longer accepted. The newest is the last.
    pub retired: Vec<String>,
    /// This incarnation has written the record. It is empty in a cluster that was never restored.
    incarnation: String,
    /// The incarnation has taken these secrets over from its snapshot.
    inherited: Vec<String>,
}

pub(super) type TokenRecord = SealedRecord<Rotation>;

impl Rotation {
    /// Returns the secret that follows for a server that has `own`.
    pub fn current<'a>(&'a self, own: &'a str) -> &'a str {
        if self.retired.iter().any(|retired| retired == own) { &self.secret } else { own }
    }

    /// Returns the record after `new` replaces `own`.
    pub fn next(&self, own: &str, new: &str) -> Self {
        let mut retired = self.retired.clone();
        retired.extend([self.secret.clone(), own.to_owned()]);
        retired.retain(|secret| !secret.is_empty() && secret != new);
        retired.dedup();
        let surplus = retired.len().saturating_sub(RETIRED_MAX);
        Self { secret: new.to_owned(), retired: retired.split_off(surplus), ..self.clone() }
    }

    /// Returns the record as `incarnation` writes it, after [`Rotation::next`].
    pub fn written_by(self, incarnation: &str) -> Self {
        if self.incarnation == incarnation {
            return self;
        }
        Self { incarnation: incarnation.to_owned(), inherited: self.retired.clone(), ..self }
    }

    /// Returns the secrets that `incarnation` has not chosen itself. The cluster of its snapshot may still use them.
    pub fn inherited_by(&self, incarnation: &str) -> Vec<String> {
        if self.incarnation == incarnation {
            return self.inherited.clone();
        }
        self.retired.iter().chain([&self.secret]).cloned().collect()
    }
}

pub(super) fn resource() -> GroupResource {
    GroupResource::new("skiff.io", "jointokens")
}

pub(super) fn server_key() -> Key {
    Key::new(&resource(), "", "server")
}

pub(super) fn agent_key() -> Key {
    Key::new(&resource(), "", "agent")
}

/// Returns the keys of all sealed records. Their names differ, because snapshots list the records by name.
pub fn keys() -> Vec<Key> {
    vec![server_key(), agent_key(), settings_key()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retired_token_maps_to_the_current_one() {
        let first = Rotation::default().next("a", "b");
        assert_eq!((first.current("a"), first.current("b"), first.current("other")), ("b", "b", "other"));
        let second = first.next("b", "c");
        assert_eq!((second.current("a"), second.current("b")), ("c", "c"));
        let back = second.next("c", "a");
        assert_eq!((back.current("a"), back.current("c")), ("a", "a"));
        let many = (0..200).fold(back, |all, number| all.next("", &format!("t{number}")));
        assert_eq!((many.retired.len(), many.current("t198")), (RETIRED_MAX, "t199"));
    }

    #[test]
    fn a_restored_cluster_has_inherited_the_tokens_of_its_snapshot_but_not_its_own() {
        let original = Rotation::default().next("a", "b").written_by("");
        assert!(original.inherited_by("").is_empty());
        assert_eq!(original.inherited_by("r1"), ["a", "b"]);

        let copy = original.next("b", "c").written_by("r1").next("c", "d").written_by("r1");
        assert_eq!(copy.inherited_by("r1"), ["a", "b"]);
    }
}
