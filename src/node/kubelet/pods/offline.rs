//! Which pods start only with the word of a server.
//!
//! The node may know a pod from before an outage, and the cluster may have replaced it since. A pod that must not run
//! twice is therefore read again before it gets a sandbox.

use std::path::PathBuf;

use crate::context::Context;
use crate::failover::gate;
use skiff_client::outage::is_outage;
use skiff_object::kind::{NODE, PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, POD};
use skiff_object::view::AUTONOMOUS_LABEL;
use skiff_object::{Status, Tree, TreePath, view};
use skiff_pod::spec::NodePod;
use skiff_volumes::claims::claim_name;

/// In the pod's directory.
const ENDED_FILE: &str = "ended";

/// Where the data of a volume is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Data {
    /// On this machine, and no other node can have the claim.
    Tied,
    /// In a directory of whichever node runs the pod.
    Local,
    Remote,
}

#[derive(Default)]
struct Facts {
    has_ended: bool,
    runs_once: bool,
    is_of_stateful_set: bool,
    is_node_autonomous: bool,
    volumes: Vec<Data>,
}

/// Fails with the reason if the pod may not start now.
pub async fn confirm(ctx: &Context, pod: &NodePod) -> Result<(), String> {
    if !gate::is_open(ctx, pod) {
        return Err(gate::CLOSED.into());
    }

    let snap = ctx.cache.snapshot();
    let Some(known) = snap.object(&POD.key(pod.namespace(), pod.name())).filter(|_| !pod.is_static) else {
        return Ok(());
    };
    let node = snap.object(&NODE.key("", &ctx.config.node_name));
    let facts = Facts {
        has_ended: ended_file(ctx, pod).exists(),
        runs_once: pod.restart_policy() == skiff_pod::spec::RestartPolicy::Never,
        is_of_stateful_set: known.meta().controller().is_some_and(|owner| owner.kind == "StatefulSet"),
        is_node_autonomous: node.is_some_and(|node| node.meta().label(AUTONOMOUS_LABEL) == Some("true")),
        volumes: volumes(ctx, pod).await,
    };
    let Some(why) = needs_server(&facts) else { return Ok(()) };
    if !gate::is_surely_open(ctx, pod) {
        return Err(format!("it waits for a server, because {why}"));
    }

    match ctx.client.get(&POD, pod.namespace(), pod.name()).await {
        Ok(now)
            if now.meta().uid() == pod.uid() && !now.meta().is_deleting() && !now.view::<view::Pod>().is_terminal() =>
        {
            // The server has not learnt of the end, so the pod lives on. If the file stays, the next start asks again.
            let _ = skiff_base::fs::remove_if_exists(&ended_file(ctx, pod));
            Ok(())
        }
        Ok(_) => Err("it has ended".into()),
        Err(status) if is_outage(&status) => Err(format!("it waits for a server, because {why}")),
        Err(status) => Err(status.message),
    }
}

/// Remembers an end that the API does not know.
pub fn note_end(ctx: &Context, pod: &NodePod) {
    let file = ended_file(ctx, pod);
    if !file.exists()
        && let Err(error) = skiff_base::fs::write_atomic(&file, b"", 0o600)
    {
        tracing::debug!(pod = %pod.display(), %error, "cannot record the end of a pod");
    }
}

fn ended_file(ctx: &Context, pod: &NodePod) -> PathBuf {
    ctx.paths.pod(pod.uid()).join(ENDED_FILE)
}

fn needs_server(facts: &Facts) -> Option<&'static str> {
    let has_one_place = facts.is_node_autonomous || facts.volumes.contains(&Data::Tied);
    [
        (facts.has_ended, "it had ended"),
        (facts.runs_once, "it has restartPolicy: Never"),
        (facts.volumes.contains(&Data::Remote), "it has a remote volume"),
        (facts.is_of_stateful_set && !has_one_place, "its StatefulSet may have replaced it"),
    ]
    .into_iter()
    .find_map(|(holds, why)| holds.then_some(why))
}

async fn volumes(ctx: &Context, pod: &NodePod) -> Vec<Data> {
    let mut all = Vec::new();
    for volume in &pod.spec.volumes {
        if volume.nfs.is_some() || volume.iscsi.is_some() || volume.csi.is_some() {
            all.push(Data::Remote);
        } else if let Some(claim) = claim_name(pod, volume) {
            let data = bound_volume(ctx, pod, &claim).await.map_or(Data::Remote, |volume| data_of(&volume));
            // The next pod gets another ephemeral claim.
            all.push(if data == Data::Tied && volume.ephemeral.is_some() { Data::Local } else { data });
        }
    }
    all
}

async fn bound_volume(ctx: &Context, pod: &NodePod, claim: &str) -> Result<Tree, Status> {
    let claim = ctx.client.get(&PERSISTENT_VOLUME_CLAIM, pod.namespace(), claim).await?.tree();
    match claim.text("spec.volumeName") {
        "" => Err(Status::bad_request("the claim is not bound")),
        name => Ok(ctx.client.get(&PERSISTENT_VOLUME, "", name).await?.tree()),
    }
}

fn data_of(volume: &Tree) -> Data {
    let names_one_node = |one: &Tree| {
        let is_about_name = matches!(one.text("key"), "kubernetes.io/hostname" | "metadata.name");
        is_about_name && one.text("operator") == "In" && one.items("values").len() == 1
    };
    let is_tied = match volume.items("spec.nodeAffinity.required.nodeSelectorTerms") {
        [term] => term.items("matchExpressions").iter().chain(term.items("matchFields")).any(names_one_node),
        _ => false,
    };
    match volume.has("spec.local") || volume.has("spec.hostPath") {
        true if is_tied => Data::Tied,
        true => Data::Local,
        false => Data::Remote,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    #[test]
    fn only_pods_that_cannot_run_twice_start_alone() {
        let starts = |facts: Facts| needs_server(&facts).is_none();
        let stateful =
            |volumes: &[Data]| Facts { is_of_stateful_set: true, volumes: volumes.into(), ..Facts::default() };

        assert!(starts(Facts::default()) && starts(stateful(&[Data::Tied])));
        assert!(starts(Facts { is_node_autonomous: true, ..stateful(&[]) }));
        assert!(!starts(stateful(&[Data::Local])) && !starts(stateful(&[Data::Tied, Data::Remote])));
        assert!(!starts(Facts { runs_once: true, is_node_autonomous: true, ..Facts::default() }));
        assert!(!starts(Facts { has_ended: true, ..Facts::default() }));
    }

    #[test]
    fn a_zone_does_not_tie_a_volume_to_a_node() {
        let volume = |source: &str, key: &str| {
            let term = json!({"matchExpressions": [{"key": key, "operator": "In", "values": ["a"]}]});
            let mut volume = json!({"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}});
            volume["spec"][source] = json!({});
            data_of(&volume)
        };
        assert_eq!(volume("local", "kubernetes.io/hostname"), Data::Tied);
        assert_eq!(volume("local", "topology.kubernetes.io/zone"), Data::Local);
        assert_eq!(volume("csi", "kubernetes.io/hostname"), Data::Remote);
    }
}
