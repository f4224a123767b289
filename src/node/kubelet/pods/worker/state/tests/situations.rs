//! Single situations in the simulated world, without faults.

use super::*;

impl World {
    /// With a pod that has settled. It has one container unless `spec` says otherwise, and the world's volume.
    fn with(mut spec: Tree) -> Self {
        spec.set_default("containers", vec![container("main1")]);
        spec.set("volumes", vec![json!({"name": "config", "configMap": {"name": "config"}})]);
        let pod = json!({"metadata": {"name": "p", "uid": "u"}, "spec": spec, "status": {"phase": "Pending"}});

        let mut world = Self::new(0);
        world.api = PodUpdate::of(Arc::new(NodePod::parse(pod.to_string().as_bytes()).unwrap()));
        world.restart_kubelet();
        world.settle();
        world
    }

    fn edit(&mut self) -> &mut NodePod {
        Arc::make_mut(&mut self.api.pod)
    }

    /// The reasons of the Events since the last call.
    fn events(&mut self) -> Vec<&'static str> {
        self.state.take_events().iter().map(|event| event.reason).collect()
    }

    fn status(&self) -> &Tree {
        &self.api.pod.status
    }

    fn condition(&self, kind: &str) -> Option<&Tree> {
        self.status().items("conditions").iter().find(|one| one.text("type") == kind)
    }
}

fn container(name: &str) -> Tree {
    json!({"name": name, "image": "app", "volumeMounts": [{"name": "config"}]})
}

#[test]
fn a_new_image_restarts_a_container_that_is_never_restarted_otherwise() {
    let mut world = World::with(json!({"restartPolicy": "Never"}));
    world.edit().spec.containers[0].image = "newer".into();
    world.settle();

    world.check_running();
    assert_eq!(world.status()["containerStatuses"][0].int("restartCount"), Some(1));
    let shows_an_end = |status: &Tree| status.items("containerStatuses").iter().any(|one| one.has("state.terminated"));
    assert!(!world.statuses.iter().any(shows_an_end), "the API would refuse the next status");
}

#[test]
fn an_eviction_cuts_a_long_deletion_short() {
    let mut world = World::with(json!({"terminationGracePeriodSeconds": 3600}));
    world.edit().metadata.deletion_timestamp = Some(Timestamp::UNIX_EPOCH);
    world.observe();
    let begun = world.state.begin();
    let kill = world.state.agenda(world.now()).actions.remove(0);
    assert!(!world.state.is_obsolete(&kill, &begun, &world.api, world.now()));

    world.api.evict(Eviction::at_once("no memory".into(), true));
    world.api.evict(Eviction { grace_seconds: 3600, ..Eviction::at_once("no disk".into(), true) });
    assert!(world.state.is_obsolete(&kill, &begun, &world.api, world.now()));
    world.settle();
    assert_eq!((world.status().text("reason"), world.status().text("message")), ("Evicted", "no memory"));
}

#[test]
fn an_evicted_pod_loses_its_containers_and_keeps_their_ends() {
    let mut world = World::with(json!({}));
    world.api.evict(Eviction::at_once("no disk".into(), true));
    world.settle();
    assert_eq!(world.node.runtime, Seen::default());
    assert_eq!(world.status()["containerStatuses"][0].text("state.terminated.reason"), "Exited");

    let last = world.status().clone();
    world.restart_kubelet();
    world.settle();
    assert_eq!(*world.status(), last);
}

#[test]
fn neither_a_probe_nor_an_eviction_waits_for_a_slow_write() {
    let mut world = World::with(json!({}));
    world.write_time = Duration::from_secs(600);
    let first = world.node.runtime.instances[0].id.clone();
    world.unhealthy.insert(first.clone());
    world.next_pass_at = world.elapsed;
    world.run_for(Duration::from_secs(20));
    assert!(world.writing.is_some() && world.node.runtime.running().any(|one| one.id != first));

    world.api.evict(Eviction::at_once("no memory".into(), true));
    world.next_pass_at = world.elapsed;
    world.run_for(Duration::from_secs(1));
    assert!(world.node.runtime.is_quiet() && world.node.files.is_none());
    assert_eq!(world.status().text("phase"), "Running");

    world.run_for(SETTLING_TIME);
    assert_eq!(world.status().text("reason"), "Evicted");
    assert_eq!(world.status()["containerStatuses"][0].int("state.terminated.exitCode"), Some(137));
}

#[test]
fn a_completed_pod_keeps_its_containers_until_the_disk_is_short() {
    let mut world = World::with(json!({"restartPolicy": "Never"}));
    let id = world.node.runtime.instances[0].id.clone();
    world.node.exit(&id, 0, world.now().wall);
    world.settle();
    assert_eq!(world.node.runtime.instances.len(), 1);

    world.api.is_reclaimed = true;
    world.settle();
    assert_eq!((world.node.runtime.instances.len(), world.status().text("phase")), (0, "Succeeded"));
}

#[test]
fn a_deadline_is_announced_once() {
    let mut world = World::with(json!({"activeDeadlineSeconds": 60}));
    assert_eq!(world.events(), ["DeadlineExceeded"]);
    assert_eq!(world.status().text("reason"), "DeadlineExceeded");
}

#[test]
fn an_eviction_that_takes_too_long_is_announced_once() {
    let mut world = World::with(json!({}));
    world.api.evict(Eviction::at_once("no memory".into(), true));
    for expected in [&[][..], &["ExceededGracePeriod"], &[]] {
        world.observe();
        assert_eq!(world.events(), expected);
        world.elapsed += Duration::from_secs(11);
    }
}

#[test]
fn a_resize_is_announced_when_it_begins_and_when_it_is_applied() {
    let mut world = World::with(json!({}));
    world.edit().spec.containers[0].resources.requests.insert("cpu", "1");
    world.observe();
    assert_eq!(world.events(), ["ResizeStarted"]);

    // A new sandbox has the new size.
    world.node.kill_all(world.now().wall);
    world.node.lose_sandboxes();
    world.observe();
    assert_eq!(world.events(), ["ResizeCompleted"]);
}

#[test]
fn a_static_pod_has_the_same_status_after_a_restart() {
    let mut world = World::with(json!({}));
    let mirror = world.edit().status.take();
    world.restart_kubelet();
    world.state.recall(&mirror);
    world.settle();
    assert_eq!(*world.status(), mirror);
}

#[test]
fn the_deadline_of_a_static_pod_does_not_depend_on_its_mirror() {
    let mut world = World::with(json!({"activeDeadlineSeconds": 2_000}));
    let mirror = world.edit().status.take();
    world.restart_kubelet();
    world.state.recall(&mirror);
    world.settle();
    assert_eq!(world.status().text("phase"), "Running");
}

#[test]
fn a_pod_that_runs_once_fails_when_a_reboot_would_repeat_its_init_container() {
    let mut world = World::with(json!({"restartPolicy": "Never", "initContainers": [container("init")]}));
    // As if the power had failed while the image of the main container was pulled.
    world.node.runtime.instances.retain(|one| one.name == "init");
    world.node.lose_sandboxes();
    world.edit().status = json!({"phase": "Pending"});
    world.restart_kubelet();
    world.settle();

    assert_eq!((world.status().text("phase"), world.status().text("reason")), ("Failed", "SandboxLost"));
    assert_eq!(world.node.runtime.instances.len(), 1);
    assert_eq!(world.events(), ["SandboxLost"]);
}

#[test]
fn a_resize_in_progress_keeps_the_generation_that_has_asked_for_it() {
    let mut world = World::with(json!({}));
    world.edit().spec.containers[0].resources.requests.insert("cpu", "1");
    for generation in [2, 3] {
        world.edit().metadata.generation = generation;
        world.observe();
    }
    assert_eq!(world.condition("PodResizeInProgress").unwrap().int("observedGeneration"), Some(2));
}

#[test]
fn no_resize_is_pending_for_a_pod_that_has_ended() {
    let mut world = World::with(json!({}));
    world.api.pending = Some(crate::pods::allocate::Pending { reason: "Deferred", message: "no room".into() });
    world.settle();
    assert!(world.condition("PodResizePending").is_some());

    world.api.evict(Eviction::at_once("no memory".into(), true));
    world.settle();
    assert!(world.condition("PodResizePending").is_none());
}

#[test]
fn a_pod_that_the_node_gives_up_is_announced_once() {
    let mut world = World::with(json!({}));
    let over_limit = Eviction { reason: "VolumeAttachmentLimitExceeded", ..Eviction::at_once(String::new(), false) };
    world.state.memory.given_up = Some(over_limit);
    world.settle();
    assert_eq!(world.events(), ["VolumeAttachmentLimitExceeded"]);
}

#[test]
fn a_static_pod_counts_on_from_its_logs_if_the_runtime_has_forgotten_it() {
    let mut world = World::with(json!({}));
    world.node.runtime.instances.clear();
    world.edit().status = json!({"phase": "Pending"});
    world.restart_kubelet();
    for attempt in [4, 3] {
        world.state.recall_run("main1".into(), attempt);
    }
    world.settle();
    assert_eq!(world.status()["containerStatuses"][0].int("restartCount"), Some(5));
}

#[test]
fn a_hard_threshold_cuts_a_soft_eviction_short_but_no_preemption() {
    let mut world = World::with(json!({"terminationGracePeriodSeconds": 3600}));
    let soft = Eviction { grace_seconds: 3600, ..Eviction::at_once("little memory".into(), true) };
    let mut preempted = world.api.clone();
    preempted.evict(Eviction { reason: "Preempting", ..soft.clone() });
    assert!(!preempted.hurry_eviction() && !world.api.hurry_eviction());

    world.api.evict(soft);
    world.observe();
    let begun = world.state.begin();
    let kill = world.state.agenda(world.now()).actions.remove(0);
    assert!(world.api.hurry_eviction());
    assert!(world.state.is_obsolete(&kill, &begun, &world.api, world.now()));
    assert!(!world.api.hurry_eviction(), "the next pod must get its turn");
}
