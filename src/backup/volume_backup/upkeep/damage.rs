//! Finds the damage in a repository, and takes it out, so that the next backup stores the lost data again.

use super::inventory::{Survey, total_bytes};
use super::{Upkeep, damaged};
use crate::repository::RepositoryError;
use skiff_backup::repositories::files::{File, Folder};
use skiff_restic::Error as ResticError;

/// Up to this size, every examination and every check reads all data.
const SMALL_BYTES_MAX: u64 = 64 << 20;
/// The salvage of each pack takes a run of restic. Further packs are only set aside.
const SALVAGED_PACKS_MAX: usize = 100;

/// A reason to examine a repository although its files seem unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Doubt {
    /// A backup has failed, or a restore before it got any data.
    Structure,
    /// A restore has failed in the middle of the data.
    Data,
}

/// Says what has to be read before a backup relies on the repository.
pub struct Examination {
    survey: Survey,
    reads_all: bool,
}

/// The result of reading all files of a repository.
pub enum Findings {
    /// No key or no config opens it.
    Lost,
    DamagedFiles(Vec<File>),
}

impl Examination {
    fn of(survey: Survey, doubt: Option<Doubt>) -> Option<Self> {
        // Without an index, a backup refers to nothing that is there.
        let has_content = survey.has(Folder::Index) || survey.has(Folder::Snapshots);
        // The inventory cannot show what was lost of a backup that another leader has made.
        let is_outdated = !survey.has_inventory || survey.added.iter().any(|file| file.folder == Folder::Snapshots);
        let is_needed = has_content && (survey.has_losses() || is_outdated || doubt.is_some());
        let reads_all = doubt == Some(Doubt::Data) || total_bytes(&survey.files) <= SMALL_BYTES_MAX;
        is_needed.then_some(Self { survey, reads_all })
    }

    /// Whether files were lost or overwritten. Then no backup may start until restic has vouched for the rest.
    pub fn is_required(&self) -> bool {
        self.survey.has_losses()
    }
}

impl Upkeep<'_> {
    /// Plans the examination before a backup. Returns `None` if the repository is as this server has left it.
    pub async fn examination(&self, doubt: Option<Doubt>) -> Result<Option<Examination>, RepositoryError> {
        let survey = self.survey().await?;
        // The folder was emptied or moved away.
        if survey.has_lost_files && !survey.has(Folder::Index) && !survey.has(Folder::Snapshots) {
            self.save_inventory(&[]).await;
        }
        Ok(Examination::of(survey, doubt))
    }

    pub async fn examine(&self, examination: &Examination) -> Result<(), RepositoryError> {
        let Examination { survey, reads_all } = examination;
        self.expect_sound(if *reads_all { &survey.files } else { &survey.touched }).await?;
        self.explain(self.repository.check_structure().await, survey).await?;
        self.note_sound(survey).await;
        Ok(())
    }

    /// Runs the scheduled check, which reads one of the `parts` of the data.
    pub async fn check(&self, part: u32, parts: u32) -> Result<(), RepositoryError> {
        let survey = self.survey().await?;
        self.expect_sound(&survey.touched).await?;

        let parts = if total_bytes(&survey.files) <= SMALL_BYTES_MAX { 1 } else { parts };
        self.explain(self.repository.check(part, parts).await, &survey).await?;
        self.note_sound(&survey).await;
        Ok(())
    }

    /// Reads every file. restic names too few of the damaged ones, and in other words in each version.
    pub async fn find_damage(&self) -> Result<Findings, RepositoryError> {
        match self.prove_keys(self.files().entrance().await?).await {
            Err(error) if error.is_damage() => return Ok(Findings::Lost),
            proven => proven?,
        }
        self.expect_no_locks().await?;

        let mut found = Vec::new();
        for file in self.files().content().await? {
            if self.files().is_damaged(&file).await? {
                found.push(file);
            }
        }
        Ok(Findings::DamagedFiles(found))
    }

    /// Leaves a repository whose index lists only sound data. The caller has excluded all jobs.
    ///
    /// Damaged snapshots stay. Without the newest one, a restore would take an older backup and say nothing.
    pub async fn mend(&self, findings: Findings) -> Result<(), RepositoryError> {
        let files = self.files();
        // A restic that has opened the repository goes on writing, even if its key is gone.
        self.expect_no_locks().await?;
        match findings {
            Findings::Lost => {
                tracing::warn!(repository = %self.repository.id, "nothing opens a repository; moving it to its folder lost");
                files.give_up().await?;
            }
            Findings::DamagedFiles(found) if self.has_begun().await? => self.take_out(&found).await?,
            Findings::DamagedFiles(_) => (),
        }
        self.save_inventory(&files.content().await?).await;
        Ok(())
    }

    /// Returns the snapshots that are damaged, or lack data. The repository must have been mended.
    pub async fn broken_snapshots(&self) -> Result<Vec<File>, RepositoryError> {
        let mut broken = Vec::new();
        let mut readable = Vec::new();
        for file in self.files().list(Folder::Snapshots).await? {
            if self.files().is_damaged(&file).await? { broken.push(file) } else { readable.push(file) }
        }

        if readable.is_empty() || self.are_whole(&readable).await? {
            return Ok(broken);
        }

        // A pack that was missing or unreadable during the repair may be back.
        self.repository.reindex().await?;
        let mut groups = vec![readable.as_slice()];
        while let Some(group) = groups.pop() {
            match (self.are_whole(group).await?, group) {
                (true, _) => (),
                (false, [file]) => broken.push(file.clone()),
                (false, _) => groups.extend(group.chunks(group.len().div_ceil(2))),
            }
        }

        // A pack that has vanished meanwhile fails the check of any snapshot, and also this check of none.
        self.repository.check_snapshots(&[]).await?;
        Ok(broken)
    }

    /// Takes a broken snapshot out of the repository. The caller has to know that a later backup is whole.
    pub async fn set_aside(&self, snapshot: &File) -> Result<(), RepositoryError> {
        Ok(self.files().set_aside(snapshot).await?)
    }

    async fn are_whole(&self, snapshots: &[File]) -> Result<bool, RepositoryError> {
        let ids: Vec<String> = snapshots.iter().map(|file| file.name.clone()).collect();
        match self.repository.check_snapshots(&ids).await {
            Err(ResticError::Damaged(_)) => Ok(false),
            checked => Ok(checked.map(|()| true)?),
        }
    }

    async fn take_out(&self, suspects: &[File]) -> Result<(), RepositoryError> {
        let files = self.files();
        // An outage of a share can look like bad blocks for as long as it lasts.
        let mut found = Vec::new();
        for file in suspects {
            if files.is_damaged(file).await? {
                found.push(file);
            }
        }
        let of = |folder: Folder| Vec::from_iter(found.iter().copied().filter(|file| file.folder == folder));
        let indexes = of(Folder::Index);
        let packs = of(Folder::Data);

        for index in &indexes {
            files.set_aside(index).await?;
        }
        if !packs.is_empty() && self.repository.version().await?.salvages_packs() {
            // restic salvages only what the index lists.
            if !indexes.is_empty() {
                self.repository.reindex().await?;
            }
            for pack in packs.iter().take(SALVAGED_PACKS_MAX) {
                if let Err(error) = self.salvage(pack).await {
                    tracing::warn!(%error, pack = pack.name, "cannot save the readable part of a damaged pack");
                }
            }
        }
        for pack in &packs {
            files.set_aside(pack).await?;
        }
        Ok(self.repository.reindex().await?)
    }

    async fn salvage(&self, pack: &File) -> Result<(), RepositoryError> {
        self.files().copy_aside(pack).await?;
        Ok(self.repository.salvage(&pack.name).await?)
    }

    async fn expect_sound(&self, files: &[File]) -> Result<(), RepositoryError> {
        for file in files {
            if self.files().is_damaged(file).await? {
                return Err(damaged(format!("the file {} is not as it was written", file.path())));
            }
        }
        Ok(())
    }

    /// To restic, a bad block looks like a destination that fails.
    async fn explain(&self, checked: Result<(), ResticError>, survey: &Survey) -> Result<(), RepositoryError> {
        if matches!(checked, Err(ResticError::Backend(_))) && self.files().is_in_directory() {
            self.expect_sound(&survey.files).await?;
        }
        Ok(checked?)
    }

    /// What a failed backup has added stays out of the inventory, so that it is still known as left over.
    async fn note_sound(&self, survey: &Survey) {
        if survey.has_losses() || (!survey.has_inventory && survey.has(Folder::Snapshots)) {
            self.save_inventory(&survey.files).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::upkeep::inventory::tests::survey;

    #[test]
    fn a_repository_is_examined_if_it_has_lost_files_is_unknown_or_is_in_doubt() {
        let plan = |inventory: Option<&str>, now: &str, doubt: Option<Doubt>| {
            Examination::of(survey(inventory, now), doubt).map(|it| (it.is_required(), it.reads_all))
        };
        let known = Some("d10 i20 s30");
        assert_eq!(plan(known, "d10 i20 s30 d40", None), None);
        assert_eq!(plan(None, "d10", Some(Doubt::Structure)), None);

        assert_eq!(plan(known, "i20 s30", None), Some((true, false)));
        assert_eq!(plan(known, "s30", None), Some((true, true)));
        assert_eq!(plan(None, "d10 i20 s30", None), Some((false, false)));
        assert_eq!(plan(known, "d10 i20 s30", Some(Doubt::Data)), Some((false, true)));
        // Another leader has made a backup, whose pack is gone.
        assert_eq!(plan(known, "d10 i20 s30 i40 s50", None), Some((false, false)));
    }
}
