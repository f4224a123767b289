//! Decides which namespace may have a certificate for a host, and from which issuer. Pure.

use std::collections::{HashMap, HashSet};

use crate::{NAMESPACE, Settings};
use skiff_ingress::HostClaim;
use skiff_object::names::is_dns1123_subdomain;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Issuer {
    Acme,
    LocalCa,
}

/// Why a name is left out of a certificate.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    #[error("a certificate needs a host name")]
    NoName,
    #[error("{0:?} is not a DNS name")]
    InvalidName(String),
    #[error("{0} is in no domain of --acme-domains or --local-ca-domains")]
    OtherDomain(String),
    #[error("the wildcard {0} needs DNS-01: set --acme-dns-server or --acme-dns-hook")]
    NeedsDns(String),
    #[error("{host} conflicts with a host of {holder}; for a shared host, ask for the certificate in kube-system")]
    Held { host: String, holder: String },
    #[error("{host} belongs to {holder}")]
    Reserved { host: String, holder: String },
    #[error("{0} has another issuer than the other hosts: give it a Secret of its own")]
    OtherIssuer(String),
    #[error("{0} is one name too many for a certificate: give it another Secret")]
    TooManyNames(String),
}

/// Who uses which names. Claims come with their position among all, and the oldest first.
#[derive(Default)]
pub struct Holders<'a> {
    by_host: HashMap<&'a str, Vec<(usize, &'a HostClaim)>>,
    /// The exact names, by what follows their first label.
    by_parent: HashMap<&'a str, Vec<&'a HostClaim>>,
    /// By namespace and host, the first object whose spec has never changed. Only its age says since when the namespace
    /// has had the host: an old Ingress can be given a new one.
    since: HashMap<(&'a str, &'a str), usize>,
    /// The names in the certificates that skiff has issued, each with its namespace.
    certified: HashSet<(&'a str, &'a str)>,
}

impl<'a> Holders<'a> {
    /// `claims` has the oldest first.
    pub fn new(claims: &'a [HostClaim], certified: HashSet<(&'a str, &'a str)>) -> Self {
        let mut holders = Self { certified, ..Self::default() };
        // Only the oldest of equal claims is kept, so that a tenant's many hosts do not make the checks slow.
        let mut hosts = HashSet::new();
        let mut parents = HashSet::new();

        for (position, claim) in claims.iter().enumerate() {
            let host = claim.host.as_str();
            let namespace = claim.source.namespace();
            if claim.source.object.meta().generation <= 1 {
                holders.since.entry((namespace, host)).or_insert(position);
            }

            if hosts.insert((host, namespace, &claim.shared_with)) {
                holders.by_host.entry(host).or_default().push((position, claim));
            }
            if let Some((label, parent)) = host.split_once('.')
                && label != "*"
                && parents.insert((parent, namespace, &claim.shared_with))
            {
                holders.by_parent.entry(parent).or_default().push(claim);
            }
        }
        holders
    }

    /// Fails if the host of `claim` may be another namespace's.
    pub fn check(&self, claim: &'a HostClaim) -> Result<(), Refusal> {
        if let Some(holder) = &claim.reserved_by {
            return Err(Refusal::Reserved { host: claim.host.clone(), holder: holder.to_string() });
        }
        match self.rival(claim) {
            Some(rival) => Err(Refusal::Held { host: claim.host.clone(), holder: rival.source.to_string() }),
            None => Ok(()),
        }
    }

    fn rival(&self, claim: &'a HostClaim) -> Option<&'a HostClaim> {
        let host = claim.host.as_str();
        let namespace = claim.source.namespace();
        // Tenants must stop neither an administrator nor a renewal.
        if namespace == NAMESPACE || self.certified.contains(&(namespace, host)) {
            return None;
        }

        let (label, parent) = host.split_once('.').unwrap_or((host, ""));
        // A wildcard is valid for the hosts of others, whatever their age.
        if label == "*"
            && let Some(covered) = self.by_parent.get(parent)
            && let Some(rival) = covered.iter().copied().find(|other| is_foreign(other, namespace))
        {
            return Some(rival);
        }

        let since = self.since.get(&(namespace, host)).copied().unwrap_or(usize::MAX);
        let wildcard = format!("*.{parent}");
        for name in [host, wildcard.as_str()] {
            for &(position, other) in self.by_host.get(name).into_iter().flatten() {
                let is_certified = self.certified.contains(&(other.source.namespace(), host));
                if is_foreign(other, namespace) && (position < since || is_certified) {
                    return Some(other);
                }
            }
        }
        None
    }
}

fn is_foreign(claim: &HostClaim, namespace: &str) -> bool {
    claim.source.namespace() != namespace && !claim.shared_with.iter().any(|it| it == namespace)
}

pub fn issuer_of(host: &str, settings: &Settings) -> Result<Issuer, Refusal> {
    if host.is_empty() {
        return Err(Refusal::NoName);
    }
    let name = host.strip_prefix("*.").unwrap_or(host);
    if !is_dns1123_subdomain(name).is_empty() || name.parse::<std::net::IpAddr>().is_ok() {
        return Err(Refusal::InvalidName(format!("{host:.253}")));
    }

    if is_within(host, &settings.local_domains) {
        return Ok(Issuer::LocalCa);
    }
    match settings.acme.as_ref().filter(|acme| acme.domains.is_empty() || is_within(host, &acme.domains)) {
        None => Err(Refusal::OtherDomain(host.to_owned())),
        Some(acme) if name != host && acme.dns.is_none() => Err(Refusal::NeedsDns(host.to_owned())),
        Some(_) => Ok(Issuer::Acme),
    }
}

/// Whether `host` is one of `domains`, or below one.
pub fn is_within(host: &str, domains: &[String]) -> bool {
    let mut rests = domains.iter().filter_map(|domain| host.strip_suffix(domain.as_str()));
    rests.any(|rest| rest.is_empty() || rest.ends_with('.'))
}
