//! Migration from k3s, kubeadm and k0s: reads a cluster and returns a [`Plan`] of what skiff needs to continue it.
//!
//! This module writes no files. The current objects of the cluster are in memory, as they are in a server.

mod bolt;
mod convert;
pub mod database;
mod decrypt;
pub mod devices;
mod filter;
mod gaps;
pub mod images;
mod node_passwords;
pub mod runtime;
pub mod settings;
pub mod source;
mod sqlite;
pub mod storage;
mod traefik;
pub mod unsupported;
mod wal;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use convert::Converter;
use database::Contents;
use decrypt::Keys;
use settings::Flags;
use skiff_object::{ObjectRef, Tree, TreePath};
use skiff_resources::Registry;
use skiff_security::{SecurityError, tls};
use skiff_store::EtcdEntry;
use source::Source;
use wal::LogProblem;

/// The copy of the source's EncryptionConfiguration in [`Plan::files`].
pub const ENCRYPTION_CONFIG: &str = "encryption-config.yaml";
/// The copy of k3s's `registries.yaml` in [`Plan::files`].
pub const REGISTRIES: &str = "registries.yaml";

const NO_LOG: &str = "SQLite's write-ahead log (WAL) is missing or empty. That is normal after a clean shutdown or \
    `sqlite3 .backup`. If you copied the database, the latest objects are missing: copy the file with the suffix -wal too";

/// Resources whose controllers are part of the source, and the consequence.
const UNMANAGED: &[(&str, &str)] = &[
    (
        "addons.k3s.cattle.io",
        "k3s's server/manifests is not copied: its objects remain; copy your own files to keep them applied",
    ),
    ("helmcharts.helm.cattle.io", "HelmCharts are no longer reconciled: their releases remain; upgrade them with helm"),
    ("plans.upgrade.cattle.io", "Plans are kept: delete those that upgrade k3s"),
    ("charts.helm.k0sproject.io", "Charts are no longer reconciled: their releases remain; upgrade them with helm"),
];

/// The packaged components of k3s that skiff has too, each with its manifest and its Deployment.
const SKIPPABLE: [(&str, &str, &str); 4] = [
    ("coredns", "coredns.yaml", "coredns"),
    ("local-storage", "local-storage.yaml", "local-path-provisioner"),
    ("metrics-server", "metrics-server/metrics-server-deployment.yaml", "metrics-server"),
    ("traefik", "traefik.yaml", "traefik"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Distribution {
    K3s,
    Kubeadm,
    K0s,
}

/// Why a cluster cannot be migrated.
#[derive(Debug, thiserror::Error)]
pub enum MigrateError {
    #[error("cannot read {}", path.display())]
    Read { path: PathBuf, source: std::io::Error },
    #[error("cannot use {}: {why}", path.display())]
    Invalid { path: PathBuf, why: String },
    #[error(transparent)]
    Security(#[from] SecurityError),
    #[error("the datastore has no Kubernetes objects below {0}")]
    Empty(String),
}

/// Objects by their key in the store.
pub type Objects = BTreeMap<String, ObjectRef>;
/// Keys by the reason for which they are reported.
pub type Findings = BTreeMap<String, BTreeSet<String>>;

/// The contents of the new server, and how they differ from the source.
#[derive(Default)]
pub struct Plan {
    pub objects: Objects,
    /// Contents by path in `<data-dir>/server`.
    pub files: BTreeMap<String, String>,
    pub flags: Flags,
    pub images: Vec<images::Archive>,
    pub omitted: Findings,
    pub changed: Findings,
    pub unreadable: Findings,
    /// Workloads that would not run.
    pub unsupported: Findings,
    pub warnings: Vec<String>,
    /// k3s's `--data-dir`, which is not among the translated flags.
    source_data_dir: Option<String>,
}

/// The prefix of kube-apiserver's keys, without a trailing slash.
pub fn key_prefix(flags: &Flags) -> String {
    format!("/{}", flags.last("etcd-prefix").unwrap_or("registry").trim_matches('/'))
}

impl Plan {
    /// `flags` are those in the source's configuration files. `encryption` overrides its EncryptionConfiguration.
    pub fn new(
        source: &Source,
        flags: Flags,
        contents: Contents,
        encryption: Option<&Path>,
    ) -> Result<Self, MigrateError> {
        let encryption = encryption.map(Path::to_owned).or_else(|| source.encryption_config(&flags));
        let encryption = match encryption {
            Some(path) => source::parse_yaml(&path, &source::read(&path)?)?,
            None => Tree::default(),
        };
        let mut plan = Self { flags, ..Self::default() };
        plan.convert(contents.entries, Keys::new(&encryption))?;
        plan.report_log(contents.log_problem);
        plan.add_node(source);
        plan.source_data_dir = plan.flags.last("data-dir").map(str::to_owned);
        plan.files = source.credentials(&plan.flags, &mut plan.warnings)?;
        settings::add_networks(&mut plan.flags, &plan.objects);
        traefik::take_over(&mut plan, source);
        plan.check(source)?;
        plan.add_registries(source)?;
        plan.warnings.extend(node_passwords::check(&plan.objects, plan.flags.last("node-name").unwrap_or_default()));

        let has_servicelb =
            source.distribution == Distribution::K3s && !plan.flags.items("disable").any(|name| name == "servicelb");
        if !plan.unreadable.is_empty() {
            plan.changed = gaps::keep_dependents(&mut plan.objects);
        }
        plan.omitted.extend(filter::remove_replaced(&mut plan.objects));
        plan.changed.extend(filter::remove_finalizers(&mut plan.objects, source.distribution, has_servicelb));
        plan.keep_skipped_off(source);
        settings::translate(&mut plan.flags, source.distribution, &plan.objects);
        plan.keep_encrypted(&encryption);
        Ok(plan)
    }

    fn convert(&mut self, entries: Vec<EtcdEntry>, keys: Keys) -> Result<(), MigrateError> {
        let (served, prefix) = (Registry::built_in().load(), key_prefix(&self.flags));
        let converter = Converter { served: &served, keys, prefix: &prefix };
        for entry in entries {
            match converter.convert(&entry) {
                Some(Ok(object)) => self.objects.extend([(object.key().to_string(), object)]),
                Some(Err(reason)) => self.unreadable.entry(reason).or_default().extend([entry.key]),
                None => (),
            }
        }
        if self.objects.is_empty() && self.unreadable.is_empty() { Err(MigrateError::Empty(prefix)) } else { Ok(()) }
    }

    fn report_log(&mut self, problem: Option<LogProblem>) {
        let state = match problem {
            None => return,
            Some(LogProblem::Absent) => return self.warnings.push(NO_LOG.into()),
            Some(LogProblem::Damaged) => "damaged",
            Some(LogProblem::Incomplete) => "missing or incomplete",
        };
        let reason = format!("SQLite's write-ahead log (WAL) is {state}: copy the file with the suffix -wal again");
        self.unreadable.entry(reason).or_default().insert("the latest changes to any object".into());
    }

    /// Adds the names of this machine and, for k3s, the command line, which overrides the configuration file.
    fn add_node(&mut self, source: &Source) {
        self.flags.set_default("node-name", &source.node_name().unwrap_or_default());
        let name = self.flags.last("node-name").unwrap_or_default();
        match self.objects.get(&format!("nodes//{name}")) {
            Some(node) => {
                let node = node.tree();
                self.flags.0.extend(settings::of_k3s_node(&node).unwrap_or_default().0);
                self.warnings.extend(settings::check_k3s_variables(&node));
            }
            None => self.warnings.push(
                "found no Node of this machine: set node-name if it has one, or disable-agent to run no pods here"
                    .into(),
            ),
        }
        // The certificate has the name with the suffix of k3s's --with-node-id.
        if let Some(name) = source.node_name() {
            self.flags.0.remove("with-node-id");
            self.flags.0.insert("node-name".into(), vec![name]);
        }
        source.server_names().iter().for_each(|name| self.flags.add("tls-san", name));
    }

    /// Disables the components whose manifests k3s has never applied, because of a file `NAME.yaml.skip`.
    fn keep_skipped_off(&mut self, source: &Source) {
        for (component, manifest, deployment) in SKIPPABLE {
            let marker = source.path(&format!("server/manifests/{manifest}.skip"));
            if source.distribution != Distribution::K3s || !marker.exists() {
                continue;
            }

            // A marker that came later has only kept k3s from undoing the user's changes.
            let key = format!("deployments.apps/kube-system/{deployment}");
            if self.omitted.values().any(|keys| keys.contains(&key)) {
                self.warnings
                    .push(format!("skiff's {component} replaces that of k3s and resets your changes to its objects, although {} exists", marker.display()));
            } else {
                self.flags.add("disable", component);
            }
        }
    }

    /// Copies the file, since uninstalling k3s deletes it.
    fn add_registries(&mut self, source: &Source) -> Result<(), MigrateError> {
        let path = source.path(self.flags.last("private-registry").unwrap_or("/etc/rancher/k3s/registries.yaml"));
        if source.distribution != Distribution::K3s || !path.exists() {
            return Ok(());
        }
        let text = source::read(&path)?;
        if text.contains("/rancher/k3s/") {
            self.warnings
                .push("registries.yaml names files in the directories of k3s: uninstalling it deletes them".into());
        }
        self.files.insert(REGISTRIES.into(), text);
        Ok(())
    }

    fn check(&mut self, source: &Source) -> Result<(), MigrateError> {
        self.warnings.extend(settings::check_networks(&self.flags, &self.objects));
        self.check_other_servers();
        if source.distribution != Distribution::K3s && !self.objects.contains_key(filter::KUBE_PROXY) {
            self.warnings
                .push("the source has no kube-proxy: if its CNI plugin replaces that, set disable-kube-proxy".into());
        }

        let unmanaged = UNMANAGED.iter().filter(|(resource, _)| of_resource(&self.objects, resource).next().is_some());
        self.warnings.extend(unmanaged.map(|(_, warning)| (*warning).to_owned()));
        for volume in of_resource(&self.objects, "persistentvolumes").map(|volume| volume.tree()) {
            let is_inside = |path: &&str| !path.is_empty() && source.path(path).starts_with(&source.dir);
            if let Some(path) =
                [volume.text("spec.local.path"), volume.text("spec.hostPath.path")].into_iter().find(is_inside)
            {
                self.warnings
                    .push(format!("volumes such as {path} stay where they are: uninstalling the source deletes them"));
                break;
            }
        }
        if let Some(published) = self.objects.get("configmaps/kube-system/kube-root-ca.crt") {
            let published = tls::certificates(published.tree()["data"]["ca.crt"].as_str().unwrap_or_default())?;
            if !tls::certificates(&self.files["tls/server-ca.crt"])?.iter().any(|ca| published.contains(ca)) {
                self.warnings
                    .push(format!("the datastore belongs to another cluster than the CAs in {}", source.dir.display()));
            }
        }
        Ok(())
    }

    fn check_other_servers(&mut self) {
        let nodes = of_resource(&self.objects, "nodes");
        let servers = nodes.filter(|node| node.meta().label("node-role.kubernetes.io/control-plane").is_some()).count();
        if servers > 1 {
            let warning =
                format!("the source has {servers} servers: stop all of them first, or their later changes are lost");
            self.warnings.push(warning);
        }
    }

    /// Encrypts what the source encrypted. If that is only Secrets and no KMS, skiff manages the keys.
    fn keep_encrypted(&mut self, config: &Tree) {
        let entries = config.items("resources");
        let providers = || entries.iter().filter_map(|entry| entry.items("providers").first());
        if providers().all(|provider| provider.has("identity")) {
            return;
        }
        let mut resources = entries.iter().flat_map(|entry| entry.items("resources"));
        if resources.all(|name| name.as_str() == Some("secrets")) && !providers().any(|provider| provider.has("kms")) {
            self.flags.add("secrets-encryption", "true");
        } else {
            self.files.insert(ENCRYPTION_CONFIG.into(), config.to_string());
        }
    }
}

fn of_resource<'a>(objects: &'a Objects, resource: &'a str) -> impl Iterator<Item = &'a ObjectRef> {
    objects.values().filter(move |object| object.key().resource() == resource)
}
