//! The file with a node's copy: encrypted batches of changes.
//!
//! ```text
//! file  = "SKIFFOC1" salt:16 length:8 checksum:8 frame*
//! frame = size:4 nonce:12 AES-256-GCM(JSON array of records)
//! ```
//!
//! `length` is written once the frames before it are durable. So what follows it is an interrupted write, and any flaw
//! before it is damage: the file never yields an older state than it has acknowledged.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SystemRandom, generate};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};

use super::collection::Collection;
use skiff_base::fs;
use skiff_object::{Key, Object, ObjectRef, Revision};

const MAGIC: &[u8; 8] = b"SKIFFOC1";
const SALT_LEN: usize = 16;
const LENGTH_AT: usize = MAGIC.len() + SALT_LEN;
const HEADER_LEN: usize = LENGTH_AT + 16;
/// The file is rewritten when it has grown by this and by its size after the last rewrite.
const GROWTH_BYTES_MIN: u64 = 512 << 10;

/// Where a node keeps its copy.
#[derive(Clone)]
pub struct Storage {
    pub file: PathBuf,
    /// The key is derived from it.
    pub secret: Vec<u8>,
}

/// The changes of one collection.
#[derive(Serialize, Deserialize)]
pub struct Record {
    name: String,
    /// `None` removes the collection.
    revision: Option<u64>,
    put: Vec<(String, u64, Box<RawValue>)>,
    removed: Vec<String>,
}

pub struct Journal {
    storage: Storage,
    /// `None` until the file is known to be whole.
    file: Option<OpenFile>,
}

struct OpenFile {
    key: LessSafeKey,
    length: u64,
    length_max: u64,
}

impl Record {
    pub(crate) fn removal(name: &str) -> Self {
        Self { name: name.to_owned(), revision: None, put: Vec::new(), removed: Vec::new() }
    }

    /// The state of these keys in `collection`.
    pub fn of<'a>(name: &str, collection: &Collection, keys: impl IntoIterator<Item = &'a Key>) -> Self {
        let mut record = Self { revision: Some(collection.revision.0), ..Self::removal(name) };
        for key in keys {
            let json = |object: &ObjectRef| Some((object.revision().0, serde_json::from_slice(&object.bytes()).ok()?));
            match collection.objects.get(key).and_then(json) {
                Some((revision, json)) => record.put.push((key.as_str().to_owned(), revision, json)),
                None => record.removed.push(key.as_str().to_owned()),
            }
        }
        record
    }

    fn apply(self, collections: &mut BTreeMap<String, Collection>) -> Option<()> {
        let Some(revision) = self.revision else {
            collections.remove(&self.name);
            return Some(());
        };
        let collection = collections.entry(self.name).or_default();
        collection.revision = Revision(revision);
        for (key, revision, json) in self.put {
            let key = Key::parse(&key)?;
            collection.objects.insert(key.clone(), Object::new(key, Revision(revision), json.get().to_owned().into()));
        }
        for key in self.removed {
            collection.objects.remove(key.as_str());
        }
        Some(())
    }
}

impl Journal {
    /// Reads the file. One that cannot be read counts as empty, and is replaced by the first write.
    pub fn open(storage: Storage) -> (Self, BTreeMap<String, Collection>) {
        let read = std::fs::read(&storage.file).and_then(|bytes| {
            decode(&storage.secret, bytes).ok_or_else(|| io::Error::other("it is damaged, or of another key or node"))
        });
        match read {
            Ok((file, collections)) => (Self { storage, file: Some(file) }, collections),
            Err(error) => {
                if error.kind() != io::ErrorKind::NotFound {
                    let file = storage.file.display();
                    tracing::warn!(%file, %error, "discarding the offline copy: pods start once a server answers");
                }
                (Self { storage, file: None }, BTreeMap::new())
            }
        }
    }

    pub fn needs_rewrite(&self) -> bool {
        self.file.as_ref().is_none_or(|file| file.length > file.length_max)
    }

    pub fn append(&mut self, records: &[Record]) -> io::Result<()> {
        let mut open = self.file.take().ok_or(io::ErrorKind::NotFound)?;
        let frame = seal(&open.key, open.length, records)?;
        let file = OpenOptions::new().write(true).open(&self.storage.file)?;
        file.write_all_at(&frame, open.length)?;
        file.sync_data()?;

        open.length += frame.len() as u64;
        file.write_all_at(&checked(open.length), LENGTH_AT as u64)?;
        file.sync_data()?;
        self.file = Some(open);
        Ok(())
    }

    /// Replaces the file, and with it every earlier state.
    pub fn rewrite(&mut self, records: &[Record]) -> io::Result<()> {
        self.file = None;
        let salt: [u8; SALT_LEN] = random()?;
        let key = key(&self.storage.secret, &salt);
        let frame = seal(&key, HEADER_LEN as u64, records)?;
        let length = (HEADER_LEN + frame.len()) as u64;
        let bytes = [&MAGIC[..], &salt, &checked(length), &frame].concat();
        fs::write_atomic(&self.storage.file, &bytes, 0o600).map_err(|error| error.into_parts().2)?;
        self.file = Some(OpenFile { key, length, length_max: 2 * length + GROWTH_BYTES_MIN });
        Ok(())
    }

    /// After a failed write, the file would bring back deleted pods.
    pub fn discard(&mut self) {
        self.file = None;
        // On a read-only disk, no container starts either.
        let _ = std::fs::remove_file(&self.storage.file);
    }
}

fn decode(secret: &[u8], mut bytes: Vec<u8>) -> Option<(OpenFile, BTreeMap<String, Collection>)> {
    let (salt, rest) = bytes.strip_prefix(MAGIC)?.split_first_chunk::<SALT_LEN>()?;
    let length = u64::from_le_bytes(*rest.first_chunk()?);
    let key = rest.starts_with(&checked(length)).then(|| key(secret, salt))?;

    let mut collections = BTreeMap::new();
    let mut offset = HEADER_LEN;
    let mut first_end = None;
    while (offset as u64) < length {
        let (size, rest) = bytes.get_mut(offset..)?.split_first_chunk_mut::<4>()?;
        let size = u32::from_le_bytes(*size) as usize;
        let (nonce, body) = rest.get_mut(..size)?.split_first_chunk_mut::<NONCE_LEN>()?;
        let place = Aad::from((offset as u64).to_le_bytes());
        let plain = key.open_in_place(Nonce::assume_unique_for_key(*nonce), place, body).ok()?;
        for record in serde_json::from_slice::<Vec<Record>>(plain).ok()? {
            record.apply(&mut collections)?;
        }
        offset += 4 + size;
        first_end.get_or_insert(offset as u64);
    }
    Some((OpenFile { key, length, length_max: 2 * first_end? + GROWTH_BYTES_MIN }, collections))
}

fn seal(key: &LessSafeKey, offset: u64, records: &[Record]) -> io::Result<Vec<u8>> {
    let nonce: [u8; NONCE_LEN] = random()?;
    let mut body = serde_json::to_vec(records)?;
    let sealed =
        key.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(offset.to_le_bytes()), &mut body);
    sealed.map_err(|_| io::Error::other("cannot encrypt"))?;
    let size = u32::try_from(NONCE_LEN + body.len()).map_err(io::Error::other)?;
    Ok([&size.to_le_bytes()[..], &nonce, &body].concat())
}

fn key(secret: &[u8], salt: &[u8]) -> LessSafeKey {
    let bytes = Sha256::new().chain_update(salt).chain_update(secret).finalize();
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &bytes).expect("32 bytes"))
}

/// The length with its checksum.
fn checked(length: u64) -> Vec<u8> {
    [&length.to_le_bytes()[..], &Sha256::digest(length.to_le_bytes())[..8]].concat()
}

fn random<T: ring::rand::RandomlyConstructable>() -> io::Result<T> {
    generate(&SystemRandom::new()).map(|random| random.expose()).map_err(|_| io::Error::other("no random numbers"))
}
