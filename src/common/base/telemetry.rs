//! Logging to standard error, as text or JSON.

use std::fmt;
use std::io::IsTerminal;
use std::str::FromStr;

use tracing_subscriber::EnvFilter;

/// A log level, or levels by module such as `info,skiff::store=debug`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLevel(String);

/// The modules that users name, and the crates that contain them. Any other `skiff::NAME` is the crate `skiff_NAME`.
const MOVED_MODULES: &[(&str, &[&str])] = &[
    ("api", &["skiff_apiserver"]),
    ("cli", &["skiff_kubectl"]),
    ("proxy", &["skiff_network::proxy"]),
    ("cmd::config", &["skiff_config"]),
    ("cmd::notify", &["skiff_host::notify"]),
    ("cmd::repositories", &["skiff::cmd::server::backup_key"]),
    ("cmd", &["skiff_cluster", "skiff_config"]),
    ("base::child", &["skiff_sandbox"]),
    ("base::nft", &["skiff_network::nft"]),
    ("base", &["skiff_base", "skiff_transport"]),
    ("client::offline", &["skiff_offline", "skiff_client::outage"]),
    ("kubelet::volumes", &["skiff_volumes"]),
    ("kubelet::csi", &["skiff_volumes::csi"]),
    ("kubelet", &["skiff_kubelet", "skiff_cri", "skiff_runtime"]),
];

impl LogLevel {
    /// The filter for `tracing`, whose targets begin with the name of a crate.
    fn directives(&self) -> String {
        // Of two directives for one target the last counts, so a module comes before its parts.
        let mut given: Vec<&str> = self.0.split(',').collect();
        given.sort_by_key(|directive| module_and_level(directive).map(|(module, _)| module.len()));

        let mut directives = Vec::new();
        for directive in given {
            // As it is, too: for the root crate, and for events that name their target.
            directives.push(directive.to_owned());
            let Some((module, level)) = module_and_level(directive) else { continue };

            if !MOVED_MODULES.iter().any(|(name, _)| below(name, module).is_some()) {
                directives.push(format!("skiff_{module}={level}"));
            }
            for (name, targets) in MOVED_MODULES {
                let Some(rest) = below(name, module).or(below(module, name).and(Some(""))) else { continue };
                directives.extend(targets.iter().map(|target| format!("{target}{rest}={level}")));
            }
        }
        directives.join(",")
    }
}

/// Users write `skiff::NAME`, or copy `skiff_NAME` from the log.
fn module_and_level(directive: &str) -> Option<(&str, &str)> {
    directive.strip_prefix("skiff::").or(directive.strip_prefix("skiff_"))?.split_once('=')
}

/// The rest of `path`, if it is `module` or a part of it.
fn below<'a>(module: &str, path: &'a str) -> Option<&'a str> {
    path.strip_prefix(module).filter(|rest| rest.is_empty() || rest.starts_with("::"))
}

impl fmt::Display for LogLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for LogLevel {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let known = |level: &str| ["off", "error", "warn", "info", "debug", "trace"].contains(&level);
        let directive = |part: &str| match part.split_once('=') {
            Some((target, level)) => !target.is_empty() && known(level),
            None => known(part),
        };
        if text.split(',').all(directive) && EnvFilter::try_new(text).is_ok() {
            return Ok(Self(text.into()));
        }
        Err("expected error, warn, info, debug or trace, or levels by module such as info,skiff::store=debug".into())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    Text,
    Json,
}

impl FromStr for LogFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "text" => Ok(Self::Text),
            "json" => Ok(Self::Json),
            _ => Err("expected text or json".into()),
        }
    }
}

impl fmt::Display for LogFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Text => "text",
            Self::Json => "json",
        })
    }
}

#[derive(Clone, Debug)]
pub struct LogSettings {
    pub level: LogLevel,
    pub format: LogFormat,
    /// Warnings from before logging started.
    pub warnings: Vec<String>,
}

/// Initializes logging for the process. Later calls have no effect.
pub fn start(settings: &LogSettings) {
    let filter = EnvFilter::new(settings.level.directives());
    // A failed write would be reported with `eprintln!`, which panics if standard error is a file on a full disk.
    let builder =
        tracing_subscriber::fmt().log_internal_errors(false).with_env_filter(filter).with_writer(std::io::stderr);
    // Fails if logging is already initialized.
    let _ = match settings.format {
        LogFormat::Json => builder.json().flatten_event(true).try_init(),
        LogFormat::Text => builder.with_ansi(std::io::stderr().is_terminal()).try_init(),
    };
    for warning in &settings.warnings {
        tracing::warn!("{warning}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_by_module_reach_the_crates() {
        let directives = |text: &str| text.parse::<LogLevel>().unwrap().directives();
        assert_eq!(directives("info,skiff::store=debug"), "info,skiff::store=debug,skiff_store=debug");
        assert_eq!(directives("skiff::api::flow=off"), "skiff::api::flow=off,skiff_apiserver::flow=off");
        assert_eq!(directives("skiff::proxy=debug"), "skiff::proxy=debug,skiff_network::proxy=debug");
        assert!(directives("skiff::cmd::join=trace").contains(",skiff_cluster::join=trace"));
        assert_eq!(directives("warn,hyper=debug"), "warn,hyper=debug");
    }

    #[test]
    fn levels_follow_modules_into_other_crates() {
        for (text, target, level) in [
            ("skiff::client=debug", "skiff_client=", "debug"),
            ("skiff::client=debug", "skiff_offline=", "debug"),
            ("skiff::base::child::keeper=off", "skiff_sandbox::keeper=", "off"),
            ("skiff_kubelet::containerd=trace", "skiff_runtime::containerd=", "trace"),
            ("skiff::kubelet::volumes=debug,skiff::kubelet=warn", "skiff_volumes=", "debug"),
            ("skiff::kubelet::volumes=debug,skiff::kubelet=warn", "skiff_volumes::csi=", "warn"),
        ] {
            let filter = EnvFilter::new(text.parse::<LogLevel>().unwrap().directives()).to_string();
            assert_eq!(filter.split(',').find_map(|one| one.strip_prefix(target)), Some(level), "{text}");
        }
    }
}
