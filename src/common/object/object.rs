//! A stored object: its canonical JSON and lazily parsed data.
//!
//! The bytes are authoritative. Metadata is parsed on first use and kept for the life of this revision. The typed view
//! is cached while it is read often (see [`super::views`]).

use std::fmt;
use std::num::NonZeroU8;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::content::Content;
use super::key::{Key, Revision};
use super::kind::POD;
use super::meta::Meta;
use super::node_sync::Synced;
use super::pick;
use super::tree::Tree;
use super::view::Pod;
use super::views::CachedView;

/// A shared object; every map, queue and watch event holds this one allocation.
pub type ObjectRef = Arc<Object>;

pub struct Object {
    key: Key,
    revision: Revision,
    /// The offset of the digits of `revision` in `bytes`, or zero if unknown.
    revision_at: u32,
    /// The last result of [`Object::encoded_len`], above a byte with its form. Zero if there is none.
    encoded_len: AtomicU32,
    content: Content,
    node_name: OnceLock<Box<str>>,
    is_plain_pod: OnceLock<bool>,
    meta: OnceLock<Box<Meta>>,
    view: OnceLock<Arc<CachedView>>,
    pub(crate) reduced: OnceLock<Arc<Synced>>,
}

/// A typed view of a resource's objects, with only the fields that components use.
///
/// Each resource has one view type, so that all components share the parsed result. Unknown fields are ignored and
/// missing ones take their `Default`.
pub trait View: Default + Send + Sync + 'static {
    /// `resource.group`, as in [`Key::resource`].
    const RESOURCE: &'static str;

    /// Not generic, so that the parser is compiled once, and not by each crate that reads the view.
    fn parse(json: &[u8]) -> serde_json::Result<Self>;
}

impl Object {
    /// An object whose canonical JSON in its storage version is `bytes`, with the
    /// `metadata.resourceVersion` of `revision` already inside.
    pub fn new(key: Key, revision: Revision, bytes: Bytes) -> ObjectRef {
        Self::with_revision_at(key, revision, bytes, 0)
    }

    /// As [`Object::new`], where the digits of `revision` are known to begin at `revision_at`.
    pub fn with_revision_at(key: Key, revision: Revision, bytes: Bytes, revision_at: u32) -> ObjectRef {
        Self::of(key, revision, Content::Whole(bytes), revision_at)
    }

    fn of(key: Key, revision: Revision, content: Content, revision_at: u32) -> ObjectRef {
        Arc::new(Self {
            key,
            revision,
            revision_at,
            encoded_len: AtomicU32::new(0),
            content,
            node_name: OnceLock::new(),
            is_plain_pod: OnceLock::new(),
            meta: OnceLock::new(),
            view: OnceLock::new(),
            reduced: OnceLock::new(),
        })
    }

    /// An object from JSON that lacks only the digits of its revision, which belong at `revision_at`.
    pub fn spliced(key: Key, revision: Revision, bytes: &[u8], revision_at: u32) -> ObjectRef {
        let (before, after) = bytes.split_at(bytes.len().min(revision_at as usize));
        let digits = revision.to_string();
        let spliced = [before, digits.as_bytes(), after].concat();
        Self::with_revision_at(key, revision, spliced.into(), revision_at)
    }

    /// The same object in the form that takes least memory, for those that are kept long.
    ///
    /// Only pods share bytes. They are most of a large cluster, and a deleted Secret must not live on in another.
    pub fn compacted(self: ObjectRef) -> ObjectRef {
        if !POD.is(self.key.resource()) {
            return self;
        }
        // Every controller names its pods with a suffix after a hyphen.
        let family = self.key.as_str().trim_end_matches(|letter| !matches!(letter, '-' | '/'));
        Self::of(self.key.clone(), self.revision, Content::shared(family, self.bytes()), self.revision_at)
    }

    /// A copy with another revision. Watchers see a deleted object with the revision of its deletion.
    pub fn at_revision(&self, revision: Revision) -> ObjectRef {
        let bytes = self.bytes();
        let at = self.revision_at as usize;
        let end = at + self.revision.to_string().len();
        if at == 0 || end > bytes.len() {
            return Self::new(self.key.clone(), revision, bytes);
        }
        let without = [&bytes[..at], &bytes[end..]].concat();
        Self::spliced(self.key.clone(), revision, &without, self.revision_at)
    }

    pub fn key(&self) -> &Key {
        &self.key
    }

    /// The revision of the object's last write.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Where the digits of the revision begin in [`Object::bytes`]; zero when unknown.
    pub fn revision_at(&self) -> u32 {
        self.revision_at
    }

    /// The canonical JSON. That of a [compacted](Object::compacted) pod is decompressed, in about a microsecond.
    pub fn bytes(&self) -> Bytes {
        self.content.bytes()
    }

    /// The length of [`Object::bytes`].
    pub fn bytes_len(&self) -> usize {
        self.content.len()
    }

    /// The length of the object in the encoding that the caller knows as `form`. `measure` is called unless that form was
    /// also the last one.
    pub fn encoded_len(&self, form: NonZeroU8, measure: impl FnOnce() -> usize) -> usize {
        let known = self.encoded_len.load(Ordering::Relaxed);
        if known as u8 == form.get() {
            return (known >> u8::BITS) as usize;
        }

        let len = measure();
        if let Ok(packed) = u32::try_from((len as u64) << u8::BITS | u64::from(form.get())) {
            self.encoded_len.store(packed, Ordering::Relaxed);
        }
        len
    }

    /// The object's metadata. Empty if the bytes have none, which only corruption can cause.
    pub fn meta(&self) -> &Meta {
        self.meta.get_or_init(|| Box::new(Meta::from_json(&self.bytes()).unwrap_or_default()))
    }

    /// `spec.nodeName`, without parsing a view. `None` if it is empty, or has JSON escapes, as no Node's name has.
    pub fn node_name(&self) -> Option<&str> {
        let name = self.node_name.get_or_init(|| {
            let bytes = self.bytes();
            // A search is ten times as fast as following the path, and rules out most pods that wait for a node.
            let found = memchr::memmem::find(&bytes, b"nodeName").and_then(|_| pick::text(&bytes, "spec.nodeName"));
            found.unwrap_or_default().into()
        });
        (!name.is_empty()).then_some(name)
    }

    /// Whether this is a pod that has not ended, is not being deleted, and has neither claims nor host ports.
    ///
    /// Most controllers have nothing to do for it. The answer outlives the view, which each of them would parse again.
    pub fn is_plain_pod(&self) -> bool {
        *self.is_plain_pod.get_or_init(|| {
            POD.is(self.key.resource()) && !self.meta().is_deleting() && {
                let pod = self.view::<Pod>();
                !pod.is_terminal() && !pod.has_claims() && !pod.has_host_ports()
            }
        })
    }

    /// The object as `V`, from the cache if it was read recently.
    ///
    /// An object that fails to parse gives the view's default. The API has validated it, so this is a bug in the view,
    /// and debug builds panic.
    pub fn view<V: View>(&self) -> Arc<V> {
        debug_assert_eq!(self.key.resource(), V::RESOURCE, "view of another resource");
        let view = self.view.get_or_init(Arc::default).get(|| {
            let parsed = V::parse(&self.bytes());
            debug_assert!(parsed.is_ok(), "{}: {:?}", self.key, parsed.err());
            Arc::new(parsed.unwrap_or_default())
        });
        view.downcast().expect("a resource has one view type")
    }

    /// The object as a tree that can be changed.
    pub fn tree(&self) -> Tree {
        serde_json::from_slice(&self.bytes()).unwrap_or_default()
    }
}

impl fmt::Debug for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.key, self.revision)
    }
}
