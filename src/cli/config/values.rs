//! Types of flag values. An error says what is expected; clap adds the flag and the value.

use std::fmt;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use skiff_object::names::is_label_value;
use skiff_runtime::containerd::runtimes::RUNTIMES;
use skiff_runtime::embedded::Source;
pub use skiff_settings::{SecretText, ServerUrl};
use skiff_store::Endpoint;

/// A DNS name such as `node-1` or `*.example.com`, or an IP address. Converted to lower case.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnsName(pub String);

impl FromStr for DnsName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let label = |label: &str| {
            let inner = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'-';
            (1..=63).contains(&label.len())
                && label.bytes().all(inner)
                && !label.starts_with('-')
                && !label.ends_with('-')
        };
        let text = &text.to_ascii_lowercase();
        let is_name = text.len() <= 253 && text.strip_prefix("*.").unwrap_or(text).split('.').all(label);
        if is_name || text.parse::<IpAddr>().is_ok() {
            return Ok(Self(text.clone()));
        }
        Err("expected a DNS name of lower-case letters, digits, '-' and '.', such as node-1.example.com".into())
    }
}

/// A port range, `FIRST-LAST`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortRange(pub RangeInclusive<u16>);

impl FromStr for PortRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let ports = text.split_once('-').and_then(|(first, last)| Some((first.parse().ok()?, last.parse().ok()?)));
        match ports {
            Some((first, last)) if 0 < first && first <= last => Ok(Self(first..=last)),
            _ => Err("expected FIRST-LAST with 1 <= FIRST <= LAST <= 65535, such as 30000-32767".into()),
        }
    }
}

/// A duration such as `60s` or `1h30m`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DurationValue(pub Duration);

impl FromStr for DurationValue {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parsed = skiff_base::duration::parse_setting(text);
        parsed.map(Self).ok_or_else(|| "expected a duration such as 30s or 1h30m".into())
    }
}

/// Less would be shorter than a few heartbeats. With more, requests would time out while the leader is replaced.
pub(crate) fn election_timeout(text: &str) -> Result<DurationValue, String> {
    let allowed = Duration::from_millis(500)..=Duration::from_secs(5);
    let parsed = text.parse().ok().filter(|DurationValue(timeout)| allowed.contains(timeout));
    parsed.ok_or_else(|| "expected a duration from 500ms to 5s".into())
}

/// File permissions in octal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileMode(pub u32);

impl FromStr for FileMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match u32::from_str_radix(text, 8) {
            Ok(mode) if mode & 0o400 != 0 && mode <= 0o777 => Ok(Self(mode)),
            _ => Err("expected octal permissions that let the owner read, such as 600 or 644".into()),
        }
    }
}

/// A group of this machine, by its number or by its name in `/etc/group`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupId(pub u32);

impl FromStr for GroupId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // A static binary cannot load the modules of NSS.
        let by_name = || {
            let groups = std::fs::read("/etc/group").ok()?;
            let groups = String::from_utf8_lossy(&groups);
            groups.lines().find(|line| line.split(':').next() == Some(text))?.split(':').nth(2)?.parse().ok()
        };
        let id = text.parse().ok().or_else(by_name);
        id.map(Self).ok_or_else(|| "expected a group ID, or the name of a group in /etc/group".into())
    }
}

/// The name of a runtime handler that skiff configures in containerd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RuntimeHandler(pub &'static str);

impl FromStr for RuntimeHandler {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let handlers = || RUNTIMES.iter().map(|(handler, _)| *handler);
        let found = handlers().find(|handler| handler.eq_ignore_ascii_case(text));
        found.map(Self).ok_or_else(|| format!("expected one of {}", handlers().collect::<Vec<_>>().join(", ")))
    }
}

/// `embedded` or `host`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RuntimeSource(pub Source);

impl FromStr for RuntimeSource {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.to_ascii_lowercase().as_str() {
            "embedded" => Ok(Self(Source::Embedded)),
            "host" => Ok(Self(Source::Host)),
            _ => Err("expected embedded or host"),
        }
    }
}

/// A node label, `KEY=VALUE` or `KEY`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeLabel {
    pub key: String,
    pub value: String,
}

impl FromStr for NodeLabel {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (key, value) = text.split_once('=').unwrap_or((text, ""));
        qualified_name(key)?;
        label_value(value)?;
        Ok(Self { key: key.into(), value: value.into() })
    }
}

/// A node taint, `KEY=VALUE:EFFECT` or `KEY:EFFECT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeTaint {
    pub key: String,
    pub value: String,
    pub effect: String,
}

const EFFECTS: &[&str] = &["NoSchedule", "PreferNoSchedule", "NoExecute"];

impl FromStr for NodeTaint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wanted = || format!("expected KEY=VALUE:EFFECT or KEY:EFFECT, with EFFECT one of {}", EFFECTS.join(", "));
        let (name, effect) = text.rsplit_once(':').ok_or_else(wanted)?;
        if !EFFECTS.contains(&effect) {
            return Err(wanted());
        }
        let (key, value) = name.split_once('=').unwrap_or((name, ""));
        qualified_name(key)?;
        label_value(value)?;
        Ok(Self { key: key.into(), value: value.into(), effect: effect.into() })
    }
}

/// Address of an etcd client endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdUrl(pub Endpoint);

impl FromStr for EtcdUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wanted = || "expected the URL of an etcd endpoint, such as https://HOST:2379".to_owned();
        let uri = text.parse::<http::Uri>().ok().filter(|uri| matches!(uri.path(), "" | "/")).ok_or_else(wanted)?;
        let is_tls = match uri.scheme_str() {
            Some("https") => true,
            Some("http") => false,
            _ => return Err(wanted()),
        };
        let authority = uri.authority().filter(|it| !it.as_str().contains('@')).ok_or_else(wanted)?;
        let host = authority.host().trim_matches(['[', ']']).to_owned();
        Ok(Self(Endpoint { is_tls, host, port: authority.port_u16().unwrap_or(2379) }))
    }
}

/// Prefix of the keys in etcd.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdPrefix(pub String);

impl FromStr for EtcdPrefix {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_part = |part: &str| {
            !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
        };
        match text.strip_prefix('/') {
            Some(rest) if text.len() <= 200 && rest.split('/').all(is_part) => Ok(Self(text.into())),
            _ => Err("expected /NAME or /NAME/NAME, with letters, digits, '-', '_' and '.'".into()),
        }
    }
}

/// A bootstrap token: six characters, a dot and sixteen characters.
#[derive(Clone, PartialEq, Eq)]
pub struct BootstrapToken {
    pub id: String,
    pub secret: String,
}

impl FromStr for BootstrapToken {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_lower = |text: &str| text.bytes().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit());
        match text.split_once('.') {
            Some((id, secret)) if id.len() == 6 && secret.len() == 16 && is_lower(id) && is_lower(secret) => {
                Ok(Self { id: id.into(), secret: secret.into() })
            }
            _ => Err("want six and sixteen lower-case letters or digits, such as abcdef.0123456789abcdef".into()),
        }
    }
}

impl fmt::Debug for BootstrapToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.(secret)", self.id)
    }
}

/// A group that bootstrap tokens may give.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootstrapGroup(pub String);

impl FromStr for BootstrapGroup {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_inner = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit() || b":-".contains(&c);
        match text.strip_prefix("system:bootstrappers:") {
            Some(rest)
                if rest.len() <= 255
                    && rest.bytes().all(is_inner)
                    && rest.ends_with(|c: char| c.is_ascii_alphanumeric()) =>
            {
                Ok(Self(text.into()))
            }
            _ => Err("want a group such as system:bootstrappers:skiff:default-node-token".into()),
        }
    }
}

/// How long something lasts; none is for ever.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ttl(pub Option<Duration>);

impl FromStr for Ttl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "0" {
            return Ok(Self(None));
        }
        text.parse::<DurationValue>().map(|span| Self(Some(span.0).filter(|span| !span.is_zero())))
    }
}

fn qualified_name(text: &str) -> Result<(), String> {
    let (prefix, name) = text.split_once('/').map_or((None, text), |(prefix, name)| (Some(prefix), name));
    let is_domain = |prefix: &str| prefix.parse::<DnsName>().is_ok_and(|name| name.0 == prefix);
    if !prefix.is_none_or(is_domain) || name.is_empty() || !is_label_value(name).is_empty() {
        return Err(format!("invalid key {text:?}: expected NAME or DOMAIN/NAME, such as example.com/disk"));
    }
    Ok(())
}

fn label_value(text: &str) -> Result<(), String> {
    if is_label_value(text).is_empty() {
        return Ok(());
    }
    Err(format!(
        "invalid value {text:?}: expected at most 63 letters, digits, '-', '_' and '.', beginning and ending with a letter or digit"
    ))
}
