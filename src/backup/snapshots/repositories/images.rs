//! The blobs of the cluster's images at the destination.
//!
//! ```text
//! volumes/CLUSTER/_images/ID-NUMBER            nonce:12, up to 4 MiB of the blob encrypted with AES-256-GCM, tag:16
//! volumes/CLUSTER/_images/ID-unused-REVISION   the store had no image with this blob at that revision
//! ```
//!
//! The ID and the key of a blob are derived from its digest and from the newest key of the repositories at the time.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::sync::{Arc, Weak};

use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::digest::{self, SHA256};

use super::keys::MasterKey;
use super::storage::VOLUMES;
use super::{Error, Repositories};
use crate::s3::Depth;
use skiff_base::error::ErrorChain;
use skiff_base::hex::hex;
use skiff_object::Revision;
use skiff_security::random_bytes;

const PIECE_BYTES: u64 = 4 << 20;
/// A file is so much longer than its piece.
const OVERHEAD_BYTES: u64 = NONCE_LEN as u64 + 16;
const UNUSED: &str = "unused-";

/// The blobs that the destination had when it was opened, and those that were written since.
pub struct ImageBlobs {
    repositories: Arc<Repositories>,
    folder: String,
    /// The newest key is the first.
    keys: Vec<MasterKey>,
    /// These are the sizes of the files, by name.
    files: BTreeMap<String, u64>,
}

/// The name and the key of one blob. Stored data depends on them.
#[derive(Clone)]
struct Cipher {
    id: String,
    key: [u8; 32],
}

impl Repositories {
    /// Needs no key, so it creates none.
    pub async fn has_image_blobs(&self) -> Result<bool, Error> {
        Ok(!self.storage.list(&self.image_folder().await?, Depth::Children).await?.files.is_empty())
    }

    pub async fn image_blobs(self: &Arc<Self>) -> Result<ImageBlobs, Error> {
        let keys = self.checked_key().await?.newest_first();
        let folder = self.image_folder().await?;
        let files = self.storage.list(&folder, Depth::Children).await?.files.into_iter().collect();
        Ok(ImageBlobs { repositories: self.clone(), folder, keys, files })
    }

    async fn image_folder(&self) -> Result<String, Error> {
        Ok(format!("{VOLUMES}/{}/_images", self.key_store.read().await.map_err(Error::Cluster)?.cluster))
    }
}

impl ImageBlobs {
    /// Whether all pieces are there, with the right sizes.
    pub fn has(&self, digest: &str, size: u64) -> bool {
        self.complete(digest, size).is_some()
    }

    /// Returns `None` unless the destination [has](Self::has) the blob. A piece that was changed ends the stream with an error.
    pub fn read(&self, digest: &str, size: u64) -> Option<BoxStream<'static, io::Result<Bytes>>> {
        let cipher = self.complete(digest, size)?;
        let repositories = self.repositories.clone();
        let folder = self.folder.clone();
        let pieces = stream::iter(pieces(size)).then(move |(number, bytes)| {
            let repositories = repositories.clone();
            let cipher = cipher.clone();
            let path = format!("{folder}/{}", cipher.file(number));
            async move {
                let damaged = || io::Error::other(format!("{} is damaged", repositories.storage.locate(&path)));
                let download = repositories.storage.get(&path, None).await;
                let download = download.map_err(|error| io::Error::other(ErrorChain(&error).to_string()))?;
                if download.bytes != bytes + OVERHEAD_BYTES {
                    return Err(damaged());
                }
                let chunks: Vec<Bytes> = download.chunks.try_collect().await?;
                cipher.open(number, chunks.concat()).ok_or_else(damaged)
            }
        });
        Some(pieces.boxed())
    }

    /// The last piece is written only if the content has the digest, so a node with a damaged copy cannot spoil the backup.
    pub async fn write(
        &mut self,
        digest: &str,
        size: u64,
        mut chunks: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<(), Error> {
        let storage = &self.repositories.storage;
        let failed = |source| Error::File { path: digest.into(), source };
        let cipher = Cipher::of(self.keys.first().ok_or(Error::OtherToken)?, digest);
        let mut hash = digest::Context::new(&SHA256);
        let mut pending = BytesMut::new();

        for (number, bytes) in pieces(size) {
            while (pending.len() as u64) < bytes {
                let chunk = chunks.try_next().await.map_err(failed)?;
                pending.extend_from_slice(&chunk.ok_or_else(|| failed(io::ErrorKind::UnexpectedEof.into()))?);
            }
            let piece = pending.split_to(bytes as usize);
            hash.update(&piece);
            let is_last = (number + 1) * PIECE_BYTES >= size;
            if is_last && digest.strip_prefix("sha256:") != Some(&hex(hash.clone().finish().as_ref())) {
                return Err(failed(io::Error::other("the node's copy does not match its digest")));
            }

            if let Some(directory) = storage.directory() {
                directory.check_space(bytes).await?;
            }
            let sealed = cipher.seal(number, &piece).ok_or_else(|| failed(io::Error::other("cannot encrypt it")))?;
            self.put(&cipher.file(number), sealed).await?;
            self.files.insert(cipher.file(number), bytes + OVERHEAD_BYTES);
        }
        Ok(())
    }

    /// `used` are the digests of all blobs that the store refers to at `revision`. Other blobs are marked as unused, and are
    /// erased once every snapshot at the destination is later than their mark.
    pub async fn keep_only(self, used: &[&str], revision: Revision) -> Result<(), Error> {
        let used: HashSet<String> =
            used.iter().flat_map(|digest| self.keys.iter().map(|key| Cipher::of(key, digest).id)).collect();
        let has_unused = self.files.keys().any(|name| name.split_once('-').is_some_and(|(id, _)| !used.contains(id)));
        let mut earliest = None;
        if let Some(snapshots) = self.repositories.snapshots.get().and_then(Weak::upgrade).filter(|_| has_unused) {
            // A copy of this cluster may use those blobs, and its revisions say nothing about this cluster's.
            let Some(survey) = snapshots.survey_unless_diverged().await else { return Ok(()) };
            earliest = survey.earliest_revision();
        }

        let Sweep { marks, obsolete } = sweep(self.files.keys(), &used, earliest);
        for id in marks {
            self.put(&format!("{id}-{UNUSED}{revision}"), Bytes::new()).await?;
        }
        for name in obsolete {
            self.repositories.storage.delete(&format!("{}/{name}", self.folder)).await?;
        }
        Ok(())
    }

    fn complete(&self, digest: &str, size: u64) -> Option<Cipher> {
        self.keys.iter().map(|key| Cipher::of(key, digest)).find(|cipher| {
            pieces(size).all(|(number, bytes)| self.files.get(&cipher.file(number)) == Some(&(bytes + OVERHEAD_BYTES)))
        })
    }

    async fn put(&self, name: &str, content: Bytes) -> Result<(), Error> {
        let sha256 = hex(digest::digest(&SHA256, &content).as_ref());
        self.repositories.storage.put(&format!("{}/{name}", self.folder), content, sha256).await
    }
}

impl Cipher {
    fn of(key: &MasterKey, digest: &str) -> Self {
        Self { id: key.derive("image name", digest), key: key.derive_bytes("image key", digest) }
    }

    fn file(&self, number: u64) -> String {
        format!("{}-{number}", self.id)
    }

    fn seal(&self, number: u64, piece: &[u8]) -> Option<Bytes> {
        let nonce = random_bytes::<NONCE_LEN>();
        let mut file = Vec::with_capacity(piece.len() + OVERHEAD_BYTES as usize);
        file.extend_from_slice(&nonce);
        file.extend_from_slice(piece);

        let nonce = Nonce::assume_unique_for_key(nonce);
        let place = Aad::from(number.to_be_bytes());
        let tag = self.aead()?.seal_in_place_separate_tag(nonce, place, &mut file[NONCE_LEN..]).ok()?;
        file.extend_from_slice(tag.as_ref());
        Some(file.into())
    }

    fn open(&self, number: u64, mut file: Vec<u8>) -> Option<Bytes> {
        let (nonce, sealed) = file.split_first_chunk_mut::<NONCE_LEN>()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let place = Aad::from(number.to_be_bytes());
        let bytes = self.aead()?.open_in_place(nonce, place, sealed).ok()?.len();
        Some(Bytes::from(file).slice(NONCE_LEN..NONCE_LEN + bytes))
    }

    fn aead(&self) -> Option<LessSafeKey> {
        UnboundKey::new(&AES_256_GCM, &self.key).ok().map(LessSafeKey::new)
    }
}

/// The number and size of each piece. An empty blob has one too.
fn pieces(size: u64) -> impl Iterator<Item = (u64, u64)> + Send + 'static {
    (0..size.div_ceil(PIECE_BYTES).max(1)).map(move |number| (number, PIECE_BYTES.min(size - number * PIECE_BYTES)))
}

#[derive(Debug, Default, PartialEq)]
struct Sweep<'a> {
    /// These are the IDs of the blobs that have become unused.
    marks: Vec<&'a str>,
    /// The mark of a blob comes after its pieces, so that an interrupted sweep is continued.
    obsolete: Vec<&'a str>,
}

/// `earliest` is the revision of the earliest snapshot, if that is known. Files with other names are not skiff's.
fn sweep<'a>(files: impl Iterator<Item = &'a String>, used: &HashSet<String>, earliest: Option<Revision>) -> Sweep<'a> {
    let mut blobs = BTreeMap::<&str, (Vec<&str>, Vec<(&str, Revision)>)>::new();
    for name in files {
        let is_id = |id: &str| id.len() == 64 && id.bytes().all(|it| it.is_ascii_hexdigit());
        let Some((id, rest)) = name.split_once('-').filter(|(id, _)| is_id(id)) else { continue };
        if rest.parse::<u64>().is_ok() {
            blobs.entry(id).or_default().0.push(name);
        } else if let Some(revision) = rest.strip_prefix(UNUSED).and_then(|digits| digits.parse().ok()) {
            blobs.entry(id).or_default().1.push((name, Revision(revision)));
        }
    }

    let mut sweep = Sweep::default();
    for (id, (pieces, marks)) in blobs {
        let unused_since = marks.iter().map(|(_, revision)| *revision).max();
        let marks = marks.into_iter().map(|(name, _)| name);
        match unused_since {
            _ if used.contains(id) => sweep.obsolete.extend(marks),
            None => sweep.marks.push(id),
            Some(since) if earliest.is_some_and(|it| it > since) => {
                sweep.obsolete.extend(pieces.into_iter().chain(marks))
            }
            Some(_) => (),
        }
    }
    sweep
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blob_is_erased_only_when_no_snapshot_can_refer_to_it() {
        let id = "a".repeat(64);
        let files = [format!("{id}-0"), format!("{id}-unused-10"), format!("{id}-0.copy"), "notes-1".to_owned()];
        let unused = HashSet::new();

        assert_eq!(sweep(files[..1].iter(), &unused, Some(Revision(99))), Sweep { marks: vec![&id], obsolete: vec![] });
        assert_eq!(sweep(files.iter(), &unused, None), Sweep::default());
        assert_eq!(sweep(files.iter(), &unused, Some(Revision(10))), Sweep::default());
        assert_eq!(sweep(files.iter(), &unused, Some(Revision(11))).obsolete, [&files[0], &files[1]]);
        assert_eq!(sweep(files.iter(), &HashSet::from([id.clone()]), Some(Revision(11))).obsolete, [&files[1]]);
    }

    #[test]
    fn a_piece_opens_only_in_its_own_place() {
        let key = MasterKey([1; 32]);
        let cipher = Cipher::of(&key, "sha256:a");
        let file = cipher.seal(3, b"layer").unwrap().to_vec();

        assert_eq!(cipher.open(3, file.clone()).unwrap(), &b"layer"[..]);
        assert_eq!(cipher.open(4, file.clone()), None);
        assert_eq!(Cipher::of(&key, "sha256:b").open(3, file.clone()), None);
        assert_eq!(Cipher::of(&MasterKey([2; 32]), "sha256:a").open(3, file), None);
    }
}
