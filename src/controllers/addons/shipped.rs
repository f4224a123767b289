//! Packaged manifests, which each server writes to its manifests directory at startup.

use std::path::Path;

use skiff_base::fs::{self, FileError};

/// How much of its opening comment identifies a packaged manifest.
const OPENING_BYTES: usize = 24;

/// A manifest of a packaged component.
#[derive(Debug)]
pub struct Manifest {
    /// Its file name in the manifests directory.
    pub file: &'static str,
    /// YAML in which `%{NAME}%` stands for a value.
    pub template: &'static str,
}

/// A packaged manifest with the settings of this server.
#[derive(Clone, Debug)]
pub struct Packaged {
    pub file: &'static str,
    pub text: String,
    pub is_enabled: bool,
}

impl Manifest {
    pub fn filled(&self, values: &[(&str, String)]) -> String {
        values
            .iter()
            .fold(self.template.to_owned(), |text, (name, value)| text.replace(&format!("%{{{name}}}%"), value))
    }
}

/// Creates the directory, writes the manifests that are enabled, and removes the others.
///
/// A file that a user has put in the place of a disabled one stays.
pub fn lay_out(folder: &Path, manifests: &[Packaged]) -> Result<(), FileError> {
    fs::private_dir(folder)?;
    for manifest in manifests {
        let path = folder.join(manifest.file);
        if !manifest.is_enabled {
            // The manifests of all releases begin with the same words.
            let opening = &manifest.text.as_bytes()[..manifest.text.len().min(OPENING_BYTES)];
            if std::fs::read(&path).is_ok_and(|bytes| bytes.starts_with(opening)) {
                fs::remove_if_exists(&path)?;
            }
        } else if !std::fs::read(&path).is_ok_and(|bytes| bytes == manifest.text.as_bytes()) {
            fs::write_atomic(&path, manifest.text.as_bytes(), 0o600)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifests_are_written_with_their_values_and_removed_when_disabled() {
        let folder = tempfile::tempdir().unwrap();
        let dns = Manifest { file: "dns.yaml", template: "clusterIP: \"%{CLUSTER_DNS}%\"\n" };
        let text = dns.filled(&[("CLUSTER_DNS", "10.1.0.10".to_owned())]);
        let packaged = |is_enabled| [Packaged { file: dns.file, text: text.clone(), is_enabled }];

        lay_out(folder.path(), &packaged(true)).unwrap();
        let text = std::fs::read_to_string(folder.path().join("dns.yaml")).unwrap();
        assert_eq!(text, "clusterIP: \"10.1.0.10\"\n");

        lay_out(folder.path(), &packaged(false)).unwrap();
        assert!(!folder.path().join("dns.yaml").exists());
    }
}
