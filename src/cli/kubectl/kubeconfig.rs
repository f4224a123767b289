//! Finds and writes kubeconfig files, and applies the flags that override them.

use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};

use super::args::Args;
use super::prelude::*;
use skiff_base::{fs, text};
use skiff_object::codec::yaml::to_yaml;
use skiff_security::kubeconfig::files::{FILE_FIELDS, File, SECTIONS, merge};

/// Written by `skiff server`. Used if the user has no kubeconfig.
pub const SERVER_KUBECONFIG: &str = "/etc/skiff/skiff.yaml";
/// The credentials of a pod.
const SERVICE_ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// At least one file, in order of precedence.
pub struct Kubeconfig {
    pub files: Vec<File>,
}

/// The selected context, with the flags applied.
pub struct Target {
    pub cluster: Tree,
    pub user: Tree,
    pub namespace: String,
}

impl Kubeconfig {
    /// A missing file is empty.
    pub fn load(args: &Args) -> Result<Self> {
        let home = skiff_base::home::directory().unwrap_or_default().join(".kube/config");
        let listed = std::env::var("KUBECONFIG").unwrap_or_default();
        let paths = paths(args.text("kubeconfig"), &listed, &home, || super::local::get().kubeconfig.clone());
        Ok(Self { files: paths.into_iter().map(read).collect::<Result<_>>()? })
    }

    /// All files as one. The first entry with a name wins.
    pub(crate) fn merged(&self, resolve_paths: bool) -> Tree {
        let mut merged =
            merge(self.files.iter().map(|file| if resolve_paths { file.resolved() } else { file.content.clone() }));
        sort(&mut merged);
        merged
    }

    pub fn target(&self, args: &Args) -> Result<Target> {
        let explicit = args.text("kubeconfig");
        ensure!(explicit.is_empty() || Path::new(explicit).exists(), "stat {explicit}: no such file or directory");
        let config = self.merged(true);
        let entry = |kind: &str, default: &str| {
            let name = or(args.text(kind), default);
            let entry = config.find(&format!("{kind}s"), "name", name);
            match kind {
                _ if !entry.is_null() || !args.has(kind) => Ok(entry[kind].clone()),
                "context" => bail!("context was not found for specified context: {name}"),
                "cluster" => bail!("no server found for cluster {name:?}"),
                _ => bail!("auth info {name:?} does not exist"),
            }
        };
        let mut context = entry("context", config.text("current-context"))?;
        let mut target = json!({
            "cluster": entry("cluster", context.text("cluster"))?,
            "user": entry("user", context.text("user"))?,
        });
        ensure!(
            target.text("user.exec.apiVersion") != "client.authentication.k8s.io/v1"
                || target.has("user.exec.interactiveMode"),
            "interactiveMode must be specified for {} to use exec authentication plugin",
            or(args.text("user"), context.text("user"))
        );
        if target.text("cluster.server").is_empty()
            && !args.has("server")
            && let Some(own) = in_cluster()
        {
            args.log(4, "Using in-cluster configuration");
            if !args.has("namespace") && !context.has("namespace") {
                args.log(4, "Using in-cluster namespace");
                context["namespace"] = own["namespace"].clone();
            }
            target = own;
        }
        for path in [
            "cluster.server",
            "cluster.tls-server-name",
            "user.token",
            "user.username",
            "user.password",
            "user.as",
            "user.as-uid",
        ]
        .into_iter()
        .chain(FILE_FIELDS)
        {
            let flag = path.rsplit('.').next().unwrap_or(path);
            if args.has(flag) {
                target.set(path, args.text(flag));
                target.unset(&format!("{path}-data"));
            }
        }
        for entry in args.all("as-user-extra") {
            let (key, value) = entry.split_once('=').context("--as-user-extra must be KEY=VALUE")?;
            match &mut target["user"]["as-user-extra"][key] {
                Tree::Array(values) => values.push(value.into()),
                other => *other = json!([value]),
            }
        }
        if args.has("as-group") {
            target.set("user.as-groups", args.all("as-group"));
        }
        if args.has("insecure-skip-tls-verify") || args.has("certificate-authority") {
            target.set("cluster.insecure-skip-tls-verify", args.on("insecure-skip-tls-verify"));
        }
        let server = target.show("cluster.server");
        if !server.is_empty() && !server.contains("://") {
            let has_tls = target.is("cluster.insecure-skip-tls-verify")
                || FILE_FIELDS.iter().any(|field| target.has(field) || target.has(&format!("{field}-data")));
            target.set("cluster.server", format!("{}://{server}", if has_tls { "https" } else { "http" }));
        }
        if target.is("cluster.insecure-skip-tls-verify") || server.starts_with("http://") {
            target.unset("cluster.certificate-authority");
            target.unset("cluster.certificate-authority-data");
        }
        let namespace = or(args.text("namespace"), or(context.text("namespace"), "default")).to_owned();
        Ok(Target { cluster: target["cluster"].take(), user: target["user"].take(), namespace })
    }

    /// The file that defines an entry, or else the one that gets new entries.
    pub(crate) fn file_for(&mut self, section: &str, name: &str) -> &mut File {
        let defining = self.files.iter().position(|file| !file.content.find(section, "name", name).is_null());
        let at = defining.or_else(|| self.files.iter().position(|file| file.path.exists()));
        &mut self.files[at.unwrap_or(0)]
    }
}

fn read(path: PathBuf) -> Result<File> {
    let text = match text::read(&path) {
        Ok(text) => Ok(text),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        Err(error) if error.kind() == ErrorKind::PermissionDenied && path == super::local::get().kubeconfig => {
            Err(anyhow!("permission denied: use sudo, or start the server with --write-kubeconfig-mode"))
        }
        Err(error) => Err(error.into()),
    };
    let file = text.and_then(|text| Ok(File::parse(path.clone(), &text)?));
    let file = file.with_context(|| format!("error loading config file {path:?}"))?;
    ensure!(
        matches!(file.content.text("apiVersion"), "" | "v1"),
        "error loading config file {path:?}: not a kubeconfig"
    );
    Ok(file)
}

/// Replaces the file atomically. Its mode, its owner and symbolic links to it are kept.
pub fn save(file: &mut File) -> Result<()> {
    sort(&mut file.content);
    let path = file.path.canonicalize().or_else(|_| std::path::absolute(&file.path))?;
    let before = path.metadata().ok();
    ensure!(before.is_none() || path.is_file(), "{} is not a regular file", path.display());
    std::fs::create_dir_all(path.with_file_name("")).with_context(|| format!("cannot create {}", path.display()))?;
    fs::write_atomic(
        &path,
        to_yaml(&file.content).as_bytes(),
        before.as_ref().map_or(0o600, |file| file.mode() & 0o777),
    )?;
    if let Some(before) = before.filter(|_| nix::unistd::geteuid().is_root()) {
        chown(&path, Some(before.uid()), Some(before.gid()))?;
    }
    Ok(())
}

fn paths(flag: &str, variable: &str, home: &Path, fallback: impl Fn() -> PathBuf) -> Vec<PathBuf> {
    let listed: Vec<_> = variable.split(':').filter(|path| !path.is_empty()).map(PathBuf::from).collect();
    if !flag.is_empty() {
        vec![flag.into()]
    } else if !listed.is_empty() {
        listed
    } else if home.exists() || matches!(fallback().try_exists(), Ok(false)) {
        vec![home.into()]
    } else {
        vec![fallback()]
    }
}

fn sort(config: &mut Tree) {
    for section in SECTIONS {
        super::fields::sort(config.items_mut(section), &|a, b| a.text("name").cmp(b.text("name")));
    }
}

/// The cluster, user and namespace of the pod that this process runs in.
fn in_cluster() -> Option<Tree> {
    let [host, port] = ["HOST", "PORT"].map(|name| std::env::var(format!("KUBERNETES_SERVICE_{name}")).ok());
    let host = host.map(|host| if host.contains(':') { format!("[{host}]") } else { host })?;
    let [authority, token, namespace] =
        ["ca.crt", "token", "namespace"].map(|name| format!("{SERVICE_ACCOUNT_DIR}/{name}"));
    let namespace = std::env::var("POD_NAMESPACE").or_else(|_| text::read(namespace.as_ref())).unwrap_or_default();
    let cluster = json!({"server": format!("https://{host}:{}", port?), "certificate-authority": authority});
    Path::new(&token)
        .is_file()
        .then(|| json!({"cluster": cluster, "user": {"tokenFile": token}, "namespace": namespace.trim()}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_servers_kubeconfig_is_the_last_choice() {
        let dir = tempfile::tempdir().unwrap();
        let (home, server) = (&*dir.path().join("home"), &*dir.path().join("server"));
        assert_eq!(paths("", "", home, || server.into()), [home]);
        std::fs::write(server, "").unwrap();
        assert_eq!(paths("", "", home, || server.into()), [server]);
        assert_eq!(paths("", "a::b", home, || server.into()), [Path::new("a"), Path::new("b")]);
        assert_eq!(paths("flag", "a", home, || server.into()), [Path::new("flag")]);
        std::fs::write(home, "").unwrap();
        assert_eq!(paths("", "", home, || server.into()), [home]);
    }
}
