//! Bound and assumed pods, found by UID, label, claim or affinity term.
//!
//! A pod costs a few words, and one entry of twelve bytes for each label. Equal [`Shape`]s are stored once.

use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::collections::hash_map::Entry;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use foldhash::{HashMap, HashSet};

use super::info::{NodeId, PodInfo, PodRef, Shape};
use super::selector::{PodSelector, SelectorIndex, Tag, Term, tag};

type Slot = u32;
pub type Place = (PodRef, NodeId);

/// The label that every pod has.
const ANY: (&str, &str) = ("", "");
/// In place of a label key. No label begins with a slash.
const CLAIM: &str = "/claim";

#[derive(Default)]
pub struct PodIndex {
    slots: Vec<Option<Place>>,
    free: Vec<Slot>,
    by_uid: HashSet<ByUid>,
    /// The tag of a label, claim or term, and that of the pod's namespace.
    by_tag: BTreeSet<(Tag, Tag, Slot)>,
    /// How many pods have each shape.
    shapes: HashMap<Arc<Shape>, usize>,
    /// How often each term occurs in the shapes.
    term_uses: HashMap<Arc<Term>, usize>,
    pub terms: SelectorIndex<Arc<Term>>,
}

struct ByUid(PodRef, Slot);

impl PodIndex {
    pub fn get(&self, uid: &str) -> Option<&Place> {
        self.at(self.by_uid.get(uid)?.1)
    }

    /// Adds a pod that is not in the index. Returns the copy that is stored.
    pub fn insert(&mut self, pod: &PodInfo, node: NodeId) -> PodRef {
        let pod = pod.with_shape(self.share(&pod.shape));
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() as Slot - 1
        });
        self.by_tag.extend(entries(&pod, slot));
        self.store(&pod, node, slot);
        pod
    }

    /// Replaces a pod by a later revision with the same labels and shape. Returns the copy that is stored.
    pub fn refresh(&mut self, pod: &PodInfo) -> Option<PodRef> {
        let slot = self.by_uid.get(pod.uid())?.1;
        let (old, node) = self.at(slot)?.clone();
        let pod = pod.with_shape(old.shape.clone());
        self.store(&pod, node, slot);
        Some(pod)
    }

    pub fn remove(&mut self, uid: &str) -> Option<Place> {
        let ByUid(pod, slot) = self.by_uid.take(uid)?;
        for entry in entries(&pod, slot) {
            self.by_tag.remove(&entry);
        }
        if release(&mut self.shapes, &pod.shape) {
            for term in &pod.terms {
                if release(&mut self.term_uses, term) {
                    self.terms.remove(&term.pods, term);
                }
            }
        }
        self.free.push(slot);
        self.slots[slot as usize].take()
    }

    /// A superset of the pods that the selector matches: those with the rarest label that it requires.
    pub fn maybe_matching(&self, selector: &PodSelector) -> Vec<&Place> {
        if selector.labels.is_none() {
            return Vec::new();
        }
        let namespaces: Vec<Option<Tag>> = match selector.namespace_selector {
            Some(_) => vec![None],
            None => selector.namespaces.iter().map(|name| Some(tag(name.as_str()))).collect(),
        };
        let tags_of = |(key, values): (&str, Vec<&str>)| values.iter().map(|value| tag((key, *value))).collect();
        let mut choices: Vec<Vec<Tag>> = selector.required_labels().map(tags_of).collect();
        if choices.is_empty() {
            choices.push(vec![tag(ANY)]);
        }

        // The limit grows, so that a common label is not read to its end when another one is rare.
        let mut limit = 64;
        loop {
            for tags in &choices {
                let ranges = tags.iter().flat_map(|label| namespaces.iter().map(move |namespace| (*label, *namespace)));
                let slots = ranges.flat_map(|(label, namespace)| self.tagged(label, namespace));
                let mut slots: Vec<Slot> = slots.take(limit).collect();
                if slots.len() < limit {
                    slots.sort_unstable();
                    slots.dedup();
                    return slots.into_iter().filter_map(|slot| self.at(slot)).collect();
                }
            }
            limit *= 8;
        }
    }

    /// A superset of the pods that have the term.
    pub fn maybe_having(&self, term: &Term) -> Vec<&Place> {
        self.tagged(tag(term), None).filter_map(|slot| self.at(slot)).collect()
    }

    /// A superset of the pods that use the PersistentVolumeClaim.
    pub fn maybe_using(&self, namespace: &str, claim: &str) -> Vec<&Place> {
        self.tagged(tag((CLAIM, claim)), Some(tag(namespace))).filter_map(|slot| self.at(slot)).collect()
    }

    fn tagged(&self, label: Tag, namespace: Option<Tag>) -> impl Iterator<Item = Slot> {
        let first = (label, namespace.unwrap_or(0), 0);
        let last = (label, namespace.unwrap_or(Tag::MAX), Slot::MAX);
        self.by_tag.range(first..=last).map(|(_, _, slot)| *slot)
    }

    fn at(&self, slot: Slot) -> Option<&Place> {
        self.slots[slot as usize].as_ref()
    }

    fn store(&mut self, pod: &PodRef, node: NodeId, slot: Slot) {
        self.by_uid.replace(ByUid(pod.clone(), slot));
        self.slots[slot as usize] = Some((pod.clone(), node));
    }

    fn share(&mut self, shape: &Arc<Shape>) -> Arc<Shape> {
        match self.shapes.entry(shape.clone()) {
            Entry::Occupied(mut known) => {
                *known.get_mut() += 1;
                return known.key().clone();
            }
            Entry::Vacant(new) => _ = new.insert(1),
        }
        for term in &shape.terms {
            let uses = self.term_uses.entry(term.clone()).or_default();
            *uses += 1;
            if *uses == 1 {
                self.terms.insert(&term.pods, term.clone());
            }
        }
        shape.clone()
    }
}

fn entries(pod: &PodInfo, slot: Slot) -> impl Iterator<Item = (Tag, Tag, Slot)> {
    let namespace = tag(pod.pod.namespace());
    let claims = pod.claims.iter().map(|claim| (CLAIM, claim.as_str()));
    let labels = pod.pod.meta().labels.iter().chain([ANY]).chain(claims).map(tag);
    labels.chain(pod.terms.iter().map(|term| tag(&**term))).map(move |label| (label, namespace, slot))
}

/// Counts one use less. Returns whether that was the last.
fn release<K: Hash + Eq>(uses: &mut HashMap<K, usize>, key: &K) -> bool {
    match uses.get_mut(key) {
        Some(count) if *count > 1 => {
            *count -= 1;
            false
        }
        _ => uses.remove(key).is_some(),
    }
}

impl Borrow<str> for ByUid {
    fn borrow(&self) -> &str {
        self.0.uid()
    }
}

impl Hash for ByUid {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.uid().hash(state);
    }
}

impl PartialEq for ByUid {
    fn eq(&self, other: &Self) -> bool {
        self.0.uid() == other.0.uid()
    }
}

impl Eq for ByUid {}
