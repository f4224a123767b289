//! Credentials that k3s, kubeadm or k0s left on this machine. With them an agent proves that an existing Node of a
//! migrated cluster is its own.
//!
//! A file that cannot be read counts as missing: most machines have none, and the server says what else it accepts.

use std::path::Path;

use skiff_base::text;
use skiff_security::dynamic_certificate::DynamicCertificate;
use skiff_security::pki::node_client;
use skiff_security::{Identity, tls, x509};

const K3S_PASSWORD: &str = "etc/rancher/node/password";
/// The kubelet's client certificate and key, of kubeadm, k0s and k3s.
const KUBELET_FILES: [[&str; 2]; 3] = [
    ["var/lib/kubelet/pki/kubelet-client-current.pem"; 2],
    ["var/lib/k0s/kubelet/pki/kubelet-client-current.pem"; 2],
    ["var/lib/rancher/k3s/agent/client-kubelet.crt", "var/lib/rancher/k3s/agent/client-kubelet.key"],
];

/// The node password of k3s, below the directory `root`.
pub fn password(root: &Path) -> Option<String> {
    let text = text::read(&root.join(K3S_PASSWORD)).ok()?;
    Some(text.trim().to_owned()).filter(|password| !password.is_empty())
}

/// The former kubelet's certificate for `node`. Of several, the one that expires last is most likely in use.
pub fn identity(root: &Path, node: &str) -> Option<Identity> {
    let read = |[certificate, key]: [&str; 2]| {
        let certificate = text::read(&root.join(certificate)).ok()?;
        let identity = Identity { certificate, key: text::read(&root.join(key)).ok()? };
        let info = x509::certificate_info(tls::certificates(&identity.certificate).ok()?.first()?)?;

        let is_usable = DynamicCertificate::new(identity.clone()).is_ok();
        (is_usable && info.common_name == node_client(node).common_name).then_some((info.not_after_secs, identity))
    };
    let (_, identity) = KUBELET_FILES.into_iter().filter_map(read).max_by_key(|(ends_secs, _)| *ends_secs)?;
    Some(identity)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_security::ca::Authority;

    const NOW: i64 = 1_800_000_000;

    fn write(root: &Path, path: &str, text: &str) {
        std::fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
        std::fs::write(root.join(path), text).unwrap();
    }

    #[test]
    fn the_password_of_k3s_is_read_without_its_line_ending() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(password(root.path()), None);

        for (text, expected) in [("sesame\n", Some("sesame")), ("\u{feff}sesame\r\n", Some("sesame")), ("\n", None)] {
            write(root.path(), K3S_PASSWORD, text);
            assert_eq!(password(root.path()).as_deref(), expected);
        }
    }

    #[test]
    fn only_a_certificate_of_this_node_is_offered() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let authority = Authority::open(&root.join("ca.crt"), &root.join("ca.key"), "ca", NOW).unwrap();
        let kubelet = authority.issue(&node_client("edge"), NOW).unwrap();
        write(root, KUBELET_FILES[0][0], "damaged");
        write(root, KUBELET_FILES[1][0], &format!("{}{}", kubelet.certificate, kubelet.key));

        assert!(tls::client_config(authority.pem(), Some(&identity(root, "edge").unwrap())).is_ok());
        assert!(identity(root, "other").is_none());
    }
}
