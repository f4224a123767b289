//! What the other subcommands take from the configuration of this machine's server or agent: where its files are.

mod target;

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::builder::NonEmptyStringValueParser;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, CommandFactory, value_parser};

use super::commands::Cli;
use super::file::{self, Settings};
use super::merge::{Merged, alternative, boolean, find_flag};
use super::service::{self, ServiceCommand};
use super::shared::memory::Memory;
use super::user::Defaults;
use super::{CONFIG_FILE, DATA_DIR, default_kubeconfig, restored};
use target::UserFiles;
pub use target::{chosen_context, is_other_cluster};

const CONFIG_VARIABLE: &str = "SKIFF_CONFIG_FILE";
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

/// Whether a subcommand takes settings from the files. `check` reads them as the server or agent does.
fn reads_files(command: &Command) -> bool {
    let is_client = find_flag(command, "kubeconfig").is_some() || command.get_subcommands().any(reads_files);
    is_client || command.get_name() == "migrate"
}

/// Adds `--config` to the subcommands that read the files, and `--context` beside every `--kubeconfig`.
pub(crate) fn with_config_flag(cli: Command) -> Command {
    let flag = Arg::new("config").short('c').long("config").value_name("FILE").env(CONFIG_VARIABLE);
    let flag = flag.value_parser(value_parser!(PathBuf)).default_value(CONFIG_FILE).global(true);
    let flag = flag.help("Configuration file of the server, which provides defaults such as data-dir");
    cli.mut_subcommands(|command| match command.get_name() {
        // It works on the machine that it restores, and its kubeconfig is that of the new server.
        "restore" => command.next_help_heading(None::<&str>).arg(flag.clone()),
        _ if reads_files(&command) => with_context_flag(command).arg(flag.clone()),
        _ => command,
    })
}

fn with_context_flag(command: Command) -> Command {
    let command = command.mut_subcommands(with_context_flag);
    let Some(kubeconfig) = find_flag(&command, "kubeconfig") else { return command };
    let flag = Arg::new("context").long("context").value_name("NAME").global(kubeconfig.is_global_set());
    // An unset variable of the shell must not select the current context.
    let flag = flag.value_parser(NonEmptyStringValueParser::new()).help_heading(None::<&str>);
    command.arg(flag.help("Context of the kubeconfig [default: the current one]"))
}

/// Adds the settings of the service and the files that the subcommand has a flag for, unless a flag or variable sets them.
pub(crate) fn merge(cli: &Command, args: Vec<OsString>) -> Result<Vec<OsString>> {
    refuse_other_machine(cli, &args)?;
    merge_with(cli, args, &UserFiles::find(), &service::installed)
}

/// `$KUBECONFIG`: a file, or several with `:` between them.
pub fn listed_kubeconfigs() -> Option<PathBuf> {
    std::env::var_os("KUBECONFIG").filter(|listed| !listed.is_empty()).map(PathBuf::from)
}

/// Explains why a command lacks the flags that choose a cluster.
fn refuse_other_machine(cli: &Command, args: &[OsString]) -> Result<()> {
    let name_of = |arg: &OsString| Some(arg.to_str()?.split('=').next()?.strip_prefix("--")?.to_owned());
    let mut names = args.iter().take_while(|arg| *arg != "--").filter_map(name_of);
    let Some(flag) = names.find(|name| name == "context" || name == "kubeconfig") else { return Ok(()) };

    let mut command = cli;
    let mut path = vec![cli.get_name()];
    while let Some(inner) = args.get(path.len()).and_then(|name| command.find_subcommand(name)) {
        if find_flag(command, &flag).is_some() {
            return Ok(());
        }
        path.push(inner.get_name());
        command = inner;
    }
    // clap reports a flag that stands before its subcommand.
    let is_misplaced = args.iter().skip(path.len()).any(|arg| command.find_subcommand(arg).is_some());
    if find_flag(command, &flag).is_some() || command.is_subcommand_required_set() || is_misplaced {
        return Ok(());
    }
    let message = format!(
        "`{}` takes no --{flag}: it works on the machine that it runs on, so run it on a machine of that cluster\n",
        path.join(" ")
    );
    Err(clap::Error::raw(clap::error::ErrorKind::UnknownArgument, message).into())
}

fn merge_with(
    cli: &Command,
    mut args: Vec<OsString>,
    user: &UserFiles,
    installed: &dyn Fn() -> Option<ServiceCommand>,
) -> Result<Vec<OsString>> {
    let outermost = args.get(1).and_then(|name| cli.find_subcommand(name));
    let Some(name) = outermost.filter(|command| reads_files(command)).map(Command::get_name) else { return Ok(args) };
    // A required flag may be in a file. The final parse reports all errors, and prints the help.
    let mut lenient = cli.clone().ignore_errors(true);
    let Ok(matches) = lenient.try_get_matches_from_mut(&args) else { return Ok(args) };
    let (command, given) = innermost(&lenient, &matches);
    let is_given = |flag: &str| {
        let source = find_flag(command, flag).and_then(|arg| given.value_source(arg.get_id().as_str()));
        matches!(source, Some(ValueSource::CommandLine | ValueSource::EnvVariable))
    };
    let is_open =
        |flag: &str| find_flag(command, flag).is_some() && !is_given(flag) && !alternative(flag).is_some_and(is_given);

    let Ok(Some(path)) = given.try_get_one::<PathBuf>("config") else { return Ok(args) };
    let context = given.try_get_one::<String>("context").ok().flatten();
    context.inspect(|name| target::choose_context(name));
    // Without a kubeconfig, such a command works with the files of this machine.
    let has_two_ways = find_flag(command, "kubeconfig").is_some() && find_flag(command, "data-dir").is_some();
    let needs_kubeconfig = is_open("kubeconfig") && (!has_two_ways || context.is_some());
    let asks_cluster = has_two_ways && name != "restore" && (is_given("kubeconfig") || context.is_some());
    let reads_backups = (matches!(name, "snapshot" | "restore") || command.get_name() == "restic-env") && !asks_cluster;
    // `--config` on the command line names a server, and `$KUBECONFIG` may be left from work on another cluster.
    let names_server = name != "ui" && given.value_source("config") == Some(ValueSource::CommandLine);
    let names_data_dir = || given.value_source("data_dir") == Some(ValueSource::CommandLine);
    if name == "status" && (names_server || names_data_dir()) {
        args = with_flags(args, vec!["--names-machine".into()]);
    }
    // A context, and the user of the dashboard, are those that kubectl would take.
    let as_kubectl = if context.is_some() || name == "ui" { user.first() } else { user.listed.as_deref() };
    if let Some(own) = as_kubectl.filter(|_| needs_kubeconfig && !names_server) {
        return Ok(with_flags(args, vec![kubeconfig_flag(own)]));
    }
    if !reads_backups && !is_open("data-dir") && !needs_kubeconfig {
        return Ok(args);
    }

    // `--config` names a server, and these two commands have their own ways to find theirs.
    let has_own_file = given.value_source("config") != Some(ValueSource::DefaultValue);
    let service = (!has_own_file && !matches!(name, "status" | "migrate")).then(installed).flatten();
    let has_service = service.is_some();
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
    let names_place = has_own_file || named_dir.is_some() || ["snapshot-dir", "s3"].into_iter().any(is_given);
    let user = if names_place { &UserFiles::default() } else { user };
    // A command with an argument names the file or the claim that it is about.
    let is_about_machine = is_open("data-dir")
        && command.get_positionals().next().is_none()
        && !matches!(name, "status" | "migrate" | "restore");
    if needs_kubeconfig {
        flags.push(kubeconfig_flag(user.or_that_of(&installation, has_service)));
    } else if is_about_machine && !has_two_ways {
        user.refuse_other_than(&installation.data_dir)?;
    } else if is_about_machine
        && !asks_cluster
        && let Some(own) = user.instead_of(&installation.data_dir)
    {
        return Ok(with_flags(args, vec![kubeconfig_flag(own)]));
    } else if (name == "status" || is_about_machine) && !asks_cluster {
        user.note_other_than(&installation.data_dir);
    }

    if reads_backups {
        let data_dir = data_dir.unwrap_or(&installation.data_dir);
        for (key, values) in restored::read(data_dir)? {
            settings.entry(key).or_insert(values);
        }
        if let Some(memory) = Memory::read_or_warn(&data_dir.join("server"), &mut Vec::new()) {
            memory.update_backup_settings(&mut settings);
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

fn kubeconfig_flag(path: &Path) -> String {
    format!("--kubeconfig={}", path.display())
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
            let user = UserFiles { listed: Some("/a:/b".into()), home: None };
            let merged = merge_with(&crate::commands::all(), args, &user, &|| None).unwrap();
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
    fn every_command_with_a_kubeconfig_takes_a_context() {
        fn check(command: &Command) {
            let has = |flag| find_flag(command, flag).is_some();
            assert_eq!(has("kubeconfig"), has("context"), "{}", command.get_name());
            command.get_subcommands().for_each(check);
        }
        crate::commands::all().get_subcommands().filter(|command| command.get_name() != "restore").for_each(check);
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
            let merged = merge_with(&crate::commands::all(), args, &UserFiles::default(), &installed).unwrap();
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
