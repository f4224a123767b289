//! Volume paths per node, from the `local-path-config` ConfigMap of k3s's provisioner. Pure.

use std::collections::BTreeMap;

use serde::Deserialize;

use skiff_client::volumes::local::BASE_END;
use skiff_object::{Tree, TreePath};

/// The entry for nodes that have none of their own.
const OTHER_NODES: &str = "DEFAULT_PATH_FOR_NON_LISTED_NODES";
/// Line prefixes of the provisioner's default scripts. They create and remove a directory, as the kubelet does here.
const USUAL: &[&str] = &[
    "#",
    "set -",
    "while getopts",
    "case $opt",
    "p)",
    "s)",
    "m)",
    ";;",
    "esac",
    "do",
    "absolutePath=$OPTARG",
    "sizeInBytes=$OPTARG",
    "volMode=$OPTARG",
    "mkdir -m 0777 -p",
    "chmod 700 \"${VOL_DIR}/..\"",
    "rm -rf",
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Applies to all storage classes, unless there are per-class settings.
    all: VolumePaths,
    by_class: BTreeMap<String, VolumePaths>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum VolumePaths {
    /// A directory on a file system that all nodes share.
    Shared(String),
    OnNodes(BTreeMap<String, Vec<String>>),
}

/// A directory for volumes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Base {
    pub path: String,
    pub is_shared: bool,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct File {
    #[serde(flatten)]
    all: FileVolumePaths,
    storage_class_configs: BTreeMap<String, FileVolumePaths>,
    setup_command: String,
    teardown_command: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct FileVolumePaths {
    node_path_map: Vec<FileNode>,
    shared_file_system_path: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct FileNode {
    node: String,
    paths: Vec<String>,
}

impl Config {
    /// The same directory on every node.
    pub fn usual(path: &str) -> Self {
        let all = VolumePaths::OnNodes(BTreeMap::from([(OTHER_NODES.to_owned(), vec![path.to_owned()])]));
        Self { all, by_class: BTreeMap::new() }
    }

    /// Parses the ConfigMap. Also returns the settings that have no effect here.
    pub fn read(config_map: &Tree) -> Result<(Self, Vec<String>), String> {
        let data = |key: &str| config_map.map("data").and_then(|data| data.get(key)).and_then(Tree::as_str);
        let text = data("config.json").ok_or("it has no config.json")?;
        let file: File = serde_json::from_str(text).map_err(|error| format!("config.json: {error}"))?;
        let mut unused = Vec::new();
        for (name, command) in [("setupCommand", &file.setup_command), ("teardownCommand", &file.teardown_command)] {
            if !command.is_empty() {
                unused.push(format!("{name} in config.json is ignored: kubelets create and remove the directories"));
            }
        }
        for name in ["setup", "teardown"] {
            let lines = data(name).unwrap_or_default().lines().map(str::trim);
            if let Some(line) = lines.filter(|line| !line.is_empty()).find(|line| !is_usual(line)) {
                unused.push(format!("the script {name} is not run; it contains {line:?}"));
            }
        }
        let mut by_class = BTreeMap::new();
        for (class, places) in &file.storage_class_configs {
            let places = places.read().map_err(|why| format!("config.json: storage class {class}: {why}"))?;
            by_class.insert(class.clone(), places);
        }
        let all = match by_class.is_empty() {
            true => file.all.read().map_err(|why| format!("config.json: {why}"))?,
            false => VolumePaths::OnNodes(BTreeMap::new()),
        };
        Ok((Self { all, by_class }, unused))
    }

    /// Whether a class's volumes are on a shared file system.
    pub fn is_shared(&self, class: &str) -> bool {
        matches!(self.places(class), Ok(VolumePaths::Shared(_)))
    }

    /// The base directory for a volume: `wanted`, or a configured one picked by `number`.
    pub(crate) fn base(&self, class: &str, node: &str, wanted: &str, number: u64) -> Result<Base, String> {
        let nodes = match self.places(class)? {
            VolumePaths::Shared(path) => return Ok(Base { path: path.clone(), is_shared: true }),
            VolumePaths::OnNodes(nodes) => nodes,
        };
        let paths = nodes.get(node).or_else(|| nodes.get(OTHER_NODES));
        let paths =
            paths.ok_or_else(|| format!("local-path-config has no paths for node {node}, nor {OTHER_NODES}"))?;
        if paths.is_empty() {
            return Err(format!("local-path-config allows no volumes on node {node}"));
        }
        let path = match wanted {
            "" => paths.get((number % paths.len() as u64) as usize),
            wanted => paths.iter().find(|path| *path == wanted.trim_end_matches('/')),
        };
        let path = path.ok_or_else(|| format!("local-path-config has no path {wanted} for node {node}"))?;
        Ok(Base { path: path.clone(), is_shared: false })
    }

    /// The base directories of all classes on a node.
    pub(crate) fn bases(&self, node: &str) -> Vec<Base> {
        let mut bases = Vec::new();
        for places in self.by_class.values().chain([&self.all]) {
            match places {
                VolumePaths::Shared(path) => bases.push(Base { path: path.clone(), is_shared: true }),
                VolumePaths::OnNodes(nodes) => {
                    let paths = nodes.get(node).or_else(|| nodes.get(OTHER_NODES)).into_iter().flatten();
                    bases.extend(paths.map(|path| Base { path: path.clone(), is_shared: false }));
                }
            }
        }
        bases
    }

    /// Whether the node has an entry of its own.
    pub fn names(&self, node: &str) -> bool {
        let mut all = self.by_class.values().chain([&self.all]);
        all.any(|places| matches!(places, VolumePaths::OnNodes(nodes) if nodes.contains_key(node)))
    }

    /// The path with [`BASE_END`] after its base directory, if that is still configured.
    pub(crate) fn mark_base(&self, node: &str, path: &str) -> String {
        let bases = self.bases(node);
        let splits =
            bases.iter().filter_map(|base| Some((&base.path, path.strip_prefix(&base.path)?.strip_prefix('/')?)));
        match splits.max_by_key(|(base, _)| base.len()) {
            Some((base, below)) => match below.split_once('/') {
                // No pod can replace this one, and an administrator may have linked it to another disk.
                Some((dir @ super::snapshot::DIR, name)) => format!("{base}/{dir}{BASE_END}{name}"),
                _ => format!("{base}{BASE_END}{below}"),
            },
            None => path.to_owned(),
        }
    }

    fn places(&self, class: &str) -> Result<&VolumePaths, String> {
        match self.by_class.is_empty() {
            true => Ok(&self.all),
            false => self.by_class.get(class).ok_or_else(|| {
                format!("storageClassConfigs of local-path-config has no entry for storage class {class}")
            }),
        }
    }
}

impl FileVolumePaths {
    fn read(&self) -> Result<VolumePaths, String> {
        match (self.node_path_map.as_slice(), self.shared_file_system_path.as_str()) {
            ([], "") => return Err("nodePathMap or sharedFileSystemPath is required".into()),
            ([], shared) => return Ok(VolumePaths::Shared(clean(shared)?)),
            (_, "") => (),
            _ => return Err("both nodePathMap and sharedFileSystemPath are set: only one can be used".into()),
        }
        let mut nodes = BTreeMap::new();
        for entry in &self.node_path_map {
            let mut paths: Vec<String> = Vec::new();
            for path in &entry.paths {
                let path = clean(path).map_err(|why| format!("node {}: {why}", entry.node))?;
                if paths.contains(&path) {
                    return Err(format!("node {}: path {path} is listed twice", entry.node));
                }
                paths.push(path);
            }
            if nodes.insert(entry.node.clone(), paths).is_some() {
                return Err(format!("node {} is listed twice", entry.node));
            }
        }
        Ok(VolumePaths::OnNodes(nodes))
    }
}

/// The path without trailing slashes.
fn clean(path: &str) -> Result<String, String> {
    let clean = path.trim_end_matches('/');
    let is_plain = clean.split('/').skip(1).all(|step| !matches!(step, "" | "." | ".."));
    match clean.starts_with('/') && is_plain {
        true => Ok(clean.to_owned()),
        false => Err(format!("{path:?} is not an absolute path below /")),
    }
}

fn is_usual(line: &str) -> bool {
    USUAL.iter().any(|usual| line.starts_with(usual))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    fn read(config: &str) -> Result<Config, String> {
        Config::read(&json!({"data": {"config.json": config}})).map(|(config, _)| config)
    }

    fn path(config: &Config, node: &str, wanted: &str) -> Result<String, String> {
        config.base("local-path", node, wanted, 1).map(|base| base.path)
    }

    #[test]
    fn a_node_uses_its_own_paths_or_the_default_ones() {
        let config = read(
            r#"{"nodePathMap": [
                {"node": "DEFAULT_PATH_FOR_NON_LISTED_NODES", "paths": ["/opt/volumes/"]},
                {"node": "n1", "paths": ["/a", "/b"]}, {"node": "n2", "paths": []}]}"#,
        )
        .unwrap();
        assert_eq!(path(&config, "other", "").unwrap(), "/opt/volumes");
        assert_eq!((path(&config, "n1", "").unwrap(), path(&config, "n1", "/a").unwrap()), ("/b".into(), "/a".into()));
        assert!(path(&config, "n1", "/c").unwrap_err().contains("no path /c"));
        assert!(path(&config, "n2", "").unwrap_err().contains("no volumes on node n2"));
    }

    #[test]
    fn classes_may_have_their_own_paths_or_a_shared_file_system() {
        let config = read(r#"{"storageClassConfigs": {"nfs": {"sharedFileSystemPath": "/mnt/nfs"}}}"#).unwrap();
        assert_eq!(config.base("nfs", "n", "", 0), Ok(Base { path: "/mnt/nfs".into(), is_shared: true }));
        assert!(
            config.is_shared("nfs") && config.base("other", "n", "", 0).unwrap_err().contains("storage class other")
        );
    }

    #[test]
    fn invalid_configurations_fail_with_the_cause() {
        for (config, why) in [
            ("{", "config.json: EOF"),
            ("{}", "nodePathMap or sharedFileSystemPath is required"),
            (r#"{"nodePathMap": [{"node": "n", "paths": ["a"]}]}"#, "node n: \"a\" is not an absolute path"),
            (r#"{"nodePathMap": [{"node": "n", "paths": ["/"]}]}"#, "not an absolute path"),
            (r#"{"nodePathMap": [{"node": "n", "paths": ["/a/../b"]}]}"#, "not an absolute path"),
            (r#"{"nodePathMap": [{"node": "n"}, {"node": "n"}]}"#, "twice"),
            (r#"{"nodePathMap": [{"node": "n"}], "sharedFileSystemPath": "/x"}"#, "only one"),
        ] {
            let message = read(config).unwrap_err();
            assert!(message.contains(why), "{config}: {message}");
        }
    }

    #[test]
    fn customized_scripts_are_reported() {
        let usual = "#!/bin/sh\nset -eu\nmkdir -m 0777 -p \"${VOL_DIR}\"\nchmod 700 \"${VOL_DIR}/..\"";
        let mut map = json!({"data": {"config.json": r#"{"sharedFileSystemPath": "/x"}"#, "setup": usual}});
        assert_eq!(Config::read(&map).unwrap().1, [""; 0]);
        map["data"]["teardown"] = "mv \"$VOL_DIR\" /archive".into();
        assert!(Config::read(&map).unwrap().1[0].contains("teardown is not run; it contains \"mv"));
    }

    #[test]
    fn the_end_of_the_base_is_marked_for_the_kubelet() {
        let marked = ["/srv/shop/data", "/srv2/data", ""].map(|path| Config::usual("/srv").mark_base("n1", path));
        assert_eq!(marked, ["/srv/./shop/data", "/srv2/data", ""]);

        let marked =
            ["/srv/.snapshots/s", "/srv/shop/.snapshots/s"].map(|path| Config::usual("/srv").mark_base("n1", path));
        assert_eq!(marked, ["/srv/.snapshots/./s", "/srv/./shop/.snapshots/s"]);
    }
}
