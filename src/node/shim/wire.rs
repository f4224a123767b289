//! Unary ttrpc over a Unix socket, and protobuf's well-known types as containerd uses them.
//!
//! A frame is the length of its body (4 bytes), a stream ID (4), a type (1), flags (1) and the body.

use std::io;
use std::time::SystemTime;

use containerd_shim_protos::protobuf::well_known_types::{any::Any, timestamp::Timestamp};
use containerd_shim_protos::protobuf::{Message, MessageField};
use containerd_shim_protos::ttrpc::{Code, Request, Response, Status};
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::error::{Error, Result};

pub const HEADER_BYTES: usize = 10;
pub const REQUEST: u8 = 1;
const RESPONSE: u8 = 2;
/// ttrpc's own limit, which older clients do not check.
pub const BODY_BYTES_MAX: u32 = 4 << 20;

pub struct Frame {
    pub stream: u32,
    pub kind: u8,
    /// `None` if it is over the limit.
    pub body: Option<Vec<u8>>,
    length: u32,
}

impl Frame {
    /// A frame whose body has the announced length and is yet to be read.
    pub fn announced_by(header: [u8; HEADER_BYTES]) -> Frame {
        let [l0, l1, l2, l3, s0, s1, s2, s3, kind, _flags] = header;
        let length = u32::from_be_bytes([l0, l1, l2, l3]);
        let body = (length <= BODY_BYTES_MAX).then(|| vec![0; length as usize]);
        Frame { stream: u32::from_be_bytes([s0, s1, s2, s3]), kind, body, length }
    }

    /// Skips a body that is over the limit: containerd kills the container of a shim that hangs up.
    pub async fn read(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Frame> {
        let mut header = [0; HEADER_BYTES];
        from.read_exact(&mut header).await?;
        let mut frame = Frame::announced_by(header);
        match &mut frame.body {
            Some(body) => _ = from.read_exact(body).await?,
            None => _ = tokio::io::copy(&mut from.take(frame.length.into()), &mut tokio::io::sink()).await?,
        }
        Ok(frame)
    }

    /// The status of a response.
    pub fn code(&self) -> Code {
        let response = self.body.as_ref().and_then(|body| Response::parse_from_bytes(body).ok());
        response.map_or(Code::UNKNOWN, |response| response.status.code.enum_value_or(Code::UNKNOWN))
    }
}

pub fn request(stream: u32, service: &str, method: &str, payload: Vec<u8>) -> Vec<u8> {
    let request = Request { service: service.into(), method: method.into(), payload, ..Default::default() };
    frame(stream, REQUEST, &encode(&request))
}

pub fn response(stream: u32, result: Result<Vec<u8>>) -> Vec<u8> {
    let mut response = Response::new();
    let mut status = Status::new();
    match result {
        Ok(payload) => response.payload = payload,
        Err(error) => {
            status.code = error.code().into();
            status.message = error.to_string();
        }
    }
    response.status = MessageField::some(status);
    frame(stream, RESPONSE, &encode(&response))
}

fn frame(stream: u32, kind: u8, body: &[u8]) -> Vec<u8> {
    [&(body.len() as u32).to_be_bytes()[..], &stream.to_be_bytes(), &[kind, 0], body].concat()
}

pub fn encode(message: &impl Message) -> Vec<u8> {
    // Only proto2's required fields can fail this, and containerd has none.
    message.write_to_bytes().unwrap_or_default()
}

pub fn decode<M: Message>(bytes: &[u8]) -> Result<M> {
    M::parse_from_bytes(bytes).map_err(|error| Error::InvalidArgument(format!("malformed {}: {error}", M::NAME)))
}

/// containerd names a type without the usual host.
pub fn pack<M: Message>(package: &str, message: &M) -> MessageField<Any> {
    MessageField::some(Any { type_url: format!("{package}.{}", M::NAME), value: encode(message), ..Any::new() })
}

/// An absent or empty value is the default of any type.
pub fn unpack<M: Message>(package: &str, any: &Any) -> Result<M> {
    if !any.value.is_empty() && any.type_url.rsplit('/').next() != Some(&format!("{package}.{}", M::NAME)) {
        return Err(Error::InvalidArgument(format!("expected {package}.{}, got {}", M::NAME, any.type_url)));
    }
    decode(&any.value)
}

/// `None` is Go's zero time, in the year 1.
pub fn timestamp(time: Option<SystemTime>) -> MessageField<Timestamp> {
    let zero = Timestamp { seconds: -62_135_596_800, ..Timestamp::new() };
    MessageField::some(time.map_or(zero, Timestamp::from))
}

#[cfg(test)]
mod tests {
    use containerd_shim_protos::shim::oci::{Options, ProcessDetails};

    use super::*;

    #[tokio::test]
    async fn a_response_carries_its_stream_and_code() {
        let bytes = response(7, Err(Error::NotFound("gone".into())));
        let frame = Frame::read(&mut &bytes[..]).await.unwrap();
        assert_eq!((frame.stream, frame.kind, frame.code()), (7, RESPONSE, Code::NOT_FOUND));
    }

    #[tokio::test]
    async fn the_frame_after_an_oversized_one_is_read() {
        let bytes = [frame(1, REQUEST, &vec![0; BODY_BYTES_MAX as usize + 1]), frame(3, REQUEST, b"next")].concat();
        let mut connection = &bytes[..];
        assert_eq!(Frame::read(&mut connection).await.unwrap().body, None);
        assert_eq!(Frame::read(&mut connection).await.unwrap().body.unwrap(), b"next");
    }

    #[test]
    fn options_of_another_type_are_refused() {
        let other = pack("a", &ProcessDetails { exec_id: "x".into(), ..Default::default() });
        assert!(unpack::<Options>("a", &other).is_err());
        assert_eq!(unpack::<ProcessDetails>("a", &other).unwrap().exec_id, "x");
        assert_eq!(unpack::<Options>("a", &Any::new()), Ok(Options::new()));
    }
}
