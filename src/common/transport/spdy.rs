//! As much of SPDY/3.1 as exec, attach and port-forward need.
//!
//! It opens and accepts streams, sends and receives data. Header blocks are sent as uncompressed deflate blocks. Received
//! header blocks are ignored. Neither side uses flow control.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};

const VERSION: u16 = 0x8003;
const SYN_STREAM: u16 = 1;
const SYN_REPLY: u16 = 2;
const RST_STREAM: u16 = 3;
const PING: u16 = 6;
const GO_AWAY: u16 = 7;
const FLAG_FIN: u8 = 1;
const HEADER_LEN: usize = 8;
/// Zlib header without a dictionary.
const ZLIB_HEADER: [u8; 2] = [0x78, 0x01];
/// Maximum frame size.
const FRAME_BYTES_MAX: usize = 1 << 24;

/// A received frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// The peer waits for [`Writer::reply`].
    Open {
        stream: u32,
    },
    Data {
        stream: u32,
        data: Bytes,
        is_last: bool,
    },
    Reset {
        stream: u32,
    },
    /// Must be sent back unchanged.
    Ping {
        raw: Bytes,
    },
    GoAway,
    /// Ignored.
    Other,
}

/// Writes frames.
#[derive(Debug, Default)]
pub struct Writer {
    has_begun: bool,
}

impl Writer {
    /// Opens `stream`. Header names must be lower-case.
    pub fn open(&mut self, stream: u32, headers: &[(&str, &str)]) -> Bytes {
        let mut block = BytesMut::new();
        block.put_u32(headers.len() as u32);
        for (name, value) in headers {
            for text in [name, value] {
                block.put_u32(text.len() as u32);
                block.put_slice(text.as_bytes());
            }
        }
        let compressed = self.stored(&block);
        let mut frame = control(SYN_STREAM, 10 + compressed.len());
        frame.put_u32(stream);
        frame.put_u32(0); // no associated stream
        frame.put_u16(0); // highest priority, no slot
        frame.put_slice(&compressed);
        frame.freeze()
    }

    /// Accepts a stream that the peer has opened.
    pub fn reply(&mut self, stream: u32) -> Bytes {
        let no_headers = self.stored(&0_u32.to_be_bytes());
        let mut frame = control(SYN_REPLY, 4 + no_headers.len());
        frame.put_u32(stream);
        frame.put_slice(&no_headers);
        frame.freeze()
    }

    /// Encodes a header block as stored deflate blocks. The final empty block flushes the decompressor.
    fn stored(&mut self, block: &[u8]) -> BytesMut {
        let mut out = BytesMut::new();
        if !std::mem::replace(&mut self.has_begun, true) {
            out.put_slice(&ZLIB_HEADER);
        }
        for chunk in block.chunks(usize::from(u16::MAX)).chain([&[][..]]) {
            let length = chunk.len() as u16;
            out.put_u8(0); // stored, more to come
            out.put_u16_le(length);
            out.put_u16_le(!length);
            out.put_slice(chunk);
        }
        out
    }
}

/// Sends data; `is_last` half-closes the stream.
pub fn data(stream: u32, data: &[u8], is_last: bool) -> Bytes {
    let mut frame = BytesMut::with_capacity(HEADER_LEN + data.len());
    frame.put_u32(stream & 0x7fff_ffff);
    let flags = if is_last { FLAG_FIN } else { 0 };
    frame.put_u32(u32::from(flags) << 24 | data.len() as u32 & 0xff_ffff);
    frame.put_slice(data);
    frame.freeze()
}

fn control(kind: u16, length: usize) -> BytesMut {
    let mut frame = BytesMut::with_capacity(HEADER_LEN + length);
    frame.put_u16(VERSION);
    frame.put_u16(kind);
    frame.put_u32(length as u32 & 0xff_ffff);
    frame
}

/// Reads the next frame from `buffer`; `None` if it is incomplete.
pub fn read(buffer: &mut BytesMut) -> io::Result<Option<Frame>> {
    Ok(read_raw(buffer)?.map(|(_, frame)| frame))
}

/// Like [`read`], with the frame's raw bytes.
pub fn read_raw(buffer: &mut BytesMut) -> io::Result<Option<(Bytes, Frame)>> {
    if buffer.len() < HEADER_LEN {
        return Ok(None);
    }
    let word = (&buffer[..4]).get_u32();
    let tail = (&buffer[4..8]).get_u32();
    let (flags, length) = ((tail >> 24) as u8, (tail & 0xff_ffff) as usize);
    if length > FRAME_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "a SPDY frame is too long"));
    }
    if buffer.len() < HEADER_LEN + length {
        buffer.reserve(HEADER_LEN + length - buffer.len());
        return Ok(None);
    }
    let raw = buffer.split_to(HEADER_LEN + length).freeze();
    let body = raw.slice(HEADER_LEN..);
    if word & 0x8000_0000 == 0 {
        return Ok(Some((raw, Frame::Data { stream: word, data: body, is_last: flags & FLAG_FIN != 0 })));
    }
    let frame = match (word & 0xffff) as u16 {
        SYN_STREAM if body.len() >= 4 => Frame::Open { stream: (&body[..]).get_u32() & 0x7fff_ffff },
        RST_STREAM if body.len() >= 4 => Frame::Reset { stream: (&body[..]).get_u32() & 0x7fff_ffff },
        PING => Frame::Ping { raw: raw.clone() },
        GO_AWAY => Frame::GoAway,
        _ => Frame::Other,
    };
    Ok(Some((raw, frame)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;

    #[test]
    fn data_frames_survive_being_cut_up() {
        let sent = [data(3, b"hello", false), data(3, b"", true)].concat();
        let (mut buffer, mut got) = (BytesMut::new(), Vec::new());
        for byte in sent {
            buffer.put_u8(byte);
            got.extend(read(&mut buffer).unwrap());
        }
        assert_eq!(got[0], Frame::Data { stream: 3, data: Bytes::from("hello"), is_last: false });
        assert_eq!(got[1], Frame::Data { stream: 3, data: Bytes::new(), is_last: true });
    }

    #[test]
    fn header_blocks_decompress_as_one_stream() {
        let mut writer = Writer::default();
        let blocks: Vec<u8> = ["stdin", "error"]
            .iter()
            .flat_map(|kind| writer.open(1, &[("streamtype", kind)])[HEADER_LEN + 10..].to_vec())
            .collect();
        let mut plain = [0; 2 * (4 + 4 + 10 + 4 + 5)];
        flate2::read::ZlibDecoder::new(&blocks[..]).read_exact(&mut plain).unwrap();
        assert!(plain.ends_with(b"\0\0\0\x05error"));
    }
}
