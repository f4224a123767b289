//! Writes the migrated server. Its directory gets its name only when it is complete.

use super::images::ImageDir;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use clap::CommandFactory;
use clap::error::ErrorKind;

use skiff_base::clock::SystemClock;
use skiff_base::rand::SystemRand;
use skiff_base::{fs, text};
use skiff_cluster::encryption;
use skiff_config::commands::{Cli, Command};
use skiff_config::merge::Merged;
use skiff_config::{CONFIG_FILE, DATA_DIR, EncryptionConfig};
use skiff_migrate::source::Source;
use skiff_migrate::{ENCRYPTION_CONFIG, Plan, REGISTRIES};
use skiff_runtime::registries::Registries;
use skiff_store::{self as store, files::SystemDisk};

const CONFIG_HEADER: &str = "# Written by skiff migrate.\n";
/// Flags that name a file which the migration writes, with its name in `<data-dir>/server`.
const COPIED: [(&str, &str); 2] = [("encryption-provider-config", ENCRYPTION_CONFIG), ("private-registry", REGISTRIES)];

pub struct Target {
    data_dir: PathBuf,
    config: PathBuf,
}

impl Target {
    pub fn new(data_dir: &Path, config: Option<&Path>) -> Result<Self> {
        let data_dir = std::path::absolute(data_dir).context("invalid --data-dir")?;
        let config = match config {
            Some(path) => std::path::absolute(path).context("invalid --write-config")?,
            None if data_dir == Path::new(DATA_DIR) => default_config(),
            None => data_dir.join("config.yaml"),
        };
        Ok(Self { data_dir, config })
    }

    pub fn images(&self) -> ImageDir {
        ImageDir(self.data_dir.join("agent/images"))
    }

    /// Fails if writing would change the source.
    pub fn check_outside(&self, source: &Source) -> Result<()> {
        let source_dir = source.dir.canonicalize()?;
        for path in [&self.data_dir, &self.config] {
            let existing = path.ancestors().find_map(|dir| dir.canonicalize().ok()).unwrap_or_default();
            ensure!(
                !existing.starts_with(&source_dir),
                "{} is in the source's directory: choose another path",
                path.display()
            );
        }
        Ok(())
    }

    /// Fails if writing would change the source, another cluster, or the user's configuration.
    pub fn check(&self, source: &Source) -> Result<()> {
        self.check_outside(source)?;
        let server = self.data_dir.join("server");
        let has_files = std::fs::read_dir(&server).is_ok_and(|mut entries| entries.next().is_some());
        ensure!(
            !has_files,
            "{} is not empty: stop skiff and move it away, or choose another --data-dir",
            server.display()
        );
        ensure!(
            !self.config.exists() || text::read(&self.config).is_ok_and(|text| text.starts_with(CONFIG_HEADER)),
            "{} exists: move it away, or choose another --write-config",
            self.config.display()
        );
        Ok(())
    }

    /// Translates the flags of k3s, replaces those that `skiff server` rejects by warnings, and adds those that name the
    /// target's files.
    pub fn adapt_flags(&self, plan: &mut Plan) -> Result<()> {
        let mut server = Cli::command().find_subcommand("server").cloned().unwrap_or_default();
        let mut merged = Merged::default();
        plan.flags.0 = merged
            .translate_settings(&server, std::mem::take(&mut plan.flags.0))
            .context("cannot use the source's settings")?;
        plan.warnings.extend(merged.warnings);
        plan.warnings.extend(merged.refused.iter().map(|refused| refused.why.clone()));
        // The server would not start. k3s may have these in a Secret, in variables, or masked in its command line.
        let lacks_bucket =
            ["s3-bucket", "s3-access-key", "s3-secret-key"].iter().any(|name| plan.flags.last(name).is_none());
        if lacks_bucket && plan.flags.0.remove("s3").is_some() {
            plan.warnings.push("snapshots are not uploaded until you set s3, s3-bucket and the keys".into());
        }
        plan.flags.0.retain(|name, values| {
            let Some(arg) = server.get_arguments().find(|arg| arg.get_long() == Some(name)).cloned() else {
                plan.warnings.push(format!("the setting {name} is not carried over: skiff has no such flag"));
                return false;
            };
            if !matches!(arg.get_action(), clap::ArgAction::Append) {
                values.drain(..values.len().saturating_sub(1));
            }
            values.retain(|value| {
                let is_valid = match arg.get_action().takes_values() {
                    true => {
                        let parsed = server.try_get_matches_from_mut(["server", &format!("--{name}={value}")]);
                        parsed.err().is_none_or(|error| error.kind() == ErrorKind::MissingRequiredArgument)
                    }
                    false => value.parse::<bool>().is_ok(),
                };
                if !is_valid {
                    plan.warnings.push(format!("the setting {name}={value} is not carried over: unsupported value"));
                }
                is_valid
            });
            !values.is_empty()
        });
        // The new server must not start without a protection of the old one, unless --skip-setting drops it.
        for refused in merged.refused.iter().filter(|refused| refused.is_protection) {
            plan.flags.add(refused.flag, &refused.value);
        }
        if self.data_dir != Path::new(DATA_DIR) {
            plan.flags.add("data-dir", &self.data_dir.to_string_lossy());
        }
        for (flag, file) in COPIED {
            if plan.files.contains_key(file) {
                plan.flags.add(flag, &self.data_dir.join("server").join(file).to_string_lossy());
            }
        }
        Ok(())
    }

    /// Leaves out a setting, with the file that the migration would write for it.
    pub fn skip_setting(plan: &mut Plan, name: &str) -> Result<()> {
        ensure!(plan.flags.0.remove(name).is_some(), "--skip-setting {name}: the report has no such setting");
        for (_, file) in COPIED.iter().filter(|(flag, _)| *flag == name) {
            plan.files.remove(*file);
        }
        Ok(())
    }

    /// Fails if `skiff server` would refuse the settings. Valid flags may conflict, or name invalid files.
    pub fn validate(source: &Source, plan: &Plan) -> Result<()> {
        if let Some(text) = plan.files.get(REGISTRIES) {
            Registries::parse(text, false, &mut Vec::new())
                .map_err(|why| anyhow!("private-registry: in registries.yaml: {why}"))?;
        }

        let mut args = ["skiff", "server", "--config=/dev/null"].map(String::from).to_vec();
        for (name, values) in &plan.flags.0 {
            // The copies do not exist yet, and the interfaces of a machine whose disk is mounted here are unknown.
            let is_copy = COPIED.iter().any(|(flag, _)| *flag == name.as_str());
            if is_copy || (name == "flannel-iface" && source.path("/") != Path::new("/")) {
                continue;
            }
            for value in values {
                let file = Some(source.path(value)).filter(|file| value.starts_with('/') && file.is_file());
                args.push(format!("--{name}={}", file.unwrap_or_else(|| value.into()).display()));
            }
        }

        let read = skiff_config::parse(args.into_iter().map(Into::into)).and_then(|command| match command {
            Command::Server(flags) => flags.read().map(drop),
            _ => unreachable!("the arguments are those of a server"),
        });

        // Not the error itself: one of clap would be printed as a mistake in the command line of this process.
        read.map_err(|error| {
            let text = format!("{error:#}");
            let cause = text.trim_start_matches("error: ").lines().take_while(|line| !line.is_empty());
            anyhow!("{}", cause.map(str::trim).collect::<Vec<_>>().join(" "))
        })
    }

    pub async fn write(&self, plan: Plan) -> Result<()> {
        fs::private_dir(&self.data_dir)?;
        let dir = std::fs::File::open(&self.data_dir).context("cannot open --data-dir")?;
        dir.try_lock().context("another migration is writing to --data-dir")?;
        let staging = self.data_dir.join("server.migrating");
        if staging.exists() {
            std::fs::remove_dir_all(&staging).with_context(|| format!("cannot remove {}", staging.display()))?;
        }
        let written = self.write_through(&staging, plan).await;
        if written.is_err() {
            // The next attempt removes what remains.
            let _ = std::fs::remove_dir_all(&staging);
        }
        written
            .and_then(|()| Ok(dir.sync_all()?))
            .with_context(|| format!("cannot migrate to {}", self.data_dir.display()))
    }

    /// The default of `--default-local-storage-path`.
    pub fn storage_dir(&self) -> PathBuf {
        self.data_dir.join("storage")
    }

    pub fn start_command(&self) -> String {
        match self.config == default_config() {
            true => "skiff server".to_owned(),
            false => format!("skiff server --config {}", self.config.display()),
        }
    }

    async fn write_through(&self, staging: &Path, plan: Plan) -> Result<()> {
        self.images().write(&plan.images)?;
        fs::private_dir(&staging.join("tls"))?;
        for (name, content) in &plan.files {
            fs::write_atomic(&staging.join(name), content.as_bytes(), 0o600)?;
        }
        let config = EncryptionConfig {
            secrets: plan.flags.last("secrets-encryption").is_some(),
            rules: plan.files.contains_key(ENCRYPTION_CONFIG).then(|| staging.join(ENCRYPTION_CONFIG)),
            keys: None,
        };
        let seal = encryption::open(staging, &config).await?.seal();
        eprintln!("Writing {} objects", plan.objects.len());
        let (objects, disk) = (plan.objects.into_values().collect(), SystemDisk::shared());
        store::import(&staging.join("db"), objects, &disk, &seal, SystemClock::shared(), &*SystemRand::shared())?;

        let settings = plan.flags.0.into_iter().map(|(name, mut values)| match values.len() {
            1 => (name.into(), values.remove(0).into()),
            _ => (name.into(), values.into()),
        });
        let settings = serde_yaml::to_string(&settings.collect::<serde_yaml::Mapping>())?;
        if let Some(dir) = self.config.parent() {
            std::fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        }
        fs::write_atomic(&self.config, format!("{CONFIG_HEADER}{settings}").as_bytes(), 0o600)?;
        Ok(std::fs::rename(staging, self.data_dir.join("server"))?)
    }
}

fn default_config() -> PathBuf {
    format!("{CONFIG_FILE}.d/00-migrated.yaml").into()
}
