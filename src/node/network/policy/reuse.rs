//! Keeps a pod from inheriting the connections of the previous pod with its address: established connections pass
//! every policy, and conntrack outlives a sandbox.
//!
//! The pod's own node deletes the entries before it connects the pod. Another node deletes them when a peer of its
//! policies has ended, since it does not learn of the next pod unless that is a peer too.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use tokio::sync::oneshot;

use super::model::{PeerNamespaces, PeerPods, Starting, has_own_network, reported_ips};
use skiff_base::service::Scope;
use skiff_client::{ObjectView, Snapshot};
use skiff_object::view::Pod;

/// Deletes the conntrack entries of addresses. Blocks.
pub type Forget = fn(&[IpAddr]) -> io::Result<()>;

/// The pods that wait at the gate.
#[derive(Default)]
pub struct WaitingPods(Vec<(Vec<IpAddr>, oneshot::Sender<()>)>);

impl WaitingPods {
    pub fn add(&mut self, ips: Vec<IpAddr>, done: oneshot::Sender<()>) {
        self.drop_abandoned();
        self.0.push((ips, done));
    }

    /// Lets all pods start, unless their addresses may still have connections.
    pub async fn release(&mut self, forget: Forget) -> io::Result<()> {
        self.drop_abandoned();
        let ips: Vec<IpAddr> = self.0.iter().flat_map(|(ips, _)| ips).copied().collect();
        if !ips.is_empty() {
            Scope::blocking(move || forget(&ips)).await?;
        }
        self.0.drain(..).for_each(|(_, done)| _ = done.send(()));
        Ok(())
    }

    /// A caller that timed out retries.
    fn drop_abandoned(&mut self) {
        self.0.retain(|(_, done)| !done.is_closed());
    }
}

/// The pods of other nodes that may be peers, as of the last sync.
#[derive(Default)]
pub struct RemotePeers(BTreeMap<IpAddr, Owner>);

struct Owner {
    namespace: String,
    uid: String,
}

impl RemotePeers {
    /// Returns the addresses that their pods have given up since the last call, except those of this node's `own` pods.
    pub fn update(&mut self, peers: &PeerPods, needed: &PeerNamespaces, node: &str, own: &Starting) -> Vec<IpAddr> {
        let namespaces: Vec<&str> = match needed {
            PeerNamespaces::All => vec![""],
            PeerNamespaces::Only(names) => names.iter().map(String::as_str).collect(),
        };
        let pods = namespaces.into_iter().filter_map(|name| Some(listed(peers, name)?.list::<Pod>(name))).flatten();
        let mut pods: Vec<ObjectView<Pod>> =
            pods.filter(|pod| has_own_network(pod) && pod.spec.node_name != node).collect();

        // The status of a terminating pod can still name an address that the next pod has.
        pods.sort_by_key(|pod| !pod.is_deleting());
        let mut owners = BTreeMap::new();
        for pod in &pods {
            let owner = || Owner { namespace: pod.namespace().to_owned(), uid: pod.uid().to_owned() };
            owners.extend(reported_ips(pod).into_iter().map(|ip| (ip, owner())));
        }

        // A pod that is not watched any more has not ended: its connections outlive the policy that allowed them.
        let is_watched = |namespace: &str| match needed {
            PeerNamespaces::All => listed(peers, "").is_some(),
            PeerNamespaces::Only(names) => names.contains(namespace) && listed(peers, namespace).is_some(),
        };
        let before = std::mem::replace(&mut self.0, owners);
        let has_left = |ip: &IpAddr, owner: &Owner| self.0.get(ip).is_none_or(|current| current.uid != owner.uid);
        // The pods of a deleted node remain for a while, and this node may have its range by then.
        let is_own = |ip: &IpAddr| own.values().any(|ips| ips.contains(ip));
        before
            .iter()
            .filter(|(ip, owner)| is_watched(&owner.namespace) && has_left(ip, owner) && !is_own(ip))
            .map(|(ip, _)| *ip)
            .collect()
    }
}

/// A snapshot that has all pods of the namespace.
fn listed<'a>(peers: &'a PeerPods, namespace: &str) -> Option<&'a Snapshot> {
    ["", namespace].into_iter().filter_map(|name| peers.get(name)).find(|snap| snap.is_synced())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use skiff_object::{Key, Object, ObjectRef, Revision, Timestamp};

    #[tokio::test]
    async fn a_pod_waits_until_the_connections_of_its_address_are_deleted() {
        let mut waiting = WaitingPods::default();
        let (done, mut started) = oneshot::channel();
        waiting.add(vec![[10, 42, 0, 5].into()], done);

        waiting.release(|_| Err(io::ErrorKind::Unsupported.into())).await.unwrap_err();
        assert_eq!(started.try_recv(), Err(oneshot::error::TryRecvError::Empty));

        let forget: Forget = |ips| if ips == [IpAddr::from([10, 42, 0, 5])] { Ok(()) } else { panic!("{ips:?}") };
        waiting.release(forget).await.unwrap();
        assert_eq!(started.try_recv(), Ok(()));
    }

    /// `NAME NODE PHASE`, with the address 10.42.1.2.
    fn pod(text: &str) -> ObjectRef {
        let words: Vec<&str> = text.split(' ').collect();
        let body = json!({
            "metadata": {"namespace": "shop", "name": words[0], "uid": words[0]},
            "spec": {"nodeName": words[1]}, "status": {"phase": words[2], "podIP": "10.42.1.2"},
        });
        Object::new(Key::of("pods", "shop", words[0]), Revision(1), body.to_string().into())
    }

    /// How many addresses the node `n1` finds given up, if its policies then name `namespace`.
    fn given_up(before: &str, after: &[&str], namespace: &str) -> usize {
        let mut known = RemotePeers::default();
        let mut update = |pods: &[&str], namespace: &str| {
            let snap = Snapshot::of(pods.iter().map(|text| pod(text)), Timestamp::UNIX_EPOCH);
            let needed = PeerNamespaces::Only([namespace.to_owned()].into());
            known.update(&[(String::new(), snap)].into(), &needed, "n1", &Starting::new())
        };
        assert!(update(&[before], "shop").is_empty());
        update(after, namespace).len()
    }

    #[test]
    fn the_connections_of_a_peer_end_with_it() {
        assert_eq!(given_up("a n2 Running", &[], "shop"), 1);
        assert_eq!(given_up("a n2 Running", &["a n2 Succeeded"], "shop"), 1);
        assert_eq!(given_up("a n2 Running", &["b n2 Running"], "shop"), 1);
    }

    #[test]
    fn the_end_of_a_peer_spares_the_pod_of_this_node_that_has_its_address() {
        let own = Starting::from([("b".to_owned(), vec![IpAddr::from([10, 42, 1, 2])])]);
        let mut known = RemotePeers::default();
        for pods in [vec![pod("a n2 Running")], Vec::new()] {
            let snap = Snapshot::of(pods, Timestamp::UNIX_EPOCH);
            assert!(known.update(&[(String::new(), snap)].into(), &PeerNamespaces::All, "n1", &own).is_empty());
        }
    }

    #[test]
    fn the_connections_of_a_running_pod_outlive_its_policy() {
        assert_eq!(given_up("a n2 Running", &["a n2 Running"], "shop"), 0);
        assert_eq!(given_up("a n2 Running", &["a n2 Running"], "other"), 0);
        assert_eq!(given_up("a n1 Running", &[], "shop"), 0, "the gate covers the node's own pods");
    }
}
