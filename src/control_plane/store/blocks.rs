//! The parts of a snapshot file: a header, blocks of records, and a summary. The format is documented in
//! `docs/development/design/store.md`.

use std::borrow::Cow;
use std::io::{self, Read, Write};

use super::snapshot_state::{SnapshotState, Summary, encode_record};
use super::wire::{Reader, WireError, checksum, put_bytes};
use skiff_base::seal::{Seal, SealError};
use skiff_object::ObjectRef;

const MAGIC: &[u8; 7] = b"SKIFFSN";
/// File formats: 2 may contain encrypted records, 3 also compressed blocks, 4 begins with the cluster's keys. Since
/// format 3 the header has a checksum, so that a flipped bit is not mistaken for a newer format.
const PLAIN: u8 = b'1';
const SEALED: u8 = b'2';
const PACKED: u8 = b'3';
const WITH_KEYS: u8 = b'4';

const RECORDS: u8 = 1;
const SUMMARY: u8 = 2;
/// Records compressed with LZ4, after their uncompressed length.
const PACKED_RECORDS: u8 = 3;
/// The cluster's keys, which the store does not interpret.
const KEYS: u8 = 4;
/// An encrypted part of a whole snapshot file: see [`super::cipher`].
const ENCRYPTED: u8 = 5;

const WHAT: &str = "a block of a snapshot";
pub(super) const BLOCK_BYTES: usize = 256 << 10;
/// Upper limit for reading: a block holds at least one object and ends soon after `BLOCK_BYTES`.
const BLOCK_BYTES_MAX: usize = 4 << 20;

/// Why a snapshot could not be written.
pub(super) enum Failure {
    Io(io::Error),
    Seal(SealError),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// The header of a file.
pub(super) enum Head {
    Known,
    /// Written by a newer version.
    Newer(char),
    Foreign(u64),
}

/// A block as stored in the file.
pub(super) struct Block {
    kind: u8,
    pub bytes: Vec<u8>,
}

impl Block {
    pub fn is_summary(&self) -> bool {
        self.kind == SUMMARY
    }

    pub fn is_keys(&self) -> bool {
        self.kind == KEYS
    }

    pub fn is_encrypted(&self) -> bool {
        self.kind == ENCRYPTED
    }

    /// Calls `take` for each record of the block.
    pub fn records(&self, mut take: impl FnMut(&[u8]) -> Result<(), WireError>) -> Result<(), WireError> {
        let records = match self.kind {
            PACKED_RECORDS => unpack(&self.bytes)?,
            _ => self.bytes.as_slice().into(),
        };
        let mut reader = Reader::new(WHAT, &records);
        while !reader.is_empty() {
            take(reader.bytes()?)?;
        }
        Ok(())
    }
}

fn unpack(packed: &[u8]) -> Result<Cow<'_, [u8]>, WireError> {
    let len = packed.first_chunk().map_or(0, |len| u32::from_le_bytes(*len));
    if len as usize > BLOCK_BYTES_MAX {
        return Err(WireError::Value { what: WHAT, value: len.into() });
    }
    let records = lz4_flex::block::decompress_size_prepended(packed);
    records.map(Cow::Owned).map_err(|_| WireError::Checksum { what: WHAT })
}

pub(super) fn head(input: &mut dyn Read) -> io::Result<Head> {
    let mut head = [0; MAGIC.len() + 1];
    input.read_exact(&mut head)?;
    let [name @ .., format] = &head;
    if name == MAGIC && matches!(*format, PLAIN | SEALED) {
        return Ok(Head::Known);
    }
    let mut sum = [0; 4];
    input.read_exact(&mut sum)?;
    Ok(match (sum == checksum(&head).to_le_bytes(), *format) {
        (false, _) => Head::Foreign(u64::from_le_bytes(head)),
        (true, PACKED | WITH_KEYS) => Head::Known,
        (true, newer) => Head::Newer(char::from(newer)),
    })
}

/// Writes `keys`, unless empty, and the whole state. Blocks are compressed if `pack` is set and that makes them shorter.
pub(super) fn write(
    output: &mut dyn Write,
    base: &SnapshotState,
    keys: &[u8],
    seal: &dyn Seal,
    pack: bool,
) -> Result<Summary, Failure> {
    let format = match seal.generation() {
        _ if !keys.is_empty() => WITH_KEYS,
        _ if pack => PACKED,
        0 => PLAIN,
        _ => SEALED,
    };
    put_start(output, format, keys)?;

    let mut records = Vec::with_capacity(BLOCK_BYTES + 8192);
    let mut sum = 0u64;
    for object in base.state.objects.values() {
        let (record, adds) = encode_record(object, seal).map_err(Failure::Seal)?;
        sum = sum.wrapping_add(adds);
        put_bytes(&mut records, &record);
        if records.len() >= BLOCK_BYTES {
            put_records(output, &records, pack)?;
            records.clear();
        }
    }
    put_records(output, &records, pack)?;
    let summary = Summary::of(base, sum);
    put_block(output, SUMMARY, &summary.encode())?;
    Ok(summary)
}

/// Begins a file whose `keys` are followed by encrypted blocks in place of the state.
pub(super) fn start_encrypted(output: &mut dyn Write, keys: &[u8]) -> io::Result<()> {
    put_start(output, WITH_KEYS, keys)
}

pub(super) fn put_encrypted(output: &mut dyn Write, bytes: &[u8]) -> io::Result<()> {
    put_block(output, ENCRYPTED, bytes)
}

fn put_start(output: &mut dyn Write, format: u8, keys: &[u8]) -> io::Result<()> {
    if keys.len() > BLOCK_BYTES_MAX {
        return Err(io::Error::other("the cluster's keys are larger than 4 MiB"));
    }
    let mut head = [&MAGIC[..], &[format]].concat();
    if format >= PACKED {
        head.extend(checksum(&head).to_le_bytes());
    }
    output.write_all(&head)?;

    // The keys come first, because a reader needs them to decrypt the records.
    if keys.is_empty() { Ok(()) } else { put_block(output, KEYS, keys) }
}

/// Encodes one block of `objects`, compressed if that makes it shorter.
pub(super) fn encode<'a>(
    objects: impl IntoIterator<Item = &'a ObjectRef>,
    seal: &dyn Seal,
) -> Result<Vec<u8>, Failure> {
    let mut records = Vec::new();
    for object in objects {
        let (record, _) = encode_record(object, seal).map_err(Failure::Seal)?;
        put_bytes(&mut records, &record);
    }
    let mut block = Vec::new();
    put_records(&mut block, &records, true)?;
    Ok(block)
}

fn put_records(output: &mut dyn Write, records: &[u8], pack: bool) -> io::Result<()> {
    if pack {
        let packed = lz4_flex::block::compress_prepend_size(records);
        if packed.len() < records.len() {
            return put_block(output, PACKED_RECORDS, &packed);
        }
    }
    put_block(output, RECORDS, records)
}

fn put_block(output: &mut dyn Write, kind: u8, bytes: &[u8]) -> io::Result<()> {
    let len = u32::try_from(bytes.len()).map_err(|_| io::ErrorKind::FileTooLarge)?;
    let head = [&[kind][..], &len.to_le_bytes(), &checksum(bytes).to_le_bytes()].concat();
    output.write_all(&head)?;
    output.write_all(bytes)
}

/// Reads the next block and verifies its checksum.
pub(super) fn next(input: &mut dyn Read) -> io::Result<Result<Block, WireError>> {
    let mut head = [0; 9];
    input.read_exact(&mut head)?;
    let [kind, l0, l1, l2, l3, sum @ ..] = head;
    let len = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
    if len > BLOCK_BYTES_MAX {
        return Ok(Err(WireError::Value { what: WHAT, value: len as u64 }));
    }
    let mut bytes = vec![0; len];
    input.read_exact(&mut bytes)?;
    if checksum(&bytes).to_le_bytes() != sum {
        return Ok(Err(WireError::Checksum { what: WHAT }));
    }
    Ok(match kind {
        RECORDS | SUMMARY | PACKED_RECORDS | KEYS | ENCRYPTED => Ok(Block { kind, bytes }),
        other => Err(WireError::Value { what: WHAT, value: other.into() }),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn records_of(block: &Block) -> Result<Vec<Vec<u8>>, WireError> {
        let mut all = Vec::new();
        block
            .records(|record| {
                all.push(record.to_owned());
                Ok(())
            })
            .map(|()| all)
    }

    #[test]
    fn records_are_compressed_only_if_enabled_and_smaller() {
        let text = r#"{"kind":"Pod","metadata":{"name":"a"}}"#.repeat(40);
        for (pack, record, is_packed) in [(true, text.as_str(), true), (true, "x", false), (false, &text, false)] {
            let (mut records, mut file) = (Vec::new(), Vec::new());
            put_bytes(&mut records, record.as_bytes());
            put_records(&mut file, &records, pack).unwrap();
            assert_eq!(file.len() < record.len() / 4, is_packed, "{record}");
            let block = next(&mut &file[..]).unwrap().unwrap();
            assert_eq!(records_of(&block).unwrap(), [record.as_bytes()]);
        }
    }

    #[test]
    fn a_header_bit_flip_is_not_mistaken_for_a_newer_format() {
        let mut file = Vec::new();
        let nothing_sealed = skiff_base::seal::NoSeal;
        assert!(write(&mut file, &SnapshotState::default(), &[], &nothing_sealed, true).is_ok());
        assert!(matches!(head(&mut &file[..]).unwrap(), Head::Known));
        for bit in 0..12 * 8 {
            let mut flipped = file.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let mut input = &flipped[..];
            let is_known = matches!(head(&mut input).unwrap(), Head::Known);
            assert!(!is_known || next(&mut input).unwrap().is_err(), "bit {bit}");
            assert!(!matches!(head(&mut &flipped[..]).unwrap(), Head::Newer(_)), "bit {bit}");
        }
    }

    #[test]
    fn invalid_compressed_blocks_are_rejected() {
        for packed in [&b""[..], &[1], &[0xff, 0xff, 0xff, 0x7f, 0], &[9, 0, 0, 0, 0x10]] {
            let block = Block { kind: PACKED_RECORDS, bytes: packed.to_owned() };
            assert!(records_of(&block).is_err(), "{packed:?}");
        }
    }
}
