//! The name that a data directory has given its node. Pods and volumes belong to that name, so it outlasts the host name.

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};

use crate::values::DnsName;
use skiff_base::fs::{read_if_exists, write_atomic};

/// In `server` or `agent`.
const FILE: &str = "node-name.json";
const NAME_BYTES_MAX: usize = 63;
/// The first that exists tells a machine from its clones. Images often bring the last one along.
const MACHINE_IDS: [&str; 3] = ["/sys/class/dmi/id/product_uuid", "/proc/device-tree/serial-number", "/etc/machine-id"];

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Record {
    name: String,
    /// Only an agent has it. A server's disk takes its cluster and its volumes to any machine.
    machine: Option<Machine>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Machine {
    host_name: String,
    id: String,
}

/// Call it once the server has opened its store. `own_dir` is `server` in the data directory.
pub fn remember_for_server(own_dir: &Path, name: &str) {
    remember(own_dir, &Record { name: name.to_owned(), machine: None });
}

/// Call it once the cluster has granted the name. `own_dir` is `agent` in the data directory.
pub(crate) fn remember_for_agent(own_dir: &Path, name: &str) {
    remember(own_dir, &Record { name: name.to_owned(), machine: Machine::this().ok() });
}

/// The name of a node without `--node-name`.
pub(crate) fn choose(own_dir: &Path, warnings: &mut Vec<String>) -> Result<String> {
    let machine = Machine::this()?;
    // An agent that becomes a server stays the same node, also after a failed attempt has created `own_dir`.
    let own_file = own_dir.join(FILE);
    let path = if own_file.exists() { own_file } else { own_dir.with_file_name("agent").join(FILE) };
    // Also false for users without access to the directory, who may still run `skiff check`.
    let text = if path.exists() { read_if_exists(&path)? } else { None };
    let record = text.map(|text| serde_json::from_str::<Record>(&text)).transpose();
    let record = record.with_context(|| format!("{} is damaged: set --node-name for one start", path.display()))?;

    let host_name = &machine.host_name;
    if let Some(name) = record.and_then(|record| record.name_on(&machine)) {
        if name != *host_name {
            warnings.push(format!(
                "the node keeps its name {name}, although the host name is {host_name}: see --node-name"
            ));
        }
        return Ok(name);
    }
    match host_name.parse::<DnsName>() {
        Ok(name) => Ok(name.0),
        Err(why) => bail!("the host name {host_name:?} cannot be the node name: {why}; set --node-name"),
    }
}

/// The name becomes the label `kubernetes.io/hostname`, without which the API refuses the Node.
pub(crate) fn usable(name: String) -> Result<String> {
    ensure!(
        name.len() <= NAME_BYTES_MAX,
        "the node name {name} has {} characters, and may have {NAME_BYTES_MAX}; set a shorter --node-name",
        name.len()
    );
    Ok(name)
}

/// A node has to start on a full disk too, so a failure is only logged.
fn remember(own_dir: &Path, record: &Record) {
    let path = own_dir.join(FILE);
    let write = || -> Result<()> {
        let text = serde_json::to_string(record)?;
        let saved = read_if_exists(&path)?.unwrap_or_default();
        // `--node-name` counts only while it is set, so that the rollback of a new flag gives the node its name back.
        let is_overridden = serde_json::from_str::<Record>(&saved).is_ok_and(|saved| saved.name != record.name)
            && Machine::this()?.host_name != record.name;
        if saved != text && !is_overridden {
            write_atomic(&path, text.as_bytes(), 0o600)?;
        }
        Ok(())
    };
    if let Err(error) = write() {
        tracing::warn!("cannot save the node's name, so it follows the host name: {error:#}");
    }
}

impl Record {
    /// `None` on a clone that has got a host name of its own.
    fn name_on(self, now: &Machine) -> Option<String> {
        let is_clone = self.machine.is_some_and(|then| then.id != now.id && then.host_name != now.host_name);
        (!is_clone).then_some(self.name)
    }
}

impl Machine {
    fn this() -> Result<Self> {
        let host_name = nix::unistd::gethostname().context("cannot read the host name")?;
        let id = MACHINE_IDS.iter().find_map(|path| std::fs::read_to_string(path).ok()).unwrap_or_default();
        Ok(Self { host_name: host_name.to_string_lossy().to_ascii_lowercase(), id })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_machine_with_another_host_name_is_another_node() {
        let machine = |host_name: &str, id: &str| Machine { host_name: host_name.into(), id: id.into() };
        let name_on =
            |now: Machine| Record { name: "attic".into(), machine: Some(machine("attic", "1")) }.name_on(&now);

        assert_eq!(name_on(machine("cellar", "1")).as_deref(), Some("attic"), "renamed");
        assert_eq!(name_on(machine("attic", "2")).as_deref(), Some("attic"), "the disk is in a new board");
        assert_eq!(name_on(machine("cellar", "2")), None);
    }

    #[test]
    fn a_remembered_name_is_used_and_a_damaged_one_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let mut warnings = Vec::new();
        remember_for_server(dir.path(), "of-another-time");
        remember_for_server(dir.path(), "of-a-flag");
        assert_eq!(choose(dir.path(), &mut warnings).unwrap(), "of-another-time");
        assert!(warnings[0].contains("--node-name"));

        std::fs::write(dir.path().join(FILE), "{").unwrap();
        assert!(choose(dir.path(), &mut warnings).unwrap_err().to_string().contains("set --node-name"));
    }
}
