//! Client certificate authentication: the common name is the user name, and the organizations are the groups.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use rustls_pki_types::CertificateDer;

use super::{Refused, authenticated};
use skiff_base::metrics::metrics;
use skiff_object::User;
use skiff_security::SecurityError;
use skiff_security::tls::ChainVerifier;
use skiff_security::x509;

/// Capacity of the cache that avoids verifying a certificate on every request: the two certificates of each of 5,000
/// agents, before and after a renewal. An entry takes about 1 KB.
const REMEMBERED_MAX: usize = 24_000;

const DAY: f64 = 86_400.0;

metrics! { ApiServer:
    LIFETIME: Histogram = "apiserver_client_certificate_expiration_seconds" []
        "Remaining lifetime of the client certificates in use, sampled once a second each.",
        &[0.0, 1_800.0, 3_600.0, 21_600.0, DAY, 2.0 * DAY, 4.0 * DAY, 7.0 * DAY, 30.0 * DAY, 90.0 * DAY, 360.0 * DAY];
}

/// Verifies certificates against one CA.
pub struct Certificates {
    verifier: ChainVerifier,
    remembered: Mutex<HashMap<Vec<u8>, VerifiedCertificate>>,
}

#[derive(Clone)]
struct VerifiedCertificate {
    user: Arc<User>,
    until_secs: i64,
    sampled_secs: i64,
}

impl Certificates {
    pub fn of(authority: &[CertificateDer<'static>]) -> Result<Self, SecurityError> {
        Ok(Self { verifier: ChainVerifier::new(authority)?, remembered: Mutex::default() })
    }

    pub fn user(&self, chain: &[CertificateDer<'static>], now_secs: i64) -> Result<Arc<User>, Refused> {
        self.verify(chain, now_secs).map(|verified| verified.user)
    }

    /// Returns the last second in which the chain is valid, or `None` if it is refused at `now_secs`.
    pub fn last_valid_secs(&self, chain: &[CertificateDer<'static>], now_secs: i64) -> Option<i64> {
        self.verify(chain, now_secs).ok().map(|verified| verified.until_secs)
    }

    fn verify(&self, chain: &[CertificateDer<'static>], now_secs: i64) -> Result<VerifiedCertificate, Refused> {
        let leaf = chain.first().ok_or_else(|| Refused::because("no certificate"))?;
        if let Some(known) = self.lock().get_mut(leaf.as_ref()).filter(|known| now_secs <= known.until_secs) {
            if std::mem::replace(&mut known.sampled_secs, now_secs) != now_secs {
                LIFETIME.with(&[]).observe_number((known.until_secs - now_secs) as f64);
            }
            return Ok(known.clone());
        }

        // Without the lock, so that agents which reconnect do not delay the requests of others.
        let until_secs = self.verifier.accepts_until(chain, now_secs).map_err(Refused::because)?;
        let facts = x509::certificate_info(leaf).ok_or_else(|| Refused::because("unreadable certificate"))?;
        if facts.common_name.is_empty() {
            return Err(Refused::because("certificate without a common name"));
        }
        let uid = x509::user_uid(leaf).ok_or_else(|| Refused::because("certificate with an empty UID, or several"))?;
        let mut user = User { name: facts.common_name, uid, groups: facts.organizations, ..User::default() };
        user.extra.insert(
            "authentication.kubernetes.io/credential-id".into(),
            vec![format!("X509SHA256={}", facts.fingerprint)],
        );
        let known = VerifiedCertificate { user: authenticated(Arc::new(user)), until_secs, sampled_secs: 0 };
        let mut remembered = self.lock();
        if remembered.len() >= REMEMBERED_MAX {
            remembered.clear();
        }
        remembered.insert(leaf.to_vec(), known.clone());
        Ok(known)
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Vec<u8>, VerifiedCertificate>> {
        self.remembered.lock()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

    use super::*;

    #[test]
    fn the_uid_of_a_certificate_is_that_of_its_user() {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificates = Certificates::of(&[params.self_signed(&key).unwrap().der().clone()]).unwrap();
        let issuer = Issuer::new(params, key);

        let uid_of = |uid: &str| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, "ann");
            params.distinguished_name.push(DnType::CustomDnType(vec![1, 3, 6, 1, 4, 1, 57683, 2]), uid);
            let leaf = params.signed_by(&KeyPair::generate().unwrap(), &issuer).unwrap();
            certificates.user(&[leaf.der().clone()], 1_800_000_000).ok().map(|user| user.uid.clone())
        };
        assert_eq!(uid_of("17").as_deref(), Some("17"));
        assert_eq!(uid_of(""), None);
    }
}
