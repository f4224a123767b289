//! MAC addresses.

use std::fmt;
use std::str::FromStr;

use sha2::{Digest, Sha256};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mac(pub [u8; 6]);

impl Mac {
    /// The same address for the same text, on every machine and after every reboot.
    pub(crate) fn derived_from(text: &str) -> Self {
        let digest = Sha256::digest(text.as_bytes());
        // Locally administered, unicast.
        Self([0x0a, digest[0], digest[1], digest[2], digest[3], digest[4]])
    }
}

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

impl FromStr for Mac {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let bytes = text.split(':').map(|byte| {
            let is_byte = byte.len() == 2 && byte.bytes().all(|digit| digit.is_ascii_hexdigit());
            if is_byte { u8::from_str_radix(byte, 16).map_err(drop) } else { Err(()) }
        });
        bytes.collect::<Result<Vec<u8>, ()>>()?.try_into().map(Self).map_err(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_derived_address_is_unicast_and_round_trips() {
        let mac = Mac::derived_from("node-1");
        assert_eq!(mac.0[0] & 0b11, 0b10);
        assert_eq!(mac.to_string().parse(), Ok(mac));
        assert_ne!(mac, Mac::derived_from("node-2"));
        for bad in ["", "0a:00", "0a:00:00:00:00:0g", "0a:00:00:00:00:00:00", "+a:00:00:00:00:00"] {
            assert_eq!(bad.parse::<Mac>(), Err(()), "{bad}");
        }
    }
}
