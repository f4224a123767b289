//! Typed views of cached objects.

use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use skiff_object::view::Pod;
use skiff_object::{Key, Meta, ObjectRef, View};

/// An object with its typed view, which is parsed on first use. Cheap to clone.
pub struct ObjectView<V> {
    object: ObjectRef,
    /// Kept after the first use, so that all clones share it.
    view: OnceLock<Arc<V>>,
}

impl<V: View> ObjectView<V> {
    /// `None` if `object` is of another resource than `V`.
    pub fn new(object: &ObjectRef) -> Option<Self> {
        (object.key().resource() == V::RESOURCE).then(|| Self::of(object.clone()))
    }
}

impl<V> ObjectView<V> {
    fn of(object: ObjectRef) -> Self {
        Self { object, view: OnceLock::new() }
    }

    /// A copy without the parsed view, for keeping many objects in memory.
    pub fn unread(&self) -> Self {
        Self::of(self.object.clone())
    }

    pub fn object(&self) -> &ObjectRef {
        &self.object
    }

    pub fn key(&self) -> &Key {
        self.object.key()
    }

    pub fn meta(&self) -> &Meta {
        self.object.meta()
    }

    pub fn name(&self) -> &str {
        self.object.key().name()
    }

    pub fn namespace(&self) -> &str {
        self.object.key().namespace()
    }

    pub fn uid(&self) -> &str {
        self.object.meta().uid()
    }

    pub fn is_deleting(&self) -> bool {
        self.object.meta().is_deleting()
    }
}

impl ObjectView<Pod> {
    /// Whether the pod is neither terminal nor being deleted.
    pub fn is_active(&self) -> bool {
        !self.is_terminal() && !self.is_deleting()
    }
}

impl<V: View> Deref for ObjectView<V> {
    type Target = V;
    fn deref(&self) -> &V {
        self.view.get_or_init(|| self.object.view::<V>())
    }
}

impl<V> Clone for ObjectView<V> {
    fn clone(&self) -> Self {
        Self { object: self.object.clone(), view: self.view.clone() }
    }
}

impl<V> std::fmt::Debug for ObjectView<V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.object.fmt(f)
    }
}
