//! The variables of an installation: `SKIFF_INSTALL_*` for this command, and those that the service keeps.
//!
//! They are variables and not flags because an older `install.sh` may run a newer binary, and the other way round.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

pub type Variables = BTreeMap<String, String>;

const PREFIX: &str = "SKIFF_INSTALL_";
const WAIT_SECS_DEFAULT: u64 = 120;

#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The environment of this command. Empty values of the installer's own variables count as absent.
    pub variables: Variables,
}

/// A variable `SKIFF_INSTALL_NAME` with the value `true` or `1`.
#[derive(Clone, Copy, Debug)]
pub enum Switch {
    ChangeCluster,
    ChangeRole,
    SkipCheck,
    SkipEnable,
    SkipK3s,
    SkipPlans,
    SkipRollback,
    SkipStart,
    /// `skiff-uninstall.sh` runs this command.
    Scripted,
}

/// When `kubectl`, `crictl` and `ctr` are linked to skiff.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Linking {
    IfMissing,
    Skip,
    /// Also if they are elsewhere in `PATH`.
    Force,
}

/// A Plan asks for this kind of upgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlanStep {
    Download,
    Install,
}

impl Options {
    pub(crate) fn of_process() -> Result<Self> {
        let mut variables = Variables::new();
        for (name, value) in std::env::vars_os() {
            let name = name.to_string_lossy().into_owned();
            match value.into_string() {
                Ok(value) => drop(variables.insert(name, value)),
                Err(_) if name.starts_with(PREFIX) || is_for_service(&name) => bail!("{name} is not valid UTF-8"),
                Err(_) => (),
            }
        }
        Ok(Self { variables })
    }

    /// The value of `SKIFF_INSTALL_key`.
    pub fn text(&self, key: &str) -> Option<&str> {
        self.variables.get(&format!("{PREFIX}{key}")).map(String::as_str).filter(|value| !value.is_empty())
    }

    pub fn path(&self, key: &str) -> Option<PathBuf> {
        self.text(key).map(|path| std::path::absolute(path).unwrap_or_else(|_| path.into()))
    }

    pub(crate) fn is_on(&self, switch: Switch) -> bool {
        self.text(switch.key()).is_some_and(|value| value == "1" || value.eq_ignore_ascii_case("true"))
    }

    /// Turns the switch on unless this run sets it.
    pub(crate) fn default_to_on(&mut self, switch: Switch) {
        if self.text(switch.key()).is_none() {
            self.variables.insert(switch.variable(), "true".into());
        }
    }

    pub(crate) fn skips_start(&self) -> bool {
        self.is_on(Switch::SkipStart) || self.is_on(Switch::SkipEnable)
    }

    /// The name of the service, if this run sets it.
    pub fn name(&self) -> Result<Option<&str>> {
        let Some(name) = self.text("NAME") else { return Ok(None) };
        ensure!(
            is_service_name(name),
            "SKIFF_INSTALL_NAME may contain letters, digits, '-', '_' and '.', not '{name}'"
        );
        Ok(Some(name))
    }

    /// How long the node may take to become Ready.
    pub fn wait(&self) -> Result<Duration> {
        let Some(text) = self.text("WAIT_SECS") else { return Ok(Duration::from_secs(WAIT_SECS_DEFAULT)) };
        let secs = text.parse::<u32>().ok();
        let secs =
            secs.with_context(|| format!("SKIFF_INSTALL_WAIT_SECS must be a number of seconds, not '{text}'"))?;
        Ok(Duration::from_secs(secs.into()))
    }

    pub(crate) fn linking(&self) -> Linking {
        match self.text("SYMLINK") {
            Some("skip") => Linking::Skip,
            Some("force") => Linking::Force,
            _ => Linking::IfMissing,
        }
    }

    pub(crate) fn plan_step(&self) -> Result<Option<PlanStep>> {
        match self.text("PLAN_STEP") {
            None => Ok(None),
            Some("download") => Ok(Some(PlanStep::Download)),
            Some("install") => Ok(Some(PlanStep::Install)),
            Some(other) => bail!("expected the step download or install, not '{other}'"),
        }
    }

    /// The address of the releases: that of this run, or the one that `install.sh` was released with.
    pub(crate) fn releases_url(&self) -> Option<&str> {
        self.text("URL").or(self.text("RELEASE_URL"))
    }

    /// The file with the key that verifies releases.
    pub(crate) fn releases_key(&self) -> Option<PathBuf> {
        self.path("PUBLIC_KEY").or(self.path("RELEASE_KEY"))
    }

    /// Those of this run that go into the service's environment file.
    pub(crate) fn service_variables(&self) -> Variables {
        self.variables.clone().into_iter().filter(|(name, _)| is_for_service(name)).collect()
    }
}

impl Switch {
    pub fn variable(self) -> String {
        format!("{PREFIX}{}", self.key())
    }

    fn key(self) -> &'static str {
        match self {
            Self::ChangeCluster => "CHANGE_CLUSTER",
            Self::ChangeRole => "CHANGE_ROLE",
            Self::Scripted => "SCRIPTED",
            Self::SkipCheck => "SKIP_CHECK",
            Self::SkipEnable => "SKIP_ENABLE",
            Self::SkipK3s => "SKIP_K3S",
            Self::SkipPlans => "SKIP_PLANS",
            Self::SkipRollback => "SKIP_ROLLBACK",
            Self::SkipStart => "SKIP_START",
        }
    }
}

pub fn is_for_installer(variable: &str) -> bool {
    variable.starts_with(PREFIX) || variable.starts_with("SKIFF_BUILD_")
}

pub fn is_for_service(variable: &str) -> bool {
    let is_name = variable.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'_');
    let is_own = ["SKIFF_", "CONTAINERD_"].iter().any(|prefix| variable.starts_with(prefix) && variable != *prefix);
    let is_proxy = ["HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "ALL_PROXY"].contains(&&*variable.to_ascii_uppercase());
    is_name && (is_own || is_proxy) && !is_for_installer(variable)
}

pub fn is_service_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|c| c.is_ascii_alphanumeric() || b"_.-".contains(&c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_switch_that_is_on_by_default_can_be_turned_off() {
        for (given, is_on) in [(None, true), (Some(""), true), (Some("false"), false)] {
            let variables = given.map(|value| (Switch::SkipPlans.variable(), value.to_owned())).into_iter().collect();
            let mut options = Options { variables };
            options.default_to_on(Switch::SkipPlans);
            assert_eq!(options.is_on(Switch::SkipPlans), is_on, "{given:?}");
        }
    }
}
