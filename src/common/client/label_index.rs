//! Finds objects by their labels, and the objects whose selectors match given labels.
//!
//! An entry is a hash and a key, 24 bytes, and changes only with the labels or the selector. The index yields
//! candidates, which the caller matches, so a collision of hashes costs only time.

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use imbl::OrdSet;

use skiff_object::pick::pick;
use skiff_object::view::{
    DaemonSet, Deployment, EndpointSlice, LabelSelector, Pod, PodDisruptionBudget, ReplicaSet, ReplicationController,
    Service, StatefulSet,
};
use skiff_object::{Key, ObjectRef, StringMap, View};

pub(super) const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";
/// Controllers add these to their pods. Selectors name them beside other labels, so entries would only take memory.
const GENERATED_LABELS: &[&str] = &[
    "apps.kubernetes.io/pod-index",
    "batch.kubernetes.io/job-completion-index",
    "controller-revision-hash",
    "controller-uid",
    "pod-template-generation",
    "pod-template-hash",
];
/// A selector is indexed by this many of its labels.
const SELECTOR_LABELS_MAX: usize = 4;

/// Keyed, so that users cannot choose labels that collide.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
static LOWEST_KEY: LazyLock<Key> = LazyLock::new(|| Key::of("", "", ""));

#[derive(Clone, Default)]
pub(super) struct LabelIndex(OrdSet<(u64, Key)>);

/// Selectors form a trie of their sorted labels, whose nodes are hashes.
#[derive(Hash)]
enum Term<'a> {
    Label {
        resource: &'a str,
        namespace: &'a str,
        label: (&'a str, &'a str),
    },
    Root {
        resource: &'a str,
        namespace: &'a str,
    },
    Child {
        parent: u64,
        label: (&'a str, &'a str),
    },
    /// Of the selectors that end at this node.
    End(u64),
}

impl Term<'_> {
    fn id(&self) -> u64 {
        HASHER.hash_one(self)
    }
}

impl LabelIndex {
    pub fn update(&mut self, key: &Key, before: Option<&ObjectRef>, after: Option<&ObjectRef>) {
        let [old, new] = [before, after].map(|object| object.map(terms).unwrap_or_default());
        if old == new {
            return;
        }
        for term in old {
            self.0.remove(&(term, key.clone()));
        }
        for term in new {
            self.0.insert((term, key.clone()));
        }
    }

    /// A sorted superset of the objects that `selector` matches. `None` if it requires no indexed label.
    pub fn selected(&self, resource: &str, namespace: &str, selector: &LabelSelector) -> Option<Vec<&Key>> {
        let expressions = selector.match_expressions.iter().filter_map(|wanted| match wanted.values.as_slice() {
            [value] if wanted.operator == "In" => Some((wanted.key.as_str(), value.as_str())),
            _ => None,
        });
        let required = selector.match_labels.iter().chain(expressions).filter(|(name, _)| is_indexed(resource, name));
        let mut lists: Vec<_> =
            required.map(|label| (self.keys(Term::Label { resource, namespace, label }.id()), Vec::new())).collect();
        if lists.is_empty() {
            return None;
        }

        // In turns, so that the rarest label decides the cost.
        loop {
            for (keys, found) in &mut lists {
                match keys.next() {
                    Some(key) => found.push(key),
                    None => return Some(std::mem::take(found)),
                }
            }
        }
    }

    /// A sorted superset of the objects whose selector matches `labels`.
    pub fn selecting(&self, resource: &str, namespace: &str, labels: &StringMap) -> Vec<&Key> {
        let labels = sorted(labels.iter());
        let mut found = Vec::new();
        let mut open = vec![(Term::Root { resource, namespace }.id(), 0)];
        while let Some((parent, from)) = open.pop() {
            found.extend(self.keys(Term::End(parent).id()));
            for (at, label) in labels.iter().copied().enumerate().skip(from) {
                let child = Term::Child { parent, label }.id();
                if self.keys(child).next().is_some() {
                    open.push((child, at + 1));
                }
            }
        }
        found.sort_unstable();
        found
    }

    fn keys(&self, term: u64) -> impl Iterator<Item = &Key> {
        let from = self.0.range((term, LOWEST_KEY.clone())..);
        from.take_while(move |(other, _)| *other == term).map(|(_, key)| key)
    }
}

fn is_indexed(resource: &str, label: &str) -> bool {
    match resource {
        Pod::RESOURCE => !GENERATED_LABELS.contains(&label),
        EndpointSlice::RESOURCE => label == SERVICE_NAME_LABEL,
        _ => false,
    }
}

fn terms(object: &ObjectRef) -> Vec<u64> {
    let resource = object.key().resource();
    let namespace = object.key().namespace();
    let Some(required) = required_labels(object) else {
        let labels = object.meta().labels.iter().filter(|(name, _)| is_indexed(resource, name));
        return labels.map(|label| Term::Label { resource, namespace, label }.id()).collect();
    };

    let mut terms = Vec::new();
    let mut parent = Term::Root { resource, namespace }.id();
    for label in sorted(required.iter()).into_iter().take(SELECTOR_LABELS_MAX) {
        parent = Term::Child { parent, label }.id();
        terms.push(parent);
    }
    terms.push(Term::End(parent).id());
    terms
}

/// The labels that the object's selector requires. `None` if it has no selector.
fn required_labels(object: &ObjectRef) -> Option<StringMap> {
    Some(match object.key().resource() {
        // Without the view, which DNS and the ingress need of few Services.
        Service::RESOURCE => {
            let selector = pick(&object.bytes(), "spec.selector")?;
            selector.as_object()?.iter().filter_map(|(name, value)| Some((name.as_str(), value.as_str()?))).collect()
        }
        PodDisruptionBudget::RESOURCE => {
            object.view::<PodDisruptionBudget>().spec.selector.as_ref()?.match_labels.clone()
        }
        ReplicationController::RESOURCE => object.view::<ReplicationController>().spec.selector.clone(),
        ReplicaSet::RESOURCE => object.view::<ReplicaSet>().spec.selector.match_labels.clone(),
        Deployment::RESOURCE => object.view::<Deployment>().spec.selector.match_labels.clone(),
        StatefulSet::RESOURCE => object.view::<StatefulSet>().spec.selector.match_labels.clone(),
        DaemonSet::RESOURCE => object.view::<DaemonSet>().spec.selector.match_labels.clone(),
        _ => return None,
    })
}

fn sorted<'a>(labels: impl Iterator<Item = (&'a str, &'a str)>) -> Vec<(&'a str, &'a str)> {
    let mut labels: Vec<_> = labels.collect();
    labels.sort_unstable();
    labels
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;
    use skiff_object::{Object, Revision};

    fn labels(text: &str) -> StringMap {
        text.split(' ').filter_map(|pair| pair.split_once('=')).collect()
    }

    /// An object with these labels as its labels and as its selector.
    fn object(key: &str, text: &str) -> ObjectRef {
        let tree = json!({"metadata": {"labels": labels(text)}, "spec": {"selector": labels(text)}});
        Object::new(Key::parse(key).unwrap(), Revision(1), tree.to_string().into())
    }

    fn index(objects: &[(&str, &str)]) -> LabelIndex {
        let mut index = LabelIndex::default();
        for object in objects.iter().map(|(key, text)| object(key, text)) {
            index.update(object.key(), None, Some(&object));
        }
        index
    }

    fn names(keys: Vec<&Key>) -> String {
        keys.into_iter().map(Key::name).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn the_rarest_label_gives_the_candidates() {
        let index = index(&[("pods/a/1", "all=x app=1"), ("pods/a/2", "all=x app=2"), ("pods/b/3", "all=x app=2")]);
        let selected = |text| index.selected("pods", "a", &LabelSelector::of(labels(text))).map(names);
        assert_eq!(selected("all=x app=2").unwrap(), "2");
        assert_eq!(selected("all=x").unwrap(), "1 2");
        assert_eq!(selected("all=x app=3").unwrap(), "");
        assert_eq!(selected("pod-template-hash=1"), None);
        assert_eq!(selected(""), None);
    }

    #[test]
    fn selectors_that_share_a_label_are_told_apart() {
        let index = index(&[
            ("services/a/1", "all=x app=1"),
            ("services/a/2", "all=x app=2"),
            ("services/a/all", "all=x"),
            ("services/a/long", "a=1 b=1 c=1 d=1 e=1"),
            ("services/b/2", "app=2"),
        ]);
        let selecting = |text| names(index.selecting("services", "a", &labels(text)));
        assert_eq!(selecting("a=0 all=x and=y app=2 z=0"), "2 all");
        assert_eq!(selecting("app=2"), "");
        assert_eq!(selecting("a=1 b=1 c=1 d=1 e=1"), "long");
    }

    #[test]
    fn entries_follow_changes_and_go_with_their_object() {
        for key in ["pods/a/1", "services/a/1"] {
            let mut changed = index(&[(key, "all=x app=1")]);
            let [old, new] = ["all=x app=1", "all=x app=2"].map(|text| object(key, text));
            changed.update(old.key(), Some(&old), Some(&new));
            assert_eq!(changed.0, index(&[(key, "all=x app=2")]).0);
            changed.update(old.key(), Some(&new), None);
            assert!(changed.0.is_empty());
        }
    }
}
