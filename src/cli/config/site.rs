//! The flags of `skiff restore`, and the settings that it leaves for the server.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Result, bail};
use clap::{Args, CommandFactory, ValueEnum};

use super::commands::Cli;
use super::file::Settings;
use super::host::Locations;
use super::merge::boolean;
use super::shared::memory::Memory;
use super::shared::record::PLACE;
use super::shared::{Content, Definition, Values};
use super::values::DnsName;
use super::volume::DestinationFlags;
use super::{absolute, local, node_name, restored};
use skiff_backup::repositories::Destination;

#[derive(Debug, Args)]
pub struct SiteFlags {
    /// Snapshot to restore: a name in the bucket or directory, or a file [default: the newest]
    #[arg(long, value_name = "NAME")]
    pub snapshot: Option<PathBuf>,
    /// Another node that is gone for good: delete it, and restore its volumes on this node; repeatable
    #[arg(long, value_name = "NODE")]
    pub replace_node: Vec<DnsName>,
    /// Replace every node that has volumes and does not answer
    #[arg(long)]
    pub replace_all_nodes: bool,
    /// Replace a node although something answers at its address, because another machine has got it
    #[arg(long)]
    pub address_reused: bool,
    /// Keep this machine's directories of volumes although they may lack data that their backups have
    #[arg(long)]
    pub keep_directories: bool,
    /// Restore a copy for a test beside the running cluster: it never writes to the bucket or directory of backups
    #[arg(long)]
    pub drill: bool,
    /// Run one step, for a server that is not a service
    #[arg(long, value_name = "STEP")]
    pub step: Option<Step>,
    /// Node name [default: the host name]
    #[arg(long, value_name = "NAME", env = "SKIFF_NODE_NAME")]
    pub node_name: Option<DnsName>,
    /// Administrator's kubeconfig [default: the one that the server writes]
    #[arg(long, value_name = "FILE", env = "SKIFF_WRITE_KUBECONFIG")]
    pub kubeconfig: Option<PathBuf>,
    // The value of `--config`, which is added to all such commands.
    #[arg(skip)]
    pub config_file: PathBuf,
    #[command(flatten)]
    pub site: DestinationFlags,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Step {
    Snapshot,
    Volumes,
}

/// What the server of this machine starts with.
pub struct ServerSettings {
    pub locations: Locations,
    flags: Vec<String>,
    variables: BTreeMap<String, String>,
    files: Settings,
}

impl SiteFlags {
    pub fn data_dir(&self) -> Result<PathBuf> {
        absolute(&self.site.from.dir.data_dir)
    }

    /// For a server that is not a service, as far as these flags tell.
    pub fn server_settings(&self) -> Result<ServerSettings> {
        let dir = format!("--data-dir={}", self.data_dir()?.display());
        ServerSettings::read(vec![dir, format!("--config={}", self.config_file.display())], BTreeMap::new())
    }

    /// The values with which a server finds the same snapshots and backups. An empty list stands for the default.
    pub fn destination_values(&self) -> Result<Values> {
        let place = match self.site.destination()? {
            Destination::S3(_) => "s3".to_owned(),
            Destination::Directory(path) => path.display().to_string(),
        };
        let mut settings = vec![("volume-backups", place)];

        let flags = &self.site.from.s3;
        if let Some(s3) = flags.bucket()? {
            settings.extend([
                ("s3", "true".to_owned()),
                ("s3-endpoint", s3.endpoint),
                ("s3-endpoint-ca", s3.ca_pem.map(Content::value_of).unwrap_or_default()),
                ("s3-bucket", s3.bucket),
                ("s3-bucket-lookup-type", flags.s3_bucket_lookup_type.clone()),
                ("s3-region", s3.region),
                ("s3-folder", s3.folder),
                ("s3-access-key", s3.access_key),
                ("s3-secret-key", s3.secret_key),
                ("s3-session-token", s3.session_token.unwrap_or_default()),
                ("s3-insecure", s3.insecure.to_string()),
                ("s3-skip-ssl-verify", s3.skip_verify.to_string()),
            ]);
        }
        let listed = |value: String| Vec::from_iter((!value.is_empty()).then_some(value));
        Ok(Values(settings.into_iter().map(|(name, value)| (name.to_owned(), listed(value))).collect()))
    }

    /// Whether the server of this machine knows the destination already.
    pub fn is_destination_known(&self) -> Result<bool> {
        let memory = Memory::read(&self.data_dir()?.join("server"))?.unwrap_or_default();
        let is_used =
            |(name, values): (&String, &Vec<String>)| Definition::are_same(name, memory.values.get(name), values);
        let wanted = self.destination_values()?;
        Ok(memory.restored == wanted || wanted.0.iter().all(is_used))
    }

    /// Leaves the destination for the server, which makes it that of the cluster at its next start.
    pub fn hand_over_destination(&self) -> Result<()> {
        let server_dir = self.data_dir()?.join("server");
        let memory = Memory::read(&server_dir)?.unwrap_or_default();
        Memory { restored: self.destination_values()?, ..memory }.write(&server_dir)
    }

    /// Makes `--node-name` the name of the server, unless its own settings have one.
    pub fn hand_over_name(&self) -> Result<()> {
        let Some(DnsName(name)) = &self.node_name else { return Ok(()) };
        let mut settings = restored::read(&self.data_dir()?)?;
        settings.insert("node-name".into(), vec![name.clone()]);
        restored::write(&self.data_dir()?, &settings)
    }
}

impl ServerSettings {
    /// For a server with these flags and variables.
    pub fn read(flags: Vec<String>, variables: BTreeMap<String, String>) -> Result<Self> {
        let locations = Locations::of(&flags, &variables)?;
        let config_file = locations.config_file.clone().unwrap_or_else(|| super::CONFIG_FILE.into());
        let mut files = restored::read(&locations.data_dir)?;
        files.extend(local::read(&Cli::command(), &config_file, false)?);
        Ok(Self { locations, flags, variables, files })
    }

    /// `given` counts only if the server's own settings have no name.
    pub fn node_name(&self, given: Option<&DnsName>) -> Result<String> {
        match (self.get("node-name"), given) {
            (Some(name), _) => Ok(name.to_owned()),
            (None, Some(name)) => Ok(name.0.clone()),
            (None, None) => node_name::choose(&self.locations.data_dir.join("server"), &mut Vec::new()),
        }
    }

    /// Fails if the server is set to another place than `wanted`, since it would not find the backups there.
    pub fn check_place(&self, wanted: &Values) -> Result<()> {
        for key in PLACE {
            let Some((own, value)) = self.get(key).zip(wanted.0.get(key).map(|values| values.concat())) else {
                continue;
            };
            let is_switched_on = matches!(value.as_str(), "s3" | "true") && boolean(key, own).unwrap_or(false);
            if !is_switched_on && own.trim_matches('/') != value.trim_matches('/') {
                bail!("the server is configured with {key} '{own}', not '{value}': correct one of them");
            }
        }
        Ok(())
    }

    pub fn has_node_name(&self) -> bool {
        self.get("node-name").is_some()
    }

    /// A switch without a value is `true`.
    fn get(&self, key: &str) -> Option<&str> {
        let mut flags = self.flags.iter().enumerate().rev();
        let flag = flags.find_map(|(at, flag)| match flag.strip_prefix("--")?.strip_prefix(key)? {
            "" => Some(self.flags.get(at + 1).filter(|next| !next.starts_with('-')).map_or("true", String::as_str)),
            rest => rest.strip_prefix('='),
        });
        let variable = self.variables.get(&format!("SKIFF_{}", key.to_ascii_uppercase().replace('-', "_")));
        flag.or(variable.or(local::last(&self.files, key)).map(String::as_str))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_is_set_to_another_place_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("c.yaml");
        std::fs::write(&file, "{s3-bucket: b}").unwrap();
        let flags = vec!["--volume-backups".to_owned(), format!("--config={}", file.display())];
        let settings = ServerSettings::read(flags, BTreeMap::new()).unwrap();
        let wanted = |bucket: &str| {
            Values(
                [("volume-backups", "s3"), ("s3-bucket", bucket)].map(|(key, it)| (key.into(), vec![it.into()])).into(),
            )
        };

        assert!(settings.check_place(&wanted("b")).is_ok());
        assert!(settings.check_place(&wanted("other")).is_err());
    }
}
