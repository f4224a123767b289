//! Merges the command line and the configuration files of `server` and `agent` into one command line of skiff's flags.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::{Result, anyhow, bail};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, Command};

use super::k3s::{self, Translation};
use super::{file, kubelet, restored};

/// Lists that skiff's own flag and an argument for a component both add to. Other arguments replace the flag.
const ADDITIVE: &[&str] = &["node-label", "node-taint"];

/// Pairs of flags that set the same value. Either one on the command line overrides both in a file.
const ALTERNATIVES: [(&str, &str); 3] =
    [("token", "token-file"), ("agent-token", "agent-token-file"), ("s3-secret-key", "s3-secret-key-file")];

#[derive(Default)]
pub struct Merged {
    pub args: Vec<OsString>,
    /// About ignored settings.
    pub warnings: Vec<String>,
    /// The settings of k3s that stop the start.
    pub refused: Vec<Refused>,
    /// Where files set the values in `args`.
    pub(crate) origins: Vec<file::Origin>,
    /// The configuration files that have a secret.
    pub(crate) secret_files: Vec<PathBuf>,
    /// Switches given as `--name=false`, which a file must not turn on.
    pub(crate) switched_off: BTreeSet<String>,
}

pub struct Refused {
    pub flag: &'static str,
    pub value: String,
    pub why: String,
    /// Otherwise skiff does not know what the setting does.
    pub is_protection: bool,
}

pub fn merge(cli: &Command, args: Vec<OsString>) -> Result<Merged> {
    let role = args.get(1).filter(|name| *name == "server" || *name == "agent");
    let Some(command) = role.and_then(|name| cli.find_subcommand(name)) else {
        return Ok(Merged { args, ..Merged::default() });
    };
    let mut merged = Merged::default();
    merged.add_command_line(command, args)?;
    merged.add_files(cli, command)?;
    if !merged.refused.is_empty() {
        bail!("{}", Vec::from_iter(merged.refused.into_iter().map(|refused| refused.why)).join("\n"));
    }
    Ok(merged)
}

/// Replaces the flags of k3s by those of skiff, and reads no file.
pub(crate) fn translate_command_line(command: &Command, args: Vec<OsString>) -> Result<Vec<OsString>> {
    let mut merged = Merged::default();
    merged.add_command_line(command, args)?;
    Ok(merged.args)
}

pub(crate) fn find_flag<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    command.get_arguments().find(|arg| arg.get_long() == Some(name))
}

pub(crate) fn boolean(flag: &str, value: &str) -> Result<bool> {
    match value.to_ascii_lowercase().as_str() {
        "true" | "t" | "yes" | "y" | "on" | "1" => Ok(true),
        "false" | "f" | "no" | "n" | "off" | "0" => Ok(false),
        _ => bail!("invalid value '{value}' for '--{flag}': expected true or false"),
    }
}

pub(crate) fn alternative(name: &str) -> Option<&'static str> {
    let mut pairs = ALTERNATIVES.into_iter().flat_map(|(one, other)| [(one, other), (other, one)]);
    pairs.find(|(one, _)| *one == name).map(|(_, other)| other)
}

fn is_list(command: &Command, name: &str) -> bool {
    find_flag(command, name).is_some_and(|arg| matches!(arg.get_action(), ArgAction::Append))
}

/// The origins under the names of skiff's flags.
fn translate_origins(command: &Command, origins: Vec<file::Origin>) -> Result<Vec<file::Origin>> {
    let mut translated = Vec::new();
    for origin in origins {
        let Some(flag) = k3s::Flag::named(&origin.flag).filter(|_| find_flag(command, &origin.flag).is_none()) else {
            translated.push(origin);
            continue;
        };
        let translation =
            flag.translate(&origin.value, command).map_err(|error| anyhow!("{}: {error}", origin.place()))?;
        if let Translation::Set(flag, value) = translation {
            translated.push(file::Origin { flag, value, ..origin });
        }
    }
    Ok(translated)
}

impl Merged {
    fn add_command_line(&mut self, command: &Command, args: Vec<OsString>) -> Result<()> {
        let (mut args, mut translated) = (args.into_iter(), Vec::<(String, String)>::new());
        while let Some(arg) = args.next() {
            let text = arg.to_str().unwrap_or_default();
            let (name, value) = text.split_once('=').map_or((text, None), |(name, value)| (name, Some(value)));
            let name = match name {
                "-v" => "v",
                "-l" => "log",
                _ => name.strip_prefix("--").unwrap_or_default(),
            };
            match (find_flag(command, name), k3s::Flag::named(name), value) {
                (Some(_), _, Some(value)) => self.push(command, name, value)?,
                (None, Some(flag), _) => {
                    let value = value.or(flag.is_switch.then_some("true")).map(str::to_owned);
                    let Some(value) = value.or_else(|| args.next()?.into_string().ok()) else {
                        bail!("a value is required for '--{name}'");
                    };
                    if let Some((name, value)) = self.translate(command, &flag, &value)? {
                        translated.retain(|(other, _)| *other != name || is_list(command, &name));
                        translated.push((name, value));
                    }
                }
                _ => self.args.push(arg),
            }
        }
        // Several settings of k3s may stand for one flag, which must not be repeated.
        for (name, value) in translated {
            let mut given = self.args.iter().filter_map(|arg| arg.to_str()?.strip_prefix("--")?.split('=').next());
            if is_list(command, &name) || !given.any(|flag| flag == name) {
                self.push(command, &name, &value)?;
            }
        }
        Ok(())
    }

    /// Appends the settings that neither the command line nor a variable sets.
    fn add_files(&mut self, cli: &Command, command: &Command) -> Result<()> {
        // A required flag may be in a file. The final parse reports all errors.
        let given = command.clone().ignore_errors(true).try_get_matches_from(&self.args[1..]);
        let Ok(given) = given else { return Ok(()) };
        let Some(path) = given.get_one::<PathBuf>("config") else { return Ok(()) };
        let is_given =
            |id: &str| matches!(given.value_source(id), Some(ValueSource::CommandLine | ValueSource::EnvVariable));
        let files = file::Files::read(cli, path, is_given("config"))?;
        if let Some(mistake) = files.mistyped_protection {
            bail!("{mistake}");
        }
        self.warnings.extend(files.warnings);
        self.secret_files = super::secrets::files(cli, &files.origins);
        let mut origins = translate_origins(command, files.origins)?;
        let mut settings = self.translate_settings(command, files.settings)?;

        let path_of = |settings: &file::Settings, flag: &str| {
            let id = flag.replace('-', "_");
            let configured = settings.get(flag).and_then(|values| values.last()).filter(|_| !is_given(&id));
            configured.map(PathBuf::from).or_else(|| given.get_one::<PathBuf>(&id).cloned())
        };
        if let Some(data_dir) = path_of(&settings, "data-dir") {
            let kubelet_file = path_of(&settings, "kubelet-config");
            let drop_ins =
                path_of(&settings, "kubelet-config-dir").unwrap_or_else(|| data_dir.join(kubelet::file::DROP_IN_DIR));
            let of_kubelet = kubelet::file::read(command, kubelet_file.as_deref(), &drop_ins, &mut self.warnings)?;
            for (key, values) in of_kubelet.into_iter().chain(restored::read(&data_dir)?) {
                settings.entry(key).or_insert(values);
            }
        }

        for (key, values) in settings {
            let Some(arg) = find_flag(command, &key).filter(|_| key != "config") else { continue };
            let alternative = alternative(&key).and_then(|name| find_flag(command, name));
            if alternative.is_some_and(|other| is_given(other.get_id().as_str())) {
                continue;
            }
            if is_given(arg.get_id().as_str()) || self.switched_off.contains(&key) {
                continue;
            }

            let skipped = if is_list(command, &key) { 0 } else { values.len().saturating_sub(1) };
            for value in &values[skipped..] {
                self.origins.extend(origins.extract_if(.., |origin| origin.flag == key && origin.value == *value));
                let items = match arg.get_value_delimiter() {
                    Some(delimiter) => value.split(delimiter).map(str::trim).filter(|item| !item.is_empty()).collect(),
                    None => vec![value.as_str()],
                };
                for item in items {
                    self.push(command, &key, item).map_err(|error| file::locate(error, &self.origins))?;
                }
            }
        }
        Ok(())
    }

    /// Replaces the settings of k3s by those of skiff.
    pub fn translate_settings(&mut self, command: &Command, settings: file::Settings) -> Result<file::Settings> {
        let (mut own, mut translated) = (file::Settings::new(), file::Settings::new());
        for (key, values) in settings {
            let Some(flag) = k3s::Flag::named(&key).filter(|_| find_flag(command, &key).is_none()) else {
                own.insert(key, values);
                continue;
            };
            for value in values {
                let Some((name, value)) = self.translate(command, &flag, &value)? else { continue };
                let is_list = is_list(command, &name);
                let values = translated.entry(name).or_default();
                values.retain(|_| is_list);
                values.push(value);
            }
        }
        for (name, values) in translated {
            let is_additive = ADDITIVE.contains(&name.as_str());
            let all = own.entry(name).or_default();
            all.retain(|_| is_additive);
            all.extend(values);
        }
        // As in k3s, a secret's file wins over the secret.
        for (secret, file) in ALTERNATIVES {
            if own.contains_key(file) {
                own.remove(secret);
            }
        }
        Ok(own)
    }

    fn translate(&mut self, command: &Command, flag: &k3s::Flag, value: &str) -> Result<Option<(String, String)>> {
        let refused = |why, is_protection| Refused { flag: flag.name, value: value.to_owned(), why, is_protection };
        match flag.translate(value, command)? {
            Translation::Refusal(why) => self.refused.push(refused(why, true)),
            Translation::Unknown(why) => self.refused.push(refused(why, false)),
            Translation::Set(name, value) => return Ok(Some((name, value))),
            Translation::Warning(text) if !self.warnings.contains(&text) => self.warnings.push(text),
            Translation::Warning(_) | Translation::Nothing => (),
        }
        Ok(None)
    }

    fn push(&mut self, command: &Command, name: &str, value: &str) -> Result<()> {
        if find_flag(command, name).is_none_or(|arg| arg.get_action().takes_values()) {
            self.args.push(format!("--{name}={value}").into());
        } else if boolean(name, value)? {
            self.args.push(format!("--{name}").into());
        } else {
            self.switched_off.insert(name.into());
        }
        Ok(())
    }
}
