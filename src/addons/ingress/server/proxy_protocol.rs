//! Reads the header of the PROXY protocol, versions 1 and 2.

use std::io;
use std::net::IpAddr;

use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::TcpStream;

const V2_SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
const V1_BYTES_MAX: usize = 107;

/// Waits for the first bytes, and returns whether they begin a header. A sender writes its header at once.
pub async fn is_next(stream: &TcpStream) -> io::Result<bool> {
    let mut start = [0; 6];
    stream.peek(&mut start).await?;
    Ok(start == *b"PROXY " || V2_SIGNATURE.starts_with(&start))
}

/// Reads exactly the header. Returns the client's address; `None` for the load balancer's own connections.
pub async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<IpAddr>> {
    let invalid = || io::Error::new(io::ErrorKind::InvalidData, "missing or invalid PROXY protocol header");
    let mut header = vec![0; V2_SIGNATURE.len()];
    stream.read_exact(&mut header).await?;
    if header == V2_SIGNATURE {
        let [command, family, high, low] = stream.read_u32().await?.to_be_bytes();
        let mut rest = vec![0; u16::from_be_bytes([high, low]).into()];
        stream.read_exact(&mut rest).await?;
        return match (command, family >> 4) {
            (0x21, 1) => rest.first_chunk::<4>().map(|ip| Some((*ip).into())).ok_or_else(invalid),
            (0x21, 2) => rest.first_chunk::<16>().map(|ip| Some((*ip).into())).ok_or_else(invalid),
            (0x20 | 0x21, _) => Ok(None),
            _ => Err(invalid()),
        };
    }
    while !header.ends_with(b"\r\n") {
        if !header.starts_with(b"PROXY ") || header.len() == V1_BYTES_MAX {
            return Err(invalid());
        }
        header.push(stream.read_u8().await?);
    }
    match String::from_utf8_lossy(&header).split_ascii_whitespace().collect::<Vec<_>>()[..] {
        ["PROXY", "TCP4" | "TCP6", client, _, _, _] => client.parse().map(Some).map_err(|_| invalid()),
        ["PROXY", "UNKNOWN", ..] => Ok(None),
        _ => Err(invalid()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn both_versions_leave_the_request_unread() {
        let v2 = [&V2_SIGNATURE[..], &[0x21, 0x11, 0, 12, 192, 0, 2, 7, 192, 0, 2, 1, 1, 1, 0, 80], b"GET"].concat();
        for mut stream in [&v2[..], b"PROXY TCP4 192.0.2.7 192.0.2.1 257 80\r\nGET"] {
            assert_eq!(read(&mut stream).await.unwrap(), Some([192, 0, 2, 7].into()));
            assert_eq!(stream, b"GET");
        }
        assert!(read(&mut &b"GET / HTTP/1.1\r\n\r\n"[..]).await.is_err());
    }
}
