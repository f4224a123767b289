//! Translates a KubeletConfiguration and its drop-ins into flags. A harmless field that has none is named in a warning.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use clap::Command;
use serde_json::{Map, Value, json};

use super::harmless::is_harmless;
use crate::file::{Settings, read_limited};
use crate::merge::{boolean, find_flag};
use crate::protections;
use Shape::{List, Pairs, Scalar};
use skiff_base::duration::parse_setting;
use skiff_kubelet::evict::signals::{MEMORY, Threshold};
use skiff_object::codec::yaml;

/// In the data directory, as with k3s.
pub const DROP_IN_DIR: &str = "agent/etc/kubelet.conf.d";

#[derive(Clone, Copy)]
enum Shape {
    Scalar,
    /// Relative to the file that has it.
    File,
    List,
    /// A map, whose keys and values the flag separates with this.
    Pairs(char),
    Taints,
    Periods,
}

/// The field, its flag, and its type.
const FIELDS: &[(&str, &str, Shape)] = &[
    ("allowedUnsafeSysctls", "allowed-unsafe-sysctls", List),
    ("cgroupDriver", "cgroup-driver", Scalar),
    ("containerLogMaxFiles", "container-log-max-files", Scalar),
    ("containerLogMaxSize", "container-log-max-size", Scalar),
    ("cpuCFSQuota", "cpu-cfs-quota", Scalar),
    ("cpuManagerPolicy", "cpu-manager-policy", Scalar),
    ("crashLoopBackOff.maxContainerRestartPeriod", "max-container-restart-period", Scalar),
    ("evictionHard", "eviction-hard", Pairs('<')),
    ("evictionMaxPodGracePeriod", "eviction-max-pod-grace-period", Scalar),
    ("evictionMinimumReclaim", "eviction-minimum-reclaim", Pairs('=')),
    ("evictionPressureTransitionPeriod", "eviction-pressure-transition-period", Scalar),
    ("evictionSoft", "eviction-soft", Pairs('<')),
    ("evictionSoftGracePeriod", "eviction-soft-grace-period", Pairs('=')),
    ("imageGCHighThresholdPercent", "image-gc-high-threshold", Scalar),
    ("imageGCLowThresholdPercent", "image-gc-low-threshold", Scalar),
    ("imageMaximumGCAge", "image-maximum-gc-age", Scalar),
    ("imageMinimumGCAge", "minimum-image-ttl-duration", Scalar),
    ("kubeReserved", "kube-reserved", Pairs('=')),
    ("maxParallelImagePulls", "max-parallel-image-pulls", Scalar),
    ("maxPods", "max-pods", Scalar),
    ("memorySwap.swapBehavior", "swap-behavior", Scalar),
    ("nodeStatusUpdateFrequency", "node-status-update-frequency", Scalar),
    ("podPidsLimit", "pod-max-pids", Scalar),
    ("port", "kubelet-port", Scalar),
    ("protectKernelDefaults", "protect-kernel-defaults", Scalar),
    ("providerID", "provider-id", Scalar),
    ("registerWithTaints", "node-taint", Shape::Taints),
    ("reservedSystemCPUs", "reserved-cpus", Scalar),
    ("resolvConf", "resolv-conf", Shape::File),
    ("seccompDefault", "seccomp-default", Scalar),
    ("serializeImagePulls", "serialize-image-pulls", Scalar),
    ("shutdownGracePeriod", "shutdown-grace-period", Scalar),
    ("shutdownGracePeriodByPodPriority", "shutdown-grace-period-by-pod-priority", Shape::Periods),
    ("shutdownGracePeriodCriticalPods", "shutdown-grace-period-critical-pods", Scalar),
    ("singleProcessOOMKill", "single-process-oom-kill", Scalar),
    ("staticPodPath", "pod-manifest-path", Shape::File),
    ("systemReserved", "system-reserved", Pairs('=')),
];

/// Adds the default hard thresholds to those of the file.
const MERGES_DEFAULTS: &str = "mergeDefaultEvictionSettings";
const HARD: &str = "evictionHard";

/// Go writes zero for these when they are not set, as in the files of kubeadm. Their flags take zero literally.
const ZERO_IS_UNSET: &[&str] =
    &["evictionPressureTransitionPeriod", "imageMinimumGCAge", "maxPods", "nodeStatusUpdateFrequency", "port"];

/// Signals that upstream accepts, and derives from those of the node.
const DERIVED_SIGNALS: &[&str] = &["allocatableMemory.available", "containerfs.available", "containerfs.inodesFree"];

/// Fields with the value that skiff always has.
const IMPLIED: &[(&str, &str)] = &[
    ("apiVersion", "kubelet.config.k8s.io/v1beta1"),
    ("authentication.anonymous.enabled", "false"),
    ("authentication.webhook.enabled", "true"),
    ("authorization.mode", "Webhook"),
    ("cgroupsPerQOS", "true"),
    ("failSwapOn", "false"),
    ("kind", "KubeletConfiguration"),
    ("readOnlyPort", "0"),
    ("registerNode", "true"),
    ("rotateCertificates", "true"),
];

/// Reads `file`, then the drop-ins in `dir`. Maps are merged; other values replace earlier ones.
pub fn read(command: &Command, file: Option<&Path>, dir: &Path, warnings: &mut Vec<String>) -> Result<Settings> {
    // Releases that ignored the file started without it.
    let missing = file.filter(|file| !file.exists());
    warnings.extend(missing.map(|file| format!("ignoring --kubelet-config {}: it does not exist", file.display())));

    let mut fields = Map::new();
    if let Some(path) = file.filter(|_| missing.is_none()) {
        Reader { command, path, fields: &mut fields, warnings }.read()?;
    }
    let file_has_thresholds = fields.contains_key(HARD);
    for path in named(dir, &["conf"], warnings)? {
        Reader { command, path: &path, fields: &mut fields, warnings }.read()?;
    }

    // Upstream also merges a drop-in into the defaults. Releases did not, and an upgrade must not begin to evict pods.
    let merges_defaults = fields.get(MERGES_DEFAULTS) == Some(&Value::Bool(true));
    if let Some(Value::Object(hard)) = fields.get_mut(HARD) {
        if merges_defaults {
            add_default_thresholds(hard);
        }
        // Only the file can turn all thresholds off. A flag without values would stand for the defaults.
        if file_has_thresholds && hard.values().all(Value::is_null) {
            hard.insert(MEMORY.name.into(), json!("0%"));
        }
    }
    warnings.extend(contradictions(&fields));

    let set = FIELDS.iter().filter_map(|(field, flag, shape)| Some((flag, fields.get(*field)?, shape)));
    set.map(|(flag, value, shape)| Ok(((*flag).to_owned(), arguments(value, *shape)?))).collect()
}

fn add_default_thresholds(hard: &mut Map<String, Value>) {
    for Threshold { signal, least } in Threshold::defaults() {
        hard.entry(signal.name).or_insert_with(|| json!(least.to_string()));
    }
}

/// Warnings about the fields that another one overrides. Upstream refuses them.
fn contradictions(fields: &Map<String, Value>) -> Vec<String> {
    let is_set = |field: &str| fields.get(field).is_some_and(|value| !is_zero(value) && *value != json!([]));
    let mut warnings = Vec::new();

    let is_parallel = fields.get("maxParallelImagePulls").and_then(Value::as_u64).is_some_and(|pulls| pulls > 1);
    if is_parallel && fields.get("serializeImagePulls") == Some(&Value::Bool(true)) {
        warnings.push("ignoring serializeImagePulls: maxParallelImagePulls is more than 1".into());
    }
    for field in ["shutdownGracePeriod", "shutdownGracePeriodCriticalPods"] {
        if is_set(field) && is_set("shutdownGracePeriodByPodPriority") {
            warnings.push(format!("ignoring {field}: shutdownGracePeriodByPodPriority replaces it"));
        }
    }
    warnings
}

fn is_zero(value: &Value) -> bool {
    *value == 0 || value.as_str().and_then(parse_setting).is_some_and(|duration| duration.is_zero())
}

/// The files in `dir` that have one of `extensions`, in order of name.
pub fn named(dir: &Path, extensions: &[&str], warnings: &mut Vec<String>) -> Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(dir).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> = match entries {
        // A user who may not read the directory cannot run a node either.
        Err(error)
            if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::PermissionDenied) =>
        {
            Vec::new()
        }
        entries => entries.with_context(|| format!("cannot read {}", dir.display()))?,
    };
    paths.sort();
    paths.retain(|path| {
        let is_named = path.extension().is_some_and(|own| extensions.iter().any(|one| own.eq_ignore_ascii_case(one)));
        if !is_named {
            warnings.push(format!("ignoring {}: its name does not end in .{}", path.display(), extensions[0]));
        }
        is_named
    });
    Ok(paths)
}

struct Reader<'a> {
    command: &'a Command,
    path: &'a Path,
    /// By their names in [`FIELDS`].
    fields: &'a mut Map<String, Value>,
    warnings: &'a mut Vec<String>,
}

impl Reader<'_> {
    fn read(&mut self) -> Result<()> {
        self.add_all().with_context(|| format!("in {}", self.path.display()))
    }

    fn add_all(&mut self) -> Result<()> {
        let json = yaml::to_json(read_limited(self.path)?.as_bytes())?;
        match serde_json::from_slice(&json)? {
            Value::Null => Ok(()),
            Value::Object(all) if all.get("kind").is_none_or(|kind| kind == "KubeletConfiguration") => {
                all.into_iter().try_for_each(|(field, value)| self.add(field, value))
            }
            _ => bail!("expected a KubeletConfiguration"),
        }
    }

    fn add(&mut self, field: String, mut value: Value) -> Result<()> {
        let Some((_, flag, shape)) = FIELDS.iter().find(|(known, ..)| *known == field) else {
            return self.add_other(field, value);
        };
        // Pods then inherit no resolver. For every other field, Go writes the empty string when it is not set.
        if field == "resolvConf" && value == "" {
            value = json!("/dev/null");
        }
        if value.is_null() || value == "" || (ZERO_IS_UNSET.contains(&field.as_str()) && is_zero(&value)) {
            self.fields.remove(&field);
            return Ok(());
        }
        if let (Shape::File, Some(path)) = (shape, value.as_str()) {
            value = json!(self.path.with_file_name("").join(path).to_string_lossy());
        }
        if let (true, Some(signals)) = (field.starts_with("eviction"), value.as_object_mut()) {
            for signal in DERIVED_SIGNALS.iter().filter(|signal| signals.remove(**signal).is_some()) {
                self.warnings.push(format!("ignoring {signal} in {field}: the thresholds of the node apply"));
            }
        }

        let checked = arguments(&value, *shape).and_then(|all| all.iter().try_for_each(|one| self.check(flag, one)));
        checked.with_context(|| format!("field {field}"))?;
        match (self.fields.get_mut(&field), value) {
            (Some(Value::Object(earlier)), Value::Object(more)) => earlier.extend(more),
            (_, value) => drop(self.fields.insert(field, value)),
        }
        Ok(())
    }

    fn add_other(&mut self, field: String, value: Value) -> Result<()> {
        if let Some(instead) = protections::unmet_by_kubelet(&field, &value) {
            bail!("{}", protections::refusal(&field, instead));
        }
        let is_implied = text(&value).is_ok_and(|text| IMPLIED.contains(&(&field, &text)));
        match value {
            Value::Object(inner) => {
                return inner.into_iter().try_for_each(|(key, value)| self.add(format!("{field}.{key}"), value));
            }
            value if field == MERGES_DEFAULTS => drop(self.fields.insert(field, value)),
            Value::Null => self.fields.retain(|known, _| !known.starts_with(&format!("{field}."))),
            _ if is_implied => (),
            _ if !is_harmless(&field) => {
                bail!("skiff has no setting {field}, which may restrict or protect something: correct or remove it")
            }
            _ => self.warnings.push(format!("ignoring {field} in {}: skiff has no such setting", self.path.display())),
        }
        Ok(())
    }

    /// The final parse would name the flag alone, which the user has never written.
    fn check(&self, flag: &str, value: &str) -> Result<()> {
        let Some(arg) = find_flag(self.command, flag).filter(|arg| arg.get_action().takes_values()) else {
            return boolean(flag, value).map(drop);
        };
        let alone =
            clap::Arg::new("value").long("value").value_parser(arg.get_value_parser().clone()).ignore_case(true);
        match Command::new("").arg(alone).try_get_matches_from(["", &format!("--value={value}")]) {
            Ok(_) => Ok(()),
            Err(error) => match std::error::Error::source(&error) {
                Some(why) => bail!("invalid value '{value}': {why}"),
                None => bail!("invalid value '{value}': see --{flag} in --help"),
            },
        }
    }
}

/// The values of the flag.
fn arguments(value: &Value, shape: Shape) -> Result<Vec<String>> {
    let part = |item: &Value, name: &str| item.get(name).map_or(Ok(String::new()), text);
    let taint = |it: &Value| Ok(format!("{}={}:{}", part(it, "key")?, part(it, "value")?, part(it, "effect")?));
    let number = |item: &Value, name: &str| item.get(name).map_or(Ok("0".to_owned()), text);
    let period = |it: &Value| Ok(format!("{}={}", number(it, "priority")?, number(it, "shutdownGracePeriodSeconds")?));
    match (shape, value) {
        (Scalar | Shape::File, value) => Ok(vec![text(value)?]),
        (List, Value::Array(items)) => items.iter().map(text).collect(),
        (Shape::Taints, Value::Array(items)) => items.iter().map(taint).collect(),
        (Shape::Periods, Value::Array(items)) if items.iter().all(Value::is_object) => {
            items.iter().map(period).collect()
        }
        (Pairs(separator), Value::Object(pairs)) => {
            let set = pairs.iter().filter(|(_, value)| !value.is_null());
            set.map(|(key, value)| Ok(format!("{key}{separator}{}", text(value)?))).collect()
        }
        (Pairs(_), _) => bail!("expected a map"),
        _ => bail!("expected a list"),
    }
}

fn text(value: &Value) -> Result<String> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Bool(_) | Value::Number(_) => Ok(value.to_string()),
        _ => bail!("expected a string, a number or a boolean"),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn every_field_has_a_flag_in_both_roles_and_is_documented() {
        let cli = crate::commands::Cli::command();
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/node.md");
        let page = std::fs::read_to_string(path).unwrap();
        for (field, flag, _) in FIELDS {
            assert!(
                ["server", "agent"].iter().all(|role| find_flag(cli.find_subcommand(role).unwrap(), flag).is_some()),
                "{flag}"
            );
            assert!(page.contains(&format!("`{field}`")), "{field}");
        }
    }
}
