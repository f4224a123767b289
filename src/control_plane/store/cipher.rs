//! Encrypts a stream as blocks of a snapshot file, and decrypts it again. Each side holds one block in memory.
//!
//! A block is a random nonce and AES-256-GCM of a part of the stream, bound to its position. An empty part is last. So
//! no block can be changed, moved or left out, and the stream cannot be cut off.

use std::io::{self, Cursor, Read, Write};

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom, SystemRandom};

use super::blocks::{self, BLOCK_BYTES};
use super::wire::WireError;

const WHAT: &str = "an encrypted block of a snapshot";

/// The key of one snapshot.
#[derive(Clone)]
pub struct SnapshotKey(LessSafeKey);

pub(super) struct Encryptor<'a> {
    output: &'a mut dyn Write,
    key: &'a SnapshotKey,
    position: u64,
    part: Vec<u8>,
}

/// Fails with a [`WireError`] inside the `io::Error` if the blocks are not those that were written.
pub(super) struct Decryptor<R> {
    input: R,
    key: SnapshotKey,
    position: u64,
    part: Cursor<Vec<u8>>,
    has_ended: bool,
}

impl SnapshotKey {
    /// `secret` has to be random, because nothing here slows down guessing.
    pub fn of(secret: &str) -> Self {
        let key = UnboundKey::new(&AES_256_GCM, digest(&SHA256, secret.as_bytes()).as_ref());
        Self(LessSafeKey::new(key.expect("a digest has the length of a key")))
    }
}

impl<'a> Encryptor<'a> {
    pub fn new(output: &'a mut dyn Write, key: &'a SnapshotKey) -> Self {
        Self { output, key, position: 0, part: Vec::with_capacity(BLOCK_BYTES + AES_256_GCM.tag_len()) }
    }

    pub fn finish(mut self) -> io::Result<()> {
        if !self.part.is_empty() {
            self.put_part()?;
        }
        self.put_part()
    }

    fn put_part(&mut self) -> io::Result<()> {
        let failed = |_| io::Error::other("the cipher has failed");
        let mut nonce = [0; NONCE_LEN];
        SystemRandom::new().fill(&mut nonce).map_err(failed)?;
        let position = Aad::from(self.position.to_le_bytes());
        let sealed = self.key.0.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), position, &mut self.part);
        sealed.map_err(failed)?;

        blocks::put_encrypted(self.output, &[&nonce[..], &self.part].concat())?;
        self.part.clear();
        self.position += 1;
        Ok(())
    }
}

impl Write for Encryptor<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.part.len() >= BLOCK_BYTES {
            self.put_part()?;
        }
        let len = bytes.len().min(BLOCK_BYTES - self.part.len());
        self.part.extend_from_slice(&bytes[..len]);
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<R: Read> Decryptor<R> {
    /// `input` is at the first encrypted block.
    pub fn new(input: R, key: SnapshotKey) -> Self {
        Self { input, key, position: 0, part: Cursor::default(), has_ended: false }
    }

    fn next_part(&mut self) -> io::Result<()> {
        let block = blocks::next(&mut self.input)?.map_err(io::Error::other)?;
        let is_encrypted = block.is_encrypted();
        let mut bytes = block.bytes;
        let parts = bytes.split_first_chunk_mut::<NONCE_LEN>().filter(|_| is_encrypted);
        let position = Aad::from(self.position.to_le_bytes());
        let part = parts
            .and_then(|(nonce, body)| {
                self.key.0.open_in_place(Nonce::assume_unique_for_key(*nonce), position, body).ok()
            })
            .ok_or_else(|| io::Error::other(WireError::Checksum { what: WHAT }))?;

        if part.is_empty() && self.input.read(&mut [0])? > 0 {
            return Err(io::Error::other(WireError::Value { what: "the end of a snapshot", value: 1 }));
        }
        self.has_ended = part.is_empty();
        self.part = Cursor::new(part.to_vec());
        self.position += 1;
        Ok(())
    }
}

impl<R: Read> Read for Decryptor<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if !self.has_ended && self.part.position() == self.part.get_ref().len() as u64 {
            self.next_part()?;
        }
        self.part.read(into)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// What a block adds to its part: its head, the nonce and the tag.
    const FRAME_BYTES: usize = 9 + NONCE_LEN + 16;

    fn encrypt(text: &[u8]) -> Vec<u8> {
        let (mut file, key) = (Vec::new(), SnapshotKey::of("sesame"));
        let mut encryptor = Encryptor::new(&mut file, &key);
        encryptor.write_all(text).unwrap();
        encryptor.finish().unwrap();
        file
    }

    fn decrypt(file: &[u8], secret: &str) -> Option<Vec<u8>> {
        let mut text = Vec::new();
        Decryptor::new(file, SnapshotKey::of(secret)).read_to_end(&mut text).ok().map(|_| text)
    }

    #[test]
    fn a_stream_of_any_length_opens_only_with_its_key() {
        for len in [0, 1, BLOCK_BYTES - 1, BLOCK_BYTES, BLOCK_BYTES + 1] {
            let text = vec![b'a'; len];
            let file = encrypt(&text);
            assert!(decrypt(&file, "sesame") == Some(text) && decrypt(&file, "other").is_none(), "{len}");
            assert!(!file.windows(8).any(|window| window == b"aaaaaaaa"), "{len}");
        }
    }

    #[test]
    fn no_block_can_be_moved_repeated_or_left_out() {
        let file = encrypt(&vec![0; 2 * BLOCK_BYTES]);
        let blocks: Vec<&[u8]> = file.chunks(BLOCK_BYTES + FRAME_BYTES).collect();
        let opens =
            |order: &[usize]| decrypt(&Vec::from_iter(order.iter().map(|at| blocks[*at])).concat(), "sesame").is_some();

        assert!(opens(&[0, 1, 2]));
        for order in [&[1, 0, 2][..], &[0, 0, 2], &[0, 2], &[0, 1], &[2], &[], &[0, 1, 2, 2]] {
            assert!(!opens(order), "{order:?}");
        }
    }

    proptest! {
        #[test]
        fn a_block_with_a_right_checksum_and_any_content_is_refused(body in prop::collection::vec(any::<u8>(), 0..64)) {
            let mut file = Vec::new();
            blocks::put_encrypted(&mut file, &body).unwrap();
            prop_assert!(decrypt(&file, "sesame").is_none());
        }
    }
}
