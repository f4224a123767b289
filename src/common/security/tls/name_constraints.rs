//! Name constraints (RFC 5280, 4.2.1.10): an authority limits the alternative names of all certificates below it.
//!
//! As in Go, there are four forms of names, and subjects are not constrained.

use std::mem::discriminant;
use std::net::IpAddr;

use x509_parser::prelude::GeneralName::{self, DNSName, IPAddress, RFC822Name, URI};
use x509_parser::prelude::{NameConstraints, X509Certificate};

use crate::der;

/// Names times constraints, for one authority.
const COMPARISONS_MAX: usize = 250_000;

/// Whether the constraints of all authorities hold. `chain` is well-formed and starts with the peer's certificate.
pub(super) fn hold(chain: &[&X509Certificate<'_>]) -> bool {
    let mut below: Vec<&GeneralName<'_>> = Vec::new();
    for certificate in chain {
        if let Ok(Some(constraints)) = certificate.name_constraints() {
            let comparisons = below.len().saturating_mul(bases(constraints.value).count());
            if comparisons > COMPARISONS_MAX || !below.iter().all(|name| allow(constraints.value, name)) {
                return false;
            }
        }
        if let Ok(Some(names)) = certificate.subject_alternative_name() {
            below.extend(names.value.general_names.iter().filter(|name| is_known(name)));
        }
    }
    true
}

/// Whether names of this form are compared.
pub(super) fn is_known(name: &GeneralName<'_>) -> bool {
    matches!(name, DNSName(_) | IPAddress(_) | RFC822Name(_) | URI(_))
}

/// The permitted and the excluded subtrees.
pub(super) fn bases<'a>(constraints: &'a NameConstraints<'a>) -> impl Iterator<Item = &'a GeneralName<'a>> {
    constraints.permitted_subtrees.iter().chain(&constraints.excluded_subtrees).flatten().map(|subtree| &subtree.base)
}

/// Whether `parsed` has all that `encoded` says. The parser silently drops a list with a damaged entry.
pub(super) fn is_readable(parsed: &NameConstraints<'_>, encoded: &[u8]) -> bool {
    let count: Option<usize> =
        der::elements(encoded).and_then(|lists| lists.iter().map(|list| Some(der::elements(list)?.len())).sum());
    count.is_some_and(|count| count > 0 && count == bases(parsed).count()) && bases(parsed).all(is_valid_base)
}

fn is_valid_base(base: &GeneralName<'_>) -> bool {
    match base {
        DNSName(text) | RFC822Name(text) | URI(text) => is_domain(text.strip_prefix('.').unwrap_or(text)),
        IPAddress(network) => matches!(network.len(), 8 | 32),
        GeneralName::Invalid(..) => false,
        _ => true,
    }
}

fn allow(constraints: &NameConstraints<'_>, name: &GeneralName<'_>) -> bool {
    // A name such as `host.` would slip past an exclusion.
    if !matches!(name, IPAddress(_)) && !domain(name).is_some_and(is_domain) {
        return false;
    }

    // Permitted subtrees restrict only names of their own form.
    let permitted = constraints.permitted_subtrees.iter().flatten();
    let mut permitted = permitted.filter(|it| discriminant(&it.base) == discriminant(name)).peekable();
    let is_permitted = permitted.peek().is_none() || permitted.any(|it| contains(&it.base, name));

    let mut excluded = constraints.excluded_subtrees.iter().flatten();
    is_permitted && !excluded.any(|it| contains(&it.base, name) || is_wildcard_for(name, &it.base))
}

fn contains(base: &GeneralName<'_>, name: &GeneralName<'_>) -> bool {
    match (base, name) {
        (IPAddress(network), IPAddress(address)) => {
            let (prefix, mask) = network.split_at(network.len() / 2);
            prefix.len() == address.len() && (0..prefix.len()).all(|at| (prefix[at] ^ address[at]) & mask[at] == 0)
        }
        // Only the part before the @ is case-sensitive.
        (RFC822Name(base), RFC822Name(mailbox)) if base.contains('@') => {
            base.eq_ignore_ascii_case(mailbox) && base.split('@').next() == mailbox.split('@').next()
        }
        (DNSName(base), DNSName(_)) | (RFC822Name(base), RFC822Name(_)) | (URI(base), URI(_)) => {
            domain(name).is_some_and(|domain| is_within(domain, base))
        }
        _ => false,
    }
}

/// A base with a leading dot stands for subdomains only, and an empty one for all domains.
fn is_within(domain: &str, base: &str) -> bool {
    let parts = domain.len().checked_sub(base.len()).and_then(|at| domain.split_at_checked(at));
    let Some((front, end)) = parts else { return false };
    let is_at_label = front.is_empty() || front.ends_with('.') || base.is_empty() || base.starts_with('.');
    is_at_label && end.eq_ignore_ascii_case(base)
}

fn is_wildcard_for(name: &GeneralName<'_>, base: &GeneralName<'_>) -> bool {
    matches!((name, base), (DNSName(pattern), DNSName(host)) if super::chain::matches_host(pattern, host))
}

fn domain<'a>(name: &GeneralName<'a>) -> Option<&'a str> {
    match *name {
        DNSName(host) => Some(host),
        // Quotes and escapes would give an excluded mailbox or host a second spelling.
        RFC822Name(mailbox) if !mailbox.contains(['"', '\\']) => Some(mailbox.split_once('@')?.1),
        URI(uri) => {
            let authority = uri.split_once(':')?.1.strip_prefix("//")?.split(['/', '?', '#']).next()?;
            let host = authority.rsplit('@').next()?.split(':').next()?;
            (!host.is_empty() && !host.contains(['[', '%']) && host.parse::<IpAddr>().is_err()).then_some(host)
        }
        _ => None,
    }
}

fn is_domain(text: &str) -> bool {
    text.is_empty() || (text.bytes().all(|byte| byte.is_ascii_graphic()) && !text.split('.').any(str::is_empty))
}
