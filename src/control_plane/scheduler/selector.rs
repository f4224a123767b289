//! Selectors of pods with resolved namespaces, and an index that finds the selectors that may match a pod.

use std::hash::{BuildHasher, Hash, Hasher};

use foldhash::HashMap;
use foldhash::fast::FixedState;

use skiff_client::{ObjectView, Snapshot};
use skiff_object::StringMap;
use skiff_object::view::{LabelSelector, Namespace, Pod, PodTerm};

/// A short hash of a label, a namespace or a term. Tags may collide, so every lookup checks what it finds.
pub type Tag = u32;

pub fn tag(value: impl Hash) -> Tag {
    FixedState::default().hash_one(value) as Tag
}

#[derive(Clone, Debug, PartialEq)]
pub struct PodSelector {
    pub namespaces: Vec<String>,
    /// Selects further namespaces.
    pub namespace_selector: Option<LabelSelector>,
    /// `None` matches no pod.
    pub labels: Option<LabelSelector>,
}

/// An affinity term of a pod.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct Term {
    pub role: Role,
    pub pods: PodSelector,
    pub topology_key: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    RequiredAffinity,
    RequiredAntiAffinity,
    /// The weight is negative for anti-affinity.
    Preferred(i64),
}

impl PodSelector {
    pub(crate) fn within(namespace: &str, labels: Option<LabelSelector>) -> Self {
        Self { namespaces: vec![namespace.to_owned()], namespace_selector: None, labels }
    }

    pub fn matches(&self, pod: &ObjectView<Pod>, snap: &Snapshot) -> bool {
        let namespace = pod.namespace();
        let by_label = |selector: &LabelSelector| {
            selector.is_empty()
                || snap.find::<Namespace>("", namespace).is_some_and(|found| selector.matches(&found.meta().labels))
        };
        self.labels.as_ref().is_some_and(|selector| selector.matches(&pod.meta().labels))
            && (self.namespaces.iter().any(|name| name == namespace)
                || self.namespace_selector.as_ref().is_some_and(by_label))
    }

    /// Label keys with the values of which a matching pod has one.
    pub(crate) fn required_labels(&self) -> impl Iterator<Item = (&str, Vec<&str>)> {
        self.labels.iter().flat_map(|selector| {
            let equal = selector.match_labels.iter().map(|(key, value)| (key, vec![value]));
            let sets = selector.match_expressions.iter().filter(|it| it.operator == "In");
            equal.chain(sets.map(|it| (it.key.as_str(), it.values.iter().map(String::as_str).collect())))
        })
    }

    /// Tags that every matching pod has among its [`anchors_of`]. Never empty.
    fn anchors(&self) -> Vec<Tag> {
        let namespace = match (self.namespaces.as_slice(), &self.namespace_selector) {
            ([only], None) => only.as_str(),
            _ => "",
        };
        let single = self.required_labels().filter(|(_, values)| values.len() == 1);
        let anchors: Vec<Tag> = single.map(|(key, values)| tag((namespace, key, values[0]))).collect();
        if anchors.is_empty() { vec![tag((namespace, "", ""))] } else { anchors }
    }
}

fn anchors_of(namespace: &str, labels: &StringMap) -> Vec<Tag> {
    let pairs = labels.iter().chain([("", "")]);
    let mut anchors: Vec<Tag> =
        pairs.flat_map(|(key, value)| [tag((namespace, key, value)), tag(("", key, value))]).collect();
    anchors.sort_unstable();
    anchors.dedup();
    anchors
}

impl Eq for PodSelector {}

impl Hash for PodSelector {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.namespaces.hash(state);
        for selector in self.labels.iter().chain(&self.namespace_selector) {
            selector.match_labels.hash(state);
            selector.match_expressions.iter().for_each(|it| (&it.key, &it.operator, &it.values).hash(state));
        }
    }
}

impl Term {
    /// `namespace` is that of the pod which has the term.
    pub fn new(role: Role, term: &PodTerm, namespace: &str) -> Self {
        let mut pods = PodSelector::within(namespace, term.label_selector.clone());
        if term.namespace_selector.is_some() || !term.namespaces.is_empty() {
            pods.namespaces.clone_from(&term.namespaces);
            pods.namespace_selector.clone_from(&term.namespace_selector);
        }
        Self { role, pods, topology_key: term.topology_key.clone() }
    }
}

/// Things with a selector, each filed under one label that it requires.
pub struct SelectorIndex<T>(HashMap<Tag, Vec<T>>);

impl<T> Default for SelectorIndex<T> {
    fn default() -> Self {
        Self(HashMap::default())
    }
}

impl<T: PartialEq> SelectorIndex<T> {
    pub fn insert(&mut self, selector: &PodSelector, item: T) {
        // A label that all workloads of a chart share would put them into one list.
        let rarest = selector.anchors().into_iter().min_by_key(|anchor| self.0.get(anchor).map_or(0, Vec::len));
        if let Some(anchor) = rarest {
            self.0.entry(anchor).or_default().push(item);
        }
    }

    pub fn remove(&mut self, selector: &PodSelector, item: &T) {
        for anchor in selector.anchors() {
            let Some(items) = self.0.get_mut(&anchor) else { continue };
            items.retain(|other| other != item);
            if items.is_empty() {
                self.0.remove(&anchor);
            }
        }
    }

    /// A superset of the items whose selector matches the pod, each once.
    pub fn candidates(&self, pod: &ObjectView<Pod>) -> impl Iterator<Item = &T> {
        let anchors = if self.0.is_empty() { Vec::new() } else { anchors_of(pod.namespace(), &pod.meta().labels) };
        anchors.into_iter().filter_map(|anchor| self.0.get(&anchor)).flatten()
    }
}
