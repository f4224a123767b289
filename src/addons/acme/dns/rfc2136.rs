//! Changes a record with a dynamic update, signed with TSIG.

use super::lookup::{self, Server};
use super::message::{self, Change, Name, TsigKey};
use super::{DnsError, unix_secs};

#[derive(Clone, Debug)]
pub struct Rfc2136 {
    pub(super) server: Server,
    pub(super) zone: Option<Name>,
    pub(super) key: TsigKey,
}

impl Rfc2136 {
    /// May be repeated: a server ignores a value that it already has, and the removal of one that it lacks.
    pub(super) async fn update(&self, change: Change, name: &Name, value: &str) -> Result<(), DnsError> {
        let zone = self.zone_of(name).await?;
        let request = self.key.sign(message::update(change, &zone, name, value)?, unix_secs());
        let response = self.server.exchange(&request.bytes).await?;

        // The rejection of a key has no signature.
        let server = self.server.to_string();
        match response.rejection() {
            Some(reason) => Err(DnsError::Rejected { server, name: name.to_ascii(), reason }),
            None if self.key.verifies(&request, &response) => Ok(()),
            None => Err(DnsError::Unsigned { server, name: name.to_ascii() }),
        }
    }

    async fn zone_of(&self, name: &Name) -> Result<Name, DnsError> {
        if let Some(zone) = &self.zone {
            return Ok(zone.clone());
        }
        let zone = lookup::zone_of(std::slice::from_ref(&self.server), name).await?;
        zone.ok_or_else(|| DnsError::NoZone { server: self.server.to_string(), name: name.to_ascii() })
    }
}
