//! Valid objects with extreme values panic neither a controller nor the scheduler nor the kubelet.
//!
//! The test walks through the numbers, quantities and times in the schemas of a small cluster, and keeps each extreme
//! value that the API accepts. `SKIFF_SEED` chooses another walk.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use skiff_apiserver::testing::{NOW, World, world};
use skiff_base::rand::SystemRand;
use skiff_client::Snapshot;
use skiff_controllers::CONTROLLERS;
use skiff_controllers::runtime::{Plan, Settings};
use skiff_cri::paths::Paths;
use skiff_kubelet::cgroups::amounts;
use skiff_kubelet::pods::make::{container, sandbox};
use skiff_kubelet::pods::plan;
use skiff_kubelet::pods::plan::{Ending, Memory};
use skiff_kubelet::pods::seen::{Exit, Instance, Sandbox, Seen, State};
use skiff_kubelet::pods::{admit, allocate, status};
use skiff_object::codec::yaml;
use skiff_object::schema::{Schema, Shape, builtin};
use skiff_object::tree::json;
use skiff_object::view::Pod;
use skiff_object::{Kind, Object, Revision, Timestamp, Tree, TreePath};
use skiff_pod::spec;
use skiff_scheduler::cluster::Cluster;
use skiff_scheduler::config::Profile;
use skiff_scheduler::info::PodInfo;
use skiff_scheduler::{cycle, preempt};

const CLUSTER: &[u8] = include_bytes!("extremes.yaml");
const ROUNDS: usize = 2;

const INT32: &[&str] = &["2147483647", "2147483646", "0", "-1", "-2147483648"];
const INT64: &[&str] = &["9223372036854775807", "9223372037", "2147483647", "0", "-1", "-9223372036854775808"];
const QUANTITIES: &[&str] = &[r#""9223372036854775807""#, r#""8Ei""#, r#""1e30""#, r#""1n""#, r#""0""#];
const TIMES: &[&str] = &[r#""9999-12-31T23:59:59Z""#, r#""0001-01-01T00:00:01Z""#, r#""1970-01-01T00:00:00Z""#];
const INT_OR_PERCENT: &[&str] = &["2147483647", "0", r#""100%""#, r#""0%""#, r#""2147483647%""#];

/// A place for an extreme value: a path of keys and list indexes in one of the objects.
struct Leaf {
    object: usize,
    path: Vec<String>,
    values: &'static [&'static str],
}

#[tokio::test]
async fn extreme_values_cause_no_panic() {
    let seed = std::env::var("SKIFF_SEED").map_or(1, |seed| seed.parse().expect("a number"));
    let world = world().await;
    let rand = SystemRand::seeded(seed);
    let mut objects = cluster(&world).await;
    let mut leaves = Vec::new();
    for (object, tree) in objects.iter().enumerate() {
        let schema = builtin().kind(tree.text("apiVersion"), tree.text("kind")).unwrap();
        find_leaves(schema, Some(tree), &mut Vec::new(), &mut |path, values| {
            leaves.push(Leaf { object, path, values })
        });
    }

    let mut accepted = 0;
    let mut failures = Vec::new();
    for _ in 0..ROUNDS {
        leaves.sort_by_cached_key(|_| rand.next_u64());
        for Leaf { object, path, values } in &leaves {
            let value = values[rand.next_u64() as usize % values.len()];
            let mut changed = objects[*object].clone();
            *path.iter().map(String::as_str).fold(&mut changed, child) = serde_json::from_str(value).unwrap();
            let Ok(valid) = validate(&world, changed).await else { continue };

            accepted += 1;
            let before = std::mem::replace(&mut objects[*object], valid);
            if catch_unwind(AssertUnwindSafe(|| run_components(&objects))).is_err() {
                failures.push(format!("{} {} = {value}", before.text("kind"), path.join(".")));
                objects[*object] = before;
            }
        }
    }
    assert!(failures.is_empty(), "with seed {seed}, these have caused panics:\n{}", failures.join("\n"));
    assert!(accepted > leaves.len() / 2, "only {accepted} values for {} fields were valid", leaves.len());
}

/// The objects with their defaults. Each is also stored under another name, for the validation of its status.
async fn cluster(world: &World) -> Vec<Tree> {
    let document: Tree = serde_json::from_slice(&yaml::to_json(CLUSTER).unwrap()).unwrap();
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
    world.ok("POST /api/v1/namespaces/default/serviceaccounts", account).await;

    let mut objects = Vec::new();
    for tree in document.items("objects") {
        let mut stored = tree.clone();
        stored.set("metadata.name", format!("stored-{}", tree.text("metadata.name")));
        world.ok(&format!("POST {}", collection(tree)), stored).await;
        objects.push(validate(world, tree.clone()).await.unwrap());
    }
    objects
}

/// The object as the API would store it, or why it would not.
async fn validate(world: &World, mut tree: Tree) -> Result<Tree, Tree> {
    let path = collection(&tree);
    let name = tree.text("metadata.name").to_owned();
    let send = async |line: String, body| match world.send(&line, body).await {
        (200..300, object) => Ok(object),
        (400..500, status) => Err(status),
        (code, status) => panic!("{line}: {code} {status}"),
    };

    let status = tree.unset("status").filter(|status| *status != json!({}));
    let mut valid = send(format!("POST {path}?dryRun=All"), tree).await?;
    if let Some(status) = status {
        let mut stored = send(format!("GET {path}/stored-{name}"), Tree::Null).await?;
        stored.set("status", status);
        let updated = send(format!("PUT {path}/stored-{name}/status?dryRun=All"), stored).await?;
        valid.set("status", updated["status"].clone());
    }
    // Owner references name it so.
    valid.set("metadata.uid", name);
    valid.unset("metadata.managedFields");
    Ok(valid)
}

fn kind_of(tree: &Tree) -> &'static Kind {
    Kind::of_reference(tree.text("apiVersion"), tree.text("kind")).unwrap()
}

fn collection(tree: &Tree) -> String {
    let kind = kind_of(tree);
    let root = if kind.group.is_empty() { "api" } else { "apis" };
    let namespace = if kind.namespaced { "/namespaces/default" } else { "" };
    format!("/{root}/{}{namespace}/{}", kind.api_version(), kind.plural)
}

fn child<'a>(tree: &'a mut Tree, step: &str) -> &'a mut Tree {
    match tree {
        Tree::Array(items) => &mut items[step.parse::<usize>().unwrap()],
        object => &mut object[step],
    }
}

/// Reports the fields of all structures that `tree` has, also those fields that it lacks.
fn find_leaves(
    schema: Schema<'_>,
    tree: Option<&Tree>,
    path: &mut Vec<String>,
    found: &mut dyn FnMut(Vec<String>, &'static [&'static str]),
) {
    let children: Vec<(String, Schema<'_>, Option<&Tree>)> = match (schema.shape(), tree) {
        (Shape::Int32, _) => return found(path.clone(), INT32),
        (Shape::Int64, _) => return found(path.clone(), INT64),
        (Shape::Quantity, _) => return found(path.clone(), QUANTITIES),
        (Shape::Time, _) => return found(path.clone(), TIMES),
        (Shape::IntOrString, _) => return found(path.clone(), INT_OR_PERCENT),
        (Shape::Struct { fields, .. }, Some(tree)) => {
            // The server sets metadata, and pods stand for all templates.
            let fields = fields.iter().filter(|field| field.name != "metadata" && field.name != "template");
            fields.map(|field| (field.name.to_string(), schema.to(field.node), tree.get(&*field.name))).collect()
        }
        (Shape::Map { values, .. }, Some(Tree::Object(map))) => {
            map.iter().map(|(key, value)| (key.to_string(), schema.to(*values), Some(value))).collect()
        }
        (Shape::List { items, .. }, Some(Tree::Array(list))) => {
            list.iter().enumerate().map(|(index, item)| (index.to_string(), schema.to(*items), Some(item))).collect()
        }
        _ => return,
    };
    for (step, schema, tree) in children {
        path.push(step);
        find_leaves(schema, tree, path, found);
        path.pop();
    }
}

fn run_components(trees: &[Tree]) {
    let now = Timestamp::from_secs(NOW + 3_600);
    let object = |tree: &Tree| {
        Object::new(kind_of(tree).key("default", tree.text("metadata.name")), Revision(1), tree.to_string().into())
    };
    let objects: Vec<_> = trees.iter().map(object).collect();
    let snap = Snapshot::of(objects.clone(), now);

    for controller in CONTROLLERS {
        for object in objects.iter().filter(|it| controller.kind.is_some_and(|kind| kind.is(it.key().resource()))) {
            (controller.reconcile)(&snap, object.key(), &mut Plan::new(Arc::new(Settings::default()), None));
        }
    }

    let cluster = Cluster::of(&snap);
    let profile = Profile::default();
    for pod in snap.list::<Pod>("") {
        run_kubelet(&spec::NodePod::parse(&pod.object().bytes()).expect("the kubelet reads every valid pod"), now);
        let info = PodInfo::new(pod);
        if let cycle::Decision::Refused(diagnosis) = cycle::schedule(&cluster, &profile, &info, &mut 0, 0) {
            let _ = preempt::candidates(&cluster, &profile, &info, &diagnosis).and_then(preempt::cheapest);
        }
    }
}

/// What the kubelet computes to start the pod, and for it while it runs, after a failure, and when it ends.
fn run_kubelet(pod: &spec::NodePod, now: Timestamp) {
    let paths = Paths::of("/unused".as_ref());
    let features = Default::default();
    admit::requests_of(&[pod, pod]);
    allocate::allocate(pod.clone(), &allocate::held_by_status(pod), &[pod], &Default::default(), false);
    amounts::of_pod(&pod.spec, Default::default());
    amounts::of_sandbox(&pod.spec, &features);
    sandbox::config(pod, 0, &paths, "", Default::default(), "cluster.local");
    for one in &pod.spec.containers {
        let parts = container::Parts {
            attempt: 0,
            image: &Default::default(),
            env: &BTreeMap::new(),
            mounts: Vec::new(),
            devices: Vec::new(),
            volume_groups: Vec::new(),
            target_id: None,
            memory_capacity: 1 << 30,
            features: &features,
            paths: &paths,
            has_default_seccomp: true,
        };
        container::config(pod, one, parts).unwrap();
    }

    let exit =
        Exit { code: 1, reason: "Error".into(), message: String::new(), started_at: Some(now), finished_at: now };
    for seen in
        [Seen::default(), seen(pod, State::Running { started_at: now }, now), seen(pod, State::Exited(exit), now)]
    {
        for ending in [None, Some(&Ending::Deleted), Some(&Ending::DeadlineExceeded)] {
            let memory = Memory::default();
            let steps = plan::next_steps(pod, ending, &seen, &memory, now);
            let seen = &seen;
            let memory = &memory;
            let steps = &steps;
            let pending = None;
            let host_ips = &[][..];
            let runtime = "containerd";
            let start_time = pod.start_time().unwrap_or(now);
            status::status_of(&status::Facts {
                pod,
                seen,
                memory,
                steps,
                ending,
                pending,
                host_ips,
                runtime,
                start_time,
                now,
            });
        }
    }
}

fn seen(pod: &spec::NodePod, state: State, now: Timestamp) -> Seen {
    let instance = |container: &spec::Container| Instance {
        id: container.name.clone(),
        name: container.name.clone(),
        attempt: 1,
        sandbox_id: "sandbox".into(),
        state: state.clone(),
        created_at: now,
        image: container.image.clone(),
        image_id: String::new(),
        spec_hash: plan::spec_hash(container),
        log_path: String::new(),
        user: None,
        recursive_read_only: Vec::new(),
        devices: Default::default(),
    };
    let sandbox = Sandbox { id: "sandbox".into(), attempt: 0, is_ready: true, on_host_network: false, ips: Vec::new() };
    Seen { sandboxes: vec![sandbox], instances: pod.spec.containers.iter().map(instance).collect() }
}
