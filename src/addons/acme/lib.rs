//! Certificates for Ingresses and Gateways, from an ACME server or a local CA. Runs on the leader.
//!
//! `plan` decides what is wanted, owned and due, and `controller` has `issuers` do it. What has to outlast a leader
//! is in objects of kube-system. No Secret is ever deleted.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "a test fails if its tasks panic"))]

mod controller;
mod dns;
mod hosts;
mod https;
mod issuers;
mod local_ca;
mod order;
mod plan;
#[cfg(test)]
mod plan_tests;
mod secret;
mod state;

use std::fmt;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};

pub use controller::start;
pub use dns::DnsProvider;
pub use secret::certificate_pem;
pub use state::{Problem, problems};

/// Of the objects below, which tenants must not be able to write.
pub const NAMESPACE: &str = "kube-system";
/// The ConfigMap with back-offs, budgets and problems.
pub const STATE: &str = "skiff-acme-state";
/// The Secret with the certificate and key of the local CA.
pub const LOCAL_CA: &str = "skiff-local-ca";
/// The Secret with an account for each directory.
const ACCOUNTS: &str = "skiff-acme-account";
/// Source of events, and field manager.
const COMPONENT: &str = "skiff-acme";

#[derive(Debug)]
pub struct Settings {
    pub acme: Option<AcmeSettings>,
    /// These and their subdomains get certificates of the local CA. Empty if there is none.
    pub local_domains: Vec<String>,
}

#[derive(Debug)]
pub struct AcmeSettings {
    pub email: String,
    /// A valid `https` URL.
    pub directory: String,
    /// Trusted for the directory in place of the system's CAs.
    pub ca_pem: Option<String>,
    pub binding: Option<AccountBinding>,
    /// Allowed with their subdomains. Empty allows all.
    pub domains: Vec<String>,
    /// New certificates of the account in a week. A namespace may have half of them.
    pub weekly_limit: u16,
    /// Without one, names are validated with HTTP-01.
    pub dns: Option<DnsProvider>,
}

/// The credentials of an external account binding.
pub struct AccountBinding {
    id: String,
    key: Vec<u8>,
}

impl AccountBinding {
    /// `None` unless `key` is in base64, of either alphabet. It may be wrapped, as `base64` prints it.
    pub fn new(id: &str, key: &str) -> Option<Self> {
        let key: String = key.split_whitespace().collect();
        let key = key.trim_end_matches('=').replace('+', "-").replace('/', "_");
        let key = BASE64_URL_SAFE_NO_PAD.decode(key).ok().filter(|key| !key.is_empty())?;
        Some(Self { id: id.trim().to_owned(), key })
    }
}

impl fmt::Debug for AccountBinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.id)
    }
}

/// 128 bits of SHA-256 in hex.
fn digest(bytes: &[u8]) -> String {
    skiff_base::hex::hex(&ring::digest::digest(&ring::digest::SHA256, bytes).as_ref()[..16])
}

#[cfg(test)]
mod tests {
    use super::AccountBinding;

    #[test]
    fn the_key_of_a_binding_is_read_in_both_alphabets_and_wrapped() {
        for text in ["-_-_AQ", "+/+/AQ==\n", "+/+/\r\nAQ==\r\n"] {
            assert_eq!(AccountBinding::new("id", text).unwrap().key, [0xfb, 0xff, 0xbf, 1], "{text}");
        }
        assert!(AccountBinding::new("id", "\n").is_none());
    }
}
