//! The problems of replicated volumes. Pure.

use std::collections::HashSet;

use super::report::Problem;
use super::volumes::{Objects, shortened};
use skiff_client::volumes::{Claim, Volume};
use skiff_object::view::Node;
use skiff_object::{Timestamp, TreePath};
use skiff_volume_api::replicated::{Health, PROVISIONER, ReplicatedVolume, STAYS_LOCAL, name_of};

/// A new volume, a handover and a takeover pass through states that are no problem.
const SETTLING_SECS: i64 = 30;

pub fn problems(objects: &Objects, bound: &[(Claim, &Volume)], now: Timestamp) -> Vec<Problem> {
    let ready = objects.nodes.iter().filter(|node| node.view::<Node>().is_ready());
    let ready: HashSet<&str> = ready.map(|node| node.key().name()).collect();
    let volumes = objects.replicated.iter().filter_map(|object| ReplicatedVolume::read(object).ok());

    let mut found = Vec::new();
    for volume in volumes.filter(|volume| volume.spec.retirement.is_none() && !volume.status.is_erased()) {
        let is_used = bound.iter().any(|(_, it)| name_of(it).as_deref() == Some(volume.name()));
        if is_used || volume.spec.order.is_some() {
            let health = volume.status.health(|node| ready.contains(node));
            found.extend(of_volume(&volume, health, now).map(|problem| problem.about("claim", &volume.spec.claim)));
        }
    }

    let replicating = objects.classes.iter().filter(|class| class.tree().text("provisioner") == PROVISIONER);
    let replicating: HashSet<&str> = replicating.map(|class| class.key().name()).collect();
    let local =
        bound.iter().filter(|(_, volume)| replicating.contains(volume.class_name()) && name_of(volume).is_none());
    found.extend(local.filter(|(claim, _)| claim.meta().annotation(STAYS_LOCAL).is_none()).map(|(claim, _)| {
        let name = format!("{}/{}", claim.namespace(), claim.name());
        let message = format!("claim {name} has a local volume, although its class is for replicated ones");
        let remedy = format!("Run `skiff volume convert {name} --to replicated`, or confirm it with `--to local`.");
        Problem::warning("VolumeNotReplicated", message, remedy).about("claim", &name)
    }));
    found
}

fn of_volume(volume: &ReplicatedVolume, health: Health, now: Timestamp) -> Option<Problem> {
    let ReplicatedVolume { spec, status, object } = volume;
    let (claim, owner) = (&spec.claim, &status.owner_node);
    let obstacle = status.obstacle().map(|why| shortened(&why));
    let because = obstacle.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
    let since = status.unpaired_time.or(object.meta().creation_timestamp).unwrap_or(now);
    let is_settling = obstacle.is_none() && (0..SETTLING_SECS).contains(&now.secs_since(since));
    let correct = "Correct what the message names, and skiff goes on by itself.";

    Some(match health {
        Health::Undecided if spec.order.is_none() => Problem::error(
            "VolumeUndecided",
            format!(
                "the volume of claim {claim} waits, because no running node can prove that it has all writes{because}"
            ),
            format!("Bring its machines and disks back. If one is lost for good, run `skiff volume choose {claim}`."),
        ),
        _ if is_settling && health != Health::Paired => return None,
        _ if spec.order.is_some() => Problem::warning(
            "VolumeNotCreated",
            format!("claim {claim} gets no replicated volume: {}", obstacle?),
            correct,
        ),
        Health::Resyncing(_) => Problem::warning(
            "VolumeHasOneCopy",
            format!("only node {owner} has all data of claim {claim}, and node {} is catching up", status.standby_node),
            format!("Keep node {owner} running. `skiff volume list` shows the progress."),
        ),
        Health::OneCopy => Problem::warning(
            "VolumeHasOneCopy",
            format!("only node {owner} has all data of claim {claim}{because}"),
            format!("Keep node {owner} running, and bring the other node back or add one. It gets a copy by itself."),
        ),
        Health::Recovering if status.is_served() && status.is_paired() => Problem::warning(
            "VolumeOwnerDown",
            format!("node {owner} is down, and keeps the volume of claim {claim} for its pods"),
            format!(
                "Pods that can run on node {} fail over by themselves, so correct the selectors of the others. If the \
                 machine is gone for good, run `skiff node remove {owner}`.",
                status.standby_node
            ),
        ),
        Health::Recovering | Health::Undecided | Health::Unplaced => Problem::error(
            "VolumeNotServed",
            format!("no node serves the volume of claim {claim}: {}", obstacle?),
            correct,
        ),
        Health::Paired if status.had_differences => Problem::warning(
            "CopiesDiffered",
            format!(
                "the copies of claim {claim} differed at their comparison, and both now have the data of the owner"
            ),
            "Check the disks and the memory of both machines, and have the application check its data.",
        ),
        Health::Paired => Problem::warning(
            "VolumeImpaired",
            format!("the volume of claim {claim} has a problem: {}", obstacle?),
            correct,
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;
    use skiff_object::{Object, Revision};
    use skiff_volume_api::replicated::{REPLICATED_VOLUME, Status};

    fn reason(health: Health, status: Status) -> String {
        let tree = json!({"metadata": {"name": "v"}, "spec": {"claim": "shop/db"}});
        let object = Object::new(REPLICATED_VOLUME.key("", "v"), Revision(1), tree.to_string().into());
        let volume = ReplicatedVolume { status, ..ReplicatedVolume::read(&object).unwrap() };
        of_volume(&volume, health, Timestamp::from_secs(1000)).map(|problem| problem.reason).unwrap_or_default()
    }

    #[test]
    fn one_copy_is_reported_unless_it_is_a_passing_state() {
        let since = |secs| Status { unpaired_time: Some(Timestamp::from_secs(secs)), ..Status::default() };
        assert_eq!(reason(Health::OneCopy, since(990)), "");
        assert_eq!(reason(Health::OneCopy, since(900)), "VolumeHasOneCopy");
        assert_eq!(reason(Health::Resyncing(5), since(900)), "VolumeHasOneCopy");
        // A wrong clock must not hide it.
        assert_eq!(reason(Health::OneCopy, since(9000)), "VolumeHasOneCopy");
        assert_eq!(reason(Health::Undecided, since(999)), "VolumeUndecided");
        assert_eq!(reason(Health::Paired, Status::default()), "");
        assert_eq!(reason(Health::Paired, Status { had_differences: true, ..Status::default() }), "CopiesDiffered");
    }
}
