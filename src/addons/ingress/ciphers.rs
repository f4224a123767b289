//! The cipher suites and key exchanges that a TLSOption rules out, of those that the proxy has.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::{CipherSuite, CommonState, NamedGroup};

use skiff_security::tls;

/// The suites of TLS 1.2 that the proxy has, by the names of Go. As in Go, those of TLS 1.3 cannot be chosen.
const SUITES: [(CipherSuite, &[&str]); 6] = [
    (CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, &["TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"]),
    (CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, &["TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"]),
    (
        CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
        &["TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305", "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256"],
    ),
    (CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256, &["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"]),
    (CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384, &["TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384"]),
    (
        CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
        &["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256"],
    ),
];
const GROUPS: [(NamedGroup, &[&str]); 3] = [
    (NamedGroup::X25519, &["X25519", "x25519"]),
    (NamedGroup::secp256r1, &["CurveP256", "secp256r1"]),
    (NamedGroup::secp384r1, &["CurveP384", "secp384r1"]),
];

/// The default excludes nothing.
#[derive(Default)]
pub struct Excluded {
    suites: Vec<CipherSuite>,
    groups: Vec<NamedGroup>,
}

/// What a handshake has agreed on.
#[derive(Clone, Copy)]
pub struct Negotiated {
    suite: Option<CipherSuite>,
    /// A resumed session of TLS 1.2 has none.
    group: Option<NamedGroup>,
}

impl Excluded {
    /// Excludes what the lists do not name. A missing list allows everything.
    ///
    /// Returns `None` if no key exchange is left.
    pub fn all_but(suites: Option<&[&str]>, curves: Option<&[&str]>) -> Option<Self> {
        let excluded = Self { suites: unnamed(&SUITES, suites), groups: unnamed(&GROUPS, curves) };
        (excluded.groups.len() < GROUPS.len()).then_some(excluded)
    }

    pub fn is_empty(&self) -> bool {
        self.suites.is_empty() && self.groups.is_empty()
    }

    /// A resumed session of TLS 1.2 does not show its key exchange.
    pub fn allows_resumption(&self) -> bool {
        self.groups.is_empty()
    }

    pub fn provider(&self) -> Arc<CryptoProvider> {
        let mut provider = Arc::unwrap_or_clone(tls::provider());
        provider.cipher_suites.retain(|suite| !self.suites.contains(&suite.suite()));
        provider.kx_groups.retain(|group| !self.groups.contains(&group.name()));
        Arc::new(provider)
    }

    pub fn admits(&self, negotiated: Negotiated) -> bool {
        avoids(&self.suites, negotiated.suite) && avoids(&self.groups, negotiated.group)
    }

    /// Refuses TLS 1.2 if all of its suites are excluded, and never TLS 1.3.
    pub fn admits_version(&self, negotiated: Negotiated) -> bool {
        self.suites.len() < SUITES.len() || avoids(&self.suites, negotiated.suite)
    }
}

impl Negotiated {
    pub fn of(connection: &CommonState) -> Self {
        Self {
            suite: connection.negotiated_cipher_suite().map(|suite| suite.suite()),
            group: connection.negotiated_key_exchange_group().map(|group| group.name()),
        }
    }
}

fn unnamed<T: Copy>(known: &[(T, &[&str])], allowed: Option<&[&str]>) -> Vec<T> {
    let Some(allowed) = allowed else { return Vec::new() };
    known.iter().filter(|(_, names)| !names.iter().any(|name| allowed.contains(name))).map(|(it, _)| *it).collect()
}

/// An unknown choice may be an excluded one.
fn avoids<T: PartialEq>(excluded: &[T], chosen: Option<T>) -> bool {
    chosen.map_or(excluded.is_empty(), |chosen| !excluded.contains(&chosen))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A suite or a group that an update of rustls adds would get past every list.
    #[test]
    fn lists_can_exclude_all_that_the_proxy_has() {
        let provider = Excluded { suites: unnamed(&SUITES, Some(&[])), groups: unnamed(&GROUPS, Some(&[])) }.provider();
        assert!(provider.cipher_suites.iter().all(|suite| suite.tls13().is_some()));
        assert!(provider.kx_groups.is_empty());
    }
}
