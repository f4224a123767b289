//! Moves that take the directory on a disk that has survived its node.

use super::*;
use skiff_volume_api::relocation::PREFERS_DIRECTORY;

const SURVIVOR: &str = "n2:/srv/db";

/// The request of `skiff restore` for a volume of the lost node n1.
fn restoring(more: &str) -> World {
    let mut world = World::new(&[&node("n1", OUT_OF_SERVICE), more].concat());
    world.ask(&VOLUME_MOVE, "m", json!({"claimName": "db", "fromBackup": true}));
    world.edit(&VOLUME_MOVE.key("default", "m"), |tree| {
        tree["metadata"]["annotations"] = json!({PREFERS_DIRECTORY: "true"});
    });
    world
}

/// The record with which the request begins if these directories exist.
fn survivor(world: &World, existing: &[&str]) -> Result<Option<Record>, Obstacle> {
    let snap = &world.snap();
    let volume = &world.volume();
    let request = &Request::next_for(snap, volume, &[]).unwrap();
    let admission = Admission { snap, placement: &Placement::read(snap, "/srv").unwrap(), volume, request };

    let source = admission.source()?;
    let mut found = admission.survivor_places(&source)?;
    found.retain(|place| existing.contains(&place.to_string().as_str()));
    let target = admission.choose_survivor(found)?;
    target.map(|target| admission.survivor_record(source, target, &world.term)).transpose()
}

fn with_path(mut world: World, path: &str) -> World {
    world.edit(&PERSISTENT_VOLUME.key("", "db"), |tree| tree["spec"]["local"]["path"] = path.into());
    world
}

#[test]
fn a_surviving_directory_is_taken_and_never_erased_however_the_move_ends() {
    let interruptions: [fn(&mut World); 3] =
        [|_| (), |world| world.term = new_term(), |world| drop(world.objects.remove(&VOLUME_MOVE.key("default", "m")))];
    for (number, interrupt) in interruptions.into_iter().enumerate() {
        for steps in 0..STEPS {
            let mut world = restoring("");
            world.directories = BTreeMap::from([(SURVIVOR.to_owned(), 1)]);
            let record = survivor(&world, &[SURVIVOR]).unwrap().unwrap();
            world.term.known.insert(record.id.clone());
            world.write(&[record]);

            let is_intact = |world: &World| assert_eq!(world.directories.get(SURVIVOR), Some(&world.last_write));
            world.run(steps, is_intact);
            interrupt(&mut world);
            world.run(STEPS, is_intact);

            assert!(world.record().is_none());
            assert!(number == 2 || world.current() == SURVIVOR, "{}", world.current());
        }
    }
}

#[test]
fn the_disk_may_be_at_its_old_path_or_at_the_directory_of_the_new_node() {
    let world = with_path(restoring(""), "/mnt/ssd/db");
    for place in ["n2:/mnt/ssd/db", SURVIVOR] {
        assert_eq!(survivor(&world, &[place]).unwrap().unwrap().target.to_string(), place);
    }
    assert_eq!(survivor(&world, &[]), Ok(None));
}

#[test]
fn a_failover_takes_no_directory() {
    let mut world = World::new(&node("n1", OUT_OF_SERVICE));
    world.ask(&VOLUME_MOVE, "m", json!({"claimName": "db", "fromBackup": true}));
    assert_eq!(survivor(&world, &[SURVIVOR]), Ok(None));
}

#[test]
fn a_directory_that_may_have_other_data_is_taken_only_on_request() {
    let refusal = |world: &World, existing: &[&str]| format!("{:?}", survivor(world, existing).unwrap_err());
    assert!(refusal(&restoring(&node("n3", "ready")), &[SURVIVOR, "n3:/srv/db"]).contains("both"));
    assert!(refusal(&restoring("pv other spec.hostPath.path=/srv/db\n"), &[SURVIVOR]).contains("shares files"));

    let mut world = with_path(restoring(""), "/srv/shop/data");
    assert!(refusal(&world, &["n2:/srv/shop/data"]).contains("skiff volume move default/db --to n2"));
    world.ask(&VOLUME_MOVE, "m", json!({"claimName": "db", "nodeName": "n2"}));
    assert!(survivor(&world, &["n2:/srv/shop/data"]).unwrap().is_some());
}
