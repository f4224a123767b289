//! Cluster-wide settings, from annotations of the packaged IngressClass, and the parsers for annotation values.

use std::net::IpAddr;
use std::num::{NonZeroU16, NonZeroUsize};
use std::str::FromStr;

use ipnet::IpNet;

use crate::traefik::chart::{Chart, WEB, WEBSECURE};
use skiff_object::StringMap;

pub const PREFIX: &str = "ingress.skiff.io/";
/// Of an annotation that is not a list of addresses or origins.
const VALUE_BYTES_MAX: usize = 4096;
/// Each variable in a value can grow to the size of a request's head.
const VARIABLES_MAX: usize = 16;
/// Half of all connections: a site may be behind a proxy that nobody has declared.
const CONNECTIONS_PER_SOURCE: usize = 5_000;

pub struct Settings {
    pub http_port: u16,
    pub https_port: u16,
    /// For all Ingresses that do not have `ssl-redirect: false`.
    pub redirects_to_tls: bool,
    /// Namespace and name of the Secret for hosts without a certificate.
    pub default_certificate: Option<(String, String)>,
    pub has_access_log: bool,
    pub allows_external_names: bool,
    /// Traefik's resources may name the Services and Middlewares of other namespaces.
    pub crosses_namespaces: bool,
    /// Peers whose connections start with a PROXY protocol header.
    pub proxy_protocol: Vec<IpNet>,
    /// Peers whose `X-Forwarded-*` headers are trusted.
    pub trusted_proxies: Vec<IpNet>,
    /// Does not apply to the two kinds of proxies.
    pub connections_per_source_max: usize,
}

impl Settings {
    /// The values of Traefik's chart apply where no annotation does.
    pub fn read(annotations: &mut Annotations<'_>, chart: &Chart) -> Self {
        let of_chart = |name| chart.entry_points.get(name).and_then(|entry_point| entry_point.port);
        let port = |text: &str| text.parse().map(NonZeroU16::get).map_err(|_| "a port from 1 to 65535");
        let count = |text: &str| text.parse().map(NonZeroUsize::get).map_err(|_| "a positive number");
        Self {
            http_port: annotations.take("http-port", port).or(of_chart(WEB)).unwrap_or(80),
            https_port: annotations.take("https-port", port).or(of_chart(WEBSECURE)).unwrap_or(443),
            redirects_to_tls: annotations.take("https-redirect", boolean).unwrap_or(false),
            default_certificate: annotations.take("default-certificate", namespaced_name),
            has_access_log: annotations.take("access-log", boolean).unwrap_or(chart.has_access_log),
            crosses_namespaces: annotations.take("cross-namespace", boolean).unwrap_or(chart.crosses_namespaces),
            allows_external_names: annotations.take("external-names", boolean).unwrap_or(true),
            proxy_protocol: annotations.take_list("proxy-protocol", networks).unwrap_or_default(),
            trusted_proxies: annotations.take_list("trusted-proxies", networks).unwrap_or_default(),
            connections_per_source_max: annotations.take("connections-per-ip", count).unwrap_or(CONNECTIONS_PER_SOURCE),
        }
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self::read(&mut Annotations::default(), &Chart::default())
    }
}

/// A value, or a description of what was expected.
pub type Parsed<T> = Result<T, &'static str>;

/// The annotations with one prefix. Those that nobody takes are unsupported.
#[derive(Default)]
pub struct Annotations<'a> {
    prefix: &'static str,
    unread: Vec<(&'a str, &'a str)>,
    invalid: Vec<(&'a str, &'a str, String)>,
}

/// An annotation that has no effect.
pub struct Unused<'a> {
    /// Without the prefix.
    pub name: &'a str,
    pub value: &'a str,
    /// Of the event.
    pub reason: &'static str,
    pub message: String,
}

impl<'a> Annotations<'a> {
    pub fn new(all: &'a StringMap, prefix: &'static str) -> Self {
        let unread = all.iter().filter_map(|(key, value)| Some((key.strip_prefix(prefix)?, value.trim()))).collect();
        Self { prefix, unread, invalid: Vec::new() }
    }

    /// The value of an annotation; `None` if it is absent or invalid.
    pub fn take<T>(&mut self, name: &str, parse: fn(&str) -> Parsed<T>) -> Option<T> {
        self.take_list(name, |value| match value {
            _ if value.len() > VALUE_BYTES_MAX => Err("at most 4096 bytes long"),
            _ if value.matches('$').count() > VARIABLES_MAX => Err("a value with at most 16 variables"),
            _ => parse(value),
        })
    }

    /// As [`Self::take`], for a value of any length.
    pub(crate) fn take_list<T>(&mut self, name: &str, parse: impl Fn(&str) -> Parsed<T>) -> Option<T> {
        let (name, value) = self.unread.remove(self.unread.iter().position(|(key, _)| key.eq_ignore_ascii_case(name))?);
        let invalid = |expected| format!("must be {expected}, not {:?}", format!("{value:.200}"));
        parse(value).map_err(|expected| self.invalid.push((name, value, invalid(expected)))).ok()
    }

    pub(crate) fn unused(self) -> impl Iterator<Item = Unused<'a>> {
        let prefix = self.prefix;
        let unused = move |name, value, reason, why: &str| Unused {
            name,
            value,
            reason,
            message: format!("{prefix}{name} {why}"),
        };
        let invalid =
            self.invalid.into_iter().map(move |(name, value, why)| unused(name, value, "InvalidAnnotation", &why));
        let unread = self.unread.into_iter();
        invalid.chain(unread.map(move |(name, value)| unused(name, value, "UnsupportedAnnotation", "is not supported")))
    }
}

pub fn string(text: &str) -> Parsed<String> {
    Ok(text.to_owned())
}

/// In the spellings that controllers written in Go accept.
pub fn boolean(text: &str) -> Parsed<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "t" | "1" => Ok(true),
        "false" | "f" | "0" => Ok(false),
        _ => Err("true or false"),
    }
}

pub fn number<T: FromStr>(text: &str) -> Parsed<T> {
    text.parse().map_err(|_| "a whole number")
}

pub fn networks(text: &str) -> Parsed<Vec<IpNet>> {
    let network = |item: &str| item.parse().or_else(|_| item.parse::<IpAddr>().map(IpNet::from));
    list(text).map(network).collect::<Result<_, _>>().map_err(|_| "IP addresses or CIDRs, separated by commas")
}

fn namespaced_name(text: &str) -> Parsed<(String, String)> {
    let parts = text.split_once('/').filter(|(namespace, name)| !namespace.is_empty() && !name.is_empty());
    parts.map(|(namespace, name)| (namespace.to_owned(), name.to_owned())).ok_or("NAMESPACE/NAME")
}

pub fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

pub fn contains(networks: &[IpNet], address: IpAddr) -> bool {
    networks.iter().any(|network| network.contains(&address))
}
