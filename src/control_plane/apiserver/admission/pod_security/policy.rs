//! The policy in a namespace's labels: a level and a version for each mode.

use std::fmt;

use skiff_object::StringMap;

const PREFIX: &str = "pod-security.kubernetes.io/";
const INVALID_LEVEL: &str = "must be one of privileged, baseline, restricted";
const INVALID_VERSION: &str = "must be \"latest\" or \"v1.x\"";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    #[default]
    Privileged,
    Baseline,
    Restricted,
}

/// A level at a Kubernetes minor version. `None` means latest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standard {
    pub level: Level,
    pub version: Option<u32>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    pub enforce: Standard,
    /// Violations go into the audit log.
    pub audit: Standard,
    pub warn: Standard,
}

/// An invalid label: its name, its value and the expected values.
pub type InvalidLabel = (String, String, &'static str);

/// The labels after the prefix, and what an invalid value counts as.
const LABELS: &[(&str, &str)] = &[
    ("enforce", "restricted"),
    ("enforce-version", "latest"),
    ("audit", "privileged"),
    ("audit-version", "latest"),
    ("warn", "privileged"),
    ("warn-version", "latest"),
];

const LEVELS: &[(&str, Level)] =
    &[("privileged", Level::Privileged), ("baseline", Level::Baseline), ("restricted", Level::Restricted)];

impl fmt::Display for Standard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let level = LEVELS.iter().find(|(_, level)| *level == self.level).map_or("", |(name, _)| name);
        match self.version {
            Some(minor) => write!(f, "{level}:v1.{minor}"),
            None => write!(f, "{level}:latest"),
        }
    }
}

impl Policy {
    /// Parses the labels, which override `defaults`. Also returns the invalid ones.
    pub fn of(labels: &StringMap, defaults: &Self) -> (Self, Vec<InvalidLabel>) {
        let (mut policy, mut wrong) = (*defaults, Vec::new());
        for (key, fallback) in LABELS {
            let label = format!("{PREFIX}{key}");
            let Some(value) = labels.get(&label) else { continue };
            if let Err(expected) = policy.set(key, value) {
                wrong.push((label, value.to_owned(), expected));
                _ = policy.set(key, fallback);
            }
        }
        let Self { enforce, audit, mut warn } = policy;
        let has = |name: &str| labels.contains_key(&format!("{PREFIX}{name}"));
        let is_sound = labels.get(&format!("{PREFIX}enforce")).is_some_and(|level| level_of(level).is_some());
        // `warn` defaults to `enforce`, so that a template whose pods would be rejected causes a warning.
        if !has("warn") && is_sound && enforce.level > warn.level {
            warn.level = enforce.level;
            if !has("warn-version") {
                warn.version = enforce.version;
            }
        }
        (Self { enforce, audit, warn }, wrong)
    }

    /// Sets the level of `MODE`, or its version for `MODE-version`.
    pub fn set(&mut self, key: &str, value: &str) -> Result<(), &'static str> {
        let versioned = key.strip_suffix("-version");
        let standard = match versioned.unwrap_or(key) {
            "enforce" => &mut self.enforce,
            "audit" => &mut self.audit,
            "warn" => &mut self.warn,
            _ => return Err("unknown field"),
        };
        match versioned {
            Some(_) => standard.version = version_of(value).ok_or(INVALID_VERSION)?,
            None => standard.level = level_of(value).ok_or(INVALID_LEVEL)?,
        }
        Ok(())
    }

    /// The restricting modes that `labels` set, as `MODE=LEVEL:VERSION`.
    pub(crate) fn labelled_modes(&self, labels: &StringMap) -> Vec<String> {
        let is_set =
            |mode: &str| ["", "-version"].iter().any(|end| labels.contains_key(&format!("{PREFIX}{mode}{end}")));
        [("enforce", self.enforce), ("audit", self.audit), ("warn", self.warn)]
            .iter()
            .filter(|(mode, standard)| standard.level != Level::Privileged && is_set(mode))
            .map(|(mode, standard)| format!("{mode}={standard}"))
            .collect()
    }
}

fn level_of(text: &str) -> Option<Level> {
    LEVELS.iter().find(|(name, _)| *name == text).map(|(_, level)| *level)
}

fn version_of(text: &str) -> Option<Option<u32>> {
    if text == "latest" {
        return Some(None);
    }
    let minor = text.strip_prefix("v1.")?;
    let is_plain = minor == "0" || !minor.starts_with('0');
    minor.parse().ok().filter(|_| is_plain && minor.bytes().all(|c| c.is_ascii_digit())).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(labels: &[(&str, &str)]) -> (String, String, usize) {
        let labels = labels.iter().map(|(name, value)| (format!("{PREFIX}{name}"), (*value).to_owned())).collect();
        let (policy, wrong) = Policy::of(&labels, &Policy::default());
        (policy.enforce.to_string(), policy.warn.to_string(), wrong.len())
    }

    #[test]
    fn warn_level_defaults_to_the_enforce_level() {
        assert_eq!(policy(&[]), ("privileged:latest".into(), "privileged:latest".into(), 0));
        let enforced = [("enforce", "baseline"), ("enforce-version", "v1.30")];
        assert_eq!(policy(&enforced), ("baseline:v1.30".into(), "baseline:v1.30".into(), 0));
        let both = [("enforce", "restricted"), ("warn", "baseline")];
        assert_eq!(policy(&both), ("restricted:latest".into(), "baseline:latest".into(), 0));
    }

    #[test]
    fn unknown_levels_and_versions_are_reported() {
        let invalid = [("enforce", "x"), ("warn-version", "v2.0"), ("audit-version", "v1.01")];
        assert_eq!(policy(&invalid), ("restricted:latest".into(), "privileged:latest".into(), 3));
    }
}
