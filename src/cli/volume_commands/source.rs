//! The backup from which a restore takes its data, and what its user has to know about that backup. Pure.

use super::inventory::Backup;
use super::text;
use skiff_client::volumes::Claim;
use skiff_object::Timestamp;
use skiff_volume_api::backups::{BackupPhase, Consistency};
use skiff_volume_api::newest::{Candidate, Doubt, default_source};

/// The completed backup `name`. For an empty name, the one that the leader would choose for the claim.
pub fn choose<'a>(
    backups: &'a [Backup],
    claim: &Claim,
    name: &str,
    now: Timestamp,
) -> Result<Option<&'a Backup>, Doubt> {
    if !name.is_empty() {
        return Ok(backups.iter().find(|backup| backup.name == name && backup.status.phase == BackupPhase::Completed));
    }

    let made = backups.iter().filter(|it| it.is_usable_by(claim) || (it.is_kept_for(claim) && it.flaw().is_some()));
    let candidates = made.map(|backup| Candidate {
        name: backup.name.clone(),
        backup: backup.flaw().map_or(Ok(backup), Err),
        rank: backup.rank(now),
        consistency: backup.status.consistency,
        is_foreign: backup.is_foreign,
    });
    default_source(candidates, claim.meta())
}

/// Sentences on what is wrong with `chosen`, and on the newer backups of the claim that a restore passes over.
pub fn caveats(chosen: &Backup, backups: &[Backup], claim: &Claim, now: Timestamp) -> Vec<String> {
    let mut caveats = Vec::new();
    if chosen.status.consistency == Some(Consistency::Live) {
        caveats.push(format!(
            "the backup {} is Live: its files are not of one moment, so a database in it may be damaged",
            chosen.name
        ));
    }
    if chosen.is_foreign {
        caveats.push(format!("the backup {} was made by another copy of this cluster", chosen.name));
    }
    if !chosen.status.message.is_empty() {
        caveats.push(format!("the backup {} has a warning: {}", chosen.name, chosen.status.message));
    }

    let newest = |is_wanted: fn(&Backup) -> bool| {
        let newer = backups.iter().filter(|it| it.is_usable_by(claim) && it.rank(now) > chosen.rank(now));
        newer.filter(|backup| is_wanted(backup)).max_by_key(|backup| backup.rank(now))
    };
    let live = newest(|backup| !backup.is_foreign && backup.status.consistency == Some(Consistency::Live));
    let foreign = newest(|backup| backup.is_foreign);
    for (backup, why) in [(live, "is Live and so not consistent"), (foreign, "is of another copy of this cluster")] {
        caveats.extend(backup.map(|Backup { name, status, .. }| {
            let age = text::age(status.start_time, now);
            format!("the newer backup {name} ({age} old) {why}; to take it, restore with --backup {name}")
        }));
    }

    let passed = backups.iter().filter(|it| it.is_kept_for(claim) && it.rank(now) >= chosen.rank(now));
    let flawed = passed.filter(|it| it.name != chosen.name).filter_map(|it| Some((it, it.flaw()?)));
    let newest_flawed = flawed.max_by_key(|(backup, _)| backup.rank(now));
    caveats.extend(newest_flawed.map(|(backup, flaw)| format!("the backup {} {flaw}", backup.name)));
    caveats
}

#[cfg(test)]
mod tests {
    use skiff_object::kind::PERSISTENT_VOLUME_CLAIM;
    use skiff_object::tree::json;
    use skiff_object::{Object, Revision};
    use skiff_volume_api::backups::VOLUME_BACKUP;
    use skiff_volume_api::newest::FOREIGN;

    use super::*;

    fn backup(name: &str, sequence: i64, consistency: &str) -> Backup {
        let labels = if name == "copy" { json!({FOREIGN: "true"}) } else { json!({}) };
        let status = json!({
            "phase": "Completed", "repository": "c1/shop/db_u1", "consistency": consistency,
            "startTime": "1970-01-01T00:00:00Z", "provenance": {"sequence": sequence},
        });
        let tree = json!({"metadata": {"labels": labels}, "status": status});
        Backup::read(&Object::new(VOLUME_BACKUP.key("shop", name), Revision(1), tree.to_string().into())).unwrap()
    }

    #[test]
    fn a_newest_backup_that_is_gone_or_rewritten_needs_a_decision() {
        let claim = json!({"metadata": {"uid": "u1"}}).to_string();
        let claim = Object::new(PERSISTENT_VOLUME_CLAIM.key("shop", "db"), Revision(1), claim.into());
        let claim = Claim::new(&claim).unwrap();
        let mut backups = [backup("good", 1, "Frozen"), backup("gone", 2, "Frozen"), backup("cut", 3, "Frozen")];
        backups[1].status.phase = BackupPhase::Failed;
        backups[1].status.snapshot_id = "1".into();
        backups[2].status.consistency = None;

        let doubt = choose(&backups, &claim, "", Timestamp::UNIX_EPOCH).err().unwrap().to_string();
        for part in ["cut was rewritten", "gone is missing", "--backup good"] {
            assert!(doubt.contains(part), "{doubt}");
        }
        assert!(choose(&backups, &claim, "good", Timestamp::UNIX_EPOCH).unwrap().is_some());
    }

    #[test]
    fn a_restore_names_what_it_passes_over_and_what_is_weak() {
        let claim = json!({"metadata": {"uid": "u1"}}).to_string();
        let claim = Object::new(PERSISTENT_VOLUME_CLAIM.key("shop", "db"), Revision(1), claim.into());
        let claim = Claim::new(&claim).unwrap();
        let backups = [backup("good", 1, "Frozen"), backup("torn", 2, "Live"), backup("copy", 3, "Frozen")];
        let now = Timestamp::from_secs(30);
        let said = |name: &str| caveats(choose(&backups, &claim, name, now).unwrap().unwrap(), &backups, &claim, now);

        assert_eq!(
            said(""),
            [
                "the newer backup torn (30s old) is Live and so not consistent; to take it, restore with --backup torn",
                "the newer backup copy (30s old) is of another copy of this cluster; to take it, restore with --backup copy",
            ]
        );
        assert!(said("torn")[0].starts_with("the backup torn is Live"));
        assert_eq!(said("copy"), ["the backup copy was made by another copy of this cluster"]);
    }
}
