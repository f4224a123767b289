//! Reads plain, gzip and zstd data, which it tells apart by their first bytes.

use std::io::{self, BufRead, Read};

use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

/// The name of the compression of data that starts with `head`.
pub fn detect(head: &[u8]) -> Option<&'static str> {
    Some(match head {
        [0x1f, 0x8b, ..] => "gzip",
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => "zstd",
        [0xfd, b'7', b'z', b'X', b'Z', ..] => "xz",
        [b'B', b'Z', b'h', b'1'..=b'9', b'1', ..] => "bzip2",
        [0x04, 0x22, 0x4d, 0x18, ..] => "lz4",
        _ => return None,
    })
}

pub fn decompress(mut input: impl BufRead + 'static) -> io::Result<Box<dyn Read>> {
    Ok(match detect(input.fill_buf()?) {
        None => Box::new(input),
        Some("gzip") => Box::new(flate2::bufread::MultiGzDecoder::new(input)),
        Some("zstd") => Box::new(Zstd { input, frame: FrameDecoder::new() }),
        Some(other) => return Err(io::Error::other(format!("{other} is not supported; use gzip or zstd"))),
    })
}

/// Reads any number of frames, as parallel compressors write them.
struct Zstd<R> {
    input: R,
    frame: FrameDecoder,
}

impl<R: BufRead> Read for Zstd<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.frame.can_collect() == 0 {
            if !self.frame.is_finished() {
                let one_block = BlockDecodingStrategy::UptoBlocks(1);
                self.frame.decode_blocks(&mut self.input, one_block).map_err(io::Error::other)?;
                continue;
            }
            if self.input.fill_buf()?.is_empty() {
                return Ok(0);
            }
            match self.frame.reset(&mut self.input) {
                Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame { length, .. })) => {
                    io::copy(&mut self.input.by_ref().take(length.into()), &mut io::sink())?;
                }
                other => other.map_err(io::Error::other)?,
            }
        }
        self.frame.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_frames_of_zstd_are_read_and_a_truncated_one_fails() {
        let read = |bytes: &[u8]| decompress(io::Cursor::new(bytes.to_vec())).and_then(io::read_to_string);
        let (skipped, frame) = (&b"\x50\x2a\x4d\x18\x01\0\0\0x"[..], &b"\x28\xb5\x2f\xfd\x00\x00\x11\0\0ab"[..]);
        assert_eq!(read(&[skipped, frame, skipped, frame].concat()).unwrap(), "abab");
        assert!(read(&frame[..10]).is_err());
        assert_eq!(read(b"\xfd7zXZ").unwrap_err().to_string(), "xz is not supported; use gzip or zstd");
    }
}
