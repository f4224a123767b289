//! The saved result of one list, and how an answer of the server updates it. Pure.

use std::collections::{BTreeMap, HashMap};

use skiff_object::node_sync::{DIGEST, SINCE, Unchanged, digest, fingerprint};
use skiff_object::{Key, List, ObjectRef, Revision};

#[derive(Clone, Debug, Default)]
pub struct Collection {
    /// [`Revision::ZERO`] if the server does not serve the resource.
    pub revision: Revision,
    pub objects: BTreeMap<Key, ObjectRef>,
}

impl Collection {
    pub fn of(revision: Revision, objects: impl IntoIterator<Item = ObjectRef>) -> Self {
        Self { revision, objects: objects.into_iter().map(|object| (object.key().clone(), object)).collect() }
    }

    /// The query parameters with which a list leaves out what is here.
    pub(crate) fn summary(&self) -> [(String, String); 2] {
        let digest = digest(self.objects.values().map(|object| fingerprint(object)));
        [(SINCE.into(), self.revision.to_string()), (DIGEST.into(), digest.to_string())]
    }

    /// `None` if `list` refers to an object that is not here, as after a restore.
    pub(crate) fn updated(&self, list: List) -> Option<Self> {
        let mut objects = match &list.unchanged {
            None => Vec::new(),
            Some(Unchanged::All) => self.objects.values().cloned().collect(),
            Some(Unchanged::Only(fingerprints)) => {
                let known: HashMap<u64, &ObjectRef> = self.objects.values().map(|it| (fingerprint(it), it)).collect();
                fingerprints.iter().map(|one| known.get(one).copied().cloned()).collect::<Option<_>>()?
            }
        };
        // The known allocation is shared with the cache, and need not be written again.
        let known_or =
            |new: ObjectRef| self.objects.get(new.key()).filter(|it| it.bytes() == new.bytes()).cloned().unwrap_or(new);
        objects.extend(list.items.into_iter().map(known_or));
        Some(Self::of(list.revision, objects))
    }

    pub(crate) fn to_list(&self) -> List {
        List { items: self.objects.values().cloned().collect(), revision: self.revision, ..List::default() }
    }
}
