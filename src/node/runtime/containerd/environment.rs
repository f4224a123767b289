//! containerd's environment: that of this process without skiff's settings, with `CONTAINERD_X` passed as `X`.
//!
//! `CONTAINERD_HTTP_PROXY` sets a proxy for image pulls only. `CONTAINERD_LOG_LEVEL` is passed as an argument.
//!
//! Shims, OCI runtimes and CNI plugins inherit it. Containers do not.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt;

const PREFIX: &str = "CONTAINERD_";
/// skiff's own settings. Some are tokens and keys, and containerd and the shims outlive skiff.
const OWN_PREFIXES: [&str; 3] = ["SKIFF_", "K3S_", "AWS_"];
const LOG_LEVEL: &str = "LOG_LEVEL";

/// By how many percent containerd's heap grows between collections. Go's default is 100; runc's shim sets its own.
const GC_PERCENT: &str = "20";
/// Whoever sets one of them has chosen how Go collects garbage.
const GC_VARIABLES: [&str; 2] = ["GOGC", "GOMEMLIMIT"];
const GO_SETTINGS: &str = "GODEBUG";
/// A huge page keeps 2 MiB resident for a heap that uses a part of it. Go before 1.21.6 ignores this.
const NO_HUGE_PAGES: &str = "disablethp=1";

/// Environment variables.
#[derive(Debug, PartialEq)]
pub struct Environment(BTreeMap<OsString, OsString>);

impl Environment {
    /// For a containerd that this process starts.
    pub fn wanted() -> Self {
        Self::from_ours(std::env::vars_os()).with_go_defaults()
    }

    fn from_ours(ours: impl Iterator<Item = (OsString, OsString)>) -> Self {
        // Only skiff notifies systemd.
        let ours = ours.filter(|(name, _)| name != "NOTIFY_SOCKET");
        let ours = ours.filter(|(name, _)| !OWN_PREFIXES.iter().any(|own| name.to_string_lossy().starts_with(own)));
        let stripped = |name: &OsString| Some(OsString::from(name.to_str()?.strip_prefix(PREFIX)?));
        let (special, mut all): (BTreeMap<_, _>, BTreeMap<_, _>) = ours.partition(|(name, _)| stripped(name).is_some());
        all.remove(&OsString::from(LOG_LEVEL));
        all.extend(special.into_iter().filter_map(|(name, value)| Some((stripped(&name)?, value))));
        Self(all)
    }

    fn with_go_defaults(mut self) -> Self {
        if !GC_VARIABLES.iter().any(|name| self.0.contains_key(&OsString::from(name))) {
            self.0.insert("GOGC".into(), GC_PERCENT.into());
        }

        // Of two values for a setting, Go takes the later.
        let mut settings = OsString::from(NO_HUGE_PAGES);
        if let Some(users) = self.0.get(&OsString::from(GO_SETTINGS)) {
            settings.push(",");
            settings.push(users);
        }
        self.0.insert(GO_SETTINGS.into(), settings);
        self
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
            name.ends_with("_PROXY")
                || name == LOG_LEVEL
                || name == GO_SETTINGS
                || GC_VARIABLES.contains(&name.as_str())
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
        assert_eq!(of(&[("SKIFF_TOKEN", "t"), ("K3S_TOKEN", "t"), ("AWS_SECRET_ACCESS_KEY", "k")]), of(&[]));
        assert_eq!(of(&[("CONTAINERD_LOG_LEVEL", "debug")]).log_level(), Some(&"debug".into()));
    }

    #[test]
    fn go_saves_memory_unless_the_user_says_otherwise() {
        let tuned = |ours: &[(&str, &str)]| of(ours).with_go_defaults();
        assert_eq!(tuned(&[]), of(&[("GOGC", GC_PERCENT), ("GODEBUG", "disablethp=1")]));
        assert_eq!(tuned(&[("CONTAINERD_GOGC", "200")]), of(&[("GOGC", "200"), ("GODEBUG", "disablethp=1")]));
        assert_eq!(
            tuned(&[("GOMEMLIMIT", "1GiB"), ("GODEBUG", "disablethp=0")]),
            of(&[("GOMEMLIMIT", "1GiB"), ("GODEBUG", "disablethp=1,disablethp=0")])
        );
    }

    #[test]
    fn only_another_proxy_log_level_or_setting_of_go_needs_another_containerd() {
        let running = of(&[("https_proxy", "a"), ("INVOCATION_ID", "1")]);
        assert!(running.is_equivalent(&of(&[("https_proxy", "a"), ("INVOCATION_ID", "2")])));
        assert!(!running.is_equivalent(&of(&[("https_proxy", "b")])));
        assert!(!running.is_equivalent(&of(&[])));
        for name in ["GOGC", "GOMEMLIMIT", "GODEBUG"] {
            assert!(!running.is_equivalent(&of(&[("https_proxy", "a"), (name, "1")])), "{name}");
        }
    }
}
