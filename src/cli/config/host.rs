//! Flags of the commands that install and remove skiff, and what these need to know of a service's settings.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use clap::{Args, CommandFactory, Subcommand};

use super::commands::Cli;
use super::merge::boolean;
use super::{CONFIG_FILE, DATA_DIR, default_kubeconfig, local};
use skiff_settings::Backend;

/// In the data directory. A server or agent locks it with `fcntl` while it runs: unlike `flock`, that can be tested
/// without getting in the way of a start.
pub const PROCESS_LOCK: &str = "process.lock";

const INSTALL: &str = "\
Examples:
  skiff install                                   A server, or an upgrade to this file with the installed settings
  skiff install server --tls-san k8s.example.com  With these flags in place of the installed ones
  SKIFF_URL=https://first:6443 SKIFF_TOKEN=TOKEN skiff install

Variables, of which the SKIP and CHANGE ones take `true`:
  SKIFF_INSTALL_EXEC           Arguments, with shell quoting but without expansion
  SKIFF_INSTALL_NAME           Name of the service [default: skiff or skiff-agent]
  SKIFF_INSTALL_BIN_DIR        Directory of the binary [default: /usr/local/bin]
  SKIFF_INSTALL_SYSTEMD_DIR    Directory of the unit [default: /etc/systemd/system]
  SKIFF_INSTALL_SYMLINK        Links kubectl, crictl and ctr: `skip`, or `force` [default: if the machine lacks them]
  SKIFF_INSTALL_WAIT_SECS      Time for the node to become Ready [default: 120]
  SKIFF_INSTALL_SKIP_START     Do not start the service
  SKIFF_INSTALL_SKIP_ENABLE    Neither enable nor start the service
  SKIFF_INSTALL_SKIP_CHECK     Do not run `skiff check` first
  SKIFF_INSTALL_SKIP_ROLLBACK  Keep a new binary or new settings that do not become ready
  SKIFF_INSTALL_SKIP_PLANS     Do not let Plans upgrade this machine
  SKIFF_INSTALL_SKIP_K3S       Ignore the variables and configuration files of k3s
  SKIFF_INSTALL_CHANGE_ROLE    Replace an installed agent with a server, or a server with an agent
  SKIFF_INSTALL_CHANGE_CLUSTER Accept that another cluster or node runs here afterwards

The service keeps the other SKIFF_* variables, the proxy variables, and CONTAINERD_*, which containerd gets without the prefix.";

#[derive(Debug, Subcommand)]
pub enum HostCommand {
    /// Install this executable as a service, and wait until the node is Ready
    #[command(after_help = INSTALL)]
    Install {
        /// `server` or `agent`, and the flags of the service [default: those of the installed service]
        #[arg(value_name = "ARGUMENT", trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Replace the installed version and keep its settings. Containers keep running
    Upgrade {
        /// Executable to install [default: a download from where this machine was installed]
        #[arg(value_name = "FILE", conflicts_with_all = ["to", "channel"])]
        file: Option<PathBuf>,
        /// Version to download, as `skiff --version` prints it [default: that of the channel]
        #[arg(long, value_name = "VERSION", conflicts_with = "channel")]
        to: Option<String>,
        /// Channel to download [default: stable]
        #[arg(long, value_name = "NAME")]
        channel: Option<String>,
    },
    /// Return to the version and the settings before the last upgrade
    Rollback,
    /// Stop skiff and its containers, and remove their network. All data stays
    Killall(TargetFlags),
    /// Remove skiff with its containers, network, configuration and data, including local volumes
    Uninstall {
        #[command(flatten)]
        target: TargetFlags,
        /// Do not ask. Without a terminal, this is required
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
pub struct TargetFlags {
    /// Data directory of the server or agent [default: that of the installed service]
    #[arg(short, long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
}

/// Where a server or an agent keeps its files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Locations {
    pub data_dir: PathBuf,
    pub kubeconfig: PathBuf,
    /// Set if it is not the default.
    pub config_file: Option<PathBuf>,
    pub token_file: Option<PathBuf>,
    pub has_node: bool,
    /// With `--flannel-backend none`, no node is Ready before somebody installs a CNI plugin.
    pub needs_cni_plugin: bool,
    /// A setting names a place for volumes, snapshots or backups, which are of little use without the data directory.
    pub has_data_elsewhere: bool,
}

/// The names that k3s has for these settings count too.
const PLACES_OF_DATA: [&str; 6] = [
    "default-local-storage-path",
    "etcd-s3-bucket",
    "etcd-snapshot-dir",
    "s3-bucket",
    "snapshot-dir",
    "volume-backups",
];
/// Matches no flag in [`flag_value`].
const NO_SHORT_FLAG: char = '-';

impl Locations {
    /// For a service with these flags and variables. Other settings may be invalid, but the files must be readable.
    pub fn of(flags: &[String], variables: &BTreeMap<String, String>) -> Result<Self> {
        let given = |long: &str, short: char, variable: &str| {
            flag_value(flags, long, short).or_else(|| variables.get(variable).map(String::as_str))
        };
        let config_file = given("config", 'c', "SKIFF_CONFIG_FILE").map(PathBuf::from);
        let settings = local::read(&Cli::command(), config_file.as_deref().unwrap_or(Path::new(CONFIG_FILE)), false)?;
        let in_files = |key: &str| local::last(&settings, key).map(String::as_str);

        let data_dir = given("data-dir", 'd', "SKIFF_DATA_DIR").or(in_files("data-dir")).unwrap_or(DATA_DIR);
        ensure!(Path::new(data_dir).is_absolute(), "the data directory must be an absolute path, not '{data_dir}'");
        let kubeconfig = given("write-kubeconfig", 'o', "SKIFF_WRITE_KUBECONFIG").or(in_files("write-kubeconfig"));
        let token_file = given("token-file", NO_SHORT_FLAG, "SKIFF_TOKEN_FILE").or(in_files("token-file"));
        let backend = given("flannel-backend", NO_SHORT_FLAG, "SKIFF_FLANNEL_BACKEND").or(in_files("flannel-backend"));

        let is_on = |name: &str, variable: &str| {
            let flag = flags.iter().rev().find_map(|flag| match flag.strip_prefix("--")?.strip_prefix(name)? {
                "" => Some("true"),
                rest => rest.strip_prefix('='),
            });
            let value = flag.or(variables.get(variable).map(String::as_str)).or(in_files(name));
            // `skiff check` reports an invalid value.
            value.is_some_and(|value| boolean(name, value).unwrap_or(false))
        };

        let is_set = |long: &&str| {
            let variable = format!("SKIFF_{}", long.to_uppercase().replace('-', "_"));
            given(long, NO_SHORT_FLAG, &variable).or(in_files(long)).is_some()
        };

        Ok(Self {
            has_data_elsewhere: PLACES_OF_DATA.iter().any(is_set),
            kubeconfig: kubeconfig.map_or_else(|| default_kubeconfig(Path::new(data_dir)), PathBuf::from),
            // Spelled as the server does, since the names of a node contain a digest of it.
            data_dir: std::path::absolute(data_dir)?,
            config_file,
            token_file: token_file.map(PathBuf::from),
            has_node: !is_on("disable-agent", "SKIFF_DISABLE_AGENT") && !is_on("witness", "SKIFF_WITNESS"),
            needs_cni_plugin: backend == Some(Backend::None.name()),
        })
    }

    /// For a directory whose settings are not known.
    pub fn in_dir(data_dir: PathBuf) -> Self {
        Self {
            has_data_elsewhere: true,
            kubeconfig: default_kubeconfig(&data_dir),
            data_dir,
            config_file: None,
            token_file: None,
            has_node: true,
            needs_cni_plugin: false,
        }
    }
}

/// The data directory of k3s has the same folders as skiff's.
pub fn belongs_to_k3s(data_dir: &Path) -> bool {
    data_dir.join("agent/k3scontroller.kubeconfig").exists()
}

/// The last value of `--LONG` or `-SHORT`, in any of the forms that clap takes.
pub fn flag_value<'a>(flags: &'a [String], long: &str, short: char) -> Option<&'a str> {
    flags.iter().enumerate().rev().find_map(|(at, flag)| {
        let next = || flags.get(at + 1).map(String::as_str);
        match flag.strip_prefix("--") {
            Some(name) if name == long => next(),
            Some(name) => name.strip_prefix(long)?.strip_prefix('='),
            None => match flag.strip_prefix('-')?.strip_prefix(short)? {
                "" => next(),
                value => Some(value.strip_prefix('=').unwrap_or(value)),
            },
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::Command;

    #[test]
    fn the_installer_finds_the_files_where_the_server_keeps_them() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("config.yaml");
        for (config, flags) in [
            ("", ""),
            ("{data-dir: /flow, disable-agent: Yes}", ""),
            ("data-dir: >-\n  /folded\nwrite-kubeconfig: '/it''s'", "--disable-agent=false"),
            ("\u{feff}data-dir: \"/a #b\" # big\r\n", "--witness"),
            ("data-dir: /file", "-d/short -o /k"),
            ("data-dir: /mnt//./disk/", ""),
            ("data-dir: /file", "--data-dir /long --write-kubeconfig=/k"),
        ] {
            std::fs::write(&file, config).unwrap();
            let line = format!("--node-name a --config {} {flags}", file.display());
            let flags: Vec<String> = line.split_whitespace().map(str::to_owned).collect();

            let args = ["skiff", "server"].into_iter().chain(flags.iter().map(String::as_str)).map(Into::into);
            let Command::Server(server) = crate::parse(args).unwrap() else { panic!("{line}") };
            let server = server.read().unwrap();
            let found = Locations::of(&flags, &BTreeMap::new()).unwrap();
            assert_eq!(found.data_dir.as_os_str(), server.data_dir.as_os_str(), "{config} {line}");
            assert_eq!(found.kubeconfig, server.kubeconfig, "{config} {line}");
            if crate::user::is_privileged() {
                assert_eq!(found.has_node, server.run_node && !server.witness, "{config} {line}");
            }
        }
    }

    #[test]
    fn a_variable_comes_between_flags_and_files() {
        let variables = [("SKIFF_DATA_DIR", "/variable"), ("SKIFF_CONFIG_FILE", "/dev/null")];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let data_dir = |flags: &[String]| Locations::of(flags, &variables).map(|found| found.data_dir);

        assert_eq!(data_dir(&[]).unwrap(), Path::new("/variable"));
        assert_eq!(data_dir(&["-d=/flag".into()]).unwrap(), Path::new("/flag"));
        assert!(data_dir(&["-drelative".into()]).unwrap_err().to_string().contains("absolute path"));
    }
}
