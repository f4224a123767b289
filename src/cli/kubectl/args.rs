//! Parses command lines like Go's pflag.
//!
//! A flag table is also the help text. Each line has a flag, two spaces and a description:
//! `-w, --watch` is a boolean, `--name=VALUE` takes a value, `--name[=default]` takes one only after `=`.
//! Values named `N`, `DURATION` or `a|b` are validated while parsing.

use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};

use skiff_object::time::go_duration;

#[derive(Clone, Copy)]
pub struct Flag {
    pub short: Option<char>,
    pub name: &'static str,
    /// Empty for a boolean.
    value: &'static str,
    /// The value of the flag if none is attached.
    implied: Option<&'static str>,
}

#[derive(Default, Clone)]
pub struct Args {
    /// Positional arguments before `--`.
    pub words: Vec<String>,
    /// Arguments after `--`.
    pub trailing: Vec<String>,
    flags: Vec<(&'static str, String)>,
}

pub fn flags(tables: &[&'static str]) -> Vec<Flag> {
    let parse = |line: &'static str| {
        let (short, long) = line.trim().split("  ").next()?.split_once("--")?;
        let (name, value) = long.split_once('=').unwrap_or((long, ""));
        let implied =
            if value.is_empty() { Some("true") } else { name.ends_with('[').then(|| value.trim_end_matches(']')) };
        Some(Flag { short: short.chars().nth(1), name: name.trim_end_matches('['), value, implied })
    };
    tables.iter().flat_map(|table| table.lines()).filter_map(parse).collect()
}

impl Flag {
    /// Whether `word` is this flag, and the next word its value.
    pub(crate) fn consumes_next(&self, word: &str) -> bool {
        let is_short = self.short.is_some_and(|short| word == format!("-{short}"));
        self.implied.is_none() && (is_short || word.strip_prefix("--") == Some(self.name))
    }

    fn validate(&self, value: &str) -> Result<String> {
        let expected = match self.value {
            "" => match value.to_lowercase().as_str() {
                "true" | "t" | "1" => return Ok("true".into()),
                "false" | "f" | "0" => return Ok("false".into()),
                _ => "true or false",
            },
            "N" if value.parse::<i64>().is_err() => "an integer",
            "DURATION" if go_duration(value).is_err() => "a duration such as 30s",
            choices if choices.contains('|') && !choices.split('|').any(|choice| choice == value) => choices,
            _ => return Ok(value.to_owned()),
        };
        bail!("invalid argument {value:?} for \"--{}\" flag: expected {expected}", self.name)
    }
}

impl Args {
    /// If two flags have the same name, the first counts. With `flags_first`, everything after the first positional
    /// argument is trailing.
    pub fn parse(words: &[String], known: &[Flag], flags_first: bool) -> Result<Self> {
        let mut args = Self::default();
        let mut words = words.iter();
        while let Some(word) = words.next() {
            if word == "--" {
                break;
            } else if let Some(long) = word.strip_prefix("--") {
                let (name, value) = long.split_once('=').map_or((long, None), |(name, value)| (name, Some(value)));
                let flag =
                    known.iter().find(|flag| flag.name == name).ok_or_else(|| anyhow!("unknown flag: --{name}"))?;
                args.add(flag, value.or(flag.implied).or_else(|| words.next().map(String::as_str)))?;
            } else if let Some(mut rest) = word.strip_prefix('-').filter(|rest| !rest.is_empty()) {
                while let Some(short) = rest.chars().next() {
                    let flag = known.iter().find(|flag| flag.short == Some(short));
                    let flag = flag.ok_or_else(|| anyhow!("unknown shorthand flag: '{short}' in -{rest}"))?;
                    rest = &rest[1..];
                    let value = match flag.implied {
                        _ if rest.starts_with('=') => Some(&std::mem::take(&mut rest)[1..]),
                        Some(implied) => Some(implied),
                        None if rest.is_empty() => words.next().map(String::as_str),
                        None => Some(std::mem::take(&mut rest)),
                    };
                    args.add(flag, value)?;
                }
            } else {
                args.words.push(word.clone());
                if flags_first {
                    break;
                }
            }
        }
        args.trailing = words.cloned().collect();
        Ok(args)
    }

    fn add(&mut self, flag: &Flag, value: Option<&str>) -> Result<()> {
        let value = value.ok_or_else(|| anyhow!("flag needs an argument: --{}", flag.name))?;
        self.flags.push((flag.name, flag.validate(value)?));
        Ok(())
    }

    /// Sets a flag that the command line does not have.
    pub(crate) fn set_default(&mut self, known: &[Flag], name: &str, value: &str) -> Result<()> {
        let flag = known.iter().find(|flag| flag.name == name).ok_or_else(|| anyhow!("unknown flag: --{name}"))?;
        if self.value(name).is_some() { Ok(()) } else { self.add(flag, Some(value)) }
    }

    /// The arguments with flags in their long form, and without credentials.
    pub(crate) fn to_words(&self) -> Vec<String> {
        let flags = self.flags.iter().filter(|(name, _)| !matches!(*name, "token" | "username" | "password"));
        self.words.iter().cloned().chain(flags.map(|(name, value)| format!("--{name}={value}"))).collect()
    }

    /// Prints a message if `-v` is at least `level`.
    pub fn log(&self, level: i64, message: &str) {
        if self.int("v") >= Some(level) {
            eprintln!("{message}");
        }
    }

    /// The arguments without some flags.
    pub fn without(&self, flags: &[Flag]) -> Self {
        let mut args = self.clone();
        args.flags.retain(|(name, _)| flags.iter().all(|flag| flag.name != *name));
        args
    }

    /// Every value of a repeated flag.
    pub fn all(&self, name: &str) -> Vec<&str> {
        self.flags.iter().filter(|(flag, _)| *flag == name).map(|(_, value)| value.as_str()).collect()
    }

    /// Every value, split at commas.
    pub fn list(&self, name: &str) -> Vec<&str> {
        self.all(name).into_iter().flat_map(|value| value.split(',')).filter(|value| !value.is_empty()).collect()
    }

    pub fn value(&self, name: &str) -> Option<&str> {
        self.all(name).pop()
    }

    pub fn text(&self, name: &str) -> &str {
        self.value(name).unwrap_or_default()
    }

    /// Whether the flag has a value that is not empty.
    pub fn has(&self, name: &str) -> bool {
        !self.text(name).is_empty()
    }

    pub(crate) fn required(&self, name: &str) -> Result<&str> {
        ensure!(self.has(name), "required flag(s) {name:?} not set");
        Ok(self.text(name))
    }

    pub fn on(&self, name: &str) -> bool {
        self.text(name) == "true"
    }

    /// Whether a boolean was set to false explicitly.
    pub(crate) fn off(&self, name: &str) -> bool {
        self.text(name) == "false"
    }

    pub(crate) fn int(&self, name: &str) -> Option<i64> {
        self.text(name).parse().ok()
    }

    /// A negative duration is a week.
    pub(crate) fn duration(&self, name: &str) -> Option<Duration> {
        let nanos = go_duration(self.value(name)?).ok()?;
        Some(u64::try_from(nanos).map_or(Duration::from_secs(7 * 24 * 3600), Duration::from_nanos))
    }

    /// Fails if more than one of the flags is set.
    pub(crate) fn exclusive(&self, names: &[&str]) -> Result<()> {
        let given: Vec<_> = names.iter().filter(|name| self.has(name) && !self.off(name)).collect();
        ensure!(given.len() < 2, "cannot set --{} and --{} at the same time", given[0], given[1]);
        Ok(())
    }

    /// The only positional argument.
    pub fn name(&self) -> Result<&str> {
        ensure!(self.words.len() == 1, "exactly one NAME is required, got {}", self.words.len());
        Ok(&self.words[0])
    }
}
