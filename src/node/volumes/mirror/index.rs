//! What a stream has put into the draft: one record for each entry, in the order of the walk. Blocks.
//!
//! It is a file without a name, so it takes no memory, and no crash leaves it behind. Each pass reads that of the pass
//! before and writes its own.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

use super::change::as_path;

pub type Hash = [u8; 16];

pub const ZEROS: Hash = [0; 16];

/// In place of an offset, ends the blocks of a record; in place of a length, the records.
const END: u64 = u64::MAX;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Type {
    Directory = 0,
    /// The first name of a file. No two of these share an inode in the draft.
    File = 1,
    Other = 2,
}

pub struct Record {
    pub path: PathBuf,
    pub kind: Type,
    /// Of the metadata, if every later change of the entry changes it.
    pub stamp: Option<Hash>,
    /// Of its comparable attributes.
    pub attributes: Hash,
}

#[derive(Clone, Copy)]
pub struct Block {
    pub offset: u64,
    pub hash: Hash,
}

pub struct Writer(BufWriter<File>);

pub struct Reader {
    file: BufReader<File>,
    /// The next record, if it was read ahead.
    record: Option<Record>,
    /// The next block of the record that was read last.
    block: Option<Block>,
    is_at_end: bool,
}

pub fn hash(bytes: &[u8]) -> Hash {
    let mut hash = Hash::default();
    hash.copy_from_slice(&Sha256::digest(bytes)[..16]);
    hash
}

/// Zeros of any length have the hash [`ZEROS`], since one file system has a hole where another stores them.
pub fn hash_block(bytes: &[u8]) -> Hash {
    if bytes.iter().all(|byte| *byte == 0) { ZEROS } else { hash(bytes) }
}

impl Writer {
    pub fn create(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(path)?;
        fs::remove_file(path)?;
        Ok(Self(BufWriter::new(file)))
    }

    pub fn record(&mut self, path: &Path, kind: Type, stamp: Option<Hash>, attributes: Hash) -> io::Result<()> {
        let path = path.as_os_str().as_bytes();
        self.0.write_all(&END.to_le_bytes())?;
        self.0.write_all(&(path.len() as u64).to_le_bytes())?;
        self.0.write_all(path)?;
        self.0.write_all(&[kind as u8, u8::from(stamp.is_some())])?;
        self.0.write_all(&stamp.unwrap_or_default())?;
        self.0.write_all(&attributes)
    }

    /// Of the last record, in ascending order. Holes have none.
    pub(crate) fn block(&mut self, block: Block) -> io::Result<()> {
        self.0.write_all(&block.offset.to_le_bytes())?;
        self.0.write_all(&block.hash)
    }

    pub fn finish(mut self) -> io::Result<Reader> {
        self.0.write_all(&END.to_le_bytes())?;
        self.0.write_all(&END.to_le_bytes())?;
        let mut file = self.0.into_inner().map_err(io::IntoInnerError::into_error)?;
        file.rewind()?;

        let mut reader = Reader { file: BufReader::new(file), record: None, block: None, is_at_end: false };
        reader.read_block()?;
        Ok(reader)
    }
}

impl Reader {
    /// Takes the next record if it is `wanted`. The rest of the blocks of the one before is skipped.
    pub(crate) fn record_if(&mut self, wanted: impl FnOnce(&Record) -> bool) -> io::Result<Option<Record>> {
        if self.record.is_none() && !self.is_at_end {
            while self.block_before(END)?.is_some() {}
            self.read_record()?;
        }
        let record = self.record.take_if(|record| wanted(record));
        if record.is_some() {
            self.read_block()?;
        }
        Ok(record)
    }

    /// Takes the next block of the record that was just taken, if it begins before `offset`.
    pub(crate) fn block_before(&mut self, offset: u64) -> io::Result<Option<Block>> {
        let block = self.block.take_if(|block| block.offset < offset);
        if block.is_some() {
            self.read_block()?;
        }
        Ok(block)
    }

    fn read_record(&mut self) -> io::Result<()> {
        let length = u64::from_le_bytes(self.bytes()?);
        if length == END {
            self.is_at_end = true;
            return Ok(());
        }
        let mut path = Vec::new();
        self.file.by_ref().take(length).read_to_end(&mut path)?;

        let [kind, has_stamp] = self.bytes::<2>()?;
        let kind = match kind {
            0 => Type::Directory,
            1 => Type::File,
            _ => Type::Other,
        };
        let stamp: Hash = self.bytes()?;
        let stamp = (has_stamp == 1).then_some(stamp);
        self.record = Some(Record { path: as_path(&path).into(), kind, stamp, attributes: self.bytes()? });
        Ok(())
    }

    fn read_block(&mut self) -> io::Result<()> {
        let offset = u64::from_le_bytes(self.bytes()?);
        self.block = if offset == END { None } else { Some(Block { offset, hash: self.bytes()? }) };
        Ok(())
    }

    fn bytes<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.file.read_exact(&mut bytes)?;
        Ok(bytes)
    }
}
