//! NetworkPolicies that block what other objects need, or whose selectors miss what they are about.

use crate::egress;
use crate::output::has_any;
use crate::ports::{self, Front, Target};
use crate::problem::Problem;
use crate::reader::{FAILURE_GRACE_SECS, Reader, kubectl, mentions};
use crate::selectors::{nearly_selected, selector_at, selects_nothing};
use skiff_object::kind::{INGRESS, NAMESPACE, NETWORK_POLICY, NODE, POD};
use skiff_object::view::LabelSelector;
use skiff_object::view::gateway::{GRPC_ROUTE, HTTP_ROUTE};
use skiff_object::{ObjectRef, Tree, TreePath};

/// Peers with this label stand for the built-in ingress, which has no pods.
const INGRESS_LABEL_VALUE: &str = "traefik";

/// The words of a policy for one direction.
pub struct Direction {
    kind: &'static str,
    pub rules: &'static str,
    pub peers: &'static str,
}

static INCOMING: Direction = Direction { kind: "Ingress", rules: "spec.ingress", peers: "from" };
pub static OUTGOING: Direction = Direction { kind: "Egress", rules: "spec.egress", peers: "to" };

/// Requests to a pod.
pub struct Traffic<'a> {
    /// `None` for any client.
    pub client: Option<&'a ObjectRef>,
    pub server: &'a ObjectRef,
    pub server_tree: &'a Tree,
    pub target: Target<'a>,
}

pub fn problem(reader: &Reader<'_>, policy: &ObjectRef) -> Option<Problem> {
    if reader.age_secs(policy) < FAILURE_GRACE_SECS {
        return None;
    }
    let tree = reader.tree(policy);
    egress::problem(reader, policy, &tree).or_else(|| {
        // Operators keep policies for roles that no pod has at present.
        let is_written_by_hand = policy.meta().controller().is_none();
        is_written_by_hand
            .then(|| of_own_selector(reader, policy, &tree).or_else(|| of_peers(reader, policy, &tree)))?
    })
}

/// A sentence for the remedy, if `pod` writes of connections that hang, which is all that it sees of a policy.
pub fn hint(reader: &Reader<'_>, pod: &ObjectRef, output: &str) -> Option<String> {
    if !has_any(output, &["etimedout", "timed out", "timeout"]) {
        return None;
    }
    let policies = reader.list(&NETWORK_POLICY, pod.key().namespace()).filter(|all| !all.is_empty())?;
    let names = ports::listed(policies.iter().map(|policy| policy.key().name()));
    Some(format!("Check that these NetworkPolicies admit that connection, with the labels of this pod: {names}."))
}

/// Policies that admit no client at all to the Service's `pod`.
pub fn of_service(reader: &Reader<'_>, front: &Front<'_>, pod: &ObjectRef, pod_tree: &Tree) -> Option<Problem> {
    let targets = ports::targets(front.ports, pod_tree);
    let blocker_of = |target| blocker(reader, &Traffic { client: None, server: pod, server_tree: pod_tree, target });
    let blockers: Option<Vec<&ObjectRef>> = targets.iter().copied().map(blocker_of).collect();
    let policy = *blockers?.first()?;

    let port = front.ports.first()?;
    let own_port = Target { protocol: ports::protocol(port), number: port.int("port")? };
    let has_own_port = blocker_of(own_port).is_none();
    if reader.age_secs(policy) < FAILURE_GRACE_SECS || (!has_own_port && serves_through_own_node(reader, front)) {
        return None;
    }

    let number = targets.first()?.number;
    let remedy = if has_own_port {
        ports::instead_of_service(targets[0], own_port)
    } else {
        format!("Allow its clients to reach the port {number}.")
    };
    let message = format!("it isolates the pod {}, and no policy admits the port {number}", pod.key().name());
    Some(Problem::new("PolicyBlocksTraffic", policy, &message, &remedy).behind(front.service, "no pod can reach it"))
}

/// A policy that isolates one of the two pods, if none admits the traffic.
pub fn blocker<'a>(reader: &Reader<'a>, traffic: &Traffic<'_>) -> Option<&'a ObjectRef> {
    let of_client = || isolating(reader, &OUTGOING, traffic.client?, Some(traffic.server), traffic);
    isolating(reader, &INCOMING, traffic.server, traffic.client, traffic).or_else(of_client)
}

fn isolating<'a>(
    reader: &Reader<'a>,
    direction: &Direction,
    pod: &ObjectRef,
    peer: Option<&ObjectRef>,
    traffic: &Traffic<'_>,
) -> Option<&'a ObjectRef> {
    let namespace = pod.key().namespace();
    let mut found = None;
    for policy in reader.list(&NETWORK_POLICY, namespace)? {
        let tree = reader.tree(policy);
        if !isolated(&tree, direction).is_some_and(|selector| selector.matches(&pod.meta().labels)) {
            continue;
        }

        let port_count = tree.items(direction.rules).iter().map(|rule| rule.items("ports").len()).sum();
        if !ports::may_compare(reader, port_count, traffic.server_tree) {
            return None;
        }
        let admits = |rule: &Tree| {
            let peers = rule.items(direction.peers);
            let is_meant = |peer| peers.is_empty() || peers.iter().any(|it| may_mean(reader, it, namespace, peer));
            may_cover(rule, traffic.target, Some(traffic.server_tree)) && peer.is_none_or(is_meant)
        };
        if tree.items(direction.rules).iter().any(admits) {
            return None;
        }
        // One with rules was probably meant to admit it.
        if found.is_none() || !tree.items(direction.rules).is_empty() {
            found = Some(policy);
        }
    }
    found.filter(|_| !mentions(pod, r#""hostNetwork":true"#))
}

/// No policy keeps a node from its own pods, which is all that a single machine needs.
fn serves_through_own_node(reader: &Reader<'_>, front: &Front<'_>) -> bool {
    let key = front.service.key();
    let name = format!(r#""name":"{}""#, key.name());
    let routes = [&INGRESS, &HTTP_ROUTE, &GRPC_ROUTE].into_iter().filter_map(|kind| reader.list(kind, key.namespace()));
    let is_exposed = matches!(front.tree.text("spec.type"), "NodePort" | "LoadBalancer")
        || routes.flatten().any(|route| reader.may_scan(route) && mentions(route, &name));
    is_exposed && reader.all(&NODE).len() <= 1
}

/// The pods that the policy isolates.
pub fn isolated(policy: &Tree, direction: &Direction) -> Option<LabelSelector> {
    let isolates = policy.items("spec.policyTypes").iter().any(|kind| kind.as_str() == Some(direction.kind));
    isolates.then(|| selector_at(policy, "spec.podSelector").unwrap_or_default())
}

/// Without the `server`, a named port gets the benefit of the doubt.
pub fn may_cover(rule: &Tree, target: Target<'_>, server: Option<&Tree>) -> bool {
    let covers = |port: &Tree| match (port.int("port"), port.at("port").zip(server)) {
        (Some(first), _) => (first..=port.int("endPort").unwrap_or(first)).contains(&target.number),
        (None, Some((name, server))) => ports::number(name, server) == Some(target.number),
        (None, None) => true,
    };
    let all = rule.items("ports");
    all.is_empty() || all.iter().any(|port| ports::protocol(port) == target.protocol && covers(port))
}

/// Ranges of addresses get the benefit of the doubt, and so do namespaces that the reader may not see.
pub fn may_mean(reader: &Reader<'_>, peer: &Tree, own_namespace: &str, pod: &ObjectRef) -> bool {
    let namespace = pod.key().namespace();
    let is_in_namespace = match selector_at(peer, "namespaceSelector") {
        Some(selector) => {
            reader.find(&NAMESPACE, "", namespace).found().is_none_or(|it| selector.matches(&it.meta().labels))
        }
        None => namespace == own_namespace,
    };
    let has_labels = selector_at(peer, "podSelector").is_none_or(|selector| selector.matches(&pod.meta().labels));
    peer.has("ipBlock") || (is_in_namespace && has_labels)
}

fn of_own_selector(reader: &Reader<'_>, policy: &ObjectRef, tree: &Tree) -> Option<Problem> {
    let selector = selector_at(tree, "spec.podSelector")?;
    let meant = misspelled_pod(reader, policy, &selector)?;
    let message = format!("it applies to no pod: {meant}");
    let remedy = format!("Compare its `podSelector` with {}.", kubectl(policy, "get pods --show-labels"));
    Some(Problem::new("SelectorMatchesNothing", policy, &message, &remedy))
}

fn of_peers(reader: &Reader<'_>, policy: &ObjectRef, tree: &Tree) -> Option<Problem> {
    let peers_of =
        |direction: &'static Direction| tree.items(direction.rules).iter().flat_map(|rule| rule.items(direction.peers));
    let (message, remedy) = peers_of(&INCOMING).chain(peers_of(&OUTGOING)).find_map(|peer| {
        match selector_at(peer, "namespaceSelector") {
            Some(selector) => of_peer_namespaces(reader, &selector),
            None => of_peer_pods(reader, policy, &selector_at(peer, "podSelector")?),
        }
    })?;
    Some(Problem::new("PolicyPeerMissing", policy, &format!("a rule admits nobody: {message}"), &remedy))
}

/// The message and the remedy.
fn of_peer_namespaces(reader: &Reader<'_>, selector: &LabelSelector) -> Option<(String, String)> {
    let namespaces = reader.list(&NAMESPACE, "")?;
    if !reader.may_match(selector, namespaces.len()) || namespaces.iter().any(|it| selector.matches(&it.meta().labels))
    {
        return None;
    }
    // A similar name may be that of somebody else.
    let named = selector.match_labels.values().find(|name| reader.find(&NAMESPACE, "", name).found().is_some());
    let of_pod = || {
        let pods = reader.everywhere(&POD).filter(|pods| reader.may_match(selector, pods.len()))?;
        Some(pods.iter().find(|pod| selector.matches(&pod.meta().labels))?.key().namespace())
    };
    let message = format!("no namespace has the labels {}", selector.to_query());
    let Some(meant) = named else {
        let remedy = format!("Only pods in {} have them. If you trust that namespace, label it.", of_pod()?);
        return Some((message, remedy));
    };
    Some((message, format!("If the namespace {meant} is meant, select `kubernetes.io/metadata.name: {meant}`.")))
}

fn of_peer_pods(reader: &Reader<'_>, policy: &ObjectRef, selector: &LabelSelector) -> Option<(String, String)> {
    let wanted = &selector.match_labels;
    if let Some(message) = misspelled_pod(reader, policy, selector) {
        return Some((message, format!("Compare the rule with {}.", kubectl(policy, "get pods --show-labels"))));
    }
    if wanted.is_empty() || !selects_nothing(reader, policy.key().namespace(), selector) {
        return None;
    }

    let labels = selector.to_query();
    let remedy = "Add a `namespaceSelector` beside the `podSelector`.".to_owned();
    if wanted.values().any(|value| value == INGRESS_LABEL_VALUE) {
        return Some((format!("{labels} stands for the ingress only in the namespace kube-system"), remedy));
    }
    // Charts admit the clients of their own namespace that opt in with `NAME-client: "true"`.
    let pods = reader.everywhere(&POD).filter(|_| wanted.values().all(|value| value != "true"))?;
    let meant = pods.iter().find(|pod| reader.may_match(selector, 1) && selector.matches(&pod.meta().labels))?;
    Some((format!("the pods with the labels {labels} are in the namespace {}", meant.key().namespace()), remedy))
}

/// A message, if the selector misses a pod of the policy's namespace by a slip.
fn misspelled_pod(reader: &Reader<'_>, policy: &ObjectRef, selector: &LabelSelector) -> Option<String> {
    let namespace = policy.key().namespace();
    if !selects_nothing(reader, namespace, selector) {
        return None;
    }
    let meant = nearly_selected(reader, selector, reader.list(&POD, namespace)?)?;
    Some(format!("no pod has the labels {}, but {} has similar ones", selector.to_query(), meant.key().name()))
}
