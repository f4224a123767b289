//! Finds the runtime's archive or skiff's shim in an executable. It follows the ELF file, after a header with its checksum
//! and length.
//!
//! The header comes first, so that a file that was cut short is not taken for a build without a runtime.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::Path;

use sha2::{Digest, Sha256};

use skiff_base::hex::hex;

const RUNTIME_MAGIC: &[u8] = b"\nskiff-runtime-1 ";
const SHIM_MAGIC: &[u8] = b"\nskiff-shim-1 ";
const DIGEST_LEN: usize = 64;
const LENGTH_DIGITS: usize = 20;
/// After the magic come the SHA-256 of the content, a space, its length and a line feed.
const FIELDS_LEN: usize = DIGEST_LEN + 1 + LENGTH_DIGITS + 1;
const ID_LEN: usize = 12;

/// What follows an open executable: the runtime as a tar archive, compressed with Zstandard, or the shim as it is.
#[derive(Debug)]
pub struct Payload {
    file: File,
    offset: u64,
    len: u64,
    digest: String,
}

#[derive(Debug, thiserror::Error)]
pub enum PayloadError {
    #[error("cannot read skiff's executable")]
    Read(#[from] io::Error),
    #[error("skiff's executable is truncated: download or copy it again")]
    Truncated,
    #[error("the container runtime in skiff's executable is damaged: download or copy it again")]
    Damaged,
}

impl Payload {
    /// `None` if the file has no runtime. The content is not verified yet.
    pub fn find(executable: &Path) -> Result<Option<Self>, PayloadError> {
        Self::find_after(RUNTIME_MAGIC, executable)
    }

    /// Returns `None` if the file has no shim, or has it only as a part of a runtime. The content is not verified yet.
    pub fn find_shim(executable: &Path) -> Result<Option<Self>, PayloadError> {
        Self::find_after(SHIM_MAGIC, executable)
    }

    fn find_after(magic: &[u8], executable: &Path) -> Result<Option<Self>, PayloadError> {
        let header_len = magic.len() + FIELDS_LEN;
        let file = File::open(executable)?;
        let file_len = file.metadata()?.len();
        let Some(start) = end_of_elf(&file)? else { return Ok(None) };
        let appended_len = file_len.checked_sub(start).ok_or(PayloadError::Truncated)?;

        let mut header = vec![0; appended_len.min(header_len as u64) as usize];
        file.read_exact_at(&mut header, start)?;
        // Other tools append too, signatures for example.
        if header.is_empty() || !header.iter().zip(magic).all(|(found, expected)| found == expected) {
            return Ok(None);
        }
        if header.len() < header_len {
            return Err(PayloadError::Truncated);
        }

        let (digest, len) = parse_fields(&header[magic.len()..]).ok_or(PayloadError::Damaged)?;
        if appended_len - (header_len as u64) < len {
            return Err(PayloadError::Truncated);
        }
        Ok(Some(Self { file, offset: start + header_len as u64, len, digest }))
    }

    /// Names this version of the runtime.
    pub fn id(&self) -> &str {
        &self.digest[..ID_LEN]
    }

    /// Reads the whole archive.
    pub fn verify(&self) -> Result<(), PayloadError> {
        let mut hasher = digest_io::IoWrapper(Sha256::new());
        io::copy(&mut self.archive()?, &mut hasher)?;
        if hex(&hasher.0.finalize()) == self.digest { Ok(()) } else { Err(PayloadError::Damaged) }
    }

    pub(super) fn archive(&self) -> io::Result<impl Read> {
        let mut file = &self.file;
        file.seek(SeekFrom::Start(self.offset))?;
        Ok(io::BufReader::with_capacity(1 << 16, file.take(self.len)))
    }
}

fn parse_fields(fields: &[u8]) -> Option<(String, u64)> {
    let (digest, len) = str::from_utf8(fields).ok()?.trim_end().split_once(' ')?;
    // It becomes the name of a directory.
    let is_digest = digest.len() == DIGEST_LEN && digest.bytes().all(|byte| byte.is_ascii_hexdigit());
    Some((is_digest.then(|| digest.to_owned())?, len.parse().ok()?))
}

/// The end of the section headers, which linkers put last. `None` for a file that is no little-endian ELF file.
fn end_of_elf(file: &File) -> io::Result<Option<u64>> {
    let mut header = [0; 64];
    match file.read_exact_at(&mut header, 0) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        read => read?,
    }

    let number = |at: usize, len: usize| header[at..at + len].iter().rfold(0, |sum, byte| sum << 8 | u64::from(*byte));
    // e_shoff + e_shentsize * e_shnum, for 32 and 64 bits.
    Ok(match header[..6] {
        [0x7f, b'E', b'L', b'F', 1, 1] => Some(number(0x20, 4) + number(0x2e, 2) * number(0x30, 2)),
        [0x7f, b'E', b'L', b'F', 2, 1] => Some(number(0x28, 8).saturating_add(number(0x3a, 2) * number(0x3c, 2))),
        _ => None,
    })
}
