//! Tests of the choice of a group and of its turns.

use futures_util::FutureExt;
use serde_json::{Value, json};

use super::*;
use crate::volumes::MountedVolume;

fn ready(id: &str, group: &str) -> PodSandbox {
    let labels = [(LABEL.to_owned(), group.to_owned())].into();
    PodSandbox { id: id.into(), labels, state: PodSandboxState::SandboxReady as i32, ..PodSandbox::default() }
}

fn stopped(id: &str, group: &str) -> PodSandbox {
    PodSandbox { state: PodSandboxState::SandboxNotready as i32, ..ready(id, group) }
}

/// The groups of `count` pods that arrive together, with three pods for each shim.
fn chosen(sandboxes: &[PodSandbox], count: usize) -> Vec<String> {
    let groups = ShimGroups::default();
    let seats: Vec<Seat> = (0..count).map(|_| groups.reserve(sandboxes, "v2", 3)).collect();
    seats.iter().map(|seat| seat.0.name.clone()).collect()
}

fn may_share(spec: &Value) -> bool {
    let local = MountedVolume { is_local: true, ..MountedVolume::at("/x".into()) };
    let mounted = Mounted::from([("local".to_owned(), local), ("remote".to_owned(), MountedVolume::at("/y".into()))]);
    choice::may_share(&serde_json::from_value(json!({"spec": spec})).unwrap(), &mounted)
}

#[test]
fn an_ordinary_pod_shares_a_shim() {
    assert!(may_share(&json!({
        "containers": [{"resources": {"limits": {"cpu": "100m", "memory": "16Mi", "ephemeral-storage": "1Gi"}}}, {}],
        "volumes": [{"configMap": {}}, {"secret": {}}, {"emptyDir": {}}, {"name": "local", "persistentVolumeClaim": {}}],
    })));
}

#[test]
fn a_pod_that_may_stall_a_shim_gets_its_own() {
    let limited = |limits: Value| json!({"initContainers": [{"resources": {"limits": limits}}]});
    for spec in [
        json!({"volumes": [{"name": "remote", "persistentVolumeClaim": {}}]}),
        json!({"volumes": [{"hostPath": {"path": "/mnt"}}]}),
        json!({"hostPID": true}),
        json!({"hostUsers": false}),
        json!({"priority": 2_000_000_000}),
        json!({"containers": [{"securityContext": {"privileged": true}}]}),
        json!({"containers": [{"tty": true}]}),
        json!({"resources": {"limits": {"cpu": "10m"}}}),
        limited(json!({"cpu": "10m"})),
        limited(json!({"memory": "4Mi"})),
        limited(json!({"example.com/gpu": "1"})),
    ] {
        assert!(!may_share(&spec), "{spec}");
    }
}

#[test]
fn a_burst_spreads_over_the_groups_that_it_fills() {
    assert_eq!(chosen(&[], 7), ["v2/0", "v2/0", "v2/0", "v2/1", "v2/1", "v2/1", "v2/2"]);
}

#[test]
fn the_fullest_group_fills_first() {
    let sandboxes = [ready("a", "v2/4"), ready("b", "v2/4"), ready("c", "v2/7")];
    assert_eq!(chosen(&sandboxes, 4), ["v2/4", "v2/7", "v2/7", "v2/0"]);
}

#[test]
fn no_pod_joins_an_old_runtime_or_a_shim_that_is_exiting() {
    assert_eq!(chosen(&[ready("a", "v1/0"), stopped("b", "v2/0")], 1), ["v2/1"]);
}

#[test]
fn pods_go_elsewhere_if_the_first_sandbox_fails() {
    let groups = ShimGroups::default();
    let seat = groups.reserve(&[], "v2", 3);
    assert!(seat.0.admit(&[], &[], 3));
    assert!(!seat.0.admit(&[], &[], 3));
    assert_eq!(groups.reserve(&[], "v2", 3).0.name, "v2/1");
}

#[tokio::test(start_paused = true)]
async fn the_last_sandbox_does_not_leave_under_one_that_joins() {
    let group = ShimGroups::default().group("v2/0");
    let members = [ready("a", "v2/0")];
    let turn = group.turn().await.unwrap();
    assert!(group.admit(&members, &[], 3));
    assert!(group.clone().leave("a").now_or_never().is_none());
    drop(turn);

    let _departure = group.clone().leave("a").await;
    let _turn = group.turn().await.unwrap();
    let leaving = lock(&group.state).leaving.clone();
    assert!(!group.admit(&members, &leaving, 3));
}

#[test]
fn only_groups_of_the_stock_shim_limit_the_starts_of_containers() {
    let is_limited = |own_shim: Option<PathBuf>| {
        let shim_group = Some(format!("{}/0", runtime_name("v2", own_shim)));
        stock_group(&Sandbox { shim_group, ..Sandbox::default() }).is_some()
    };
    assert!(is_limited(None));
    assert!(!is_limited(Some("/own".into())));
}

#[tokio::test(start_paused = true)]
async fn only_later_sandboxes_of_the_own_shim_are_created_side_by_side() {
    for (runtime, members, overlaps) in [
        ("skiff-v2", vec![ready("a", "skiff-v2/0")], true),
        ("skiff-v2", Vec::new(), false),
        ("v2", vec![ready("a", "v2/0")], false),
    ] {
        let seat = ShimGroups::default().reserve(&members, runtime, 3);
        let group = seat.0.clone();
        let admission = Admission::new(seat, group.turn().await.unwrap(), &members);
        assert_eq!(group.turn().now_or_never().is_some(), overlaps, "{runtime}");

        assert!(group.clone().leave("a").now_or_never().is_none());
        drop(admission);
        assert!(group.clone().leave("a").now_or_never().is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn a_turn_that_hangs_closes_its_group_and_holds_up_nobody_for_good() {
    let groups = ShimGroups::default();
    let group = groups.group("v2/5");
    let members = [ready("a", "v2/5")];
    let hanging = group.turn().await.unwrap();
    assert!(group.turn().now_or_never().is_none());

    assert!(group.turn().await.is_none());
    assert_eq!(groups.reserve(&members, "v2", 3).0.name, "v2/0");

    drop(hanging);
    assert_eq!(groups.reserve(&members, "v2", 3).0.name, "v2/5");
    assert!(group.turn().await.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_start_has_the_short_deadline_if_it_holds_the_turn_and_can_be_repeated() {
    let turn = ShimGroups::default().group("v2/0").turn().await;
    let limit = |policy: &str, role: Role, turn: Option<&Turn>| {
        let pod: Pod = serde_json::from_value(json!({"spec": {"restartPolicy": policy, "containers": [{}]}})).unwrap();
        start_limit(turn, AfterFailure::of(&pod, &pod.spec.containers[0], role))
    };

    assert_eq!(limit("Always", Role::Main, turn.as_ref()), START_LIMIT);
    assert_eq!(limit("OnFailure", Role::Init, turn.as_ref()), START_LIMIT);
    assert_eq!(limit("Never", Role::Main, turn.as_ref()), LONG_START_LIMIT);
    assert_eq!(limit("Always", Role::Ephemeral, turn.as_ref()), LONG_START_LIMIT);
    assert_eq!(limit("Always", Role::Main, None), LONG_START_LIMIT);
}
