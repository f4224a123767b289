//! Finds the source's image archives, and exports the images of its containerd as OCI archives.
//!
//! containerd has stopped with the source, so its metadata and blobs are read from the disk. Without them, a machine
//! that reaches no registry, or whose images were built on it, could not start its pods again.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use skiff_object::tree::json;
use skiff_object::{Tree, TreePath};

use super::MigrateError;
use super::bolt::Pages;
use super::database::DatabaseError;
use super::source::Source;

const METADATA: &str = "io.containerd.metadata.v1.bolt/meta.db";
const BLOBS: &str = "io.containerd.content.v1.content/blobs/sha256";
/// Those of the archives that a node imports.
const EXTENSIONS: &[&str] = &["tar", "gz", "tgz", "zst", "zstd", "tzst"];
/// Of an index or a manifest, as in the importer.
const DOCUMENT_BYTES_MAX: u64 = 4 << 20;
/// An index may contain another, but no deeper.
const DEPTH_MAX: u8 = 3;

/// A file for the `agent/images` directory.
pub struct Archive {
    pub name: String,
    /// Without the headers of tar, for an export.
    pub bytes: u64,
    pub content: Content,
}

pub enum Content {
    /// An archive of the source.
    File(PathBuf),
    Export(Image),
}

/// An index or manifest in containerd, with all its names.
#[derive(Default)]
pub struct Image {
    pub names: Vec<String>,
    media_type: String,
    digest: String,
    blobs: Blobs,
}

/// Files and their sizes, by digest.
type Blobs = BTreeMap<String, (PathBuf, u64)>;

/// The archives that carry over the images of this machine. Warns of those that cannot be.
pub fn find(source: &Source, warnings: &mut Vec<String>) -> Result<Vec<Archive>, MigrateError> {
    let mut archives = match source.image_dir().filter(|dir| dir.is_dir()) {
        Some(dir) => files(&dir, warnings).map_err(|source| MigrateError::Read { path: dir, source })?,
        None => Vec::new(),
    };

    let root = source.containerd_dir();
    let metadata = root.join(METADATA);
    if !metadata.exists() {
        return Ok(archives);
    }
    // The source could not have used the images in a damaged store either.
    let images = records(&metadata).unwrap_or_else(|why| {
        warnings.push(format!("the images in containerd must be pulled again: {}: {why}", metadata.display()));
        Vec::new()
    });

    for mut image in images {
        let Some(blobs) = blobs(&root.join(BLOBS), &image.digest, &image.media_type, DEPTH_MAX) else {
            let names = image.names.join(", ");
            warnings.push(format!("the image {names} must be pulled again: containerd has not kept all its layers"));
            continue;
        };
        image.blobs = blobs;
        archives.push(Archive {
            name: format!("migrated-{:.16}.tar", image.digest.trim_start_matches("sha256:")),
            bytes: image.blobs.values().map(|(_, bytes)| bytes).sum(),
            content: Content::Export(image),
        });
    }
    Ok(archives)
}

fn files(dir: &Path, warnings: &mut Vec<String>) -> io::Result<Vec<Archive>> {
    let mut paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.sort();

    let mut archives = Vec::new();
    for path in paths {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if name.starts_with('.') {
            continue;
        }
        let extension = path.extension().unwrap_or_default();
        if !path.is_file() || !EXTENSIONS.iter().any(|known| extension.eq_ignore_ascii_case(known)) {
            warnings.push(format!("{} is not copied: skiff imports tar archives, plain, gzip or zstd", path.display()));
            continue;
        }
        archives.push(Archive { name, bytes: path.metadata()?.len(), content: Content::File(path) });
    }
    Ok(archives)
}

/// The named images of CRI's namespace, without their blobs.
fn records(metadata: &Path) -> Result<Vec<Image>, DatabaseError> {
    let file = File::open(metadata)?;
    let (pages, root) = Pages::open(&file)?;
    let Some(records) = pages.bucket(&root, &[b"v1", b"k8s.io", b"images"])? else { return Ok(Vec::new()) };

    let mut images = BTreeMap::new();
    pages.walk(&records, &mut |name, record| {
        // CRI also names each image by its ID, and will do so again.
        if name.starts_with(b"sha256:") {
            return Ok(());
        }
        let target = pages.bucket(&pages.nested(record)?, &[b"target"])?;
        let target = target.ok_or(DatabaseError::Corrupted("an image has no target"))?;
        let text = |key: &[u8]| {
            let value = pages.get(&target, key)?.ok_or(DatabaseError::Corrupted("an image has an invalid target"))?;
            Ok::<_, DatabaseError>(String::from_utf8_lossy(&value).into_owned())
        };

        let new = Image { media_type: text(b"mediatype")?, digest: text(b"digest")?, ..Image::default() };
        images.entry(new.digest.clone()).or_insert(new).names.push(String::from_utf8_lossy(name).into_owned());
        Ok(())
    })?;
    Ok(images.into_values().collect())
}

/// A blob and those below it, or `None` if they are not enough to run the image.
fn blobs(dir: &Path, digest: &str, media_type: &str, depth_left: u8) -> Option<Blobs> {
    // The digest comes from an image, and becomes part of a path.
    let hex = digest.strip_prefix("sha256:").filter(|hex| hex.bytes().all(|byte| byte.is_ascii_hexdigit()))?;
    let path = dir.join(hex);
    let bytes = path.metadata().ok().filter(fs::Metadata::is_file)?.len();
    let mut found = Blobs::from([(digest.to_owned(), (path.clone(), bytes))]);
    if !media_type.contains(".manifest.") && !media_type.contains(".index.") {
        return Some(found);
    }

    if bytes > DOCUMENT_BYTES_MAX {
        return None;
    }
    let document: Tree = serde_json::from_slice(&fs::read(path).ok()?).ok()?;
    let depth_left = depth_left.checked_sub(1)?;
    let below = |child: &Tree| blobs(dir, child.text("digest"), child.text("mediaType"), depth_left);

    for child in document.items("layers").iter().chain(document.at("config")) {
        found.extend(below(child)?);
    }
    // Of an index, containerd has the layers for one platform only. Attestations are no platform.
    let platforms = document.items("manifests").iter().filter(|child| child.text("platform.os") != "unknown");
    found.extend(platforms.filter_map(below).flatten());
    (found.len() > 1).then_some(found)
}

impl Archive {
    /// The names of an exported image. Those in a copied archive are not known.
    pub fn images(&self) -> &[String] {
        match &self.content {
            Content::File(_) => &[],
            Content::Export(image) => &image.names,
        }
    }

    pub fn write(&self, out: &mut File) -> io::Result<()> {
        match &self.content {
            Content::File(path) => io::copy(&mut File::open(path)?, out).map(drop),
            Content::Export(image) => image.export(out),
        }
    }
}

impl Image {
    /// Writes an OCI layout. The importer verifies the digests.
    fn export(&self, out: &mut File) -> io::Result<()> {
        let mut archive = tar::Builder::new(out);
        let mut add = |name: &str, bytes: u64, content: &mut dyn Read| {
            let mut header = tar::Header::new_gnu();
            header.set_size(bytes);
            header.set_mode(0o644);
            archive.append_data(&mut header, name, content.take(bytes))
        };

        let size = self.blobs.get(&self.digest).map_or(0, |(_, bytes)| *bytes);
        let describe = |name: &String| {
            json!({
                "mediaType": self.media_type.as_str(), "digest": self.digest.as_str(), "size": size,
                "annotations": {"io.containerd.image.name": name.as_str()},
            })
        };
        let manifests: Vec<Tree> = self.names.iter().map(describe).collect();
        let index = json!({"schemaVersion": 2, "manifests": manifests}).to_string();
        for (name, text) in [("oci-layout", r#"{"imageLayoutVersion":"1.0.0"}"#), ("index.json", index.as_str())] {
            add(name, text.len() as u64, &mut text.as_bytes())?;
        }

        for (digest, (path, bytes)) in &self.blobs {
            add(&format!("blobs/{}", digest.replace(':', "/")), *bytes, &mut File::open(path)?)?;
        }
        archive.finish()
    }
}
