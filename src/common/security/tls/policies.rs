//! Certificate policies (RFC 5280, 6.1): an authority can require that some policy holds for the whole chain.
//!
//! Nobody asks which one. So only the lowest level of the RFC's tree is kept, as a set, which cannot grow exponentially.

use std::collections::BTreeSet;

use x509_parser::prelude::{ParsedExtension, X509Certificate};

/// The object identifier of anyPolicy, 2.5.29.32.0.
const ANY: &[u8] = &[0x55, 0x1d, 0x20, 0x00];

/// What the certificates so far demand of the next. A rule takes effect when its counter of certificates is zero.
struct Demands<'a> {
    expected: BTreeSet<&'a [u8]>,
    require_explicit: u32,
    inhibit_mapping: u32,
    inhibit_any: u32,
}

/// Whether `chain`, which starts with the peer's certificate, meets its policy constraints. Those of the trusted
/// certificate do not count.
pub(super) fn hold(chain: &[&X509Certificate<'_>]) -> bool {
    let [leaf, between @ .., _] = chain else { return true };
    let mut demands = Demands {
        expected: [ANY].into(),
        require_explicit: u32::MAX,
        inhibit_mapping: u32::MAX,
        inhibit_any: u32::MAX,
    };

    for authority in between.iter().rev() {
        // An authority that changes its key adds no level.
        let is_self_issued = authority.subject().as_raw() == authority.issuer().as_raw();
        let mut asserted = asserted(authority);
        if demands.inhibit_any == 0 && !is_self_issued {
            asserted.remove(ANY);
        }
        demands.narrow(asserted);

        if !demands.map(authority) {
            return false;
        }
        if !is_self_issued {
            demands.count_down();
        }
        demands.tighten(authority);
    }

    let mut asserted = asserted(leaf);
    if demands.inhibit_any == 0 {
        asserted.remove(ANY);
    }
    demands.narrow(asserted);
    demands.count_down();
    demands.tighten(leaf);
    demands.require_explicit > 0 || !demands.expected.is_empty()
}

impl<'a> Demands<'a> {
    /// Keeps the policies that are both expected and asserted.
    fn narrow(&mut self, asserted: BTreeSet<&'a [u8]>) {
        let expects_any = self.expected.contains(ANY);
        if !asserted.contains(ANY) {
            self.expected.retain(|policy| asserted.contains(policy));
        }
        if expects_any {
            self.expected.extend(asserted);
        }
    }

    /// Renames policies as `authority` says. Returns false if it maps anyPolicy, which is forbidden.
    fn map(&mut self, authority: &'a X509Certificate<'_>) -> bool {
        let Ok(Some(extension)) = authority.policy_mappings() else { return true };
        let valid = self.expected.clone();
        let mut renamed = Vec::new();

        for mapping in &extension.value.mappings {
            let from = mapping.issuer_domain_policy.as_bytes();
            let to = mapping.subject_domain_policy.as_bytes();
            if from == ANY || to == ANY {
                return false;
            }
            self.expected.remove(from);
            if self.inhibit_mapping > 0 && (valid.contains(from) || valid.contains(ANY)) {
                renamed.push(to);
            }
        }
        self.expected.extend(renamed);
        true
    }

    fn count_down(&mut self) {
        for counter in [&mut self.require_explicit, &mut self.inhibit_mapping, &mut self.inhibit_any] {
            *counter = counter.saturating_sub(1);
        }
    }

    fn tighten(&mut self, certificate: &X509Certificate<'_>) {
        if let Ok(Some(own)) = certificate.policy_constraints() {
            self.require_explicit = self.require_explicit.min(own.value.require_explicit_policy.unwrap_or(u32::MAX));
            self.inhibit_mapping = self.inhibit_mapping.min(own.value.inhibit_policy_mapping.unwrap_or(u32::MAX));
        }
        if let Ok(Some(own)) = certificate.inhibit_anypolicy() {
            self.inhibit_any = self.inhibit_any.min(own.value.skip_certs);
        }
    }
}

fn asserted<'a>(certificate: &'a X509Certificate<'_>) -> BTreeSet<&'a [u8]> {
    let lists = certificate.extensions().iter().filter_map(|extension| match extension.parsed_extension() {
        ParsedExtension::CertificatePolicies(policies) => Some(policies),
        _ => None,
    });
    lists.flatten().map(|policy| policy.policy_id.as_bytes()).collect()
}
