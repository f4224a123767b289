//! DNS-01: publishes the TXT record of a challenge, with RFC 2136 or the administrator's program.
//!
//! Only one value is added or removed at a time: a name and its wildcard are validated at the same record.
//!
//! No record may be forgotten. While `_acme-challenge.HOST` exists, a wildcard in the zone does not cover `HOST`.

mod hook;
mod journal;
mod lookup;
mod message;
mod rfc2136;
#[cfg(test)]
mod tests;

use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use tokio::time::Instant;

use self::journal::Entry;
use self::lookup::Server;
use self::message::{Change, Name};
use self::rfc2136::Rfc2136;
use skiff_base::clock::SystemClock;
use skiff_client::Client;
use skiff_object::Status;

/// After this, no further removal is started. The rest stays due.
const REMOVALS_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
pub enum DnsProvider {
    Rfc2136(Box<Rfc2136>),
    /// A program that is run as `present|cleanup FQDN VALUE`.
    Hook(PathBuf),
}

/// Why a provider cannot be set up, or a record cannot be changed. Has no secrets, since it appears in Events.
#[derive(Debug, thiserror::Error)]
pub enum DnsError {
    #[error("{0:?} is not a DNS name")]
    InvalidName(String),
    #[error("the DNS server {0:?} is not HOST or HOST:PORT")]
    InvalidServer(String),
    #[error("the TSIG algorithm {0:?} is not hmac-sha1, hmac-sha256, hmac-sha384 or hmac-sha512")]
    InvalidAlgorithm(String),
    #[error("the TSIG secret is empty or not base64; the file needs only the secret, without quotes or the key's name")]
    InvalidSecret,
    #[error("the value of the TXT record is longer than 255 bytes")]
    InvalidValue,
    #[error("cannot ask the DNS server {server} over TCP: {error}")]
    Exchange { server: String, error: io::Error },
    #[error("{0} leads through too many CNAME records")]
    TooManyAliases(String),
    #[error("the CNAME record of {0} leads to a name with other characters than letters, digits, - and _")]
    InvalidAlias(String),
    #[error("the DNS server {server} has no zone for {name}")]
    NoZone { server: String, name: String },
    #[error("the DNS server {server} rejected the update of {name}: {reason}")]
    Rejected { server: String, name: String, reason: &'static str },
    #[error(
        "the response to the update of {name} lacks the signature of the TSIG key; does {server} lead to the right server?"
    )]
    Unsigned { server: String, name: String },
    #[error("cannot note the TXT records in the ConfigMap kube-system/skiff-acme-records: {0}")]
    Journal(Box<Status>),
    #[error("cannot run the DNS hook {}: it needs a first line such as #!/bin/sh, without a BOM or CRLF", .0.display())]
    NoInterpreter(PathBuf),
    #[error("the DNS hook {} did not end within two minutes", .0.display())]
    HookTimeout(PathBuf),
    #[error("cannot run the DNS hook {}: {error}", program.display())]
    RunHook { program: PathBuf, error: io::Error },
    #[error("the DNS hook {} failed ({status}); its output is in the log of the leader", program.display())]
    HookFailed { program: PathBuf, status: ExitStatus },
}

/// One value of a TXT record.
#[derive(Debug, PartialEq)]
struct Record {
    name: Name,
    value: String,
}

impl DnsProvider {
    /// `server` is `HOST[:PORT]`, and `secret` is in base64. Without a `zone`, the server is asked for it.
    pub fn rfc2136(
        server: &str,
        zone: Option<&str>,
        key_name: &str,
        algorithm: &str,
        secret: &str,
    ) -> Result<Self, DnsError> {
        let key = message::TsigKey::new(key_name, algorithm, secret)?;
        let zone = zone.map(message::name).transpose()?;
        Ok(Self::Rfc2136(Box::new(Rfc2136 { server: Server::parse(server)?, zone, key })))
    }

    /// For each host and value, adds the value at `_acme-challenge.HOST`, or where its CNAME records lead.
    ///
    /// Returns when the zones' servers have them, or after two minutes of waiting: this machine may see another zone than
    /// the certificate authority does. [`Self::withdraw`] has to follow, also after a failure.
    pub(crate) async fn present(&self, client: &Client, challenges: &[(String, String)]) -> Result<(), DnsError> {
        if challenges.is_empty() {
            return Ok(());
        }

        // Before any change, which would hide a wildcard.
        let sources = self.sources().await;
        let mut records = Vec::new();
        for (host, value) in challenges {
            let name = lookup::follow_aliases(&sources, message::name(&format!("_acme-challenge.{host}"))?).await?;
            records.push(Record { name, value: value.clone() });
        }

        // First, because the leader may stop at any time, and a call that fails may have added its record.
        journal::add(client, &records, unix_secs()).await.map_err(|status| DnsError::Journal(Box::new(status)))?;
        for record in &records {
            self.change(Change::Add, record).await?;
        }
        lookup::wait_for(&sources, &records).await;
        Ok(())
    }

    /// Removes the values of [`Self::present`], and leaves the others of their names.
    pub async fn withdraw(&self, client: &Client, challenges: &[(String, String)]) {
        self.remove(client, &|entry| challenges.iter().any(|(_, value)| *value == entry.record.value)).await;
    }

    /// Removes what an earlier leader has left, or what could not be removed. No order may be running.
    pub(crate) async fn clean_up(&self, client: &Client) {
        let now = unix_secs();
        self.remove(client, &|entry| entry.is_due(now)).await;
    }

    async fn remove(&self, client: &Client, is_chosen: &(dyn Fn(&Entry) -> bool + Sync)) {
        let entries = match journal::read(client).await {
            Ok(entries) => entries,
            Err(error) => return tracing::warn!(%error, "cannot read which TXT records are to be removed"),
        };

        let deadline = Instant::now() + REMOVALS_TIMEOUT;
        for entry in entries {
            if !is_chosen(&entry) || Instant::now() >= deadline {
                continue;
            }
            let mut rest = None;
            if let Err(error) = self.change(Change::Remove, &entry.record).await {
                rest = entry.after_failure(unix_secs());
                let name = &entry.record.name;
                tracing::warn!(%error, %name, will_retry = rest.is_some(), "cannot remove the TXT record of a challenge");
            }
            if let Err(error) = journal::set(client, &entry.record, rest).await {
                tracing::warn!(%error, "cannot note the removal of a TXT record");
            }
        }
    }

    async fn change(&self, change: Change, record: &Record) -> Result<(), DnsError> {
        match self {
            Self::Rfc2136(provider) => provider.update(change, &record.name, &record.value).await,
            Self::Hook(program) => hook::run(program, change, &record.name.to_ascii(), &record.value).await,
        }
    }

    /// Whom to ask, in order. A CNAME is often in a zone that the updated server does not have.
    async fn sources(&self) -> Vec<Server> {
        let mut sources = lookup::resolvers().await;
        if let Self::Rfc2136(provider) = self {
            sources.insert(0, provider.server.clone());
        }
        sources
    }
}

fn unix_secs() -> u64 {
    (SystemClock::shared().wall_nanos() / 1_000_000_000) as u64
}
