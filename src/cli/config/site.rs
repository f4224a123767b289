//! The flags of `skiff restore`, and the settings that it leaves for the server.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use clap::{Args, CommandFactory, ValueEnum};

use super::commands::Cli;
use super::file::Settings;
use super::host::Locations;
use super::merge::{alternative, boolean};
use super::values::DnsName;
use super::volume::DestinationFlags;
use super::{absolute, local, node_name};
use skiff_backup::repositories::Destination;
use skiff_base::fs;

const DROP_IN: &str = "00-restored-site.yaml";
const HEADER: &str = "# Written by `skiff restore`: where the snapshots and backups of this cluster are.\n";
/// With another value in one of these, the server would not find the backups.
const PLACE: [&str; 5] = ["volume-backups", "s3", "s3-endpoint", "s3-bucket", "s3-folder"];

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
    config_file: PathBuf,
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

    /// The keys and values with which a server finds the same snapshots and backups.
    pub fn destination_settings(&self) -> Result<BTreeMap<&'static str, String>> {
        let place = match self.site.destination()? {
            Destination::S3(_) => "s3".to_owned(),
            Destination::Directory(path) => path.display().to_string(),
        };
        let mut settings = BTreeMap::from([("volume-backups", place)]);

        let flags = &self.site.from.s3;
        let Some(s3) = flags.bucket()? else { return Ok(settings) };
        let authority = flags.s3_endpoint_ca.as_deref().map(absolute).transpose()?;
        settings.extend([
            ("s3", "true".to_owned()),
            ("s3-endpoint", s3.endpoint),
            ("s3-endpoint-ca", authority.map(|path| path.display().to_string()).unwrap_or_default()),
            ("s3-bucket", s3.bucket),
            ("s3-bucket-lookup-type", flags.s3_bucket_lookup_type.clone()),
            ("s3-region", s3.region),
            ("s3-folder", s3.folder),
            ("s3-access-key", s3.access_key),
            ("s3-secret-key", s3.secret_key),
            ("s3-session-token", s3.session_token.unwrap_or_default()),
            ("s3-timeout", flags.s3_timeout.to_string()),
        ]);
        settings.extend(s3.insecure.then(|| ("s3-insecure", "true".to_owned())));
        settings.extend(s3.skip_verify.then(|| ("s3-skip-ssl-verify", "true".to_owned())));
        Ok(settings)
    }
}

impl ServerSettings {
    /// For a server with these flags and variables.
    pub fn read(flags: Vec<String>, variables: BTreeMap<String, String>) -> Result<Self> {
        let locations = Locations::of(&flags, &variables)?;
        let config_file = locations.config_file.clone().unwrap_or_else(|| super::CONFIG_FILE.into());
        let files = local::read(&Cli::command(), &config_file, false)?;
        Ok(Self { locations, config_file, flags, variables, files })
    }

    /// `given` counts only if the server's own settings have no name.
    pub fn node_name(&self, given: Option<&DnsName>) -> Result<String> {
        match (self.get("node-name"), given) {
            (Some(name), _) => Ok(name.to_owned()),
            (None, Some(name)) => Ok(name.0.clone()),
            (None, None) => node_name::choose(&self.locations.data_dir.join("server"), &mut Vec::new()),
        }
    }

    /// Those of `wanted` that are not set. Fails if the server is set to another place.
    pub fn lacking(&self, mut wanted: BTreeMap<&'static str, String>) -> Result<BTreeMap<&'static str, String>> {
        for key in PLACE {
            let Some((own, value)) = self.get(key).zip(wanted.get(key)) else { continue };
            let is_switched_on = matches!(value.as_str(), "s3" | "true") && boolean(key, own).unwrap_or(false);
            if !is_switched_on && own.trim_matches('/') != value.trim_matches('/') {
                bail!("the server is configured with {key} '{own}', not '{value}': correct one of them");
            }
        }

        let is_set = |key: &str| self.get(key).or_else(|| self.get(alternative(key)?)).is_some();
        wanted.retain(|key, value| !value.is_empty() && !is_set(key));
        Ok(wanted)
    }

    /// Adds `settings` to a drop-in file that only its owner can read. Returns its path.
    pub fn store(&self, settings: &BTreeMap<&'static str, String>) -> Result<PathBuf> {
        let dir = PathBuf::from(format!("{}.d", self.config_file.display()));
        std::fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;

        let path = dir.join(DROP_IN);
        let mut all = stored(&path)?;
        all.extend(settings.iter().map(|(key, value)| ((*key).to_owned(), serde_yaml::Value::from(value.as_str()))));
        fs::write_atomic(&path, format!("{HEADER}{}", serde_yaml::to_string(&all)?).as_bytes(), 0o600)?;
        Ok(path)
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

fn stored(path: &Path) -> Result<BTreeMap<String, serde_yaml::Value>> {
    let Some(text) = fs::read_if_exists(path)? else { return Ok(BTreeMap::new()) };
    serde_yaml::from_str(&text).with_context(|| format!("cannot read {}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn only_what_the_server_lacks_is_stored() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("c.yaml");
        std::fs::write(&file, "{s3-bucket: b, s3-secret-key-file: /secret}").unwrap();
        let flags = vec!["--volume-backups".to_owned(), format!("--config={}", file.display())];
        let read = || ServerSettings::read(flags.clone(), BTreeMap::new()).unwrap();
        let wanted = |bucket: &str| {
            let pairs =
                [("volume-backups", "s3"), ("s3-bucket", bucket), ("s3-secret-key", "s"), ("s3-access-key", "007")];
            BTreeMap::from(pairs.map(|(key, value)| (key, value.to_owned())))
        };

        let lacking = read().lacking(wanted("b")).unwrap();
        assert_eq!(lacking, BTreeMap::from([("s3-access-key", "007".to_owned())]));
        let path = read().store(&lacking).unwrap();
        assert_eq!(std::fs::metadata(path).unwrap().permissions().mode() & 0o777, 0o600);

        assert_eq!(read().get("s3-access-key"), Some("007"));
        assert!(read().lacking(wanted("b")).unwrap().is_empty());
        assert!(read().lacking(wanted("other")).is_err());
    }
}
