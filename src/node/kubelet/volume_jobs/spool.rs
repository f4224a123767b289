//! Keeps what restic uploads while pods are frozen on the local disk, and sends it after the thaw.
//!
//! restic's last request before it reads the volume is for the list of index files. The pods are frozen before it gets
//! the answer. From then on, no pack or index of it reaches the repository except through [`Spool::send_held`]: an index
//! without its packs would damage later backups.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Method, Request, Response, header};
use http_body_util::{BodyExt, Full, Limited, StreamBody};
use hyper::body::Frame;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_util::sync::CancellationToken;

use skiff_base::service::Scope;
use skiff_restic::{Backend, Body};
use skiff_volumes::backup::{Draft, Room};

/// An index file takes about 90 bytes of it.
const LISTING_BYTES_MAX: usize = 16 << 20;
const CHUNK_BYTES: u64 = 64 << 10;

pub(super) struct Spool {
    backend: Arc<dyn Backend>,
    draft: Arc<Draft>,
    room: Room,
    /// Cancelled when restic needs nothing more from the repository.
    pub is_ready: CancellationToken,
    pub is_frozen: CancellationToken,
    pub is_thawed: CancellationToken,
    has_failed: CancellationToken,
    failure: Mutex<Option<io::Error>>,
    /// In the order of their arrival, in which an index follows its packs.
    held: Mutex<Vec<Held>>,
    files: AtomicU64,
}

#[derive(Clone)]
struct Held {
    /// In the repository.
    path: String,
    /// In the draft.
    name: String,
    bytes: u64,
}

impl Spool {
    pub fn new(backend: Arc<dyn Backend>, draft: Arc<Draft>, room: Room) -> Self {
        Self {
            backend,
            draft,
            room,
            is_ready: CancellationToken::new(),
            is_frozen: CancellationToken::new(),
            is_thawed: CancellationToken::new(),
            has_failed: CancellationToken::new(),
            failure: Mutex::default(),
            held: Mutex::default(),
            files: AtomicU64::new(0),
        }
    }

    /// Returns when restic cannot finish without the network.
    pub async fn failure(&self) -> io::Error {
        self.has_failed.cancelled().await;
        self.failure.lock().take().unwrap_or_else(|| io::ErrorKind::Other.into())
    }

    /// What restic takes for stored, but is not.
    pub fn held_bytes(&self) -> u64 {
        self.held.lock().iter().map(|held| held.bytes).sum()
    }

    pub async fn send_held(&self, bytes_per_second: Option<u64>) -> Result<(), skiff_restic::Error> {
        loop {
            let Some(held) = self.held.lock().first().cloned() else { return Ok(()) };
            skiff_restic::upload(&*self.backend, &|| self.request(&held, bytes_per_second)).await?;
            self.held.lock().remove(0);
        }
    }

    fn request(&self, held: &Held, bytes_per_second: Option<u64>) -> io::Result<Request<Body>> {
        let file = tokio::fs::File::from_std(self.draft.dir().open_file(&held.name)?);
        let chunks = futures_util::stream::try_unfold(file, move |mut file| async move {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES as usize);
            (&mut file).take(CHUNK_BYTES).read_to_end(&mut chunk).await?;
            if let Some(rate) = bytes_per_second {
                // restic's own limit is at least 1 KiB too.
                tokio::time::sleep(Duration::from_secs_f64(chunk.len() as f64 / rate.max(1024) as f64)).await;
            }
            Ok::<_, io::Error>((!chunk.is_empty()).then(|| (Frame::data(Bytes::from(chunk)), file)))
        });
        let request = Request::post(&held.path).header(header::CONTENT_LENGTH, held.bytes);
        request.body(Body::new(StreamBody::new(chunks))).map_err(io::Error::other)
    }

    async fn list_indexes(&self, request: Request<Body>) -> io::Result<Response<Body>> {
        let (head, body) = self.backend.send(request).await?.into_parts();
        if !head.status.is_success() {
            return Ok(Response::from_parts(head, body));
        }
        let listing = collect(body).await?;

        self.is_ready.cancel();
        self.is_frozen.cancelled().await;
        Ok(Response::from_parts(head, Body::new(Full::new(listing).map_err(|never| match never {}))))
    }

    async fn hold(&self, request: Request<Body>) -> io::Result<()> {
        let path = request.uri().path().to_owned();
        let name = self.files.fetch_add(1, Ordering::Relaxed).to_string();
        let announced = request.headers().get(header::CONTENT_LENGTH).and_then(|it| it.to_str().ok()?.parse().ok());
        let announced = announced.ok_or_else(|| io::Error::other("an upload of restic has no length"))?;
        let mut body = request.into_body();

        let (draft, room, new) = (self.draft.clone(), self.room, name.clone());
        let file =
            Scope::blocking(move || room.check(draft.dir(), announced).and_then(|()| draft.dir().create_file(new)));
        let mut file = tokio::fs::File::from_std(file.await?);
        let mut bytes = 0;
        while let Some(frame) = body.frame().await {
            if let Ok(data) = frame?.into_data() {
                file.write_all(&data).await?;
                bytes += data.len() as u64;
            }
        }
        file.flush().await?;

        self.held.lock().push(Held { path, name, bytes });
        Ok(())
    }

    /// The answer waits for the end of the attempt, so that restic's failure does not overtake the cause.
    async fn fail(&self, error: io::Error) -> io::Result<Response<Body>> {
        self.failure.lock().get_or_insert(error);
        self.has_failed.cancel();
        self.is_thawed.cancelled().await;
        Err(io::Error::other("the attempt was given up"))
    }
}

impl Backend for Spool {
    fn send(&self, request: Request<Body>) -> BoxFuture<'_, io::Result<Response<Body>>> {
        Box::pin(async move {
            let path = request.uri().path();
            if !self.is_ready.is_cancelled() {
                return match path {
                    "/index/" => self.list_indexes(request).await,
                    _ => self.backend.send(request).await,
                };
            }

            let is_content = path.starts_with("/data/") || path.starts_with("/index/");
            if is_content && request.method() == Method::POST {
                if self.is_thawed.is_cancelled() {
                    return Err(io::Error::other("the attempt was given up"));
                }
                return match self.hold(request).await {
                    Ok(()) => Ok(Response::new(Body::default())),
                    Err(error) => self.fail(error).await,
                };
            }
            if is_content && !self.is_thawed.is_cancelled() {
                return self.fail(io::Error::other("restic's cache lacks a file of the repository")).await;
            }

            // The renewal of a lock can wait.
            self.is_thawed.cancelled().await;
            self.backend.send(request).await
        })
    }
}

fn collect(body: Body) -> BoxFuture<'static, io::Result<Bytes>> {
    let collected = Limited::new(body, LISTING_BYTES_MAX).collect();
    Box::pin(futures_util::FutureExt::map(collected, |all| all.map(|all| all.to_bytes()).map_err(io::Error::other)))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[derive(Default)]
    struct Recorder(Mutex<Vec<String>>);

    impl Backend for Recorder {
        fn send(&self, request: Request<Body>) -> BoxFuture<'_, io::Result<Response<Body>>> {
            Box::pin(async move {
                let path = request.uri().to_string();
                let content = collect(request.into_body()).await?;
                self.0.lock().push(format!("{path} {}", String::from_utf8_lossy(&content)));
                Ok(Response::new(Body::default()))
            })
        }
    }

    fn post(path: &str, content: &'static str) -> Request<Body> {
        let body = Body::new(Full::new(Bytes::from(content)).map_err(|never| match never {}));
        Request::post(path).header(header::CONTENT_LENGTH, content.len()).body(body).unwrap()
    }

    #[tokio::test]
    async fn nothing_is_sent_during_the_freeze_and_no_index_before_its_packs() {
        let base = tempfile::tempdir().unwrap();
        let volume = base.path().join("volume");
        let draft = Arc::new(Draft::for_backup(volume.to_str().unwrap(), base.path(), &Arc::default()).unwrap());
        let recorder = Arc::new(Recorder::default());
        let spool = Spool::new(recorder.clone(), draft.clone(), Room::of(draft.dir(), base.path()).unwrap());

        let mut listing = spool.send(Request::get("/index/").body(Body::default()).unwrap());
        assert!((&mut listing).now_or_never().is_none() && spool.is_ready.is_cancelled());
        spool.is_frozen.cancel();
        listing.await.unwrap();

        spool.send(post("/data/a", "pack")).await.unwrap();
        spool.send(post("/index/b", "index")).await.unwrap();
        assert!(spool.send(post("/locks/c", "lock")).now_or_never().is_none());
        assert!(spool.held_bytes() == 9 && *recorder.0.lock() == ["/index/ "]);

        spool.is_thawed.cancel();
        assert!(spool.send(post("/index/d", "of an abandoned restic")).await.is_err());
        spool.send_held(None).await.unwrap();
        assert_eq!(*recorder.0.lock(), ["/index/ ", "/data/a pack", "/index/b index"]);
    }
}
