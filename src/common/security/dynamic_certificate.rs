//! A certificate that can be replaced while it is in use: new TLS connections authenticate with the latest one.
//!
//! Existing connections keep the old certificate. They have to be replaced before it expires, because the API server
//! checks it for each request.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use super::{Identity, SecurityError, tls, x509};

/// A certificate and key for TLS servers and clients.
#[derive(Debug)]
pub struct DynamicCertificate {
    loaded: ArcSwap<Loaded>,
    failures: AtomicU64,
}

struct Loaded {
    identity: Identity,
    certified: Arc<CertifiedKey>,
    begins_secs: i64,
    ends_secs: i64,
}

impl std::fmt::Debug for Loaded {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Loaded").field("ends_secs", &self.ends_secs).finish_non_exhaustive()
    }
}

impl Loaded {
    fn new(identity: Identity) -> Result<Self, SecurityError> {
        let certified = Arc::new(tls::certified(&identity)?);
        let facts = certified.cert.first().and_then(|leaf| x509::certificate_info(leaf));
        let facts = facts.ok_or_else(|| SecurityError::damaged("a certificate", "it cannot be parsed"))?;
        Ok(Self { identity, certified, begins_secs: facts.not_before_secs, ends_secs: facts.not_after_secs })
    }
}

impl DynamicCertificate {
    pub fn new(identity: Identity) -> Result<Arc<Self>, SecurityError> {
        Ok(Arc::new(Self { loaded: ArcSwap::from_pointee(Loaded::new(identity)?), failures: AtomicU64::new(0) }))
    }

    /// Replaces the certificate. An invalid one is rejected, and the old one stays in use.
    pub fn replace(&self, identity: Identity) -> Result<(), SecurityError> {
        self.loaded.store(Arc::new(Loaded::new(identity)?));
        Ok(())
    }

    pub fn identity(&self) -> Identity {
        self.loaded.load().identity.clone()
    }

    /// Start of the certificate's validity, in seconds since the Unix epoch.
    pub fn begins_secs(&self) -> i64 {
        self.loaded.load().begins_secs
    }

    /// Expiry of the certificate, in seconds since the Unix epoch.
    pub fn ends_secs(&self) -> i64 {
        self.loaded.load().ends_secs
    }

    /// Counts a failed renewal.
    pub fn count_failure(&self) {
        self.failures.fetch_add(1, Ordering::Relaxed);
    }

    pub fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }
}

impl ResolvesServerCert for DynamicCertificate {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.loaded.load().certified.clone())
    }
}

impl ResolvesClientCert for DynamicCertificate {
    fn resolve(&self, _hints: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let certified = self.loaded.load().certified.clone();
        certified.key.choose_scheme(schemes).is_some().then_some(certified)
    }

    fn has_certs(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ca::{Authority, Subject};

    #[test]
    fn a_printed_certificate_is_the_same_for_any_key() {
        let folder = tempfile::tempdir().unwrap();
        let authority =
            Authority::open(&folder.path().join("ca"), &folder.path().join("key"), "ca", 1_800_000_000).unwrap();
        let [first, second] = [(); 2].map(|()| {
            DynamicCertificate::new(authority.issue(&Subject::client("a", "b"), 1_800_000_000).unwrap()).unwrap()
        });

        assert_ne!(first.identity().key, second.identity().key);
        assert_eq!(format!("{first:?}"), format!("{second:?}"));
    }
}
