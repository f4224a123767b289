//! The settings that stay on each server, but should be the same on all: a request may reach any server, and any may lead.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::{ArgMatches, Args, Command};

use crate::components::Components;
use crate::shared::fingerprint;
use crate::{admission, audit, authn, authz, failures, file, node_lifecycle};

const SINGLE_FLAGS: [&str; 7] = [
    "default-local-storage-path",
    "disable-controller-manager",
    "disable-scheduler",
    "election-timeout",
    "event-ttl",
    "helm-job-image",
    "scheduler-config",
];
/// A server follows these files while it runs.
const RELOADED: [&str; 2] = ["authentication-config", "authorization-config"];

#[derive(Clone, Debug, Default)]
pub struct Alike(BTreeMap<String, Value>);

#[derive(Clone, Debug)]
enum Value {
    Fixed(String),
    Reloaded(PathBuf),
}

impl Alike {
    pub(crate) fn of(server: &Command, matches: &ArgMatches) -> Self {
        let areas: [fn(Command) -> Command; 8] = [
            admission::AdmissionFlags::augment_args,
            audit::AuditFlags::augment_args,
            authn::AuthenticationFlags::augment_args,
            authz::AuthorizationFlags::augment_args,
            failures::FailureFlags::augment_args,
            node_lifecycle::EvictionRateFlags::augment_args,
            node_lifecycle::MaskSizeFlags::augment_args,
            node_lifecycle::PodGcFlags::augment_args,
        ];
        let compared = areas.into_iter().fold(Command::new(""), |command, add_flags| add_flags(command));

        let mut all = BTreeMap::new();
        for (arg, name) in server.get_arguments().filter_map(|arg| Some((arg, arg.get_long()?))) {
            let is_compared = SINGLE_FLAGS.contains(&name) || crate::merge::find_flag(&compared, name).is_some();
            let Some(values) = matches.get_raw(arg.get_id().as_str()).filter(|_| is_compared) else { continue };
            let mut values = Vec::from_iter(values.map(|value| value.to_string_lossy()));
            values.sort();

            let is_file = arg.get_value_names().is_some_and(|names| names.iter().any(|name| name == "FILE"));
            let value = match values.first().filter(|_| is_file).map(|path| Path::new(&**path)) {
                // A server may have a log and a client certificate of its own.
                Some(_) if name == "audit-log-path" || name.ends_with("webhook-config-file") => {
                    Value::Fixed(String::new())
                }
                Some(path) if RELOADED.contains(&name) => Value::Reloaded(path.to_owned()),
                Some(path) => Value::Fixed(of_file(path)),
                None => Value::Fixed(fingerprint(&values)),
            };
            all.insert(name.to_owned(), value);
        }
        Self(all)
    }

    /// Several flags disable components.
    pub(crate) fn with_components(mut self, components: &Components) -> Self {
        self.0.insert("disable".into(), Value::Fixed(fingerprint(&components.disabled)));
        self
    }

    /// Returns a fingerprint for each setting that has a value. This may read files.
    pub fn fingerprints(&self) -> BTreeMap<String, String> {
        let of_value = |value: &Value| match value {
            Value::Fixed(fingerprint) => fingerprint.clone(),
            Value::Reloaded(path) => of_file(path),
        };
        self.0.iter().map(|(name, value)| (name.clone(), of_value(value))).collect()
    }
}

/// Comments and layout make no difference in YAML. Whoever uses a file reports that it is unreadable.
fn of_file(path: &Path) -> String {
    let text = file::read_limited(path).unwrap_or_default();
    serde_yaml::from_str::<serde_json::Value>(&text).map_or_else(|_| fingerprint(&text), |tree| fingerprint(&tree))
}

#[cfg(test)]
mod tests {
    use crate::tests::server_of;

    #[test]
    fn servers_differ_in_what_they_do_and_not_in_how_that_is_written() {
        let dir = tempfile::tempdir().unwrap();
        let audit = |name: &str, rest: &str| {
            let file = dir.path().join(name);
            std::fs::write(&file, format!("apiVersion: audit.k8s.io/v1\nkind: Policy\n{rest}")).unwrap();
            format!("--audit-policy-file {0} --audit-log-path {0}.log", file.display())
        };
        let differing = |one: &str, other: &str| {
            let [one, other] = [one, other].map(|args| server_of(args).unwrap().alike.fingerprints());
            Vec::from_iter(one.keys().filter(|name| one.get(*name) != other.get(*name)).cloned())
        };

        let metadata = audit("a", "rules: [{level: Metadata}]");
        assert!(differing(&metadata, &audit("b", "# A comment.\nrules:\n- level: Metadata")).is_empty());
        assert_eq!(differing(&metadata, &audit("c", "rules: [{level: None}]")), ["audit-policy-file"]);
        assert!(
            differing("--disable-helm-controller --event-ttl 1h --max-pods 9", "--disable helm-controller").is_empty()
        );
        assert_eq!(differing("--enable-admission-plugins AlwaysPullImages", ""), ["enable-admission-plugins"]);
    }
}
