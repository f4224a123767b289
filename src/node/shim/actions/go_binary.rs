//! Tells containerd 2.0 to 2.2 from 1.7 by the package path that Go records in the program.
//!
//! They call `start` alike, but 1.7 refuses version 3 of the task API, and 2.x is slower without it.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

const MAGIC: &[u8] = b"\xff Go buildinf:";
const PACKAGE: &[u8] = b"path\tgithub.com/containerd/containerd/v2/";
/// The ELF class of containerd is taken to be that of the shim.
const WORD: usize = size_of::<usize>();
const SECTION_HEADER_BYTES: usize = 16 + 6 * WORD;
const SECTIONS_MAX: usize = 128;
const WRITABLE_DATA: usize = 0b11;

/// `false` when in doubt: every version works with the answer for 1.x.
pub fn is_containerd_2(program: &Path) -> bool {
    let Ok(file) = File::open(program) else { return false };
    let read = |offset: usize, length: usize| {
        let mut bytes = vec![0; length];
        file.read_exact_at(&mut bytes, offset as u64).ok().map(|()| bytes)
    };
    build_info(read).is_some_and(|info| info.windows(PACKAGE.len()).any(|window| window == PACKAGE))
}

/// The beginning of the section `.go.buildinfo`.
fn build_info(read: impl Fn(usize, usize) -> Option<Vec<u8>>) -> Option<Vec<u8>> {
    let header = read(0, 64).filter(|header| header.starts_with(b"\x7fELF"))?;
    let table_offset = word(&header, 24 + 2 * WORD)?;
    let count = u16::from_ne_bytes(*header.get(36 + 3 * WORD..)?.first_chunk()?);
    let table = read(table_offset, usize::from(count).min(SECTIONS_MAX) * SECTION_HEADER_BYTES)?;

    let data = table.chunks(SECTION_HEADER_BYTES).filter(|section| word(section, 8) == Some(WRITABLE_DATA));
    data.filter_map(|section| read(word(section, 8 + 2 * WORD)?, 256)).find(|start| start.starts_with(MAGIC))
}

fn word(bytes: &[u8], offset: usize) -> Option<usize> {
    Some(usize::from_ne_bytes(*bytes.get(offset..)?.first_chunk()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_build_info_is_found_through_the_section_table() {
        let mut file = vec![0; 1024];
        let mut put = |offset: usize, bytes: &[u8]| file[offset..][..bytes.len()].copy_from_slice(bytes);
        put(0, b"\x7fELF");
        put(24 + 2 * WORD, &100_usize.to_ne_bytes());
        put(36 + 3 * WORD, &2_u16.to_ne_bytes());
        put(100 + SECTION_HEADER_BYTES + 8, &WRITABLE_DATA.to_ne_bytes());
        put(100 + SECTION_HEADER_BYTES + 8 + 2 * WORD, &512_usize.to_ne_bytes());
        put(512, MAGIC);
        assert!(build_info(|offset, length| Some(file.get(offset..offset + length)?.to_vec())).is_some());
    }

    #[test]
    fn other_programs_count_as_old() {
        for path in ["/proc/self/exe", "/dev/null", ""] {
            assert!(!is_containerd_2(Path::new(path)));
        }
    }
}
