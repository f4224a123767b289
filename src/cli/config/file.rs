//! The configuration file: YAML with the names of the flags as keys.
//!
//! `config.yaml` is read first, then `config.yaml.d/*.yaml` in order of name. A later value replaces an earlier one; a
//! key with `+` appended adds to the list instead. Flags of the other subcommand are ignored, so that servers and
//! agents can share a file. As in k3s, an empty value sets nothing, and an unknown key is a warning, unless it
//! resembles the flag of a protection.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow};
use clap::{Arg, Command, CommandFactory};

use super::commands::Cli;
use super::{k3s, protections};
use skiff_base::text;
use skiff_object::codec::yaml::located::{Node, Problem, Value};

/// Maximum size of a file.
pub(crate) const FILE_BYTES_MAX: u64 = 1 << 20;
/// `skiff restore` of 0.5 has left this drop-in. The files that a user has written outrank it.
const LEFT_BY_RESTORE: &str = "00-restored-site.yaml";

/// Values by flag name.
pub type Settings = BTreeMap<String, Vec<String>>;

/// The content of a file and its drop-ins.
#[derive(Default)]
pub(crate) struct Files {
    /// Also has unknown keys, which a migration reports.
    pub settings: Settings,
    /// One for each value in `settings` with a known key.
    pub origins: Vec<Origin>,
    pub warnings: Vec<String>,
    /// The message for an unknown key that resembles the flag of a protection.
    pub mistyped_protection: Option<String>,
}

/// Where a file sets a flag to a value.
#[derive(Debug)]
pub(crate) struct Origin {
    pub flag: String,
    pub value: String,
    pub file: PathBuf,
    pub line: usize,
}

impl Origin {
    pub fn place(&self) -> String {
        format!("{}: line {}", self.file.display(), self.line)
    }
}

/// Reads the file and its drop-in directory. It is an error if neither exists and the file was named explicitly.
pub fn read(file: &Path, must_exist: bool) -> Result<Settings> {
    Ok(Files::read(&Cli::command(), file, must_exist)?.settings)
}

/// Reads one text, which has come from `path`. What would be a warning at a start is an error.
pub(crate) fn parse(path: &Path, text: &str) -> Result<Settings> {
    let mut files = Files::default();
    files.add(&flags_of(&Cli::command()), path, text).map_err(|problem| anyhow!("{}: {problem}", path.display()))?;
    files
        .warnings
        .first()
        .map_or(Ok(files.settings), |warning| Err(anyhow!("nothing was changed, because of this warning: {warning}")))
}

fn flags_of(cli: &Command) -> Vec<&Arg> {
    let roles = ["server", "agent"].into_iter().filter_map(|role| cli.find_subcommand(role));
    roles.flat_map(Command::get_arguments).filter(|arg| arg.get_id() != "config").collect()
}

impl Files {
    pub fn read(cli: &Command, file: &Path, must_exist: bool) -> Result<Self> {
        let flags = flags_of(cli);
        let drop_ins = drop_ins(file)?;

        let mut files = Self::default();
        let mut add = |path: &Path, text: &str| {
            files.add(&flags, path, text).map_err(|problem| anyhow!("{}: {problem}", path.display()))
        };
        let read = |path: &Path| read_limited(path).with_context(|| format!("cannot read {}", path.display()));
        let (earlier, later): (Vec<_>, Vec<_>) = drop_ins.iter().partition(|path| path.ends_with(LEFT_BY_RESTORE));
        for path in earlier {
            add(path, &read(path)?)?;
        }
        match read_limited(file) {
            Ok(text) => add(file, &text)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound && (!must_exist || !drop_ins.is_empty()) => (),
            Err(error) => return Err(error).with_context(|| format!("cannot read --config {}", file.display())),
        }
        for path in later {
            add(path, &read(path)?)?;
        }
        Ok(files)
    }

    fn add(&mut self, flags: &[&Arg], path: &Path, text: &str) -> Result<(), Problem> {
        let mut known: Vec<&str> = k3s::Flag::names().collect();
        known.extend(flags.iter().filter_map(|arg| arg.get_long()));
        let mut problems = Vec::new();
        let mut lines = BTreeMap::new();

        let root = Node::parse(text, &mut problems)?;
        for entry in root.entries()? {
            let written = entry.key.trim_end_matches('+');
            let short = flags.iter().find(|arg| arg.get_short().is_some_and(|short| short.to_string() == written));
            let key = short.and_then(|arg| arg.get_long()).unwrap_or(written);
            let is_known = known.contains(&key);
            if !is_known {
                problems.push(entry.unknown(known.iter().copied()));
                let value = scalar(&entry.node).unwrap_or_default();
                let meant = entry.resembles(known.iter().copied()).filter(|it| protections::is_asked_by(it, &value));
                let why = match meant {
                    _ if protections::FOREIGN_KEYS.contains(&written) => Some(protections::refusal(
                        &format!("the key '{written}'"),
                        "neither k3s nor skiff has that key",
                    )),
                    Some(meant) => Some(format!("the key '{written}' is unknown: write '{meant}', or remove it")),
                    None => None,
                };
                if let Some(why) = why {
                    self.mistyped_protection = Some(format!("{}: {}", path.display(), Problem::new(entry.line, why)));
                }
            }

            let earlier = lines.insert(key, entry.line);
            if !entry.key.ends_with('+') {
                let warning = |line| Problem::new(entry.line, format!("'{key}' replaces its value of line {line}"));
                problems.extend(earlier.map(warning));
                self.settings.remove(key);
                self.origins.retain(|origin| origin.flag != key);
            }
            // An empty list overrides restored settings.
            if matches!(entry.node.value, Value::List(_)) {
                self.settings.entry(key.to_owned()).or_default();
            }

            for item in entry.node.items() {
                let value = match scalar(item) {
                    Ok(value) if !value.trim().is_empty() => value,
                    Err(problem) if is_known => return Err(problem),
                    _ => continue,
                };
                self.settings.entry(key.to_owned()).or_default().push(value.clone());
                let origin = Origin { flag: key.to_owned(), value, file: path.to_owned(), line: item.line };
                self.origins.extend(is_known.then_some(origin));
            }
        }
        self.warnings.extend(problems.iter().map(|problem| format!("{}: {problem}", path.display())));
        Ok(())
    }
}

/// Returns the text of a file without the lines that have `secret`, unless that would change more than the token.
pub fn without_secret(text: &str, secret: &str) -> Option<String> {
    let cli = Cli::command();
    let flags = Vec::from_iter(cli.find_subcommand("agent")?.get_arguments());
    let other_settings = |text: &str| {
        let mut files = Files::default();
        files.add(&flags, Path::new(""), text).ok()?;
        files.settings.retain(|key, _| !["token", "cluster-secret"].contains(&key.as_str()));
        Some(files.settings)
    };

    let edited: String = text.split_inclusive('\n').filter(|line| !line.contains(secret)).collect();
    (other_settings(&edited)? == other_settings(text)?).then_some(edited)
}

/// Puts the file and line before an error that names a flag which a file has set.
pub(crate) fn locate(error: anyhow::Error, origins: &[Origin]) -> anyhow::Error {
    // `--help` is an error too.
    if error.downcast_ref::<clap::Error>().is_some_and(|usage| !usage.use_stderr()) {
        return error;
    }
    let text = format!("{error:#}");
    let message = text.trim_start_matches("error: ").split("\n\n").next().unwrap_or_default();

    let words = message.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
    for flag in words.filter_map(|word| word.strip_prefix("--")) {
        let of_flag = || origins.iter().filter(|origin| origin.flag == flag);
        let is_quoted = |item: &str| message.contains(&format!("'{}'", item.trim()));
        if let Some(origin) = of_flag().find(|origin| origin.value.split(',').any(is_quoted)).or(of_flag().next()) {
            return anyhow!("{}: {message}", origin.place());
        }
    }
    error
}

pub fn drop_ins(file: &Path) -> Result<Vec<PathBuf>> {
    let folder = PathBuf::from(format!("{}.d", file.display()));
    let entries = match fs::read_dir(&folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error).with_context(|| format!("cannot read {}", folder.display())),
    };
    let paths = entries.map(|entry| entry.map(|entry| entry.path())).collect::<io::Result<Vec<_>>>()?;
    let is_yaml = |path: &PathBuf| {
        path.extension().is_some_and(|end| end.eq_ignore_ascii_case("yaml") || end.eq_ignore_ascii_case("yml"))
    };
    let mut paths: Vec<PathBuf> = paths.into_iter().filter(|path| is_yaml(path) && !path.is_dir()).collect();
    paths.sort();
    Ok(paths)
}

pub(crate) fn read_limited(path: &Path) -> io::Result<String> {
    if fs::metadata(path)?.len() > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("larger than {} MiB", FILE_BYTES_MAX >> 20)));
    }
    text::read(path)
}

/// Numbers count by their value, as in k3s: `0x10` is 16.
fn scalar(node: &Node) -> Result<String, Problem> {
    let text = node.text()?;
    Ok(match (&node.value, node.number()) {
        (_, Some(number)) => number.to_string(),
        (Value::Literal(_), None) => text.to_ascii_lowercase(),
        _ => text.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_leaves_a_file_only_if_the_other_settings_stay() {
        let without = |text| without_secret(text, "sesame");
        assert_eq!(without("# mine\r\ntoken: 'sesame' # x\r\nselinux: on").as_deref(), Some("# mine\r\nselinux: on"));
        assert_eq!(without("t:\n  sesame\n#token: sesame\n").as_deref(), Some("t:\n"));
        assert_eq!(without("token: sesame").as_deref(), Some(""));

        assert_eq!(without("{token: sesame, server: 'https://hub:6443'}"), None);
        assert_eq!(without("token: sesame\nserver: https://sesame:6443\n"), None);
    }
}
