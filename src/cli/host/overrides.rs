//! The flags and variables that a service really gets: drop-ins and edited scripts can change both, and so its data directory.
//!
//! An installation must not keep them, since it would copy them into the files that it writes.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};

use super::environment::EnvironmentFile;
use super::init::{InitSystem, property};
use super::options::{Variables, is_for_service};
use super::quoting::split_words;
use super::say;
use super::service::{COMMAND_PREFIXES, Role, Service, exec_start};
use skiff_config::host::flag_value;

/// Stands for what only systemd knows: a specifier such as `%H`, or a variable such as `$STATE_DIRECTORY`.
const UNKNOWN: &str = "\u{fffd}";
/// The settings that decide on the data directory.
const PATH_FLAGS: [(&str, char); 2] = [("data-dir", 'd'), ("config", 'c')];
const PATH_VARIABLES: [&str; 2] = ["SKIFF_DATA_DIR", "SKIFF_CONFIG_FILE"];

/// Fails if the settings cannot be told.
pub fn apply(init: InitSystem, service: Service) -> Result<Service> {
    let name = &service.name;
    let unit = if init == InitSystem::Systemd { property(name, "FragmentPath") } else { String::new() };
    if unit.is_empty() {
        return apply_scripts(init, service);
    }

    let cannot_tell = || format!("cannot tell the data directory from `systemctl cat {name}`");
    let variables = variables_of(name).with_context(cannot_tell)?;
    let flags = flags_in(&text_of(name, unit).with_context(cannot_tell)?, &variables).with_context(cannot_tell)?;
    Ok(Service { flags, variables, ..service })
}

/// `new`, with what `installed` gets from files that an installation leaves alone. It is as it was where that cannot be told.
pub fn foresee(init: InitSystem, new: &Service, installed: Option<&Service>) -> Service {
    let Some(installed) = installed else { return new.clone() };
    let Ok(Service { flags, mut variables, .. }) = apply(init, installed.clone()) else { return new.clone() };

    variables.retain(|name, value| is_for_service(name) && installed.variables.get(name) != Some(&*value));
    variables.extend(new.variables.clone());
    let keeps_flags = new.flags == installed.flags && !flags.iter().any(|flag| flag.contains(UNKNOWN));
    Service { flags: if keeps_flags { flags } else { new.flags.clone() }, variables, ..new.clone() }
}

/// The service as it runs, unless a part of its flags is known only to systemd.
pub(crate) fn known_in_full(init: InitSystem, installed: Service) -> Option<Service> {
    apply(init, installed).ok().filter(|service| !service.flags.iter().any(|flag| flag.contains(UNKNOWN)))
}

/// A drop-in with a command of its own would make an installation succeed without its binary or its flags.
pub fn refuse_other_command(init: InitSystem, service: &Service, has_new_flags: bool) -> Result<()> {
    let drop_ins = if init == InitSystem::Systemd { property(&service.name, "DropInPaths") } else { String::new() };
    let command_in = |file: &String| Some(exec_start(&skiff_base::text::read(Path::new(file)).ok()?));
    let files = split_words(&drop_ins)?;
    let last = files.iter().rev().find_map(|file| Some((file, command_in(file).filter(|it| !it.is_empty())?)));
    let Some((file, command)) = last else { return Ok(()) };

    let binary = service.layout.binary();
    let words = split_words(command.trim_start_matches(COMMAND_PREFIXES))?;
    if let Some(program) = words.windows(2).find(|pair| is_start(pair)).map(|pair| Path::new(&pair[0])) {
        let is_same =
            program.is_relative() || program == binary || program.canonicalize().ok() == binary.canonicalize().ok();
        ensure!(
            is_same,
            "{file} starts {}, not {}; change or remove its ExecStart",
            program.display(),
            binary.display()
        );
    }
    if has_new_flags {
        say(format!("warning: the flags of this run have no effect while {file} has an ExecStart"));
    }
    Ok(())
}

/// Adds what the scripts of a service without systemd export.
fn apply_scripts(init: InitSystem, service: Service) -> Result<Service> {
    let files = service.files();
    let of_openrc = [PathBuf::from(format!("/etc/conf.d/{}", service.name)), files.openrc_script];
    let scripts = of_openrc.into_iter().filter(|_| init == InitSystem::OpenRc).chain([files.runner]);

    let mut variables = Variables::new();
    for script in scripts.filter(|script| script.is_file()) {
        let cannot_tell = || format!("cannot tell the data directory from {}", script.display());
        variables
            .extend(exports_in(&skiff_base::text::read(&script).with_context(cannot_tell)?).with_context(cannot_tell)?);
    }

    // Which one wins depends on where the script reads the environment file.
    for name in PATH_VARIABLES {
        let is_ambiguous =
            variables.get(name).zip(service.variables.get(name)).is_some_and(|(one, other)| one != other);
        ensure!(!is_ambiguous, "a script of {} and {} both set {name}", service.name, files.environment.display());
    }
    for (long, short) in PATH_FLAGS {
        let is_unknown = flag_value(&service.flags, long, short).is_some_and(|path| path.contains(['$', '`']));
        ensure!(!is_unknown, "--{long} of {} has a variable of the shell; write the path out", service.name);
    }
    variables.extend(service.variables.clone());
    Ok(Service { variables, ..service })
}

/// The lines `export NAME=VALUE` with skiff's variables. Fails if a path is set in a way that takes a shell to follow.
fn exports_in(script: &str) -> Result<Variables> {
    let mut variables = Variables::new();
    for line in script.lines().filter(|line| !line.trim_start().starts_with('#')) {
        let plain = line.strip_prefix("export ").filter(|rest| !rest.contains(['$', '`', ';']));
        match plain.and_then(|rest| split_words(rest).ok()) {
            Some(words) => {
                let pairs = words.iter().take_while(|word| !word.starts_with('#')).filter_map(|it| it.split_once('='));
                let own = pairs.filter(|(name, _)| is_for_service(name));
                variables.extend(own.map(|(name, value)| (name.to_owned(), value.to_owned())));
            }
            None => {
                if let Some(name) = PATH_VARIABLES.iter().find(|name| line.contains(*name)) {
                    bail!("write {name} as `export {name}=PATH` on a line of its own");
                }
            }
        }
    }
    Ok(variables)
}

fn is_start(pair: &[String]) -> bool {
    Path::new(&pair[0]).ends_with("skiff") && Role::parse(&pair[1]).is_some()
}

/// The unit and its drop-ins. `systemctl show` has the command too, but without the bounds of its words.
fn text_of(name: &str, unit: String) -> Result<String> {
    let files = [unit].into_iter().chain(split_words(&property(name, "DropInPaths"))?);
    let texts =
        files.map(|file| skiff_base::text::read(Path::new(&file)).with_context(|| format!("cannot read {file}")));
    Ok(texts.collect::<Result<Vec<_>>>()?.join("\n"))
}

/// Files win over `Environment`, and later files over earlier ones.
fn variables_of(name: &str) -> Result<Variables> {
    let assignments = split_words(&property(name, "Environment"))?;
    let pairs = assignments.iter().filter_map(|assignment| assignment.split_once('='));
    let mut variables: Variables = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();

    for line in property(name, "EnvironmentFiles").lines() {
        let file = line.rsplit_once(" (ignore_errors=").map_or(line, |(file, _)| file);
        ensure!(!file.contains(['*', '?', '[']), "EnvironmentFile={file} is a pattern; name each file");
        variables.extend(EnvironmentFile::read(Path::new(file))?.all_variables());
    }

    let unset = split_words(&property(name, "UnsetEnvironment"))?;
    variables.retain(|name, value| !unset.contains(name) && !unset.contains(&format!("{name}={value}")));
    Ok(variables)
}

/// The words of the last `ExecStart`, with variables expanded as systemd does.
pub fn command_in(unit: &str, variables: &Variables) -> Result<Vec<String>> {
    let command = exec_start(unit).split("%%").map(|part| part.replace('%', UNKNOWN)).collect::<Vec<_>>().join("%");

    let mut words: Vec<String> = Vec::new();
    for word in split_words(&command)? {
        match word.strip_prefix('$').filter(|name| !name.starts_with(['{', '$'])) {
            Some(name) if !variables.contains_key(name) && !is_set_by_systemd(name) => (),
            Some(name) => words.extend(split_words(value_of(name, variables))?),
            None => words.push(word.split("$$").map(|part| substitute(part, variables)).collect::<Vec<_>>().join("$")),
        }
    }
    Ok(words)
}

/// The arguments after the role in [`command_in`].
fn flags_in(unit: &str, variables: &Variables) -> Result<Vec<String>> {
    let mut words = command_in(unit, variables)?;

    // A wrapper such as `nice` may come first. `env` or a script could set anything.
    let flags = match words.windows(2).position(is_start) {
        Some(at) if !words[..at].iter().any(|word| word.contains("SKIFF_")) => words.split_off(at + 2),
        _ => bail!("ExecStart does not run skiff directly; change that, or stop the service and use --data-dir"),
    };

    for (long, short) in PATH_FLAGS {
        let is_unknown = flag_value(&flags, long, short).is_some_and(|path| path.contains(UNKNOWN));
        ensure!(!is_unknown, "--{long} has a specifier or a variable that the unit does not set; write the path out");
    }
    Ok(flags)
}

/// Whether a service may have the variable although its unit does not set it. See systemd.exec(5).
fn is_set_by_systemd(name: &str) -> bool {
    name.ends_with("_DIRECTORY") || name.starts_with("XDG_") || ["HOME", "LOGNAME", "TMPDIR", "USER"].contains(&name)
}

fn value_of<'a>(name: &str, variables: &'a Variables) -> &'a str {
    variables.get(name).map_or(UNKNOWN, String::as_str)
}

/// Replaces each `${NAME}`.
fn substitute(text: &str, variables: &Variables) -> String {
    let Some((before, rest)) = text.split_once("${") else { return text.to_owned() };
    let Some((name, after)) = rest.split_once('}') else { return text.to_owned() };
    format!("{before}{}{}", value_of(name, variables), substitute(after, variables))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags_with(drop_in: &str) -> Option<String> {
        let variables = [("FLAGS", "-d '/a b'"), ("DISK", "/mnt"), ("NONE", "")];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let unit = format!("ExecStart=/bin/skiff server -d /old\n[Service]\n{drop_in}\n");
        flags_in(&unit, &variables).ok().map(|flags| flags.join("|"))
    }

    #[test]
    fn a_drop_in_replaces_the_command_and_variables_are_expanded() {
        assert_eq!(flags_with("Nice=1").unwrap(), "-d|/old");
        assert_eq!(flags_with("ExecStart=\n  ExecStart = /bin/skiff agent $FLAGS $NONE").unwrap(), "-d|/a b");
        assert_eq!(flags_with("ExecStart=/bin/skiff server --debug $UNSET").unwrap(), "--debug");
        assert_eq!(flags_with("ExecStart=nice /bin/skiff server -d${DISK}/$${DISK}").unwrap(), "-d/mnt/${DISK}");
    }

    #[test]
    fn a_path_that_only_systemd_can_expand_is_refused() {
        for flags in ["-d /mnt/%H", "--data-dir=${STATE_DIRECTORY}/a", "-d $STATE_DIRECTORY", "--config %E/a.yaml"] {
            assert_eq!(flags_with(&format!("ExecStart=/bin/skiff server {flags}")), None, "{flags}");
        }
        assert!(flags_with("ExecStart=skiff server -d /100%% --node-name %H $OTHER").unwrap().starts_with("-d|/100%|"));
    }

    #[test]
    fn a_script_sets_the_data_directory_plainly_or_is_refused() {
        let data_dir = |script: &str| exports_in(script).ok().map(|mut found| found.remove("SKIFF_DATA_DIR"));
        assert_eq!(data_dir("export A=$B\nexport C=d SKIFF_DATA_DIR='/a b' # disk"), Some(Some("/a b".into())));
        assert_eq!(data_dir("# export SKIFF_DATA_DIR=/a"), Some(None));
        for script in ["export SKIFF_DATA_DIR=$DISK", "SKIFF_DATA_DIR=/a", "if x; then\n  export SKIFF_DATA_DIR=/a\nfi"]
        {
            assert_eq!(data_dir(script), None, "{script}");
        }
    }

    #[test]
    fn a_command_that_hides_the_settings_is_refused() {
        assert_eq!(flags_with("ExecStart=/opt/start.sh server"), None);
        assert_eq!(flags_with("ExecStart=env SKIFF_DATA_DIR=/a /bin/skiff server"), None);
    }
}
