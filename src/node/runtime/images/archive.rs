//! Reads image archives, in the OCI layout or as `docker save` writes them, into containerd or another [`Sink`].
//!
//! The manifest may come last, so every file is stored as a blob; containerd removes those that no image refers to.
//! Nothing is extracted to the file system.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Component, Path, PathBuf};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use serde::Deserialize;
use tokio::sync::mpsc;

use super::compression;
use super::reference::Reference;
use crate::containerd::image::{CONFIG_TYPE, LAYER_TYPE, MANIFEST_TYPE};
use crate::containerd::oci::{Descriptor, Manifest};
use crate::containerd::store::{self, Chunks, ImageError, Store};
use skiff_base::service::Scope;

const CHUNK_BYTES: u64 = 256 << 10;
/// Progress is logged after this much content.
const PROGRESS_BYTES: usize = 128 << 20;
const ENTRIES_MAX: usize = 20_000;

/// Blobs by their path in the archive, with the media type that they would have as layers.
type Files = HashMap<PathBuf, Descriptor>;
/// Paths of links and of their targets.
type Links = Vec<(PathBuf, PathBuf)>;

/// An item of Docker's `manifest.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SavedImage {
    config: PathBuf,
    repo_tags: Option<Vec<String>>,
    layers: Vec<PathBuf>,
}

/// A regular file of an archive.
pub struct Entry {
    pub path: PathBuf,
    pub size: u64,
    /// They end early if the archive does.
    pub chunks: Chunks<'static>,
}

/// Where the files of an archive go.
pub trait Sink: Sync {
    /// Reads all chunks, and returns their digest and size.
    fn put(&self, entry: Entry) -> impl Future<Output = Result<Descriptor, ImageError>> + Send;
    /// Reads a JSON document that was put.
    fn get(&self, digest: &str) -> impl Future<Output = Result<Chunks<'static>, ImageError>> + Send;
}

impl Sink for Store {
    async fn put(&self, entry: Entry) -> Result<Descriptor, ImageError> {
        self.write(entry.chunks).await
    }

    async fn get(&self, digest: &str) -> Result<Chunks<'static>, ImageError> {
        self.read(digest).await
    }
}

/// Stores the blobs of the archive `file`, and returns its named images. `path` is for the log.
pub async fn load(store: &impl Sink, file: File, path: &Path) -> Result<Vec<(Reference, Descriptor)>, ImageError> {
    let files = store_files(store, file, path.to_owned()).await?;
    let mut images = Vec::new();
    if let Some(index) = files.get(Path::new("index.json")) {
        let index: Manifest = store::parse(store.get(&index.digest).await?).await?;
        images.extend(index.manifests.into_iter().filter_map(|target| Some((name_of(&target)?, target))));
    }
    if let Some(saved) = files.get(Path::new("manifest.json")).filter(|_| images.is_empty()) {
        for image in store::parse::<Vec<SavedImage>>(store.get(&saved.digest).await?).await? {
            let target = store_manifest(store, &files, &image).await?;
            images.extend(image.repo_tags.iter().flatten().map(|tag| (Reference::parse(tag), target.clone())));
        }
    }
    if images.is_empty() {
        return Err(ImageError::of("it contains no named image; create it with `docker save NAME:TAG`"));
    }
    Ok(images)
}

fn name_of(target: &Descriptor) -> Option<Reference> {
    let keys = ["io.containerd.image.name", "org.opencontainers.image.ref.name"];
    // The second may be only a tag.
    let name = keys.iter().find_map(|key| target.annotations.get(*key)).filter(|name| name.contains([':', '/']));
    name.map(|name| Reference::parse(name))
}

async fn store_manifest(store: &impl Sink, files: &Files, image: &SavedImage) -> Result<Descriptor, ImageError> {
    let find = |path: &PathBuf| files.get(&clean(path)).ok_or_else(|| ImageError::of(format!("{path:?} is missing")));
    let manifest = serde_json::json!({
        "schemaVersion": 2,
        "mediaType": MANIFEST_TYPE,
        "config": Descriptor { media_type: CONFIG_TYPE.into(), ..find(&image.config)?.clone() },
        "layers": image.layers.iter().map(find).collect::<Result<Vec<_>, _>>()?,
    });
    let text = manifest.to_string();
    let entry =
        Entry { path: PathBuf::new(), size: text.len() as u64, chunks: stream::iter([Ok(text.into())]).boxed() };
    let stored = store.put(entry).await?;
    Ok(Descriptor { media_type: MANIFEST_TYPE.into(), ..stored })
}

async fn store_files(store: &impl Sink, file: File, path: PathBuf) -> Result<Files, ImageError> {
    let (sender, mut entries) = mpsc::channel(1);
    let reading = Scope::blocking(move || read(file, &path, &sender));
    let mut files = Files::new();
    let mut failure = None;
    while let Some((name, size, mut chunks)) = entries.recv().await {
        let first = chunks.recv().await;
        let media_type = match first.as_deref().and_then(compression::detect) {
            Some(compression) => format!("{LAYER_TYPE}+{compression}"),
            None => LAYER_TYPE.into(),
        };
        let all = stream::iter(first).chain(stream::poll_fn(move |cx| chunks.poll_recv(cx))).map(Ok).boxed();
        match store.put(Entry { path: name.clone(), size, chunks: all }).await {
            Ok(stored) => drop(files.insert(name, Descriptor { media_type, ..stored })),
            Err(error) => {
                failure = Some(error);
                break;
            }
        }
    }
    drop(entries);

    // A sink fails on a file that the archive has cut short, and the reader fails when the sink has stopped.
    let links = reading.await;
    if let Some(error) =
        failure.filter(|_| links.as_ref().err().is_none_or(|it| it.kind() == io::ErrorKind::BrokenPipe))
    {
        return Err(error);
    }
    // The errors of `tar` quote the bytes that it could not parse.
    let unreadable =
        |error: io::Error| format!("not a complete tar archive: {:.80}", error.to_string().escape_debug().to_string());
    for (name, target) in links.map_err(|error| ImageError::Source(unreadable(error)))? {
        let target = files.get(&target).cloned();
        files.extend(target.map(|blob| (name, blob)));
    }
    Ok(files)
}

/// Sends the regular files. Stops when the receiver is dropped.
fn read(mut file: File, path: &Path, files: &mpsc::Sender<(PathBuf, u64, mpsc::Receiver<Bytes>)>) -> io::Result<Links> {
    let file_bytes = file.metadata()?.len();
    tracing::info!(path = %path.display(), bytes = file_bytes, "importing an image archive");

    // The clone shares its offset with `file`, which therefore tells how much of a compressed archive is done.
    let mut archive = tar::Archive::new(compression::decompress(BufReader::new(file.try_clone()?))?);
    let mut unreported_bytes = 0;
    let mut links = Links::new();
    for (count, entry) in archive.entries()?.enumerate() {
        if count == ENTRIES_MAX {
            return Err(io::Error::other(format!("more than {ENTRIES_MAX} files")));
        }
        let mut entry = entry?;
        let (name, kind) = (clean(&entry.path()?), entry.header().entry_type());
        if let Some(target) = entry.link_name()? {
            let target = if kind.is_symlink() { name.with_file_name(&*target) } else { target.into_owned() };
            links.push((name, clean(&target)));
        } else if kind.is_file() {
            let (chunks, receiver) = mpsc::channel(1);
            files.blocking_send((name, entry.size(), receiver)).map_err(|_| io::ErrorKind::BrokenPipe)?;
            for offset in (0..entry.size()).step_by(CHUNK_BYTES as usize) {
                let mut chunk = vec![0; CHUNK_BYTES.min(entry.size() - offset) as usize];
                entry.read_exact(&mut chunk).map_err(|error| match error.kind() {
                    io::ErrorKind::UnexpectedEof => io::Error::other("it ends within a file; copy it again"),
                    _ => error,
                })?;
                unreported_bytes += chunk.len();
                chunks.blocking_send(chunk.into()).map_err(|_| io::ErrorKind::BrokenPipe)?;

                // A pipe has neither a size nor a position.
                if unreported_bytes >= PROGRESS_BYTES && file_bytes > 0 {
                    unreported_bytes = 0;
                    let percent = io::Seek::stream_position(&mut file)? * 100 / file_bytes;
                    tracing::info!(path = %path.display(), "importing an image archive: {percent}% read");
                }
            }
        }
    }
    Ok(links)
}

/// Resolves `.` and `..`.
fn clean(path: &Path) -> PathBuf {
    let mut cleaned = PathBuf::new();
    for part in path.components() {
        match part {
            Component::Normal(name) => cleaned.push(name),
            Component::ParentDir => _ = cleaned.pop(),
            _ => (),
        }
    }
    cleaned
}
