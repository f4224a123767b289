//! `SKIFF_REPLICATION_SEEDS` sets the number of runs.

use crate::drbd::Operation;
use crate::faults::{Fault, LASTING, PASSING};
use crate::weakness::Weakness;
use crate::world::World;
use skiff_replication::record::{AttachmentId, Seat};
use skiff_replication::step::Condition;

const TICKS: u32 = 3_000;

fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("SKIFF_REPLICATION_SEEDS").map_or(300, |count| count.parse().unwrap())
}

fn all_faults() -> Vec<Fault> {
    [&PASSING[..], &LASTING].concat()
}

/// A calm site whose pod has written to both copies.
fn paired(seed: u64) -> World<'static> {
    let mut world = World::new(seed, None, None);
    assert!(world.runs_until(|world| world.is_paired() && world.acknowledged.len() > 3), "seed {seed}");
    world
}

fn goes_on_writing(world: &mut World<'_>) -> bool {
    let before = world.acknowledged.len();
    world.runs_until(|world| world.acknowledged.len() > before + 3) && world.breach.is_none()
}

fn has_all_writes_twice(world: &World<'_>) -> bool {
    let images = [Seat::Owner, Seat::Standby].map(|seat| &world.kernels.machines[world.place_of(seat)].image);
    images.iter().all(|image| image.as_ref().is_some_and(|image| world.acknowledged.is_subset(&image.blocks)))
}

/// Returns what has gone wrong.
fn run(world: &mut World<'_>, faults: &[Fault]) -> Option<String> {
    world.suffer(faults, TICKS);
    if world.is_excused {
        return None;
    }

    let may_ask = faults.iter().any(|fault| LASTING.contains(fault));
    let has_recovered = world.recovers();
    if world.breach.is_none() && !has_recovered && !(may_ask && world.asks_a_person()) {
        return Some(format!("the volume is stuck with {:?}", world.record()));
    }
    if world.breach.is_none() && world.is_paired() && !has_all_writes_twice(world) {
        return Some("a copy of a paired volume lacks a write".into());
    }
    world.breach.clone()
}

fn check(faults: &[Fault]) {
    for seed in seeds() {
        if run(&mut World::new(seed, None, None), faults).is_some() {
            let mut world = World::new(seed, None, None);
            world.history = Some(Vec::new());
            let failure = run(&mut world, faults).unwrap();
            panic!("{}\nseed {seed}: {failure}", world.history.unwrap().join("\n"));
        }
    }
}

#[test]
fn passing_faults_lose_no_write_and_need_no_person() {
    check(&PASSING);
}

#[test]
fn restores_and_lost_disks_lose_no_write_unless_a_person_chooses_to() {
    check(&all_faults());
}

#[test]
fn writes_go_on_after_the_loss_of_either_machine_or_disk() {
    let losses = [Fault::PowerCut, Fault::BrownOut, Fault::FailingDisk, Fault::CutLink, Fault::EmptyDisk];
    for (seed, fault) in seeds().zip(losses.into_iter().cycle()) {
        for seat in [Seat::Owner, Seat::Standby] {
            let mut world = paired(seed);
            world.inject(world.place_of(seat), fault);
            assert!(goes_on_writing(&mut world), "seed {seed}: {fault:?} of {seat:?}");
        }
    }
}

#[test]
fn writes_go_on_without_skiff_and_without_servers() {
    for (seed, fault) in seeds().zip([Fault::StoppedSkiff, Fault::NoServer].into_iter().cycle()) {
        let mut world = paired(seed);
        [Seat::Owner, Seat::Standby].into_iter().for_each(|seat| world.inject(world.place_of(seat), fault));
        assert!(goes_on_writing(&mut world) && world.is_paired(), "seed {seed}: {fault:?}");
    }
}

#[test]
fn a_survivor_without_servers_keeps_its_proof_through_a_reset() {
    for (seed, seats) in seeds().zip([[Seat::Owner, Seat::Standby], [Seat::Standby, Seat::Owner]].into_iter().cycle()) {
        let mut world = paired(seed);
        let [dead, survivor] = seats.map(|seat| world.place_of(seat));
        world.inject(survivor, Fault::NoServer);
        world.inject(dead, Fault::PowerCut);
        world.nodes[survivor].round = Default::default();
        world.runs_until(|_| false);

        world.inject(survivor, Fault::PowerCut);
        world.mend(survivor);
        assert!(goes_on_writing(&mut world), "seed {seed}");
    }
}

#[test]
fn one_machine_waits_for_the_other_after_both_have_lost_power() {
    for (seed, seat) in seeds().take(20).zip([Seat::Owner, Seat::Standby].into_iter().cycle()) {
        let mut world = paired(seed);
        let first = world.place_of(seat);
        world.inject(first, Fault::SitePowerCut);
        world.mend(first);
        assert!(!goes_on_writing(&mut world), "seed {seed}");
        assert!(world.recovers() && has_all_writes_twice(&world), "seed {seed}");
    }
}

#[test]
fn the_last_machine_of_an_orderly_shutdown_serves_alone() {
    for (seed, seat) in seeds().zip([Seat::Owner, Seat::Standby].into_iter().cycle()) {
        let mut world = paired(seed);
        let survivor = world.place_of(seat);
        world.nodes.iter_mut().for_each(|node| node.is_leaving = true);
        let is_sealed = |world: &World<'_>| world.nodes[survivor].copy.is_some_and(|(_, note)| note.sealed.is_some());
        assert!(world.runs_until(is_sealed), "seed {seed}");

        world.inject(survivor, Fault::SitePowerCut);
        world.mend(survivor);
        assert!(goes_on_writing(&mut world), "seed {seed}");
    }
}

#[test]
fn a_disk_that_fails_after_the_link_leaves_the_volume_to_the_other_copy() {
    for seed in seeds() {
        let mut world = paired(seed);
        let owner = world.place_of(Seat::Owner);
        world.inject(owner, Fault::StoppedSkiff);
        world.inject(owner, Fault::CutLink);
        assert!(world.runs_until(|world| !world.is_serving(owner)));

        world.inject(owner, Fault::FailingDisk);
        world.nodes[owner].is_stopped = false;
        assert!(goes_on_writing(&mut world), "seed {seed}");
    }
}

#[test]
fn a_split_brain_waits_for_a_person() {
    let mut world = paired(0);
    let places = [Seat::Owner, Seat::Standby].map(|seat| world.place_of(seat));
    world.inject(0, Fault::SitePowerCut);
    for (at, block) in places.into_iter().zip(1_000..) {
        let meddling = [Operation::Up(AttachmentId(0)), Operation::Disarm, Operation::Promote, Operation::Write(block)];
        meddling.into_iter().chain([Operation::Down]).for_each(|operation| assert!(world.kernels.apply(at, operation)));
    }

    assert!(!world.recovers());
    assert_eq!(world.condition_of(Seat::Owner), Some(Condition::Split));
    for (at, block) in places.into_iter().zip(1_000..) {
        assert!(world.kernels.machines[at].image.as_ref().unwrap().blocks.contains(&block));
    }
}

/// Each rule has the faults that show its need soonest, and a seed to begin the search with. If the test gets slow, take
/// the seeds that it prints.
#[test]
fn every_rule_is_needed() {
    use Fault::*;

    for (weakness, faults, first_seed) in [
        (Weakness::OwnerIsNeverArmed, &[CutLink][..], 11),
        (Weakness::OwnerResumesBeforeItsClaim, &[CutLink], 54),
        (Weakness::ClaimKeepsTheLink, &[CutLink, BrownOut], 62),
        (Weakness::StandbyTakesOverWhileJoining, &[CutLink], 140),
        (Weakness::CopiesConnectWhileAlone, &[BrownOut], 79),
        (Weakness::AllLinksHaveOneSecret, &[StoppedSkiff, NewStandby], 11_097),
        (Weakness::StandbyJoinsWithCompleteDisk, &[BrownOut], 6),
        (Weakness::AttachmentOutlivesItsDisk, &[FailingDisk], 183),
        (Weakness::SealOutlivesItsTruth, &[FailingDisk, CutLink], 842),
        (Weakness::LoserResumesWithItsPod, &[CutLink], 11),
        (Weakness::LoserResumesWithItsDisk, &[CutLink], 364),
        (Weakness::PrimaryWritesWithoutData, &[FailingDisk, BrownOut, CutLink], 13_902),
        (Weakness::FailedDiskGetsOnlyChanges, &[FailingDisk], 263),
        (Weakness::RestoreGoesUnnoticed, &[Restore, CutLink], 304),
        (Weakness::AnyPartnerWillDo, &[Restore, NewStandby], 6_979),
        (Weakness::StampIsIgnored, &[OldImage], 0),
        (Weakness::LostCopyIsCreatedAgain, &[EmptyDisk], 0),
        (Weakness::WritesIgnoreTheRevision, &[CutLink], 313),
        (Weakness::StandbyIsReplacedAtAnyStage, &[FailingDisk, NewStandby], 1_971),
    ] {
        let breach = |seed, weakness| {
            let mut world = World::new(seed, weakness, None);
            world.suffer(faults, TICKS);
            world.breach.filter(|_| !world.is_excused)
        };
        let found = (first_seed..first_seed + 20_000).find_map(|seed| Some((seed, breach(seed, Some(weakness))?)));
        println!("{weakness:?}: {found:?}");
        assert!(found.is_some_and(|(seed, _)| breach(seed, None).is_none()), "{weakness:?}");
    }
}
