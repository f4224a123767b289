//! The user's additions to containerd's configuration.
//!
//! They are merged here, key by key. With `imports`, containerd 1.x would replace the whole section of the CRI plugin.

use std::io;
use std::path::{Path, PathBuf};

use toml::{Table, Value};

use super::toml_text;

/// skiff, its scripts and its clients find containerd by these.
const FIXED: [&str; 3] = ["root", "state", "grpc.address"];

/// All files in one.
pub struct DropIns(Table);

#[derive(Debug, thiserror::Error)]
pub enum DropInError {
    #[error("cannot read {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("in {}: {why}", path.display())]
    Invalid { path: PathBuf, why: String },
    #[error("cannot merge the drop-in files with skiff's configuration of containerd")]
    Merge(#[from] toml::de::Error),
}

/// Reads `*.toml` in order of name.
pub fn read(dir: &Path) -> Result<DropIns, DropInError> {
    let entries = std::fs::read_dir(dir).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> = match entries {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        entries => entries.map_err(|source| DropInError::Read { path: dir.to_owned(), source })?,
    };
    paths.retain(|path| path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("toml")));
    paths.sort();

    let mut all = Table::new();
    for path in paths {
        let text =
            skiff_base::watch::read_text(&path).map_err(|source| DropInError::Read { path: path.clone(), source })?;
        merge(&mut all, parse(&text).map_err(|why| DropInError::Invalid { path, why })?);
    }
    Ok(DropIns(all))
}

fn parse(text: &str) -> Result<Table, String> {
    let table: Table = text.parse().map_err(|error: toml::de::Error| {
        // Its own text quotes the line, which may have a password.
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        format!("line {}: {}", before.matches('\n').count() + 1, error.message())
    })?;

    let at = |path: &str| {
        let mut keys = path.split('.');
        let first = table.get(keys.next()?);
        keys.fold(first, |value, key| value?.get(key))
    };
    let mut plugins = at("plugins").and_then(Value::as_table).into_iter().flat_map(Table::keys);
    let is_newer = plugins.any(|name| name.starts_with("io.containerd.cri.v1."));
    if is_newer || at("version").is_some_and(|version| version.as_integer() != Some(2)) {
        return Err(r#"write it in version 2, where CRI is [plugins."io.containerd.grpc.v1.cri"]"#.into());
    }
    match FIXED.into_iter().find(|key| at(key).is_some()) {
        Some(key) => Err(format!("{key} follows from --data-dir: remove it")),
        None => Ok(table),
    }
}

impl DropIns {
    pub(crate) fn has_plugin(&self, name: &str) -> bool {
        self.0.get("proxy_plugins").is_some_and(|plugins| plugins.get(name).is_some())
    }

    /// Whether a file has settings for this runtime handler.
    pub(crate) fn has_handler(&self, handler: &str) -> bool {
        let keys = ["io.containerd.grpc.v1.cri", "containerd", "runtimes", handler];
        self.0
            .get("plugins")
            .and_then(|plugins| keys.into_iter().try_fold(plugins, |value, key| value.get(key)))
            .is_some()
    }

    /// Adds settings that the files override.
    pub fn with_defaults(self, defaults: &str) -> Result<Self, DropInError> {
        let mut table: Table = defaults.parse()?;
        merge(&mut table, self.0);
        Ok(Self(table))
    }

    pub fn apply(self, config: String) -> Result<String, DropInError> {
        if self.0.is_empty() && !toml_text::needs_care(&config) {
            return Ok(config);
        }
        let mut table: Table = config.parse()?;
        merge(&mut table, self.0);
        Ok(format!("{}\n{}", config.lines().next().unwrap_or_default(), toml_text::of(&table)))
    }
}

fn merge(base: &mut Table, addition: Table) {
    for (key, value) in addition {
        match (base.get_mut(&key), value) {
            (Some(Value::Table(inner)), Value::Table(more)) => merge(inner, more),
            (_, value) => drop(base.insert(key, value)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn applied(files: &[(&str, &str)]) -> Result<String, String> {
        let dir = tempfile::tempdir().unwrap();
        files.iter().for_each(|(name, text)| std::fs::write(dir.path().join(name), text).unwrap());
        let merged = read(dir.path()).and_then(|all| all.apply("# skiff\n[cri]\na = 1\nb = 1\n".into()));
        merged.map_err(|error| error.to_string())
    }

    #[test]
    fn later_files_change_single_keys() {
        let files = [("2.TOML", "\u{feff}[cri]\r\nb = 3\r\n"), ("1.toml", "cri = {b = 2, c = 2}"), ("1.toml~", "?")];
        assert_eq!(applied(&files).unwrap(), "# skiff\n\n[cri]\na = 1\nb = 3\nc = 2\n");
    }

    #[test]
    fn a_file_that_would_have_no_effect_or_hide_containerd_is_refused() {
        for (text, why) in [
            ("a = 1\npassword = sesame", "x.toml: line 2"),
            ("version = 3", "version 2"),
            ("[plugins.'io.containerd.cri.v1.runtime']", "version 2"),
            ("[grpc]\naddress = '/x'", "grpc.address follows"),
        ] {
            let error = applied(&[("x.toml", text)]).unwrap_err();
            assert!(error.contains(why) && !error.contains("sesame"), "{error}");
        }
    }

    #[test]
    fn only_a_proxy_plugin_provides_a_snapshotter() {
        let files = DropIns(parse("[proxy_plugins.stargz]\ntype = 'snapshot'\n[plugins.nydus]").unwrap());
        assert!(files.has_plugin("stargz") && !files.has_plugin("nydus"));
        assert!(!DropIns(Table::new()).has_plugin("stargz"));
    }
}
