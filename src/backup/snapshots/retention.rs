//! Deletes old snapshots: those that the [`Ledger`] has, and the orphans that a survey finds.

use std::collections::BTreeSet;
use std::path::Path;

use crate::destination::Shelf;
use crate::ledger::{self, Ledger, Place};
use crate::name::{self, Name, Retention};
use crate::timetable::is_future;
use crate::{Backup, entries, files, repositories, volumes};
use skiff_base::error::ErrorChain;
use skiff_base::health::Fault;
use skiff_base::service::Scope;
use skiff_object::Timestamp;

static NOT_PRUNED: Fault = Fault::warning(
    "SnapshotsNotPruned",
    "old snapshots cannot be deleted at the destination, which fills up",
    "Let skiff delete there. The server's log has the error, and skiff tries again after the next snapshot.",
);

/// How many snapshots with one prefix stay.
#[derive(Clone, Copy)]
pub struct Rule<'a> {
    pub prefix: &'a str,
    pub keep: usize,
    pub keep_bytes: u64,
}

impl Backup {
    /// Names the node name that this server had until this start, for the snapshots of earlier versions.
    pub fn adopt_snapshots_of(&self, node: &str) {
        self.former_nodes.lock().push(node.to_owned());
    }

    /// Locks the ledger, which also keeps out other snapshots.
    pub(crate) async fn ledger(&self) -> tokio::sync::MutexGuard<'_, Ledger> {
        let mut ledger = self.ledger.lock().await;
        self.follow_incarnation(&mut ledger).await;
        ledger
    }

    /// Makes `ledger` that of the present incarnation.
    pub(crate) async fn follow_incarnation(&self, ledger: &mut Ledger) {
        let Some(own) = self.lineage().filter(|own| !ledger.is_of(&own.incarnation)) else { return };

        let stored = Ledger::read(&self.config.ledger).unwrap_or_else(|error| {
            tracing::warn!(error = %ErrorChain(&error), "cannot read which snapshots are this server's; keeping all");
            Ledger::default()
        });
        *ledger = stored.continued_by(&own);
        if !self.has_private_folder() {
            ledger.forget_inherited();
        }
        self.adopt(ledger).await;

        self.note(|journal| {
            journal.lineage.take_if(|known| known.incarnation != own.incarnation);
            journal.lineage.get_or_insert(own);
        });
    }

    /// Nobody else writes into this server's data directory.
    pub(crate) fn has_private_folder(&self) -> bool {
        self.config.folder.parent() == self.config.ledger.parent()
    }

    /// Adds the snapshots that an earlier version saved on this server. Their content is the proof: it has the IDs of
    /// the members, and every new cluster and every restore has other ones.
    async fn adopt(&self, ledger: &mut Ledger) {
        let listed = ledger::former_names(&self.config.ledger);
        let mut nodes = self.former_nodes.lock().clone();
        nodes.push(self.node.clone());

        let mut found = Vec::new();
        for file in files(&self.config.folder) {
            let Some(name) = Name::parse(&file).filter(|name| !name.is_unique()) else { continue };
            let prefix = nodes.iter().find_map(|node| name.prefix_before(node));
            let prefix = prefix.or(listed.contains(&file).then_some(self.config.name.as_str()));
            let Some(prefix) = prefix.filter(|_| !ledger.owns(&file, Place::Folder)) else { continue };

            let path = self.config.folder.join(&file);
            let members = Scope::blocking(move || skiff_store::read_snapshot_members(&path)).await;
            if members.is_ok_and(|members| members.contains(self.store.id())) {
                found.push((name.secs, prefix.to_owned(), file));
            }
        }

        if !found.is_empty() {
            found.sort();
            found.into_iter().for_each(|(_, prefix, file)| ledger.add(&prefix, file));
            ledger.write(&self.config.ledger);
        }
    }

    pub(crate) fn scheduled_rule(&self) -> Rule<'_> {
        Rule { prefix: &self.config.name, keep: self.config.keep, keep_bytes: self.config.keep_bytes }
    }

    /// Applies `rule` everywhere. Call it only when the destination has the newest snapshot.
    pub(crate) async fn prune(&self, ledger: &mut Ledger, rule: Rule<'_>) {
        self.prune_folder(ledger, rule);
        let pruned = self.prune_destination(ledger, rule).await;
        NOT_PRUNED.set(rule.prefix, pruned.is_err().then_some(""));
        match pruned {
            Ok(left) => {
                let is_here = |file: &String| !matches!(self.config.folder.join(file).try_exists(), Ok(false));
                ledger.forget(rule.prefix, |file| !left.contains(file) && !is_here(file));
                ledger.write(&self.config.ledger);
            }
            // They stay in the ledger for the next time.
            Err(error) => tracing::warn!(error = %ErrorChain(&error), "cannot delete old snapshots"),
        }
    }

    pub(crate) fn prune_folder(&self, ledger: &Ledger, rule: Rule<'_>) {
        for name in expired(ledger, rule, Place::Folder, files_with_sizes(&self.config.folder)) {
            self.delete(&name);
        }
    }

    /// Returns the names of the snapshots that remain there.
    async fn prune_destination(
        &self,
        ledger: &Ledger,
        rule: Rule<'_>,
    ) -> Result<BTreeSet<String>, repositories::Error> {
        let shelf = self.destination().await?;
        if shelf.place() == Place::Folder {
            return Ok(BTreeSet::new());
        }

        let mut left: BTreeSet<String> = self.list(shelf).await?.into_iter().collect();
        // The limit of the size is for this server's disk.
        let there = left.iter().map(|name| (name.clone(), 0)).collect();
        let needed = self.needed_by_volume_backups(ledger, rule, &left);
        for old in expired(ledger, rule, Place::Destination, there).into_iter().filter(|old| !needed.contains(old)) {
            self.delete_from(shelf, &old).await?;
            left.remove(&old);
        }
        Ok(left)
    }

    /// The data of a volume is often useless without the Secrets of its time, such as the password of a database.
    fn needed_by_volume_backups(&self, ledger: &Ledger, rule: Rule<'_>, there: &BTreeSet<String>) -> Vec<String> {
        let Some(retention) = self.volume_retention.get().filter(|_| rule.prefix == self.config.name) else {
            return Vec::new();
        };
        let now = self.now();
        let saved = ledger.series(rule.prefix).filter(|file| there.contains(*file));
        let dated = saved.filter_map(|file| Some((Timestamp::from_secs(Name::parse(file)?.secs), file.clone())));
        let mut dated: Vec<(Timestamp, String)> = dated.filter(|(time, _)| !is_future(*time, now)).collect();
        dated.reverse();
        retention.newest_of_periods(&dated, |(time, _)| *time).into_iter().map(|(_, file)| file.clone()).collect()
    }

    /// Call it only when the destination has the newest snapshot.
    pub(crate) async fn prune_orphans(&self, ledger: &Ledger) {
        if self.journal.lock().quiet_before().is_none() {
            return;
        }

        let destination = self.destination().await.ok().filter(|shelf| shelf.place() == Place::Destination);
        for shelf in [destination, Some(Shelf::Folder)] {
            let Some(shelf) = shelf else { continue };
            let Some(survey) = self.survey(Some(shelf)).await else { continue };
            let orphans = self.observe(ledger, |server| survey.orphans(server, shelf.place())).unwrap_or_default();
            for name in orphans {
                if let Err(error) = self.delete_from(shelf, &name).await {
                    return tracing::warn!(error = %ErrorChain(&error), "cannot delete old snapshots");
                }
            }
        }
    }

    async fn delete_from(&self, shelf: Shelf<'_>, name: &str) -> Result<(), repositories::Error> {
        match shelf {
            Shelf::Bucket(s3) => s3.delete(name).await?,
            Shelf::Directory(directory) => directory.delete(name).await?,
            Shelf::Folder => {
                self.delete(name);
                return Ok(());
            }
        }
        tracing::info!(name, "deleted an old snapshot at the destination");
        Ok(())
    }

    pub(crate) fn delete(&self, name: &str) {
        match std::fs::remove_file(self.config.folder.join(name)) {
            Ok(()) => tracing::info!(name, "deleted an old snapshot"),
            Err(error) => tracing::warn!(name, %error, "cannot delete an old snapshot"),
        }
    }

    /// Deletes what a crash left of this server's snapshots and, on a full disk, those beyond the retention limits: no
    /// new snapshot would do that.
    pub(crate) async fn free_space(&self) {
        let ledger = self.ledger().await;
        let folder = &self.config.folder;

        let is_private = self.has_private_folder();
        for file in entries(folder) {
            let is_listed = file.strip_suffix(".partial").is_some_and(|name| ledger.owns(name, Place::Folder));
            if is_listed || (is_private && name::is_partial_of(&file, &self.node)) {
                self.delete(&file);
            }
        }

        if self.config.schedule.is_some() && self.check_space(folder).is_err() {
            self.prune_folder(&ledger, self.scheduled_rule());
            self.prune_folder(&ledger, volumes::RULE);
        }
    }
}

/// The files in `place` that `rule` does not keep. The one that was saved last stays, whatever the clock said.
pub fn expired(ledger: &Ledger, rule: Rule<'_>, place: Place, mut there: Vec<(String, u64)>) -> Vec<String> {
    let saved: BTreeSet<String> = ledger.series(rule.prefix).cloned().collect();
    there.retain(|(file, _)| saved.contains(file) && ledger.owns(file, place));

    let present = ledger.series(rule.prefix).filter(|file| there.iter().any(|(name, _)| name == *file));
    let Some(newest) = present.last() else { return Vec::new() };
    let Rule { prefix, keep, keep_bytes } = rule;
    Retention { prefix, node: "", saved: &saved, newest, keep, keep_bytes }.expired(there)
}

/// Names and sizes of all snapshots in `folder`.
fn files_with_sizes(folder: &Path) -> Vec<(String, u64)> {
    let size = |file: &String| std::fs::metadata(folder.join(file)).map_or(0, |data| data.len());
    files(folder).into_iter().map(|file| (file.clone(), size(&file))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn where_the_last_snapshot_is_missing_the_one_before_it_stays() {
        // The clock was set back before the last one.
        let saved = ["a-n-1.x.snapshot", "a-n-900.y.snapshot", "a-n-5.z.snapshot"];
        let mut ledger = Ledger::new("c1");
        saved.iter().for_each(|file| ledger.add("a", (*file).to_owned()));

        let there = saved[..2].iter().map(|file| ((*file).to_owned(), 1)).collect();
        let rule = Rule { prefix: "a", keep: 1, keep_bytes: u64::MAX };
        assert_eq!(expired(&ledger, rule, Place::Folder, there), ["a-n-1.x.snapshot"]);
    }
}
