//! Packaged manifests, which each server writes to its manifests directory at startup.

use std::path::Path;

use sha2::{Digest, Sha256};

use skiff_base::fs::{self, FileError};
use skiff_base::hex::hex;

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

impl Packaged {
    /// Whether skiff has written this content. The manifests of all releases begin with the same words.
    pub(super) fn has_opening_of(&self, bytes: &[u8]) -> bool {
        bytes.starts_with(&self.text.as_bytes()[..self.text.len().min(OPENING_BYTES)])
    }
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
/// A file that a user has put in the place of a disabled one stays. In the place of an enabled one, it is copied first.
pub fn lay_out(folder: &Path, manifests: &[Packaged]) -> Result<(), FileError> {
    fs::private_dir(folder)?;
    for manifest in manifests {
        let path = folder.join(manifest.file);
        let present = std::fs::read(&path).ok();
        let is_packaged = present.as_ref().is_some_and(|bytes| manifest.has_opening_of(bytes));

        if !manifest.is_enabled {
            if is_packaged {
                fs::remove_if_exists(&path)?;
            }
        } else if present.as_deref() != Some(manifest.text.as_bytes()) {
            if let Some(bytes) = present.filter(|bytes| !is_packaged && !bytes.is_empty()) {
                keep_replaced(&path, &bytes)?;
            }
            fs::write_atomic(&path, manifest.text.as_bytes(), 0o600)?;
        }
    }
    Ok(())
}

/// The copy is named after its content, so it overwrites no other. Its ending is not that of a manifest.
fn keep_replaced(path: &Path, bytes: &[u8]) -> Result<(), FileError> {
    let copy = path.with_extension(format!("yaml.replaced-{}", hex(&Sha256::digest(bytes)[..4])));
    fs::write_atomic(&copy, bytes, 0o600)?;
    tracing::warn!(
        copy = %copy.display(),
        "a manifest had the name of a packaged one and is no longer applied: give its copy another name that ends in .yaml"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_users_file_with_the_name_of_a_packaged_one_is_not_lost() {
        let folder = tempfile::tempdir().unwrap();
        let packaged = |is_enabled| [Packaged { file: "dns.yaml", text: "# packaged\n".into(), is_enabled }];
        let contents = || {
            let entries = std::fs::read_dir(folder.path()).unwrap();
            let mut texts: Vec<_> = entries.map(|it| std::fs::read_to_string(it.unwrap().path()).unwrap()).collect();
            texts.sort();
            texts
        };
        std::fs::write(folder.path().join("dns.yaml"), "kind: Mine\n").unwrap();

        lay_out(folder.path(), &packaged(false)).unwrap();
        assert_eq!(contents(), ["kind: Mine\n"]);

        lay_out(folder.path(), &packaged(true)).unwrap();
        assert_eq!(contents(), ["# packaged\n", "kind: Mine\n"]);
    }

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
