//! Translates the settings of k3s into those of skiff.
//!
//! A flag of skiff wins over a row of the same name. Warnings never contain values, which may be secrets. No file of
//! k3s is read unless a flag names it.

mod harmless;
mod table;

use anyhow::{Result, anyhow};

use super::merge::{boolean, find_flag};
use super::protections;
use super::values::DurationValue;
use harmless::HARMLESS;
use table::{ANY, ARGUMENTS, OPTIONS, Rule, SWITCHES};

/// A flag that only k3s has.
pub struct Flag {
    pub name: &'static str,
    rule: Rule,
    pub is_switch: bool,
}

pub enum Translation {
    /// A flag of skiff and its value.
    Set(String, String),
    Warning(String),
    /// The setting restricts or protects something, and would have no effect.
    Refusal(String),
    /// The same may be true of this argument of a component, which skiff does not know.
    Unknown(String),
    Nothing,
}

impl Flag {
    pub fn names() -> impl Iterator<Item = &'static str> {
        SWITCHES.iter().chain(OPTIONS).map(|row| row.0)
    }

    pub fn named(name: &str) -> Option<Self> {
        [(SWITCHES, true), (OPTIONS, false)].into_iter().find_map(|(rows, is_switch)| {
            rows.iter().find(|row| row.0 == name).map(|&(name, rule)| Self { name, rule, is_switch })
        })
    }

    /// Returns skiff's name for the flag, if only the name differs.
    pub fn renamed(&self) -> Option<&'static str> {
        if let Rule::Renamed(flag) = self.rule { Some(flag) } else { None }
    }

    /// What this flag with `value` means to the subcommand `command`.
    pub fn translate(&self, value: &str, command: &clap::Command) -> Result<Translation> {
        let is_off = self.is_switch && !boolean(self.name, value)?;
        if is_off && !matches!(self.rule, Rule::Renamed(_)) {
            return Ok(Translation::Nothing);
        }
        apply(self.rule, self.name, value, command)
    }
}

fn apply(rule: Rule, name: &str, value: &str, command: &clap::Command) -> Result<Translation> {
    let set = |flag: &str, value: &str| Translation::Set(flag.into(), value.into());
    let invalid = |why: String| anyhow!("invalid value '{value}' for '--{name}': {why}");
    Ok(match rule {
        Rule::Renamed(flag) => set(flag, value),
        Rule::Implied => Translation::Nothing,
        Rule::Sets(flag, value) => set(flag, value),
        Rule::Seconds(flag) => set(flag, &value.parse::<DurationValue>().map_err(invalid)?.0.as_secs().to_string()),
        Rule::Verbosity => match value.parse::<u32>().map_err(|_| invalid("expected a number".into()))? {
            0..=3 => Translation::Nothing,
            4.. => set("log-level", "info,skiff=debug"),
        },
        Rule::Ignored(advice) => Translation::Warning(format!("ignoring --{name}: {advice}")),
        Rule::RefusedUnless(is_met, _) if is_met(value) => Translation::Nothing,
        Rule::Refused(instead) | Rule::RefusedUnless(_, instead) => {
            Translation::Refusal(protections::refusal(&format!("--{name}"), instead))
        }
        Rule::Arguments(prefixes) => argument(name, prefixes, value, command)?,
    })
}

fn argument(name: &str, prefixes: &[&str], argument: &str, command: &clap::Command) -> Result<Translation> {
    // Servers and agents may share a file.
    if command.get_name() == "agent" && !["kubelet-arg", "kube-proxy-arg"].contains(&name) {
        return Ok(Translation::Nothing);
    }
    let argument = argument.trim().trim_start_matches('-');
    let (key, value) = argument.split_once(['=', ' ']).unwrap_or((argument, "true"));
    // Users of k3s pass the kubelet an unspecified address to have it detected.
    if value.is_empty() || (key == "node-ip" && matches!(value, "0.0.0.0" | "::")) {
        return Ok(Translation::Nothing);
    }
    let setting = format!("{key}={value}");
    let translation = match ARGUMENTS.iter().find(|row| [name, ANY].contains(&row.0) && setting.starts_with(row.1)) {
        Some(row) => Some(apply(row.2, &format!("{name} {key}"), value, command)?),
        None => {
            prefixes.iter().any(|prefix| key.starts_with(prefix)).then(|| Translation::Set(key.into(), value.into()))
        }
    };
    let is_usable = |it: &Translation| !matches!(it, Translation::Set(flag, _) if find_flag(command, flag).is_none());
    Ok(translation.filter(is_usable).unwrap_or_else(|| {
        let help = format!("`skiff {} --help` lists its settings", command.get_name());
        if is_harmless(name, key, value) {
            Translation::Warning(format!("ignoring --{name} {key}: skiff has no equivalent; {help}"))
        } else {
            Translation::Unknown(format!(
                "skiff has no equivalent of --{name} {key}, which may restrict or protect something: remove it; {help}"
            ))
        }
    }))
}

fn is_harmless(name: &str, key: &str, value: &str) -> bool {
    match key {
        // To turn a feature or an API off is a common way to avoid a vulnerability.
        "feature-gates" | "runtime-config" => {
            let mut states = value.split(',').filter_map(|pair| pair.split_once('=')).map(|(_, state)| state.trim());
            states.all(|state| boolean(key, state).is_ok_and(|is_on| is_on))
        }
        _ => {
            HARMLESS.iter().any(|(of, starts)| [name, ANY].contains(of) && starts.iter().any(|it| key.starts_with(it)))
        }
    }
}

#[cfg(test)]
mod tests;
