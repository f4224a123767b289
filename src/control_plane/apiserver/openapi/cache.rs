//! Keeps the descriptions and the documents that were last sent, while clients ask for them.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use lz4_flex::block::{compress_prepend_size, decompress_size_prepended};
use parking_lot::Mutex;

use skiff_base::service::Scope;
use skiff_resources::Served;

use super::Descriptions;
use crate::body::Body;

/// How long everything is kept after it was last needed.
const KEPT_FOR: Duration = Duration::from_secs(60);
/// The compressed size of all documents. Those that do not fit are built for each request.
const DOCUMENTS_BYTES_MAX: usize = 8 << 20;
const DOCUMENT_BYTES_MAX: usize = 2 << 20;

#[derive(Default)]
pub struct Cache(Arc<Mutex<Option<Kept>>>);

/// One representation of a document.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Variant {
    pub name: String,
    pub content_type: &'static str,
    pub gzip: bool,
}

struct Kept {
    descriptions: Arc<Descriptions>,
    /// What the documents describe.
    served: Weak<Served>,
    /// The chunks of each body. LZ4 compresses those that gzip has not.
    documents: HashMap<Variant, Vec<Bytes>>,
    was_asked: bool,
}

/// A copy of a body that is being sent.
struct Recording {
    cache: Arc<Mutex<Option<Kept>>>,
    served: Weak<Served>,
    variant: Variant,
    chunks: Vec<Bytes>,
}

impl Cache {
    /// The body of a document, which `build` makes unless it was sent recently. A task in `scope` empties the cache later.
    pub fn body(
        &self,
        scope: &Scope,
        served: &Arc<Served>,
        variant: Variant,
        build: impl FnOnce(Arc<Descriptions>) -> Option<Body>,
    ) -> Option<Body> {
        let served = Arc::downgrade(served);
        let mut guard = self.0.lock();
        let kept = guard.get_or_insert_with(|| {
            scope.supervise_with("descriptions", self.0.clone(), |cache| Box::pin(evict_when_unused(cache)));
            let descriptions = Arc::new(Descriptions::unpack());
            Kept { descriptions, served: served.clone(), documents: HashMap::new(), was_asked: true }
        });
        kept.was_asked = true;
        if !kept.served.ptr_eq(&served) {
            kept.served = served.clone();
            kept.documents.clear();
        }

        if let Some(chunks) = kept.documents.get(&variant) {
            return Some(replay(chunks.clone(), variant.gzip));
        }
        let descriptions = kept.descriptions.clone();
        drop(guard);
        let recording = Recording { cache: self.0.clone(), served, variant, chunks: Vec::new() };
        Some(recording.of(build(descriptions)?))
    }
}

impl Recording {
    /// Passes the body on, and keeps it if it reaches its end.
    fn of(self, body: Body) -> Body {
        Body::from_stream(stream::unfold((body.into_data_stream(), Some(self)), async |(mut chunks, recording)| {
            let Some(chunk) = chunks.next().await else {
                recording?.keep();
                return None;
            };
            let recording = recording.and_then(|recording| recording.with(chunk.as_ref().ok()?));
            Some((chunk, (chunks, recording)))
        }))
    }

    fn with(mut self, chunk: &[u8]) -> Option<Self> {
        let packed = if self.variant.gzip { chunk.to_vec() } else { compress_prepend_size(chunk) };
        self.chunks.push(packed.into_boxed_slice().into());
        (len(&self.chunks) <= DOCUMENT_BYTES_MAX).then_some(self)
    }

    fn keep(self) {
        if let Some(kept) = &mut *self.cache.lock()
            && kept.served.ptr_eq(&self.served)
            && len(kept.documents.values().flatten().chain(&self.chunks)) <= DOCUMENTS_BYTES_MAX
        {
            kept.documents.insert(self.variant, self.chunks);
        }
    }
}

fn len<'a>(chunks: impl IntoIterator<Item = &'a Bytes>) -> usize {
    chunks.into_iter().map(Bytes::len).sum()
}

fn replay(chunks: Vec<Bytes>, gzip: bool) -> Body {
    let unpack = move |chunk: Bytes| if gzip { Ok(chunk) } else { decompress_size_prepended(&chunk).map(Bytes::from) };
    Body::from_stream(stream::iter(chunks).map(unpack))
}

async fn evict_when_unused(cache: &Mutex<Option<Kept>>) {
    loop {
        tokio::time::sleep(KEPT_FOR).await;
        let mut kept = cache.lock();
        kept.take_if(|kept| !std::mem::take(&mut kept.was_asked));
        if kept.is_none() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use skiff_resources::Registry;

    use super::*;

    struct Fixture {
        cache: Cache,
        scope: Scope,
        served: Arc<Served>,
    }

    impl Fixture {
        fn new() -> Self {
            Self { cache: Cache::default(), scope: Scope::root("test"), served: Registry::built_in().load() }
        }

        fn body(&self, fresh: &'static str) -> Body {
            let variant = Variant { name: "v2".into(), content_type: "application/json", gzip: false };
            self.cache.body(&self.scope, &self.served, variant, |_| Some(fresh.into())).unwrap()
        }

        async fn get(&self, fresh: &'static str) -> Bytes {
            self.body(fresh).collect().await.unwrap().to_bytes()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn everything_is_forgotten_when_nobody_asks() {
        let fixture = Fixture::new();
        fixture.get("first").await;
        for _ in 0..3 {
            tokio::time::sleep(Duration::from_secs(59)).await;
            assert_eq!(fixture.get("second").await, "first");
        }

        tokio::time::sleep(Duration::from_secs(121)).await;
        assert!(fixture.cache.0.lock().is_none());
    }

    #[tokio::test]
    async fn a_document_is_kept_only_if_it_is_whole_and_current() {
        let mut fixture = Fixture::new();
        drop(fixture.body("abandoned"));
        assert_eq!(fixture.get("first").await, "first");

        fixture.served = Registry::built_in().load();
        let slow = fixture.body("second");
        fixture.served = Registry::built_in().load();
        assert_eq!(fixture.get("third").await, "third");
        assert_eq!(slow.collect().await.unwrap().to_bytes(), "second");
        assert_eq!(fixture.get("fourth").await, "third");
    }
}
