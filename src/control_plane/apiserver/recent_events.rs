//! The protobuf of the objects that have last changed, so that all watchers of a change share one encoding.

use std::num::NonZeroU8;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use skiff_object::{Object, ObjectRef};

/// Watchers that are this many revisions apart do not share.
const SLOTS: usize = 256;
/// Together with [`SLOTS`], this bounds the memory at 4 MiB.
const OBJECT_BYTES_MAX: usize = 16 << 10;

#[derive(Default)]
pub struct RecentEvents(Mutex<Vec<Option<Encoded>>>);

struct Encoded {
    /// Keeps the object's address from being used again.
    object: Weak<Object>,
    form: NonZeroU8,
    bytes: Bytes,
}

impl RecentEvents {
    /// The object in `form`, which `encode` makes unless another watcher has just done so.
    pub fn get<E>(
        &self,
        object: &ObjectRef,
        form: NonZeroU8,
        encode: impl FnOnce() -> Result<Bytes, E>,
    ) -> Result<Bytes, E> {
        // The forms of one object get slots that are far apart.
        let slot = (object.revision().0 as usize).wrapping_add(usize::from(form.get()) * SLOTS / 4) % SLOTS;
        if let Some(Some(known)) = self.0.lock().get(slot)
            && known.object.as_ptr() == Arc::as_ptr(object)
            && known.form == form
        {
            return Ok(known.bytes.clone());
        }

        let bytes = encode()?;
        if object.bytes_len().max(bytes.len()) <= OBJECT_BYTES_MAX {
            let mut slots = self.0.lock();
            slots.resize_with(SLOTS, || None);
            slots[slot] = Some(Encoded { object: Arc::downgrade(object), form, bytes: bytes.clone() });
        }
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use skiff_object::kind::POD;
    use skiff_object::{Key, Revision};

    use super::*;

    #[test]
    fn only_the_same_object_in_the_same_form_is_shared() {
        let recent = RecentEvents::default();
        let pod = |name| Object::new(Key::new(&POD.resource(), "default", name), Revision(7), "{}".into());
        let get = |object, form, fresh: &'static str| {
            recent.get(object, NonZeroU8::new(form).unwrap(), || Ok::<_, ()>(fresh.into())).unwrap()
        };
        let (one, other) = (pod("one"), pod("other"));

        assert_eq!([get(&one, 1, "first"), get(&one, 1, "second")], ["first", "first"]);
        assert_eq!(get(&one, 5, "another form"), "another form");
        assert_eq!(get(&other, 5, "same revision"), "same revision");
    }
}
