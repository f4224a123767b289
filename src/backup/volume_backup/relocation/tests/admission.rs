//! Which requests begin, and on which nodes.

use super::*;

const USES_BOTH: &str =
    r#"spec.volumes=[{"persistentVolumeClaim":{"claimName":"db"}},{"persistentVolumeClaim":{"claimName":"log"}}]"#;

fn asking(kind: &Kind, mut spec: Tree, more: &str) -> World {
    let mut world = World::new(more);
    spec["claimName"] = "db".into();
    world.ask(kind, "m", spec);
    world
}

/// The node that the volume goes to, or why the request does not begin.
fn outcome(mut world: World, directory: Directory) -> String {
    match world.begin(directory) {
        Ok(()) => world.record().unwrap().target.node,
        Err(Obstacle::Waiting(why)) => format!("waits: {why}"),
        Err(Obstacle::Refused(why)) => format!("refused: {why}"),
        Err(Obstacle::Needless(why)) => format!("needless: {why}"),
    }
}

/// Gives the volume `name` the record of a move from n1.
fn set_moving(world: &mut World, name: &str, to: &str, is_source_lost: bool) {
    let mut model = moving("");
    model.begin(Directory::Present).unwrap();
    let target = Place { node: to.into(), path: format!("/srv/new-{name}") };
    let record = Record { target, is_source_lost, ..model.record().unwrap() };

    let snap = world.snap();
    let tree = step::volume_with(&snap, &snap.find("", name).unwrap(), &[record]);
    world.put(PERSISTENT_VOLUME.key("", name), &tree);
}

fn with_companion(more: &str) -> String {
    [&claim_on_n1("log"), &pod(&format!("node=n1 {USES_BOTH}")), more].concat()
}

#[test]
fn a_volume_that_is_about_to_go_is_not_moved() {
    for key in [PERSISTENT_VOLUME.key("", "db"), PERSISTENT_VOLUME_CLAIM.key("default", "db")] {
        let mut world = moving("");
        world.edit(&key, |tree| tree["metadata"]["deletionTimestamp"] = now().to_string().into());
        assert_eq!(outcome(world, Directory::Present), "refused: the claim or its volume is being deleted");
    }

    let owned_by = |owner: &str| moving(&format!("{}pvc db spec.volumeName=db owner={owner}", pod("node=n1")));
    assert!(outcome(owned_by("app-1"), Directory::Present).starts_with("refused: the claim is ephemeral"));
    assert_eq!(outcome(owned_by("app"), Directory::Present), "n2");
}

#[test]
fn files_that_another_volume_shares_stay_unless_their_node_is_lost() {
    let sharing = "pv other spec.hostPath.path=/srv/db/part\n";
    assert_eq!(outcome(moving(sharing), Directory::Present), "refused: the volume shares files with volume other");

    let lost = asking(&VOLUME_MOVE, json!({"fromBackup": true}), &[sharing, &node("n1", OUT_OF_SERVICE)].concat());
    assert_eq!(outcome(lost, Directory::Lost), "n2");
}

#[test]
fn a_move_without_a_backup_needs_its_data() {
    let lost = outcome(moving(&node("n1", OUT_OF_SERVICE)), Directory::Lost);
    assert_eq!(lost, "refused: node n1 is gone or out of service: move the volume from a backup");
    assert_eq!(
        outcome(moving(""), Directory::Missing),
        "refused: n1:/srv/db is missing: restore the volume from a backup"
    );
}

#[test]
fn a_request_that_is_fulfilled_already_changes_nothing() {
    let to_its_node = asking(&VOLUME_MOVE, json!({"nodeName": "n1"}), "");
    assert_eq!(outcome(to_its_node, Directory::Present), "needless: the volume is on node n1");

    let if_missing = asking(&VOLUME_RESTORE, json!({"onlyIfMissing": true}), "");
    assert_eq!(outcome(if_missing, Directory::Present), "needless: the volume has its directory");
}

#[test]
fn the_target_is_a_node_that_takes_pods() {
    for marks in ["", "ready spec.unschedulable=true", &format!("ready {OUT_OF_SERVICE}")] {
        let why = outcome(moving(&node("n2", marks)), Directory::Present);
        assert_eq!(why, "refused: node n2: it is not ready, cordoned or out of service", "{marks}");
    }

    let only_on = |name: &str| {
        let terms = json!([{"matchLabelExpressions": [{"key": "kubernetes.io/hostname", "values": [name]}]}]);
        outcome(moving(&format!("storageclass c allowedTopologies={terms}")), Directory::Present)
    };
    assert_eq!(only_on("n2"), "n2");
    assert_eq!(only_on("n1"), "refused: node n2: it is not in the allowedTopologies of the storage class");
}

#[test]
fn a_tainted_node_is_the_last_choice() {
    let tainted = node("n2", r#"ready spec.taints=[{"key":"gpu","effect":"PreferNoSchedule"}]"#);
    assert_eq!(outcome(moving(&tainted), Directory::Present), "n2");
    assert_eq!(outcome(moving(&[tainted, node("n3", "ready")].concat()), Directory::Present), "n3");
}

#[test]
fn the_node_that_was_asked_for_is_taken_or_its_absence_is_named() {
    let to = |name: &str| asking(&VOLUME_MOVE, json!({"nodeName": name}), &node("n3", "ready"));
    assert_eq!(outcome(to("n3"), Directory::Present), "n3");
    assert_eq!(outcome(to("n9"), Directory::Present), "refused: node n9 does not exist");

    let spec = json!({"nodeName": "n1", "fromBackup": true});
    let back = asking(&VOLUME_MOVE, spec, &node("n1", OUT_OF_SERVICE));
    assert_eq!(outcome(back, Directory::Lost), "refused: node n1 is gone or out of service");

    let mut alone = moving("");
    alone.objects.remove(&NODE.key("", "n2"));
    assert_eq!(outcome(alone, Directory::Present), "refused: the cluster has no other node");
}

#[test]
fn a_new_request_waits_for_those_of_its_companions_to_arrive() {
    let waits = |more: &str, age_secs: u64| {
        let mut world = moving(more);
        let created = (now() - Duration::from_secs(age_secs)).to_string();
        world.edit(&VOLUME_MOVE.key("default", "m"), |tree| tree["metadata"]["creationTimestamp"] = created.into());
        outcome(world, Directory::Present).starts_with("waits")
    };
    assert!(waits(&with_companion(""), 9));
    assert!(!waits(&with_companion(""), 10));
    assert!(!waits(&node("n2", ""), 0));
}

#[test]
fn a_move_goes_where_its_companion_goes() {
    let three_nodes = with_companion(&node("n3", "ready"));

    let mut asked = moving(&three_nodes);
    asked.ask(&VOLUME_MOVE, "other", json!({"claimName": "log", "nodeName": "n3"}));
    assert_eq!(outcome(asked, Directory::Present), "n3");

    let mut begun = moving(&three_nodes);
    set_moving(&mut begun, "log", "n3", false);
    assert_eq!(outcome(begun, Directory::Present), "n3");
}

#[test]
fn a_lost_volume_leaves_behind_only_a_companion_that_is_lost_too() {
    let lost = |more: &str| {
        let objects = with_companion(&[&node("n1", OUT_OF_SERVICE), &node("n3", "ready"), more].concat());
        outcome(asking(&VOLUME_MOVE, json!({"fromBackup": true}), &objects), Directory::Lost)
    };
    assert_eq!(lost(""), "n2");
    assert_eq!(lost(&claim_on_n1("log").replace("n1", "n3")), "n3");
}

#[test]
fn four_moves_run_at_a_time_with_their_companions() {
    let has_turn = |others: &[&str], is_source_lost: bool, more: &str| {
        let mut world = moving(&others.iter().map(|name| claim_on_n1(name)).collect::<String>());
        world.apply(more);
        others.iter().for_each(|name| set_moving(&mut world, name, "n2", is_source_lost));

        let snap = &world.snap();
        let volume = &world.volume();
        let request = &Request::next_for(snap, volume, &[]).unwrap();
        Admission { snap, placement: &Placement::read(snap, "/srv").unwrap(), volume, request }.check_turn().is_ok()
    };
    let four = ["a", "b", "c", "log"];
    assert!(has_turn(&four[..3], false, ""));
    assert!(!has_turn(&four, false, ""));
    assert!(has_turn(&four, false, &with_companion("")));

    // A move that waits for a node takes no turn. One from a backup does not need the old node.
    assert!(has_turn(&four, false, &node("n2", "")));
    assert!(has_turn(&four, false, &node("n1", "")));
    assert!(!has_turn(&four, true, &node("n1", "")));
}

#[test]
fn a_restore_gives_up_the_old_data_only_on_a_plain_and_recent_request() {
    let keeps_old = |mut world: World, directory: Directory| {
        world.begin(directory).unwrap();
        world.record().unwrap().keeps_old
    };
    let restore = |spec: Tree, more: &str| asking(&VOLUME_RESTORE, spec, more);

    assert!(!keeps_old(restore(json!({}), ""), Directory::Present));
    assert!(keeps_old(restore(json!({"keepOldData": true}), ""), Directory::Present));
    assert!(keeps_old(restore(json!({"onlyIfMissing": true}), ""), Directory::Missing));
    assert!(keeps_old(restore(json!({}), &node("n1", OUT_OF_SERVICE)), Directory::Lost));

    let inherited = World { term: Term { start_time: now(), ..new_term() }, ..restore(json!({}), "") };
    assert!(keeps_old(inherited, Directory::Present));
}

#[test]
fn a_restore_in_place_waits_for_no_companion() {
    let mut world = asking(&VOLUME_RESTORE, json!({}), &with_companion(""));
    world.begin(Directory::Present).unwrap();
    assert_eq!(world.record().unwrap().companions, [""; 0]);
}
