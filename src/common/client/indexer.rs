//! Indexes that a component defines for itself, like client-go's indexers.
//!
//! A cache maintains one only after [`Cache::add_indexer`](crate::Cache::add_indexer), so agents do not pay for those
//! of the controllers.

use std::ops::Bound;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use skiff_object::{Key, ObjectRef};

/// Defines an index. Its address identifies it, so it has to be a `static`.
pub struct Indexer {
    pub resource: &'static str,
    /// The values under which an object is found. They must depend on nothing but the object.
    pub values: fn(&ObjectRef) -> Vec<String>,
}

/// Keys by value, both sorted. Cheap to clone.
#[derive(Clone, Default)]
pub struct Index {
    entries: OrdSet<(Arc<str>, Key)>,
    counts: OrdMap<Arc<str>, usize>,
}

impl Index {
    /// The number of objects with this value.
    pub fn count(&self, value: &str) -> usize {
        self.counts.get(value).copied().unwrap_or(0)
    }

    /// The objects with this value.
    pub fn keys<'a>(&'a self, value: &'a str) -> impl Iterator<Item = &'a Key> + 'a {
        let from = self.entries.range((Arc::<str>::from(value), Key::of("", "", ""))..);
        from.take_while(move |(other, _)| **other == *value).map(|(_, key)| key)
    }

    /// The values that start with `prefix`, each with its number of objects.
    pub fn values<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, usize)> + 'a {
        let from = self.counts.range::<_, str>((Bound::Included(prefix), Bound::Unbounded));
        from.take_while(move |(value, _)| value.starts_with(prefix)).map(|(value, count)| (&**value, *count))
    }

    /// The greatest value up to and including `max`.
    pub fn value_up_to(&self, max: &str) -> Option<&str> {
        self.counts.get_prev(max).map(|(value, _)| &**value)
    }

    pub(super) fn of<'a>(indexer: &Indexer, objects: impl Iterator<Item = &'a ObjectRef>) -> Self {
        let mut index = Self::default();
        for object in objects {
            index.update(indexer, object.key(), None, Some(object));
        }
        index
    }

    pub(super) fn update(&mut self, indexer: &Indexer, key: &Key, old: Option<&ObjectRef>, new: Option<&ObjectRef>) {
        let [old, new] = [old, new].map(|object| object.map(indexer.values).unwrap_or_default());
        if old == new {
            return;
        }

        for value in old {
            let value = Arc::<str>::from(value);
            if self.entries.remove(&(value.clone(), key.clone())).is_none() {
                continue;
            }
            match self.count(&value) {
                0 | 1 => self.counts.remove(&value),
                count => self.counts.insert(value, count - 1),
            };
        }
        for value in new {
            // All entries of a value share its text.
            let known = self.counts.get_key_value(value.as_str()).map(|(known, count)| (known.clone(), *count));
            let (value, count) = known.unwrap_or_else(|| (value.into(), 0));
            if self.entries.insert((value.clone(), key.clone())).is_none() {
                self.counts.insert(value, count + 1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Snapshot;
    use crate::snapshot::State;
    use skiff_object::tree::json;
    use skiff_object::{Object, Revision, Timestamp};

    static BY_LABEL_VALUE: Indexer =
        Indexer { resource: "secrets", values: |object| object.meta().labels.values().map(str::to_owned).collect() };

    #[test]
    fn a_maintained_index_equals_one_that_is_built_on_demand() {
        let now = Timestamp::UNIX_EPOCH;
        let secret = |name, a: &str, b: &str| {
            let tree = json!({"metadata": {"labels": {"a": a, "b": b}}});
            Object::new(Key::of("secrets", "n", name), Revision(1), tree.to_string().into())
        };
        for is_maintained in [true, false] {
            let mut state = State::default();
            state.replace(secret("early", "x1", "x1"), now);
            if is_maintained {
                state.add_indexer(&BY_LABEL_VALUE);
            }
            state.replace(secret("changed", "x2", "x2"), now);
            state.replace(secret("changed", "x1", "x3"), now);
            state.replace(secret("gone", "x1", "y"), now);
            state.remove(&Key::of("secrets", "n", "gone"));

            let index = Snapshot::new(Arc::new(state), now).index(&BY_LABEL_VALUE);
            assert_eq!(index.values("").collect::<Vec<_>>(), [("x1", 2), ("x3", 1)]);
            assert_eq!(index.keys("x1").map(Key::name).collect::<Vec<_>>(), ["changed", "early"]);
            assert_eq!(["x0", "x2", "x3"].map(|max| index.value_up_to(max)), [None, Some("x1"), Some("x3")]);
        }
    }
}
