//! containerd's environment: that of this process, with `CONTAINERD_X` passed as `X`.
//!
//! `CONTAINERD_HTTP_PROXY` sets a proxy for image pulls only. `CONTAINERD_LOG_LEVEL` is passed as an argument.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt;

const PREFIX: &str = "CONTAINERD_";
const LOG_LEVEL: &str = "LOG_LEVEL";

/// Environment variables.
#[derive(Debug, PartialEq)]
pub struct Environment(BTreeMap<OsString, OsString>);

impl Environment {
    /// For a containerd that this process starts.
    pub fn wanted() -> Self {
        Self::from_ours(std::env::vars_os())
    }

    fn from_ours(ours: impl Iterator<Item = (OsString, OsString)>) -> Self {
        // Only skiff notifies systemd.
        let ours = ours.filter(|(name, _)| name != "NOTIFY_SOCKET");
        let stripped = |name: &OsString| Some(OsString::from(name.to_str()?.strip_prefix(PREFIX)?));
        let (special, mut all): (BTreeMap<_, _>, BTreeMap<_, _>) = ours.partition(|(name, _)| stripped(name).is_some());
        all.remove(&OsString::from(LOG_LEVEL));
        all.extend(special.into_iter().filter_map(|(name, value)| Some((stripped(&name)?, value))));
        Self(all)
    }

    /// The environment of a running process; empty if it has exited.
    pub fn of_process(pid: i32) -> Self {
        let bytes = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        let variables = bytes.split(|byte| *byte == 0).filter_map(|variable| {
            let at = variable.iter().position(|byte| *byte == b'=')?;
            Some((OsString::from_vec(variable[..at].to_vec()), OsString::from_vec(variable[at + 1..].to_vec())))
        });
        Self(variables.collect())
    }

    /// Whether the variables that containerd uses are equal.
    pub fn is_equivalent(&self, other: &Self) -> bool {
        let counts = |(name, _): &(&OsString, &OsString)| {
            let name = name.to_string_lossy().to_ascii_uppercase();
            name.ends_with("_PROXY") || name == LOG_LEVEL
        };
        self.0.iter().filter(counts).eq(other.0.iter().filter(counts))
    }

    pub fn log_level(&self) -> Option<&OsString> {
        self.0.get(&OsString::from(LOG_LEVEL))
    }

    pub fn variables(&self) -> impl Iterator<Item = (&OsString, &OsString)> {
        self.0.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(ours: &[(&str, &str)]) -> Environment {
        Environment::from_ours(ours.iter().map(|(name, value)| (name.into(), value.into())))
    }

    #[test]
    fn variables_for_containerd_alone_replace_those_of_skiff() {
        let ours = [("HTTP_PROXY", "a"), ("CONTAINERD_HTTP_PROXY", "b"), ("NOTIFY_SOCKET", "/x"), ("LOG_LEVEL", "z")];
        assert_eq!(of(&ours), Environment(BTreeMap::from([("HTTP_PROXY".into(), "b".into())])));
        assert_eq!(of(&[("CONTAINERD_LOG_LEVEL", "debug")]).log_level(), Some(&"debug".into()));
    }

    #[test]
    fn only_another_proxy_or_log_level_needs_another_containerd() {
        let running = of(&[("https_proxy", "a"), ("INVOCATION_ID", "1")]);
        assert!(running.is_equivalent(&of(&[("https_proxy", "a"), ("INVOCATION_ID", "2")])));
        assert!(!running.is_equivalent(&of(&[("https_proxy", "b")])));
        assert!(!running.is_equivalent(&of(&[])));
    }
}
