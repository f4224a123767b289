//! Deletes old snapshots, and only those that the [`Ledger`] has.

use std::collections::BTreeSet;
use std::path::Path;

use crate::ledger::{self, Ledger, Place};
use crate::name::{self, Name, Retention};
use crate::s3::Depth;
use crate::{Backup, entries, files, repositories, volumes};
use skiff_base::error::ErrorChain;
use skiff_base::service::Scope;
use skiff_client::identity::Identity;

/// How many snapshots with one prefix stay.
#[derive(Clone, Copy)]
pub(crate) struct Rule<'a> {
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
        let identity = {
            let state = self.store.state();
            Identity::find(|key| state.get(key))
        };
        let Some(identity) = identity.filter(|identity| !ledger.is_of(identity.incarnation())) else { return ledger };

        let stored = Ledger::read(&self.config.ledger).inspect_err(|error| {
            tracing::warn!(error = %ErrorChain(error), "cannot read which snapshots are this server's; keeping all");
        });
        let stored = stored.ok().filter(|stored| stored.is_of(identity.incarnation()));
        *ledger = stored.unwrap_or_else(|| Ledger::new(identity.incarnation()));
        self.adopt(&mut ledger).await;
        ledger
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
        match self.prune_destination(ledger, rule).await {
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
        let directory = self.copies().await?;
        let there = match (&self.s3, directory) {
            (Some(s3), _) => s3.list().await?.into_iter().map(|item| (item.name, item.bytes)).collect(),
            (None, Some(directory)) => directory.list("", Depth::Children).await?.files,
            (None, None) => Vec::new(),
        };

        let mut left: BTreeSet<String> = there.iter().map(|(name, _)| name.clone()).collect();
        for old in expired(ledger, Rule { keep_bytes: u64::MAX, ..rule }, Place::Destination, there) {
            if let Some(s3) = &self.s3 {
                s3.delete(&old).await?;
            } else if let Some(directory) = directory {
                directory.delete(&old).await?;
            }
            tracing::info!(name = old, "deleted an old snapshot at the destination");
            left.remove(&old);
        }
        Ok(left)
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

        // Nobody else writes into this server's data directory.
        let is_private = folder.parent() == self.config.ledger.parent();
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
fn expired(ledger: &Ledger, rule: Rule<'_>, place: Place, mut there: Vec<(String, u64)>) -> Vec<String> {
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
