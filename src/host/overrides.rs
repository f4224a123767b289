//! The flags and variables that systemd really gives a service: `systemctl edit` can change both, and so its data directory.
//!
//! An installation must not use them, since it would copy them into the files that it writes.

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};

use super::environment::EnvironmentFile;
use super::init::{InitSystem, property};
use super::options::Variables;
use super::quoting::split_words;
use super::service::{Role, Service, exec_start};
use skiff_config::host::flag_value;

/// Stands for what only systemd knows: a specifier such as `%H`, or a variable such as `$STATE_DIRECTORY`.
const UNKNOWN: &str = "\u{fffd}";

/// Fails if the settings cannot be told.
pub fn apply(init: InitSystem, service: Service) -> Result<Service> {
    let name = &service.name;
    let unit = if init == InitSystem::Systemd { property(name, "FragmentPath") } else { String::new() };
    if unit.is_empty() {
        return Ok(service);
    }

    let cannot_tell = || format!("cannot tell the data directory from `systemctl cat {name}`");
    let variables = variables_of(name).with_context(cannot_tell)?;
    let flags = flags_in(&text_of(name, unit).with_context(cannot_tell)?, &variables).with_context(cannot_tell)?;
    Ok(Service { flags, variables, ..service })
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

/// The arguments after the role in the last `ExecStart`, with variables expanded as systemd does.
fn flags_in(unit: &str, variables: &Variables) -> Result<Vec<String>> {
    let command = exec_start(unit).split("%%").map(|part| part.replace('%', UNKNOWN)).collect::<Vec<_>>().join("%");

    let mut words = Vec::new();
    for word in split_words(&command)? {
        match word.strip_prefix('$').filter(|name| !name.starts_with(['{', '$'])) {
            Some(name) => words.extend(split_words(value_of(name, variables))?),
            None => words.push(word.split("$$").map(|part| substitute(part, variables)).collect::<Vec<_>>().join("$")),
        }
    }

    // A wrapper such as `nice` may come first. `env` or a script could set anything.
    let is_start = |pair: &[String]| Path::new(&pair[0]).ends_with("skiff") && Role::parse(&pair[1]).is_some();
    let flags = match words.windows(2).position(is_start) {
        Some(at) if !words[..at].iter().any(|word| word.contains("SKIFF_")) => words.split_off(at + 2),
        _ => bail!("ExecStart does not run skiff directly; change that, or stop the service and use --data-dir"),
    };

    for (long, short) in [("data-dir", 'd'), ("config", 'c')] {
        let is_unknown = flag_value(&flags, long, short).is_some_and(|path| path.contains(UNKNOWN));
        ensure!(!is_unknown, "--{long} has a specifier or a variable that the unit does not set; write the path out");
    }
    Ok(flags)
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
    fn a_command_that_hides_the_settings_is_refused() {
        assert_eq!(flags_with("ExecStart=/opt/start.sh server"), None);
        assert_eq!(flags_with("ExecStart=env SKIFF_DATA_DIR=/a /bin/skiff server"), None);
    }
}
