//! The environment file of a service. Administrators edit it, so what skiff does not know stays as it is.

use std::path::Path;

use anyhow::{Context, Result};

use super::layout::ServiceFiles;
use super::options::{Variables, is_for_service};
use super::quoting::{quote_value, split_words};

pub const K3S_MARKER: &str = "# Installed with the variables of k3s.";
pub const NO_PLANS_MARKER: &str = "# Installed with SKIFF_INSTALL_SKIP_PLANS.";
pub const READY_FILE: &str = "SKIFF_READY_FILE";
const UPGRADE_COMMAND: &str = "SKIFF_UPGRADE_COMMAND";

/// The lines of a file. Comments may be in any encoding.
#[derive(Clone, Debug, Default)]
pub struct EnvironmentFile(Vec<Vec<u8>>);

/// What goes into a new file.
pub struct Environment<'a> {
    pub files: &'a ServiceFiles,
    pub variables: &'a Variables,
    pub markers: Vec<&'static str>,
    pub has_upgrade_command: bool,
    /// A directory to add to the usual `PATH`.
    pub extra_path: Option<&'a Path>,
}

impl EnvironmentFile {
    /// A file that does not exist is empty.
    pub fn read(path: &Path) -> Result<Self> {
        match std::fs::read(path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Self::default()),
            content => Ok(Self::parse(&content.with_context(|| format!("cannot read {}", path.display()))?)),
        }
    }

    fn parse(content: &[u8]) -> Self {
        let lines = content.strip_prefix("\u{feff}".as_bytes()).unwrap_or(content).split(|byte| *byte == b'\n');
        let lines = lines.map(|line| line.strip_suffix(b"\r").unwrap_or(line).to_vec());
        Self(lines.filter(|line| !line.is_empty()).collect())
    }

    pub(crate) fn has_marker(&self, marker: &str) -> bool {
        self.0.iter().any(|line| line == marker.as_bytes())
    }

    /// Returns the content without the lines that set `variable`.
    pub(crate) fn without(&self, variable: &str) -> Vec<u8> {
        let kept = self.0.iter().filter(|line| key_of(line) != variable);
        kept.flat_map(|line| [line.as_slice(), b"\n"]).flatten().copied().collect()
    }

    /// skiff's variables as systemd reads them: a value without quotes is the rest of its line.
    pub fn variables(&self) -> Result<Variables> {
        let mut variables = Variables::new();
        for line in &self.0 {
            let name = key_of(line);
            let Some(value) = line.get(name.len() + 1..).filter(|_| is_for_service(&name)) else { continue };
            let value = str::from_utf8(value).with_context(|| format!("{name} is not valid UTF-8"))?;
            let value = unquoted(value).with_context(|| format!("the value of {name}"))?;
            variables.insert(name, value);
        }
        Ok(variables)
    }

    /// Also those that are not skiff's, which a command may refer to. Without the lines that are no assignment.
    pub(crate) fn all_variables(&self) -> Variables {
        let assignments = self.0.iter().filter_map(|line| str::from_utf8(line).ok()?.split_once('='));
        assignments.filter_map(|(name, value)| Some((name.trim().to_owned(), unquoted(value.trim()).ok()?))).collect()
    }

    /// The variables that were given to an installation, without those that it has added.
    pub(crate) fn given_variables(&self, files: &ServiceFiles) -> Result<Variables> {
        let mut variables = self.variables().with_context(|| files.environment.display().to_string())?;
        variables
            .retain(|name, value| name != UPGRADE_COMMAND && !(name == READY_FILE && Path::new(value) == files.ready));
        Ok(variables)
    }
}

impl Environment<'_> {
    /// The file, with the lines of `kept` that set nothing of it.
    pub fn render(&self, kept: &EnvironmentFile) -> Vec<u8> {
        let mut lines: Vec<String> = self.markers.iter().map(|marker| (*marker).to_owned()).collect();
        if let Some(dir) = self.extra_path {
            let path = format!("/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:{}", dir.display());
            lines.push(format!("PATH={}", quote_value(&path)));
        }
        lines.push(format!("{READY_FILE}={}", self.files.ready.display()));
        if self.has_upgrade_command {
            lines.push(format!("{UPGRADE_COMMAND}={}", self.files.upgrade_command.display()));
        }
        lines.extend(self.variables.iter().map(|(name, value)| format!("{name}={}", quote_value(value))));

        let mut decided: Vec<String> = lines.iter().map(|line| key_of(line.as_bytes())).collect();
        decided.extend([UPGRADE_COMMAND, NO_PLANS_MARKER].map(str::to_owned));
        let others = kept.0.iter().filter(|line| !decided.contains(&key_of(line))).map(Vec::as_slice);
        lines.iter().map(String::as_bytes).chain(others).flat_map(|line| [line, b"\n"]).flatten().copied().collect()
    }
}

fn unquoted(value: &str) -> Result<String> {
    Ok(if value.starts_with(['"', '\'']) { split_words(value)?.concat() } else { value.to_owned() })
}

fn key_of(line: &[u8]) -> String {
    String::from_utf8_lossy(line.split(|byte| *byte == b'=').next().unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edited_file_keeps_its_meaning_and_its_other_lines() {
        let files = ServiceFiles::of("s");
        let edited = EnvironmentFile::parse(
            b"\xef\xbb\xbfSKIFF_TOKEN='a b'\r\nSKIFF_READY_FILE=/run/s.ready\nSKIFF_UPGRADE_COMMAND=/x\n# Zo\xeb\nAWS_REGION=north\nno_proxy=a, $b",
        );
        let variables = edited.given_variables(&files).unwrap();

        let new = Environment {
            files: &files,
            variables: &variables,
            markers: vec![],
            has_upgrade_command: false,
            extra_path: None,
        };
        let expected: &[u8] =
            b"SKIFF_READY_FILE=/run/s.ready\nSKIFF_TOKEN=\"a b\"\nno_proxy=\"a, \\$b\"\n# Zo\xeb\nAWS_REGION=north\n";
        assert_eq!(new.render(&edited), expected);
    }
}
