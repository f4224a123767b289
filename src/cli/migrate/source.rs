//! Where each distribution keeps its datastore, keys and configuration. Files are only read.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::settings::{self, Flags};
use super::{Distribution, MigrateError};
use skiff_base::text;
use skiff_object::codec::yaml;
use skiff_object::schema::decode_untyped;
use skiff_object::{Tree, TreePath};
use skiff_security::ca::Authority;
use skiff_security::join::JoinToken;
use skiff_security::tokens::TokenKey;
use skiff_security::x509::{CertificateInfo, certificate_info};
use skiff_security::{pki, tls};

/// Relative paths are in `dir`.
struct Layout {
    dir: &'static str,
    config: &'static str,
    /// The first one that exists is in use.
    databases: &'static [&'static str],
    /// Server, client and request header CA, without the extension.
    authorities: [&'static str; 3],
    token_key: &'static str,
    serving: &'static str,
    kubelet: &'static str,
    /// CA, client certificate and key for etcd.
    etcd: [&'static str; 3],
    static_pods: Option<&'static str>,
    /// Archives that are imported at the start.
    images: Option<&'static str>,
    containerd: &'static str,
}

const K3S: Layout = Layout {
    dir: "/var/lib/rancher/k3s",
    config: "/etc/rancher/k3s/config.yaml",
    databases: &["server/db/etcd/member/snap/db", "server/db/state.db"],
    authorities: ["server/tls/server-ca", "server/tls/client-ca", "server/tls/request-header-ca"],
    token_key: "server/tls/service.key",
    serving: "server/tls/serving-kube-apiserver.crt",
    kubelet: "agent/client-kubelet.crt",
    etcd: ["server/tls/etcd/server-ca.crt", "server/tls/etcd/client.crt", "server/tls/etcd/client.key"],
    static_pods: Some("agent/pod-manifests"),
    images: Some("agent/images"),
    containerd: "agent/containerd",
};
const KUBEADM: Layout = Layout {
    dir: "/etc/kubernetes",
    config: "manifests/kube-apiserver.yaml",
    databases: &["/var/lib/etcd/member/snap/db"],
    authorities: ["pki/ca", "pki/ca", "pki/front-proxy-ca"],
    token_key: "pki/sa.key",
    serving: "pki/apiserver.crt",
    kubelet: "/var/lib/kubelet/pki/kubelet-client-current.pem",
    etcd: ["pki/etcd/ca.crt", "pki/apiserver-etcd-client.crt", "pki/apiserver-etcd-client.key"],
    static_pods: Some("manifests"),
    images: None,
    containerd: "/var/lib/containerd",
};
const K0S: Layout = Layout {
    dir: "/var/lib/k0s",
    config: "/etc/k0s/k0s.yaml",
    databases: &["etcd/member/snap/db", "db/state.db"],
    serving: "pki/server.crt",
    kubelet: "kubelet/pki/kubelet-client-current.pem",
    static_pods: None,
    images: Some("images"),
    containerd: "containerd",
    ..KUBEADM
};

/// The files of a cluster's server.
pub struct Source {
    pub distribution: Distribution,
    pub dir: PathBuf,
    pub config: PathBuf,
    root: PathBuf,
    layout: &'static Layout,
}

impl Source {
    /// The default locations below `root`, or those in `dir`.
    pub fn new(distribution: Distribution, root: &Path, dir: Option<&Path>) -> Self {
        let layout = match distribution {
            Distribution::K3s => &K3S,
            Distribution::Kubeadm => &KUBEADM,
            Distribution::K0s => &K0S,
        };
        let dir = dir.map_or_else(|| root.join(layout.dir.trim_start_matches('/')), Path::to_owned);
        let source = Self { distribution, dir, config: PathBuf::new(), root: root.to_owned(), layout };
        Self { config: source.path(layout.config), ..source }
    }

    /// Resolves a path of the source's machine.
    pub fn path(&self, path: &str) -> PathBuf {
        let path = Path::new(path);
        let path = path.strip_prefix(self.layout.dir).unwrap_or(path);
        path.strip_prefix("/").map_or_else(|_| self.dir.join(path), |absolute| self.root.join(absolute))
    }

    pub fn exists(&self) -> bool {
        self.path(self.layout.token_key).exists()
    }

    /// Whether this machine is a node of the source, with or without a server.
    pub fn has_node(&self) -> bool {
        // kubeadm's containerd is the machine's, which exists without Kubernetes too.
        self.dir.is_dir() && (self.containerd_dir().is_dir() || self.image_dir().is_some_and(|dir| dir.is_dir()))
    }

    pub(super) fn image_dir(&self) -> Option<PathBuf> {
        self.layout.images.map(|dir| self.path(dir))
    }

    pub(super) fn containerd_dir(&self) -> PathBuf {
        self.path(self.layout.containerd)
    }

    pub fn database(&self) -> Result<Option<PathBuf>, MigrateError> {
        if self.distribution == Distribution::Kubeadm {
            // Restoring a snapshot usually moves etcd's directory, and leaves outdated data in the default one.
            let pod = read_yaml(&self.path("manifests/etcd.yaml"))?;
            if let Some(volume) = pod.items("spec.volumes").iter().find(|volume| volume.text("name") == "etcd-data") {
                return Ok(Some(self.path(volume.text("hostPath.path")).join("member/snap/db")));
            }
        }
        let k0s = if self.distribution == Distribution::K0s { read_yaml(&self.config)? } else { Tree::default() };
        let has_kine = k0s.text("spec.storage.type") == "kine";
        if let Some(path) = settings::sqlite_of_k0s(&k0s).filter(|_| has_kine) {
            return Ok(Some(self.path(path)));
        }

        let paths = self.layout.databases.iter().filter(|path| !has_kine || path.ends_with("state.db"));
        Ok(paths.map(|path| self.path(path)).find(|path| path.exists()))
    }

    /// Whether the source with `flags` keeps its state on other machines. A local database is then a leftover.
    pub fn has_remote_datastore(&self, flags: &Flags) -> bool {
        let is_local = |url: &str| ["//127.", "//localhost", "//[::1]"].iter().any(|host| url.contains(host));
        let has_remote_etcd = self.distribution == Distribution::Kubeadm
            && !self.path("manifests/etcd.yaml").exists()
            && flags.last("etcd-servers").is_some_and(|urls| !is_local(urls));
        has_remote_etcd || flags.last("datastore-endpoint").is_some()
    }

    /// The directory that `flags` name, if it is not the one that this source reads.
    pub fn other_dir(&self, flags: &Flags) -> Option<PathBuf> {
        let dir = self.path(flags.last("data-dir")?);
        (dir.canonicalize().ok() != self.dir.canonicalize().ok()).then_some(dir)
    }

    /// CA, client certificate and key for the source's etcd, if they exist.
    pub fn etcd_credentials(&self) -> [Option<PathBuf>; 3] {
        self.layout.etcd.map(|path| Some(self.path(path)).filter(|path| path.exists()))
    }

    /// The flags of kubeadm's control plane.
    pub fn kubeadm_flags(&self) -> Result<Flags, MigrateError> {
        let api_server = parse_yaml(&self.config, &read(&self.config)?)?;
        Ok(settings::of_kubeadm(&api_server, &read_yaml(&self.path("manifests/kube-controller-manager.yaml"))?))
    }

    pub(super) fn encryption_config(&self, flags: &Flags) -> Option<PathBuf> {
        let generated = Some(self.path("server/cred/encryption-config.json")).filter(|path| path.exists());
        flags.last("encryption-provider-config").map(|path| self.path(path)).or(generated)
    }

    pub(super) fn node_name(&self) -> Option<String> {
        self.certificate(self.layout.kubelet)?.common_name.strip_prefix("system:node:").map(str::to_owned)
    }

    pub(super) fn static_pod_dir(&self) -> Option<&'static str> {
        self.layout.static_pods
    }

    /// The names by which clients reach the API server.
    pub(super) fn server_names(&self) -> Vec<String> {
        self.certificate(self.layout.serving).map(|info| info.sans).unwrap_or_default()
    }

    /// Verified certificate authorities, keys and tokens, by their path in skiff's `server` directory.
    pub(super) fn credentials(
        &self,
        flags: &Flags,
        warnings: &mut Vec<String>,
    ) -> Result<BTreeMap<String, String>, MigrateError> {
        let mut files = BTreeMap::new();
        let mut authority = |name: &str, stem: &str| {
            let path = self.path(&format!("{stem}.crt"));
            let (certificate, key) = (read(&path)?, read(&path.with_extension("key"))?);
            let authority = Authority::from_pem(&certificate, &key).map_err(invalid(&path));
            files.extend([(format!("tls/{name}.crt"), certificate), (format!("tls/{name}.key"), key)]);
            authority
        };
        let [server, client, proxy] = self.layout.authorities;
        let (server_ca, client_ca) = (authority("server-ca", server)?, authority("client-ca", client)?);
        pki::check_separate(&client_ca, &authority("request-header-ca", proxy)?)?;
        if client_ca.anchors().len() < tls::certificates(client_ca.pem())?.len() {
            warnings.push("client certificates that a parent of the client CA signed are no longer accepted".into());
        }

        let path = self.path(flags.last("service-account-signing-key-file").unwrap_or(self.layout.token_key));
        let mut keys = read(&path)?;
        for verifying in flags.all("service-account-key-file") {
            keys = format!("{keys}\n{}", read(&self.path(verifying))?);
        }
        TokenKey::from_pem(&keys).map_err(invalid(&path))?;
        files.insert("tls/service.key".into(), keys);

        let token = |name: &str| Some(self.path(name)).filter(|path| path.exists()).map(|path| read(&path)).transpose();
        if let Some(server) = token("server/token")? {
            if !JoinToken::parse(&server).accepts_authority(server_ca.pem()) {
                warnings.push("the CA hash in the join token changes: `skiff token` prints the new token".into());
            }
            // Without --agent-token, k3s links this file to the server token.
            let agent = token("server/agent-token")?.filter(|agent| *agent != server);
            files.extend(agent.map(|agent| ("agent-token".into(), agent)));
            files.insert("token".into(), server);
        }
        Ok(files)
    }

    fn certificate(&self, path: &str) -> Option<CertificateInfo> {
        certificate_info(tls::certificates(&read(&self.path(path)).ok()?).ok()?.first()?)
    }
}

/// The first document of a YAML file; null if the file does not exist.
pub fn read_yaml(path: &Path) -> Result<Tree, MigrateError> {
    if path.exists() { parse_yaml(path, &read(path)?) } else { Ok(Tree::default()) }
}

pub(super) fn parse_yaml(path: &Path, text: &str) -> Result<Tree, MigrateError> {
    Ok(yaml::to_json(text.as_bytes()).and_then(|json| decode_untyped(&json)).map_err(invalid(path))?.tree)
}

pub(super) fn read(path: &Path) -> Result<String, MigrateError> {
    text::read(path).map_err(|source| MigrateError::Read { path: path.to_owned(), source })
}

fn invalid<E: std::fmt::Display>(path: &Path) -> impl FnOnce(E) -> MigrateError {
    move |why| MigrateError::Invalid { path: path.to_owned(), why: why.to_string() }
}
