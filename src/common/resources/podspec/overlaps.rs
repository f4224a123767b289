//! Warnings about overlapping paths within a volume.

use std::fmt;

use super::warnings::{COMPARED_MAX, WARNINGS_MAX};
use skiff_object::field::path_key;
use skiff_object::quote::Quoted;
use skiff_object::tree::{Tree, TreePath};

/// A file in a volume, with its source.
#[derive(Clone, PartialEq)]
struct File {
    path: String,
    source: String,
}

impl fmt::Display for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", Quoted(&path_key(&self.path)))?;
        if self.source.is_empty() { Ok(()) } else { write!(f, " ({})", self.source) }
    }
}

pub fn warn(volume: &Tree, warnings: &mut Vec<String>) {
    let name = Quoted(volume.text("name"));
    for (field, kind, of) in
        [("configMap", "ConfigMap", "name"), ("secret", "Secret", "secretName"), ("downwardAPI", "DownwardAPI", "")]
    {
        let Some(source) = volume.get(field).filter(|source| source.has("items")) else { continue };
        let shown =
            if of.is_empty() { kind.to_owned() } else { format!("{kind} {}", Quoted(&path_key(source.text(of)))) };
        let mut written = Vec::new();
        for file in items(source, "") {
            report(&mut written, file, format_args!("volume {name} ({shown})"), warnings);
        }
    }
    let mut written = Vec::new();
    for source in volume.items("projected.sources") {
        if source.as_object().is_none_or(|map| map.is_empty()) {
            warnings.push(format!("volume {name} (Projected) has no sources provided"));
        }
        // Each is compared with the files of the sources before it.
        for file in projected(source) {
            report(&mut written, file, format_args!("volume {name} (Projected)"), warnings);
        }
    }
}

fn items(source: &Tree, shown: &str) -> Vec<File> {
    source
        .items("items")
        .iter()
        .map(|item| File { path: item.text("path").to_owned(), source: shown.to_owned() })
        .collect()
}

fn projected(source: &Tree) -> Vec<File> {
    let named = |kind: &str, name: &str| format!("{kind} {}", Quoted(&path_key(name)));
    let file = |path: &str, source: String| File { path: path.to_owned(), source };
    let has_items = |field: &str| source.get(field).is_some_and(|own| !own.items("items").is_empty());
    let own = |field: &str| source.get(field).unwrap_or(&Tree::Null);
    match () {
        () if has_items("configMap") => items(own("configMap"), &named("ConfigMap", source.text("configMap.name"))),
        () if has_items("secret") => items(own("secret"), &named("Secret", source.text("secret.name"))),
        () if has_items("downwardAPI") => items(own("downwardAPI"), "DownwardAPI"),
        () if source.has("serviceAccountToken") => {
            vec![file(source.text("serviceAccountToken.path"), "ServiceAccountToken".into())]
        }
        () if source.has("clusterTrustBundle") => {
            let bundle = own("clusterTrustBundle");
            let name = if bundle.has("name") { bundle.text("name") } else { bundle.text("signerName") };
            vec![file(bundle.text("path"), named("ClusterTrustBundle", name))]
        }
        () => [
            ("certificateChainPath", "PodCertificate chain"),
            ("keyPath", "PodCertificate key"),
            ("credentialBundlePath", "PodCertificate credential bundle"),
        ]
        .into_iter()
        .map(|(field, shown)| file(own("podCertificate").text(field), shown.into()))
        .filter(|file| !file.path.is_empty())
        .collect(),
    }
}

fn report(written: &mut Vec<File>, file: File, volume: fmt::Arguments<'_>, warnings: &mut Vec<String>) {
    let file = File { path: file.path.trim_end_matches('/').to_owned(), ..file };
    let is_within = |inner: &str, outer: &str| {
        inner.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let meets = |other: &&File| {
        !other.path.is_empty() && (is_within(&other.path, &file.path) || is_within(&file.path, &other.path))
    };
    if !file.path.is_empty() && warnings.len() < WARNINGS_MAX {
        warnings.extend(
            written.iter().filter(meets).map(|other| format!("{volume}: overlapping paths: {file} with {other}")),
        );
    }
    if written.len() < COMPARED_MAX {
        written.push(file);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    #[test]
    fn overlapping_paths_are_reported_with_both_sources() {
        let mut warnings = Vec::new();
        let source = json!({"name": "v", "projected": {"sources": [
            {"secret": {"name": "s", "items": [{"key": "k", "path": "a/b"}]}},
            {"serviceAccountToken": {"path": "a"}},
            {},
        ]}});
        warn(&source, &mut warnings);
        warn(
            &json!({"name": "w", "configMap": {"name": "c", "items": [{"path": "x"}, {"path": "x/"}]}}),
            &mut warnings,
        );
        assert_eq!(
            warnings,
            [
                r#"volume "v" (Projected): overlapping paths: "a" (ServiceAccountToken) with "a/b" (Secret "s")"#,
                r#"volume "v" (Projected) has no sources provided"#,
                r#"volume "w" (ConfigMap "c"): overlapping paths: "x" with "x""#,
            ]
        );
    }
}
