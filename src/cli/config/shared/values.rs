//! The form in which settings of the cluster are stored and sent: the values of their flags, as text.

use std::any::TypeId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use anyhow::{Result, bail, ensure};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, CommandFactory};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::content::{Content, Text};
use super::{NodeSharedFlags, SharedFlags};
use crate::commands::Cli;
use crate::file::Settings;
use crate::merge::{alternative, boolean, find_flag};
use crate::{acme, alerts, failures, given, images, k3s, load_balancer, snapshots, volume_backups};
use skiff_base::hex::hex;

/// Settings with one of these prefixes describe one service together. Values from two sources could send the secret of
/// one service to another, or name a place that nobody has meant.
const GROUPS: [&str; 4] = ["s3", "acme", "alert", LOG_FORWARD];
const LOG_FORWARD: &str = "log-forward";

static DEFINITIONS: LazyLock<Vec<Definition>> = LazyLock::new(define);

/// The settings that are set, by the names of their flags. In a change, an empty list resets a setting.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Values(pub BTreeMap<String, Vec<String>>);

/// The settings that one part of skiff uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Area {
    Alerts,
    Backups,
    Certificates,
    Failover,
    LoadBalancer,
    Node,
}

/// What the flag of a setting says about it.
pub struct Definition {
    pub name: String,
    pub area: Area,
    pub help: String,
    pub default: Vec<String>,
    kind: Kind,
    is_list: bool,
    delimiter: Option<char>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// The flag takes no value.
    Switch,
    Boolean,
    Text,
    Secret,
    File,
}

/// Lists all settings in the order of their flags.
pub fn definitions() -> impl Iterator<Item = &'static Definition> {
    DEFINITIONS.iter().filter(|definition| definition.stored_name() == definition.name)
}

/// Parses stored values. The variables of this process have no say in them.
pub(super) fn command() -> Command {
    SharedFlags::augment_args(Command::new("skiff").no_binary_name(true)).mut_args(|arg| arg.env(None))
}

pub(super) fn group(name: &str) -> &str {
    // With a bucket, snapshots no longer go to the directory of volume backups.
    let name = if name == "volume-backups" { "s3" } else { name };
    GROUPS.into_iter().find(|prefix| name.starts_with(prefix)).unwrap_or(name)
}

/// Whether the setting concerns the forwarding of logs.
pub fn is_of_logs(name: &str) -> bool {
    group(name) == LOG_FORWARD
}

/// Tells two values apart without showing them.
pub fn fingerprint(value: &impl Serialize) -> String {
    hex(&Sha256::digest(serde_json::json!(value).to_string())[..16])
}

fn define() -> Vec<Definition> {
    let areas: [(Area, fn(Command) -> Command); 7] = [
        (Area::Backups, volume_backups::VolumeBackupFlags::augment_args),
        (Area::Backups, snapshots::BackupFlags::augment_args),
        (Area::Alerts, alerts::AlertFlags::augment_args),
        (Area::Failover, failures::FailoverFlag::augment_args),
        (Area::LoadBalancer, load_balancer::LoadBalancerFlags::augment_args),
        (Area::Certificates, acme::AcmeFlags::augment_args),
        (Area::Node, NodeSharedFlags::augment_args),
    ];
    let mut all = Vec::new();
    for (area, add_flags) in areas {
        all.extend(add_flags(Command::new("")).get_arguments().map(|arg| Definition::of(arg, area)));
    }
    all
}

impl Definition {
    pub fn named(name: &str) -> Option<&'static Self> {
        DEFINITIONS.iter().find(|definition| definition.name == name)
    }

    /// As [`Definition::named`], for a name that somebody has typed.
    pub fn find(name: &str) -> Result<&'static Self> {
        let renamed = k3s::Flag::named(name).and_then(|of_k3s| of_k3s.renamed());
        if let Some(definition) = Self::named(name).or_else(|| Self::named(renamed?)) {
            return Ok(definition);
        }
        if Cli::command().find_subcommand("server").is_some_and(|server| find_flag(server, name).is_some()) {
            bail!("{name} is a setting of each machine: write it into /etc/skiff/config.yaml there, and restart skiff");
        }
        bail!("{name:?} is no setting of the cluster: `skiff config` lists them")
    }

    /// Whether two values of the setting `name` mean the same. An empty list stands for the default.
    pub(crate) fn are_same(name: &str, one: &[String], other: &[String]) -> bool {
        let default = Self::named(name).map_or(&[][..], |definition| &definition.default);
        let [one, other] = [one, other].map(|values| if values.is_empty() { default } else { values });
        one == other
    }

    /// A file with a secret is another way to give that secret.
    pub fn stored_name(&self) -> &str {
        alternative(&self.name).filter(|_| self.kind == Kind::File).unwrap_or(&self.name)
    }

    /// Fails unless `values` are what [`Values::capture`] returns, so that no client makes a server read a file.
    pub fn check_stored(&self, values: &[String]) -> Result<()> {
        let is_path = |value: &String| value.parse::<Content>().is_ok_and(|content| content.path().is_some());
        let names_file = self.kind == Kind::File && values.iter().any(is_path);
        let is_stored = self.stored_name() == self.name && !names_file && self.capture(values)? == values;
        ensure!(is_stored, "the value of {} is not in the form that `skiff config` sends", self.name);
        Ok(())
    }

    /// Returns `values` as they may be shown.
    pub fn show(&self, values: &[String]) -> String {
        match self.kind {
            _ if values.is_empty() => String::new(),
            Kind::Secret => given::REDACTED.to_owned(),
            Kind::File => "(the content of a file)".to_owned(),
            Kind::Switch | Kind::Boolean | Kind::Text => {
                Vec::from_iter(values.iter().map(|value| given::without_secrets(&self.name, value))).join(",")
            }
        }
    }

    fn of(arg: &Arg, area: Area) -> Self {
        let parses = |id: TypeId| arg.get_value_parser().type_id() == id;
        let kind = match arg.get_action() {
            ArgAction::SetTrue => Kind::Switch,
            _ if parses(TypeId::of::<bool>()) => Kind::Boolean,
            _ if parses(TypeId::of::<Content>()) => Kind::File,
            _ if crate::secrets::is_secret(arg) => Kind::Secret,
            _ => Kind::Text,
        };
        let defaults = arg.get_default_values().iter().map(|value| value.to_string_lossy().into_owned());
        Self {
            name: arg.get_long().unwrap_or_default().to_owned(),
            area,
            help: arg.get_help().map(ToString::to_string).unwrap_or_default(),
            default: match kind {
                Kind::Switch => vec!["false".to_owned()],
                _ => defaults.filter(|value| !value.is_empty()).collect(),
            },
            kind,
            is_list: matches!(arg.get_action(), ArgAction::Append),
            delimiter: arg.get_value_delimiter(),
        }
    }

    /// Turns what a user has written into what is stored.
    fn capture(&self, written: &[String]) -> Result<Vec<String>> {
        let counted = if self.is_list { written } else { &written[written.len().saturating_sub(1)..] };
        let items = counted.iter().flat_map(|value| value.split(|character| Some(character) == self.delimiter));
        items.map(str::trim).filter(|item| !item.is_empty()).map(|item| self.capture_item(item)).collect()
    }

    fn capture_item(&self, item: &str) -> Result<String> {
        match self.kind {
            Kind::Switch | Kind::Boolean => Ok(boolean(&self.name, item)?.to_string()),
            Kind::Text | Kind::Secret => Ok(item.to_owned()),
            Kind::File => {
                let content = item.parse::<Content>().map_err(anyhow::Error::msg)?;
                if content.path().is_none() {
                    return Ok(item.to_owned());
                }
                let text = content.read(&format!("--{}", self.name))?;
                if self.stored_name() != self.name {
                    ensure!(!text.trim().is_empty(), "--{} {item} is empty", self.name);
                    return Ok(text.trim().to_owned());
                }
                let attached = images::files_named_in(&self.name, &text);
                Ok(Text { text, attached }.to_value())
            }
        }
    }
}

impl Values {
    /// Takes settings as a user has written them, and reads the files that they name. An empty value sets nothing.
    pub fn capture(written: &Settings) -> Result<Self> {
        let mut values = BTreeMap::new();
        for (name, written) in written {
            let definition = Definition::find(name)?;
            let captured = definition.capture(written)?;
            if !captured.is_empty() {
                values.insert(definition.stored_name().to_owned(), captured);
            }
        }
        Ok(Self(values))
    }

    /// Returns the settings that the flags, variables and files of a server or an agent set.
    pub(crate) fn written(matches: &ArgMatches, switched_off: &BTreeSet<String>) -> Settings {
        let mut written = Settings::new();
        for Definition { name, .. } in DEFINITIONS.iter() {
            let id = name.replace('-', "_");
            let Ok(Some(values)) = matches.try_get_raw(&id) else { continue };
            // The default of a switch may have been asked for, against the cluster's value.
            if matches.value_source(&id) != Some(ValueSource::DefaultValue) || switched_off.contains(name) {
                written.insert(name.clone(), values.map(|value| value.to_string_lossy().into_owned()).collect());
            }
        }
        written
    }

    pub fn only(&self, areas: &[Area]) -> Self {
        self.filtered(|name| Definition::named(name).is_some_and(|it| areas.contains(&it.area)))
    }

    pub fn filtered(&self, is_kept: impl Fn(&str) -> bool) -> Self {
        Self(self.0.iter().filter(|(name, _)| is_kept(name)).map(|(name, it)| (name.clone(), it.clone())).collect())
    }

    /// Puts the values of a machine in the place of the cluster's. A value takes its whole group with it.
    pub fn under(&self, own: &Self) -> Self {
        let mut values = self.without_groups_of(&own.names());
        values.0.extend(own.0.clone());
        values
    }

    pub fn without_groups_of(&self, names: &[String]) -> Self {
        self.filtered(|name| names.iter().all(|other| group(other) != group(name)))
    }

    pub fn names(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    pub fn get(&self, name: &str) -> &[String] {
        self.0.get(name).map_or(&[], Vec::as_slice)
    }

    /// A setting of a later release has no flag here, and is left out.
    pub(super) fn arguments(&self) -> Vec<String> {
        let mut arguments = Vec::new();
        for Definition { name, kind, .. } in definitions() {
            let values = self.get(name);
            match kind {
                Kind::Switch => arguments.extend((values == ["true"]).then(|| format!("--{name}"))),
                _ => arguments.extend(values.iter().map(|value| format!("--{name}={value}"))),
            }
        }
        arguments
    }
}

/// Omits the values, some of which are secret.
impl std::fmt::Debug for Values {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.0.keys()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::Shared;
    use crate::tests::server_of;

    #[test]
    fn every_flag_of_the_cluster_has_an_area_and_is_found_by_its_name() {
        let command = command();
        let flags = BTreeSet::from_iter(command.get_arguments().map(|arg| arg.get_id().as_str().replace('_', "-")));
        assert_eq!(flags, DEFINITIONS.iter().map(|definition| definition.name.clone()).collect());
    }

    #[test]
    fn a_file_is_stored_as_its_content_and_never_shown() {
        let dir = tempfile::tempdir().unwrap();
        let key = dir.path().join("key");
        let registries = dir.path().join("r.yaml");
        let ca = dir.path().join("ca");
        std::fs::write(&key, "\u{feff}hush\r\n").unwrap();
        std::fs::write(&ca, "the CA").unwrap();
        let config = format!("{{auth: {{password: hush}}, tls: {{ca_file: {}}}}}", ca.display());
        std::fs::write(&registries, format!("configs: {{r.example: {config}}}")).unwrap();
        let config = server_of(&format!(
            "--s3 --s3-bucket b --s3-access-key hush --s3-secret-key-file {} --private-registry {} \
             --log-forward-url https://logs/hush --log-forward-header a=hush --alert-url https://hush/",
            key.display(),
            registries.display()
        ));
        let config = config.unwrap();
        dir.close().unwrap();

        let shared = Shared::read(config.own_values.clone(), &config.machine, &mut Vec::new()).unwrap();
        assert_eq!(shared.backup.s3.unwrap().secret_key, "hush");
        assert!(shared.images.registries.credentials().contains("hush"));
        assert!(config.own_values.get("private-registry")[0].contains("the CA"));
        for definition in definitions() {
            assert!(!definition.show(config.own_values.get(&definition.name)).contains("hush"), "{}", definition.name);
        }
    }

    #[test]
    fn a_switch_that_is_turned_off_is_a_value() {
        let own = server_of("--failover=false --servicelb-pool 203.0.113.1,203.0.113.9 --volume-backups /n").unwrap();
        assert_eq!(own.own_values.get("failover"), ["false"]);
        assert_eq!(own.own_values.get("servicelb-pool").len(), 2);
        assert_eq!(own.own_values.0.len(), 3);
    }

    #[test]
    fn a_machine_with_its_own_receiver_does_not_send_it_the_header_of_the_cluster() {
        let of = |args| server_of(args).unwrap().own_values;
        let cluster = of("--log-forward-url https://a --log-forward-header key=hush --embedded-registry");
        let mixed = cluster.under(&of("--log-forward-url https://b"));
        assert!(mixed == of("--log-forward-url https://b --embedded-registry"));
    }
}
