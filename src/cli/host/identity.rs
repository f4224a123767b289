//! Which cluster a service runs, and as which node: an installation has to leave both as they are.
//!
//! Only what every release has written or served is used, since either side of an upgrade may be of any release.

use std::fs;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::service::Role;
use skiff_base::hex::hex;
use skiff_security::join;
use skiff_security::pki::FORMER_HASHES;

/// A field without a value is not known, and is not compared.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Identity {
    pub data_dir: PathBuf,
    /// The digest of a random value that the first start has written into the directory.
    pub state: Option<String>,
    pub node: Option<String>,
    /// A server knows its cluster by the UID of `kube-system`, which its API has reported.
    pub cluster: Option<String>,
    /// An agent knows its cluster by the hash of the cluster's CA.
    pub authority: Option<String>,
    /// The hashes of the CAs that rotations have replaced. An agent that moves to another cluster forgets them.
    #[serde(skip)]
    former_authorities: String,
}

/// What the last process has recorded in its data directory.
#[derive(Default, Deserialize)]
pub struct LastProcess {
    name: Option<String>,
    pub kubeconfig: Option<PathBuf>,
}

impl Identity {
    /// All but `cluster`. Nothing is known of a directory in which `role` has never worked.
    pub fn in_dir(data_dir: &Path, role: Role) -> Self {
        let read = |file: &str| fs::read_to_string(data_dir.join(file)).ok().filter(|text| !text.trim().is_empty());
        let state = match role {
            Role::Server => read("server/db/member").or_else(|| read("server/etcd-instance")),
            Role::Agent => read("agent/node-password").filter(|_| data_dir.join("agent/joined.json").exists()),
        };
        let Some(state) = state else { return Self { data_dir: data_dir.to_owned(), ..Self::default() } };

        let has_node = data_dir.join("agent/kubelet").exists();
        Self {
            data_dir: data_dir.to_owned(),
            state: Some(hex(&Sha256::digest(state))),
            node: LastProcess::in_dir(data_dir).name.filter(|_| has_node),
            cluster: None,
            authority: read("agent/server-ca.crt").filter(|_| role == Role::Agent).map(|pem| join::hash(&pem)),
            former_authorities: read(&format!("agent/{FORMER_HASHES}")).unwrap_or_default(),
        }
    }

    pub(crate) fn is_known(&self) -> bool {
        self.state.is_some()
    }

    /// Whether `found` has the data that this one has, if this one has any.
    pub(crate) fn is_kept_in(&self, found: &Self) -> bool {
        !self.is_known() || self.state == found.state
    }

    /// How `found` differs from this one, as a clause.
    pub fn difference(&self, found: &Self) -> Option<String> {
        if !self.is_kept_in(found) {
            let [now, before] = [&found.data_dir, &self.data_dir].map(|dir| dir.display());
            return Some(format!("it has started in {now}, without the data that it had in {before}"));
        }
        if let (Some(before), Some(now)) = (&self.node, &found.node)
            && before != now
        {
            return Some(format!("it has started as the node {now}, not as {before}"));
        }
        if let Some(before) = &self.authority
            && found.authority.as_ref() != Some(before)
            && !found.former_authorities.contains(before)
        {
            return Some("it has joined another cluster".into());
        }
        match (&self.cluster, &found.cluster) {
            (Some(_), None) => Some("its API does not answer".into()),
            (Some(before), Some(now)) if before != now => Some("its API is that of another cluster".into()),
            _ => None,
        }
    }
}

impl LastProcess {
    /// Early releases record nothing.
    pub fn in_dir(data_dir: &Path) -> Self {
        let record = fs::read(data_dir.join("process.json")).ok();
        record.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_stays_the_same_when_its_authority_is_rotated_but_not_when_it_is_replaced() {
        let agent = |authority: &str, former: &str| Identity {
            state: Some("password".into()),
            authority: Some(authority.into()),
            former_authorities: former.into(),
            ..Identity::default()
        };
        assert_eq!(agent("a1", "").difference(&agent("b2", "a1\n")), None);
        assert_eq!(agent("a1", "").difference(&agent("b2", "")).unwrap(), "it has joined another cluster");
    }

    #[test]
    fn a_server_has_to_answer_as_it_did() {
        let server = |cluster: Option<&str>| Identity { cluster: cluster.map(Into::into), ..Identity::default() };
        assert_eq!(server(None).difference(&server(Some("a"))), None);
        assert_eq!(server(Some("a")).difference(&server(Some("a"))), None);
        assert!(server(Some("a")).difference(&server(Some("b"))).is_some());
        assert!(server(Some("a")).difference(&server(None)).is_some());
    }
}
