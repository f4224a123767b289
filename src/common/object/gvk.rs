//! Group, version and kind.

use std::borrow::Cow;
use std::fmt;

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Gvk {
    pub group: Cow<'static, str>,
    pub version: Cow<'static, str>,
    pub kind: Cow<'static, str>,
}

impl Gvk {
    pub const fn fixed(group: &'static str, version: &'static str, kind: &'static str) -> Self {
        Self { group: Cow::Borrowed(group), version: Cow::Borrowed(version), kind: Cow::Borrowed(kind) }
    }

    /// Reads `apiVersion` (`v1` or `group/version`) and a kind.
    pub fn of(api_version: &str, kind: &str) -> Self {
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        Self { group: group.to_owned().into(), version: version.to_owned().into(), kind: kind.to_owned().into() }
    }

    pub fn api_version(&self) -> String {
        join_api_version(&self.group, &self.version)
    }
}

/// `version` for the core group, else `group/version`.
pub fn join_api_version(group: &str, version: &str) -> String {
    if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") }
}

impl fmt::Display for Gvk {
    /// As upstream prints it in messages: `apps/v1, Kind=Deployment`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, Kind={}", self.api_version(), self.kind)
    }
}

/// The Go package of upstream's internal types of a group, which some messages name.
pub fn internal_package(group: &str) -> &str {
    match group {
        "" | "events.k8s.io" => "core",
        "internal.apiserver.k8s.io" => "apiserverinternal",
        group => group.split('.').next().unwrap_or(group),
    }
}

/// What to add to the message that a kind is unknown, where users of k3s expect it. It begins with a separator, or is empty.
pub fn advice_for_unknown(api_version: &str) -> &'static str {
    match api_version.split('/').next() {
        Some("traefik.io" | "traefik.containo.us") => {
            ": the built-in ingress defines Traefik's resources in the version v1alpha1, unless the servers have \
             --disable traefik. Then install Traefik's chart, as docs/tasks/traefik.md shows"
        }
        _ => "",
    }
}
