//! Tests of scheduling decisions.

use expect_test::{Expect, expect};

use super::cluster::Cluster;
use super::config::Profile;
use super::cycle::{Decision, schedule};
use super::info::PodInfo;
use super::prebind::Binding;
use super::preempt;
use skiff_controllers::testing::snapshot;

/// Schedules all pending pods in name order and compares their placements.
#[track_caller]
fn check(situation: &str, expect: Expect) {
    expect.assert_eq(&placements(situation));
}

pub fn placements(situation: &str) -> String {
    placements_with(&Profile::default(), situation)
}

pub fn placements_with(profile: &Profile, situation: &str) -> String {
    let snap = snapshot(situation);
    let mut cluster = Cluster::of(&snap);
    let mut output = String::new();
    for pod in snap.list::<skiff_object::view::Pod>("").into_iter().filter(|pod| !pod.is_scheduled()) {
        let info = PodInfo::new(pod);
        match schedule(&cluster, profile, &info, &mut 0, 0) {
            Decision::Place { node, bindings, reservations, .. } => {
                output.push_str(&format!("{} → {node}\n", info.pod.name()));
                for binding in &bindings {
                    if let Binding::Take(claim, volume) = binding {
                        output.push_str(&format!("  {} takes {}\n", claim.name(), volume.name()));
                    }
                    if let Binding::Later(claim) = binding {
                        output.push_str(&format!("  {} comes later\n", claim.name()));
                    }
                }
                for device in reservations.iter().flat_map(|it| &it.allocation).flat_map(|it| &it.devices) {
                    let share: String = device.consumed_capacity.values().map(|amount| format!(" {amount}")).collect();
                    output.push_str(&format!("  {} takes {}{share}\n", device.request, device.device));
                }
                cluster.assumed_claims.assume(&reservations);
                cluster.assumed_volumes.assume(&bindings, &node);
                cluster.assume(info, &node);
            }
            Decision::Refused(diagnosis) => {
                let found = preempt::candidates(&cluster, profile, &info, &diagnosis).and_then(preempt::cheapest);
                let message = diagnosis.message(found.as_ref().err().map(ToString::to_string).as_deref());
                output.push_str(&format!("{}: {message}\n", info.pod.name()));
                if let Some(claim) = &diagnosis.to_deallocate {
                    output.push_str(&format!("  deallocates {}\n", claim.name()));
                }
                if let Ok(found) = found {
                    let mut victims: Vec<_> = found.victims.iter().map(|victim| victim.pod.name()).collect();
                    victims.sort_unstable();
                    output.push_str(&format!("  drives {} off {}\n", victims.join(", "), found.node));
                }
            }
        }
    }
    output
}

const ROOM: &str = r#"status.allocatable={"cpu":"2","memory":"4Gi","pods":"10"}"#;

fn needs(cpu: &str) -> String {
    format!(r#"spec.containers=[{{"name":"c","resources":{{"requests":{{"cpu":"{cpu}"}}}}}}]"#)
}

#[test]
fn every_reason_is_counted() {
    check(
        &format!(
            r#"
            node n1 {ROOM} labels=a:b
            node n2 {ROOM} spec.taints=[{{"key":"k","effect":"NoSchedule"}}]
            node n3 {ROOM} spec.unschedulable=true
            node n4 status.allocatable={{"cpu":"1","memory":"4Gi","pods":"10"}}
            pod p {} spec.affinity={{"nodeAffinity":{{"requiredDuringSchedulingIgnoredDuringExecution":{{"nodeSelectorTerms":[{{"matchExpressions":[{{"key":"a","operator":"DoesNotExist"}}]}}]}}}}}}
            "#,
            needs("1500m")
        ),
        expect![[r#"
            p: 0/4 nodes are available: 1 Insufficient cpu, 1 node(s) didn't match Pod's node affinity/selector, 1 node(s) had untolerated taint(s), 1 node(s) were unschedulable. no new claims to deallocate, preemption: 0/4 nodes are available: 4 Preemption is not helpful for scheduling.
        "#]],
    );
}

#[test]
fn the_least_allocated_node_is_preferred() {
    check(
        &format!("node n1 {ROOM}\n node n2 {ROOM}\n pod a node=n1 {}\n pod b {}\n", needs("1"), needs("500m")),
        expect![[r#"
            b → n2
        "#]],
    );
}

#[test]
fn a_full_node_is_infeasible() {
    check(
        &format!("node n1 {ROOM}\n pod a {}\n pod b {}\n", needs("1500m"), needs("1")),
        expect![[r#"
        a → n1
        b: 0/1 nodes are available: 1 Insufficient cpu. no new claims to deallocate, preemption: 0/1 nodes are available: 1 No preemption victims found for incoming pod.
    "#]],
    );
    check(
        "pod a",
        expect![[r#"
        a: no nodes available to schedule pods
    "#]],
    );
}

#[test]
fn lesser_pods_make_room() {
    check(
        &format!(
            "node n1 {ROOM}\n pod low1 node=n1 {}\n pod low2 node=n1 spec.priority=5 {}\n pod high spec.priority=10 {}\n pod never spec.priority=10 spec.preemptionPolicy=Never {}",
            needs("1"),
            needs("1"),
            needs("1"),
            needs("1")
        ),
        expect![[r#"
            high: 0/1 nodes are available: 1 Insufficient cpu.
              drives low1 off n1
            never: 0/1 nodes are available: 1 Insufficient cpu. no new claims to deallocate, preemption: not eligible due to preemptionPolicy=Never.
        "#]],
    );
}

#[test]
fn anti_affinity_holds_in_both_directions() {
    let anti = r#"spec.affinity={"podAntiAffinity":{"requiredDuringSchedulingIgnoredDuringExecution":[{"labelSelector":{"matchLabels":{"app":"x"}},"topologyKey":"host"}]}}"#;
    check(
        &format!(
            "node n1 {ROOM} labels=host:n1\n node n2 {ROOM} labels=host:n2\n pod a labels=app:x node=n1 {anti}\n pod b labels=app:x {anti}\n pod c labels=app:x {anti}\n pod d labels=app:x\n pod e labels=app:y"
        ),
        expect![[r#"
            b → n2
            c: 0/2 nodes are available: 2 node(s) didn't match pod anti-affinity rules. no new claims to deallocate, preemption: 0/2 nodes are available: 2 No preemption victims found for incoming pod.
            d: 0/2 nodes are available: 2 node(s) didn't satisfy existing pods anti-affinity rules. no new claims to deallocate, preemption: 0/2 nodes are available: 2 No preemption victims found for incoming pod.
            e → n1
        "#]],
    );
}

#[test]
fn self_affinity_admits_the_first_pod() {
    let affinity = r#"spec.affinity={"podAffinity":{"requiredDuringSchedulingIgnoredDuringExecution":[{"labelSelector":{"matchLabels":{"app":"x"}},"topologyKey":"host"}]}}"#;
    check(
        &format!(
            "node n1 {ROOM} labels=host:n1\n node n2 {ROOM} labels=host:n2\n pod a labels=app:x {affinity}\n pod b labels=app:x {affinity}\n pod c labels=app:y node=n2\n"
        ),
        expect![[r#"
            a → n1
            b → n1
        "#]],
    );
}

#[test]
fn hard_spreading_keeps_the_skew() {
    let spread = r#"labels=app:x spec.topologySpreadConstraints=[{"maxSkew":1,"topologyKey":"zone","whenUnsatisfiable":"DoNotSchedule","labelSelector":{"matchLabels":{"app":"x"}}}]"#;
    check(
        &format!(
            "node n1 {ROOM} labels=zone:a\n node n2 status.allocatable={{\"cpu\":\"1\",\"memory\":\"4Gi\",\"pods\":\"10\"}} labels=zone:b\n pod a node=n1 labels=app:x\n pod b {spread}\n pod c {spread}\n pod d node=n2 labels=app:x {}\n pod e {spread}",
            needs("1")
        ),
        expect![[r#"
            b → n1
            c → n2
            e → n1
        "#]],
    );
}

/// Pods that differ only in unselected labels count together. Terminating pods and those elsewhere do not count.
#[test]
fn soft_spreading_prefers_the_domain_with_fewest_pods() {
    let spread = r#"labels=app:x spec.topologySpreadConstraints=[{"maxSkew":1,"topologyKey":"zone","whenUnsatisfiable":"ScheduleAnyway","labelSelector":{"matchLabels":{"app":"x"}}}]"#;
    check(
        &format!(
            "node n1 {ROOM} labels=zone:a\n node n2 {ROOM} labels=zone:b\n pod a node=n1 labels=app:x\n pod b node=n2 labels=app:x deleting\n pod c node=n2 labels=app:y\n pod d {spread}\n pod e node=n2 labels=app:x,more:1\n pod f node=n2 labels=app:x,more:2\n pod g {spread}\n pod h {spread}"
        ),
        expect![[r#"
            d → n1
            g → n1
            h → n2
        "#]],
    );
}

#[test]
fn a_pod_that_names_its_node_is_tried_only_there() {
    let pinned = r#"spec.affinity={"nodeAffinity":{"requiredDuringSchedulingIgnoredDuringExecution":{"nodeSelectorTerms":[{"matchFields":[{"key":"metadata.name","operator":"In","values":["n2"]}]}]}}}"#;
    check(
        &format!(
            "node n1 {ROOM}\n node n2 {ROOM}\n node n3 {ROOM}\n pod a {pinned} {0}\n pod b {pinned} {0}",
            needs("2")
        ),
        expect![[r#"
            a → n2
            b: 0/3 nodes are available: 1 Insufficient cpu, 2 node(s) didn't satisfy plugin(s) [NodeAffinity]. no new claims to deallocate, preemption: 0/3 nodes are available: 1 No preemption victims found for incoming pod, 2 Preemption is not helpful for scheduling.
        "#]],
    );
}

#[test]
fn preemption_removes_only_the_pods_that_affinity_or_spreading_object_to() {
    let anti = r#"spec.affinity={"podAntiAffinity":{"requiredDuringSchedulingIgnoredDuringExecution":[{"labelSelector":{"matchLabels":{"app":"x"}},"topologyKey":"host"}]}}"#;
    let spread = r#"spec.topologySpreadConstraints=[{"maxSkew":1,"topologyKey":"host","whenUnsatisfiable":"DoNotSchedule","labelSelector":{"matchLabels":{"app":"x"}}}]"#;
    let nodes = format!("node n1 {ROOM} labels=host:n1\n node n2 labels=host:n2\n pod bystander node=n1");
    for (low, high) in [("labels=app:x", anti), (anti, ""), ("labels=app:x", spread)] {
        let placed =
            placements(&format!("{nodes}\n pod low node=n1 {low}\n pod high labels=app:x spec.priority=1 {high}"));
        assert!(placed.ends_with("  drives low off n1\n"), "{placed}");
    }
}

#[test]
fn host_ports_are_taken_once() {
    let port = r#"spec.containers=[{"name":"c","ports":[{"containerPort":80,"hostPort":80,"protocol":"TCP"}]}]"#;
    check(
        &format!("node n1 {ROOM}\n pod a {port}\n pod b {port}"),
        expect![[r#"
        a → n1
        b: 0/1 nodes are available: 1 node(s) didn't have free ports for the requested pod ports. no new claims to deallocate, preemption: 0/1 nodes are available: 1 No preemption victims found for incoming pod.
    "#]],
    );
}

#[test]
fn claims_must_be_bound_or_bindable() {
    let claim = r#"spec.volumes=[{"name":"v","persistentVolumeClaim":{"claimName":"data"}}]"#;
    check(
        &format!("node n1 {ROOM}\n pod a {claim}"),
        expect![[r#"
            a: 0/1 nodes are available: persistentvolumeclaim "data" not found. no new claims to deallocate, preemption: 0/1 nodes are available: 1 Preemption is not helpful for scheduling.
        "#]],
    );
    check(
        &format!("node n1 {ROOM}\n pvc data\n pod a {claim}"),
        expect![[r#"
            a: 0/1 nodes are available: pod has unbound immediate PersistentVolumeClaims. no new claims to deallocate, preemption: 0/1 nodes are available: 1 Preemption is not helpful for scheduling.
        "#]],
    );
}

#[test]
fn an_ephemeral_volume_takes_no_claim_of_others() {
    check(
        &format!(
            r#"node n1 {ROOM}
            pvc a-v
            pod a spec.volumes=[{{"name":"v","ephemeral":{{}}}}]"#
        ),
        expect![[r#"
            a: 0/1 nodes are available: PVC default/a-v was not created for pod default/a (pod is not owner). no new claims to deallocate, preemption: 0/1 nodes are available: 1 Preemption is not helpful for scheduling.
        "#]],
    );
}

#[test]
fn a_read_write_once_pod_claim_serves_one_pod() {
    let uses = r#"spec.volumes=[{"name":"v","persistentVolumeClaim":{"claimName":"data"}}]"#;
    check(
        &format!(
            r#"
            node n1 {ROOM}
            node n2 {ROOM}
            pv v
            pvc data spec.accessModes=["ReadWriteOncePod"] spec.volumeName=v annotations=pv.kubernetes.io/bind-completed:yes
            pod ended node=n2 phase=Succeeded {uses}
            pod other/same-name node=n2 {uses}
            pod a {uses}
            pod b {uses}
            pod c spec.priority=5 {uses}
            "#
        ),
        expect![[r#"
            a → n1
            b: 0/2 nodes are available: 2 node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use by another pod. no new claims to deallocate, preemption: 0/2 nodes are available: 2 No preemption victims found for incoming pod.
            c: 0/2 nodes are available: 2 node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use by another pod.
              drives a off n1
        "#]],
    );
}
