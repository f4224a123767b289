//! Tickets: `RIGHTS.EXPIRY.SIGNATURE`. The signature also covers the node and the repository, which the request shows.
//!
//! The master key signs, so every server accepts a ticket, whatever happens to CAs and tokens.

use super::keys::MasterKey;
use super::{Error, Rights};
use skiff_security::same_secret;
use skiff_volume_api::backups::RepositoryId;

/// Outlasts an election, and clocks that differ by minutes.
const LIFETIME_SECS: i64 = 3600;

pub(super) fn issue(key: &MasterKey, node: &str, id: &RepositoryId, rights: Rights, now_secs: i64) -> String {
    let rights = match rights {
        Rights::Read => "read",
        Rights::Append => "append",
        Rights::All => "all",
    };
    let claims = format!("{rights}.{}", now_secs + LIFETIME_SECS);
    format!("{claims}.{}", signature(key, node, id, &claims))
}

pub(super) fn verify(
    key: &MasterKey,
    node: &str,
    id: &RepositoryId,
    ticket: &str,
    now_secs: i64,
) -> Result<Rights, Error> {
    let (claims, offered) = ticket.rsplit_once('.').ok_or(Error::InvalidTicket)?;
    if !same_secret(offered.as_bytes(), signature(key, node, id, claims).as_bytes()) {
        return Err(Error::InvalidTicket);
    }

    let (rights, expiry) = claims.split_once('.').ok_or(Error::InvalidTicket)?;
    if now_secs >= expiry.parse::<i64>().map_err(|_| Error::InvalidTicket)? {
        return Err(Error::ExpiredTicket);
    }
    match rights {
        "read" => Ok(Rights::Read),
        "append" => Ok(Rights::Append),
        // No node gets more, even with a signature.
        _ => Err(Error::InvalidTicket),
    }
}

fn signature(key: &MasterKey, node: &str, id: &RepositoryId, claims: &str) -> String {
    key.derive("ticket", &format!("{id}\n{claims}\n{node}"))
}
