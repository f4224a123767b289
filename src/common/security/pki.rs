//! Certificate authorities and certificates of a server, in `<data-dir>/server/tls`.
//!
//! Authorities are created once. Certificates are renewed when they are due, also while they are in use, and when their
//! subject changes. Only the owner can read the files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use rustls_pki_types::CertificateDer;

use super::ca::{Authority, Subject};
use super::dynamic_certificate::DynamicCertificate;
use super::managed_certificate::ManagedCertificate;
use super::tokens::TokenKey;
use super::{SecurityError, bundle, read_pem, rotation, tls};
use skiff_base::fs;

/// User name of servers in requests to each other.
pub const SERVER_USER: &str = "system:skiff:server";
/// The service proxy of every agent has this user name.
pub const PROXY_USER: &str = "system:kube-proxy";

/// Files that all servers share. Whoever has them controls the cluster.
const SHARED: &[&str] = &[
    "server-ca.crt",
    "server-ca.key",
    "client-ca.crt",
    "client-ca.key",
    "request-header-ca.crt",
    "request-header-ca.key",
    SERVICE_KEY,
];

/// Hashes of the server CA's earlier files, which existing join tokens contain. Exists after a rotation of the CAs.
pub const FORMER_HASHES: &str = "server-ca.former";
/// This key encrypts the join tokens in the store. It is the server CA's key, but the old one until a rotation is
/// finished. The file exists after the first rotation of the CAs.
pub(super) const SEALING_KEY: &str = "join-token.key";
/// This file lists the earlier keys of [`SEALING_KEY`] in JSON, with the newest first. They only decrypt.
pub(super) const FORMER_SEALING_KEYS: &str = "join-token.former";
const SHARED_IF_PRESENT: [&str; 3] = [FORMER_HASHES, SEALING_KEY, FORMER_SEALING_KEYS];
/// This key signs and verifies the tokens of service accounts.
pub const SERVICE_KEY: &str = "service.key";

/// File names of the certificate authorities, without the extension.
pub const AUTHORITIES: [&str; 3] = ["server-ca", "client-ca", "request-header-ca"];

/// Contents by file name.
pub type SharedFiles = BTreeMap<String, String>;

/// The certificate authorities, keys and certificates of a server.
pub struct Pki {
    pub server_ca: Arc<Authority>,
    pub client_ca: Arc<Authority>,
    /// Signs client certificates of authenticating proxies. Aggregated API servers trust it.
    pub request_header_ca: Arc<Authority>,
    pub token_key: Arc<TokenKey>,
    /// Serving certificate of the API server.
    pub serving: ManagedCertificate,
    /// The administrator, a member of `system:masters`.
    pub admin: ManagedCertificate,
    /// Client certificate for requests to kubelets.
    pub kubelet_client: ManagedCertificate,
    /// Client certificate for requests to aggregated API servers.
    pub proxy_client: ManagedCertificate,
    /// Client certificate for requests to other servers.
    pub server_client: ManagedCertificate,
    /// Serving certificate of the kubelet in this process.
    kubelet: OnceLock<ManagedCertificate>,
    folder: PathBuf,
}

impl Pki {
    /// Opens the directory and creates missing files. `sans` are the names in the serving certificate.
    pub fn open(folder: &Path, sans: Vec<String>, now_secs: i64) -> Result<Self, SecurityError> {
        fs::private_dir(folder)?;
        rotation::apply_staged(folder)?;
        let at = |name: &str| folder.join(name);
        let authority = |name: &str| {
            // The time makes names unique, so that a new authority differs from a previous one.
            let common_name = format!("skiff-{name}@{now_secs}");
            let (certificate, key) = (at(&format!("{name}.crt")), at(&format!("{name}.key")));
            Authority::open(&certificate, &key, &common_name, now_secs).map(Arc::new)
        };
        let (server_ca, client_ca) = (authority("server-ca")?, authority("client-ca")?);
        let request_header_ca = authority("request-header-ca")?;
        check_separate(&client_ca, &request_header_ca)?;
        let leaf = |authority: &Arc<Authority>, name: &'static str, subject: Subject| {
            ManagedCertificate::open(authority, folder, name, subject, now_secs)
        };
        let pki = Self {
            serving: leaf(&server_ca, "serving-kube-apiserver", Subject::server("kube-apiserver", sans))?,
            admin: leaf(&client_ca, "client-admin", Subject::client("system:admin", "system:masters"))?,
            kubelet_client: leaf(
                &client_ca,
                "client-kube-apiserver",
                Subject::client("system:apiserver", "system:masters"),
            )?,
            proxy_client: leaf(&request_header_ca, "client-auth-proxy", Subject::client("system:auth-proxy", ""))?,
            server_client: leaf(&client_ca, "client-skiff-server", Subject::client(SERVER_USER, ""))?,
            token_key: Arc::new(TokenKey::open(&at(SERVICE_KEY))?),
            server_ca,
            client_ca,
            request_header_ca,
            kubelet: OnceLock::new(),
            folder: folder.to_owned(),
        };

        // A full disk has kept the staged files from being installed.
        if let Some(staged) = rotation::staged(folder)? {
            rotation::accept_tokens_of(&pki, &staged)?;
        }
        Ok(pki)
    }

    /// The shared files by name, for a joining server.
    pub fn shared(&self) -> Result<SharedFiles, SecurityError> {
        let read = |name: &&str| -> Result<(String, String), SecurityError> {
            let text = read_pem(&self.folder.join(name))?;
            Ok(((*name).to_owned(), text.ok_or_else(|| SecurityError::damaged(*name, "the file is missing"))?))
        };
        let present = SHARED_IF_PRESENT.iter().filter(|name| self.folder.join(name).exists());
        SHARED.iter().chain(present).map(read).collect()
    }

    /// Returns a secret that all servers have, followed by the keys with which other servers encrypt or have encrypted.
    /// The first changes when a rotation of the CAs is finished.
    pub fn sealing_keys(&self) -> Result<Vec<String>, SecurityError> {
        let mut files = self.shared()?;
        let former = rotation::former_sealing_keys(&files)?;
        let mut keys = Vec::from_iter([SEALING_KEY, "server-ca.key"].into_iter().filter_map(|name| files.remove(name)));
        keys.dedup();
        Ok([keys, former].concat())
    }

    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Writes the shared files of another server to `folder`.
    pub fn adopt(folder: &Path, shared: &SharedFiles) -> Result<(), SecurityError> {
        fs::private_dir(folder)?;
        let mut files = Vec::new();
        for name in SHARED.iter().chain(SHARED_IF_PRESENT.iter().filter(|name| shared.contains_key(**name))) {
            let text = shared.get(*name).ok_or_else(|| SecurityError::damaged(*name, "the server did not send it"))?;
            files.push((folder.join(name), text.as_bytes()));
        }

        let files: Vec<_> = files.iter().map(|(path, bytes)| (path.as_path(), *bytes)).collect();
        Ok(fs::write_together(&files, 0o600)?)
    }

    /// Serving certificate of the kubelet in this process.
    pub fn node(&self, name: &str, sans: Vec<String>, now_secs: i64) -> Result<Arc<DynamicCertificate>, SecurityError> {
        let certificate = ManagedCertificate::open(
            &self.server_ca,
            &self.folder,
            "serving-kubelet",
            node_server(name, sans),
            now_secs,
        )?;
        Ok(self.kubelet.get_or_init(|| certificate).current().clone())
    }

    /// All certificates of this server.
    pub fn certificates(&self) -> impl Iterator<Item = &ManagedCertificate> {
        let always = [&self.serving, &self.admin, &self.kubelet_client, &self.proxy_client, &self.server_client];
        always.into_iter().chain(self.kubelet.get())
    }

    /// The authorities of all client certificates that the API accepts.
    pub fn client_anchors(&self) -> Vec<&CertificateDer<'static>> {
        self.client_ca.anchors().iter().chain(self.request_header_ca.anchors()).collect()
    }

    /// All certificate authorities, with the names of their files.
    pub fn authorities(&self) -> [(&'static str, &Authority); 3] {
        [("server-ca", &self.server_ca), ("client-ca", &self.client_ca), ("request-header-ca", &self.request_header_ca)]
    }
}

/// Hashes of the server CA in `folder` and of those that it replaced. Empty unless the directory has a complete and
/// valid set of shared files.
pub fn lineage(folder: &Path) -> Vec<String> {
    // A file that cannot be read is as useless as a missing one.
    let read = |name: &str| read_pem(&folder.join(name)).ok().flatten().unwrap_or_default();
    let is_valid =
        |name: &&str| Authority::from_pem(&read(&format!("{name}.crt")), &read(&format!("{name}.key"))).is_ok();
    if !AUTHORITIES.iter().all(is_valid) || TokenKey::from_pem(&read(SERVICE_KEY)).is_err() {
        return Vec::new();
    }

    let current = super::join::hash(&read("server-ca.crt"));
    read(FORMER_HASHES).lines().map(str::to_owned).chain([current]).collect()
}

/// As [`lineage`], for the shared files of another server.
pub fn lineage_of(shared: &SharedFiles) -> Vec<String> {
    let former = shared.get(FORMER_HASHES).into_iter().flat_map(|list| list.lines()).map(str::to_owned);
    former.chain(shared.get("server-ca.crt").map(|pem| super::join::hash(pem))).collect()
}

/// Fails if users' certificates would be accepted as those of a proxy, which may act as any user.
pub fn check_separate(client_ca: &Authority, request_header_ca: &Authority) -> Result<(), SecurityError> {
    let users = tls::certificates(client_ca.pem())?;
    let users: Vec<_> = users.iter().filter_map(|der| bundle::parse(der)).collect();
    for proxies in request_header_ca.anchors().iter().filter_map(|der| bundle::parse(der)) {
        let key = proxies.public_key();
        if users.iter().any(|it| it.public_key().raw == key.raw || it.verify_signature(Some(key)).is_ok()) {
            let why = "it is the client CA or its parent, so every user could act as any other: use a separate CA";
            return Err(SecurityError::damaged("request-header-ca.crt", why));
        }
    }
    Ok(())
}

/// Subject of a kubelet's client certificate.
pub fn node_client(name: &str) -> Subject {
    Subject::client(&format!("system:node:{name}"), "system:nodes")
}

/// Subject of a kubelet's serving certificate.
pub fn node_server(name: &str, sans: Vec<String>) -> Subject {
    Subject { organization: "system:nodes".into(), ..Subject::server(&format!("system:node:{name}"), sans) }
}
