//! What the other subcommands take from the configuration of this machine's server or agent: where its files are.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, CommandFactory, value_parser};

use super::commands::Cli;
use super::file::{self, Settings};
use super::merge::{Merged, alternative, boolean, find_flag};
use super::service::{self, ServiceCommand};
use super::user::Defaults;
use super::{CONFIG_FILE, DATA_DIR, default_kubeconfig, restored};

const CONFIG_VARIABLE: &str = "SKIFF_CONFIG_FILE";
/// The subcommands that take settings from the files. `check` reads them as the server or agent does.
const COMMANDS: [&str; 15] = [
    "status",
    "token",
    "ui",
    "wait",
    "secrets-encrypt",
    "certificate",
    "migrate",
    "member",
    "snapshot",
    "volume",
    "image",
    "restore",
    "node",
    "alert",
    "access",
];
/// Settings that mean the same to the commands that read snapshots or backups as to the server, besides `s3-*`.
const FOR_SNAPSHOTS: [&str; 6] =
    ["snapshot-dir", "token", "token-file", "secrets-encryption", "encryption-provider-config", "volume-backups"];

/// The server or agent of this machine, for clients that have no flags for it.
pub struct Installation {
    pub data_dir: PathBuf,
    pub kubeconfig: PathBuf,
    pub runtime_endpoint: Option<String>,
}

impl Installation {
    /// Reads variables and files. A client may have nothing to do with this machine's cluster, so an invalid file is
    /// only a warning.
    pub fn find() -> Self {
        let path = std::env::var_os(CONFIG_VARIABLE).map_or(Defaults::of_client().config_file, PathBuf::from);
        let settings = read(&Cli::command(), &path, false).unwrap_or_else(|error| {
            eprintln!("warning: {error:#}");
            Settings::new()
        });
        Self::of(&settings)
    }

    fn of(settings: &Settings) -> Self {
        let value = |variable: &str, key: &str| std::env::var(variable).ok().or_else(|| last(settings, key).cloned());
        let data_dir = value("SKIFF_DATA_DIR", "data-dir").map_or(Defaults::of_client().data_dir, PathBuf::from);

        // A server that gets --write-kubeconfig as a flag has none in its data directory.
        let usual = default_kubeconfig(Path::new(DATA_DIR));
        let own = default_kubeconfig(&data_dir);
        let found = if own.try_exists().is_ok_and(|exists| !exists) && usual.exists() { usual } else { own };

        Self {
            data_dir: std::path::absolute(&data_dir).unwrap_or(data_dir),
            kubeconfig: value("SKIFF_WRITE_KUBECONFIG", "write-kubeconfig").map_or(found, PathBuf::from),
            runtime_endpoint: value("SKIFF_CONTAINER_RUNTIME_ENDPOINT", "container-runtime-endpoint"),
        }
    }
}

/// Adds `--config` to the subcommands that read the files.
pub(crate) fn with_config_flag(cli: Command) -> Command {
    let flag = Arg::new("config").short('c').long("config").value_name("FILE").env(CONFIG_VARIABLE);
    let flag = flag.value_parser(value_parser!(PathBuf)).default_value(CONFIG_FILE).global(true);
    let flag = flag.help("Configuration file of the server, which provides defaults such as data-dir");
    let cli = cli.mut_subcommand("restore", |command| command.next_help_heading(None::<&str>));
    COMMANDS.into_iter().fold(cli, |cli, name| cli.mut_subcommand(name, |command| command.arg(flag.clone())))
}

/// Adds the settings of the service and the files that the subcommand has a flag for, unless a flag or variable sets them.
pub(crate) fn merge(cli: &Command, args: Vec<OsString>) -> Result<Vec<OsString>> {
    merge_with(cli, args, listed_kubeconfigs(), &service::installed)
}

/// `$KUBECONFIG`: a file, or several with `:` between them.
pub fn listed_kubeconfigs() -> Option<PathBuf> {
    std::env::var_os("KUBECONFIG").filter(|listed| !listed.is_empty()).map(PathBuf::from)
}

fn merge_with(
    cli: &Command,
    mut args: Vec<OsString>,
    listed: Option<PathBuf>,
    installed: &dyn Fn() -> Option<ServiceCommand>,
) -> Result<Vec<OsString>> {
    let Some(name) = COMMANDS.into_iter().find(|name| args.get(1).is_some_and(|first| first == name)) else {
        return Ok(args);
    };
    // A required flag may be in a file. The final parse reports all errors, and prints the help.
    let Ok(matches) = cli.clone().ignore_errors(true).try_get_matches_from(&args) else { return Ok(args) };
    let (command, given) = innermost(cli, &matches);
    let is_given = |flag: &str| {
        let source = find_flag(command, flag).and_then(|arg| given.value_source(arg.get_id().as_str()));
        matches!(source, Some(ValueSource::CommandLine | ValueSource::EnvVariable))
    };
    let is_open =
        |flag: &str| find_flag(command, flag).is_some() && !is_given(flag) && !alternative(flag).is_some_and(is_given);

    let Ok(Some(path)) = given.try_get_one::<PathBuf>("config") else { return Ok(args) };
    // These choose by what runs on this machine.
    let needs_kubeconfig = is_open("kubeconfig") && !matches!(name, "status" | "restore");
    let reads_backups = matches!(name, "snapshot" | "restore") || command.get_name() == "restic-env";
    // `--config` on the command line names a server, and `$KUBECONFIG` may be left from work on another cluster.
    let names_server = name != "ui" && given.value_source("config") == Some(ValueSource::CommandLine);
    let names_data_dir = || given.value_source("data_dir") == Some(ValueSource::CommandLine);
    if name == "status" && (names_server || names_data_dir()) {
        args = with_flags(args, vec!["--names-machine".into()]);
    }
    if let Some(listed) = listed.filter(|_| needs_kubeconfig && !names_server) {
        return Ok(with_flags(args, vec![format!("--kubeconfig={}", listed.display())]));
    }
    if !reads_backups && !is_open("data-dir") && !needs_kubeconfig {
        return Ok(args);
    }

    // `--config` names a server, and these two commands have their own ways to find theirs.
    let has_own_file = given.value_source("config") != Some(ValueSource::DefaultValue);
    let service = (!has_own_file && !matches!(name, "status" | "migrate")).then(installed).flatten();
    // The variable also names the server for the commands that have no `--data-dir`.
    let of_variable = std::env::var_os("SKIFF_DATA_DIR").map(PathBuf::from);
    let data_dir = given.try_get_one::<PathBuf>("data_dir").ok().flatten().filter(|_| is_given("data-dir"));
    let named_dir = data_dir.or(of_variable.as_ref()).map(PathBuf::as_path);
    let of_service = service.and_then(|service| settings_of(cli, &service, path, named_dir));

    let mut settings = match of_service.map_or_else(|| read(cli, path, has_own_file), Ok) {
        // An invalid file may be why skiff is down, and why somebody asks.
        Err(error) if name == "status" => {
            eprintln!("warning: {error:#}");
            Settings::new()
        }
        settings => settings?,
    };

    let mut flags = Vec::new();
    if let Some(dir) = last(&settings, "data-dir").filter(|_| is_open("data-dir")) {
        flags.push(format!("--data-dir={dir}"));
        // By default they would go into the data directory, where this server does not look for them.
        if is_open("write-config") {
            flags.push(format!("--write-config={}.d/00-migrated.yaml", path.display()));
        }
    }

    let installation = Installation::of(&settings);
    let has_own_kubeconfig =
        name == "ui" && skiff_base::home::directory().is_some_and(|home| home.join(".kube/config").exists());
    if needs_kubeconfig && !has_own_kubeconfig {
        flags.push(format!("--kubeconfig={}", installation.kubeconfig.display()));
    }

    if reads_backups {
        for (key, values) in restored::read(data_dir.unwrap_or(&installation.data_dir))? {
            settings.entry(key).or_insert(values);
        }
        for (key, values) in &settings {
            let Some((flag, value)) = snapshot_flag(key).filter(|flag| is_open(flag)).zip(values.last()) else {
                continue;
            };
            if find_flag(command, flag).is_some_and(|arg| arg.get_action().takes_values()) {
                flags.push(format!("--{flag}={value}"));
            } else if boolean(key, value)? {
                flags.push(format!("--{flag}"));
            }
        }
    }

    Ok(with_flags(args, flags))
}

/// The settings of `service` with those of its files, unless the command is about another data directory.
fn settings_of(
    cli: &Command,
    service: &ServiceCommand,
    default_file: &Path,
    data_dir: Option<&Path>,
) -> Option<Settings> {
    let own = service.settings(cli);
    // The caller reads the default file again, and reports what is wrong with it.
    let mut settings = read(cli, last(&own, "config").map_or(default_file, Path::new), false).ok()?;
    service::overlay(&mut settings, own);

    let own_dir = Path::new(last(&settings, "data-dir").map_or(DATA_DIR, String::as_str));
    let is_meant = data_dir.is_none_or(|dir| std::path::absolute(dir).is_ok_and(|dir| dir == own_dir));
    // A relative path would lead this command elsewhere than the service.
    (is_meant && own_dir.is_absolute()).then_some(settings)
}

fn with_flags(mut args: Vec<OsString>, flags: Vec<String>) -> Vec<OsString> {
    let end = args.iter().position(|arg| arg == "--").unwrap_or(args.len());
    args.splice(end..end, flags.into_iter().map(OsString::from));
    args
}

/// The flag of `skiff snapshot` for a setting of the server.
fn snapshot_flag(key: &str) -> Option<&str> {
    match key {
        // `--s3` would turn a command that is meant for local files to the bucket.
        "s3" => Some("s3-configured"),
        "snapshot-retention" => Some("keep"),
        _ => (key.starts_with("s3-") || FOR_SNAPSHOTS.contains(&key)).then_some(key),
    }
}

/// The settings of the files, with k3s's names translated.
pub(crate) fn read(cli: &Command, path: &Path, must_exist: bool) -> Result<Settings> {
    let is_denied = |error: &anyhow::Error| {
        error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
    };
    let settings = match file::read(path, must_exist) {
        // The file has secrets, so often only root can read it. Other users work with their own files.
        Err(error) if is_denied(&error) && !must_exist => Settings::new(),
        settings => settings?,
    };
    Merged::default().translate_settings(cli.find_subcommand("server").unwrap_or(cli), settings)
}

pub(crate) fn last<'a>(settings: &'a Settings, key: &str) -> Option<&'a String> {
    settings.get(key)?.last()
}

fn innermost<'a>(command: &'a Command, matches: &'a ArgMatches) -> (&'a Command, &'a ArgMatches) {
    let inner = matches.subcommand().and_then(|(name, matches)| Some((command.find_subcommand(name)?, matches)));
    inner.map_or((command, matches), |(command, matches)| innermost(command, matches))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The flags that the file `config` and its drop-in add to `command`. The result must parse.
    fn added(config: &str, command: &str) -> String {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("c.yaml");
        std::fs::write(&file, "data-dir: /overridden").unwrap();
        std::fs::create_dir(dir.path().join("c.yaml.d")).unwrap();
        std::fs::write(dir.path().join("c.yaml.d/1.yaml"), config).unwrap();

        let line = format!("skiff {command} --config {}", file.display());
        let args: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        crate::parse(args.clone()).unwrap();
        let merged = merge(&crate::commands::all(), args.clone()).unwrap();
        let added: Vec<_> = merged[args.len()..].iter().map(|arg| arg.to_string_lossy()).collect();
        added.join(" ").replace(&*dir.path().to_string_lossy(), "")
    }

    #[test]
    fn every_subcommand_finds_the_files_of_the_server() {
        let config = "{data-dir: /d, write-kubeconfig: /k, token: t, datastore-endpoint: 'http://etcd'}";
        assert_eq!(added(config, "status"), "--names-machine --data-dir=/d");
        for command in ["token", "certificate list"] {
            assert_eq!(added(config, command), "--data-dir=/d");
        }
        let clients = [
            "wait",
            "token create",
            "token rotate",
            "member list",
            "secrets-encrypt status",
            "certificate rotate",
            "snapshot save",
            "volume list",
        ];
        for command in clients {
            assert_eq!(added(config, command), "--kubeconfig=/k");
        }
        assert_eq!(added(config, "snapshot restore x"), "--data-dir=/d --token=t");
        for command in ["restore", "volume restic-env"] {
            assert_eq!(added(config, command), "--data-dir=/d --token=t");
        }
        assert_eq!(added(config, "migrate"), "--data-dir=/d --write-config=/c.yaml.d/00-migrated.yaml");
    }

    #[test]
    fn the_kubeconfig_variable_applies_unless_a_server_is_named() {
        let is_used = |command: &str| {
            let args = format!("skiff {command}").split(' ').map(OsString::from).collect();
            let merged = merge_with(&crate::commands::all(), args, Some("/a:/b".into()), &|| None).unwrap();
            merged.contains(&"--kubeconfig=/a:/b".into())
        };
        for command in
            ["ui", "wait", "token list", "member list", "secrets-encrypt status", "certificate rotate", "snapshot save"]
        {
            assert!(is_used(command), "{command}");
        }
        assert!(!is_used("member list --kubeconfig /k") && !is_used("member list --config /dev/null"));
    }

    #[test]
    fn commands_about_the_installed_server_take_its_flags_and_variables() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("c.yaml");
        std::fs::write(&file, "{token-file: /overridden, s3-folder: f}").unwrap();
        let installed = || {
            let flags =
                format!("-d /d --etcd-s3 --etcd-s3-bucket b --s3-region ${{REGION}} --config {}", file.display());
            let variables = [("SKIFF_TOKEN", "t"), ("SKIFF_DATA_DIR", "/overridden")];
            Some(ServiceCommand {
                flags: flags.split(' ').map(String::from).collect(),
                variables: variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            })
        };
        let merged = |command: &str| {
            let args = format!("skiff {command}").split(' ').map(OsString::from).collect();
            let merged = merge_with(&crate::commands::all(), args, None, &installed).unwrap();
            merged[1..].join(" ".as_ref()).into_string().unwrap()
        };

        assert_eq!(
            merged("snapshot restore x"),
            "snapshot restore x --data-dir=/d --s3-configured --s3-bucket=b --s3-folder=f --token=t"
        );
        assert!(!merged("snapshot restore x -d /other").contains("--s3-bucket=b"));
    }

    #[test]
    fn flags_override_the_files() {
        assert_eq!(added("{data-dir: /d, token-file: /t}", "snapshot restore x -d /e --token t"), "");
        assert_eq!(added("not: [yaml", "member list --kubeconfig /k"), "");
    }

    #[test]
    fn snapshot_commands_take_the_bucket_and_the_retention() {
        let config = "{data-dir: /d, etcd-s3: true, etcd-s3-bucket: b, etcd-snapshot-retention: 30}";
        assert_eq!(added(config, "snapshot prune"), "--data-dir=/d --s3-configured --s3-bucket=b --keep=30");
        assert_eq!(added(config, "snapshot list --s3"), "--data-dir=/d --s3-configured --s3-bucket=b");
    }
}
