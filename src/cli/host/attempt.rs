//! A change of an installation, from its first file to its verdict.
//!
//! The files from before become the previous version before any is replaced, and are marked until the verdict. So
//! `skiff rollback` works wherever the run is killed, and the next run knows that the installed files are unproven.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use super::backup::{DelayedSignals, Installation, Staging};
use super::identity::Identity;
use super::layout::ServiceFiles;
use super::options::{Linking, Options, Switch};
use super::say;
use skiff_base::fs::{create_marker, remove_if_exists, write_atomic};

/// In the previous version: the [`Identity`] that the run which has replaced it was waiting for.
const UNPROVEN: &str = "unproven";

/// What happens to the installation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// It gets another binary.
    Version,
    /// A service that has worked gets other flags or variables.
    Settings,
    /// There is nothing to return to: the service is new, or has never worked, or stays as it is.
    NoReturn,
}

pub struct Attempt<'a> {
    pub installation: &'a Installation,
    pub staging: &'a Staging,
    pub change: Change,
    /// What has to run afterwards.
    pub expected: Identity,
}

impl Attempt<'_> {
    /// Runs `write` on the installed files. If it fails, or if the new settings leave the data behind, they are as before.
    ///
    /// `former_binary` is the one that the service has run, which may be elsewhere.
    pub fn replace_files(
        &mut self,
        options: &Options,
        former_binary: Option<&Path>,
        write: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let Self { installation, staging, .. } = *self;
        let layout = &installation.layout;
        let resumes = !options.skips_start() && is_unproven(installation);
        installation.save(&staging.before(), former_binary).map_err(|error| layout.cannot_write(&error))?;

        // Dropped before a service starts, which would inherit the signal mask.
        let _delayed = DelayedSignals::begin()?;
        let becomes_previous = self.change != Change::NoReturn && !resumes;
        if becomes_previous {
            if !options.skips_start() {
                write_atomic(&staging.before().join(UNPROVEN), &serde_json::to_vec(&self.expected)?, 0o600)?;
            }
            staging.keep_as_previous()?;
        }

        // From now on, the file shows that a process has become ready with the new files.
        let ready_file = Some(ServiceFiles::of(&installation.name).ready);
        let removed_file = ready_file.filter(|file| !options.skips_start() && fs::remove_file(file).is_ok());

        let backup = if becomes_previous { layout.previous() } else { staging.before() };
        if let Err(error) = write().and_then(|()| refuse_other_data(installation, &self.expected)) {
            create_marker(removed_file);
            let reinstate = |()| if becomes_previous { staging.reinstate_older() } else { Ok(()) };
            return Err(installation.undo(&backup, error, reinstate));
        }

        if resumes {
            say("the last upgrade was interrupted; if this one fails, the version before that is restored");
            self.change = Change::Version;
        } else if self.change == Change::Settings && installation.is_as_in(&backup) {
            staging.reinstate_older()?;
            self.change = Change::NoReturn;
        }
        Ok(())
    }

    /// The new files stay.
    pub fn conclude(&self) -> Result<()> {
        remove_if_exists(&marker(self.installation))?;
        // `skiff rollback` is for versions. Former settings do not displace one.
        if self.change == Change::Settings && self.staging.has_older() {
            self.staging.reinstate_older()?;
        }
        Ok(())
    }

    /// Puts the previous files back.
    pub fn undo(&self) -> Result<()> {
        let _delayed = DelayedSignals::begin()?;
        self.installation.restore(&self.installation.layout.previous())?;
        self.staging.reinstate_older()
    }
}

/// What the service runs, or has run before a change that was interrupted.
pub fn established_identity(installation: &Installation) -> Identity {
    let recorded = recorded_identity(installation).filter(|_| is_unproven(installation));
    recorded.unwrap_or_else(|| installation.identity())
}

/// A process that starts without its data makes an empty cluster, or a new node, and removes the pods that it finds.
pub fn refuse_other_data(installation: &Installation, expected: &Identity) -> Result<()> {
    // Where the settings cannot be told, the process shows them after its start.
    let Ok(locations) = installation.effective_locations() else { return Ok(()) };
    ensure!(
        expected.is_kept_in(&Identity::in_dir(&locations.data_dir, installation.role)),
        "{} has its data in {}, but would start in {}: set --data-dir, or {}=true to leave that data behind",
        installation.name,
        expected.data_dir.display(),
        locations.data_dir.display(),
        Switch::ChangeCluster.variable()
    );
    Ok(())
}

/// Whether a run has ended before its verdict, and the service has not become ready as expected without it.
fn is_unproven(installation: &Installation) -> bool {
    recorded_identity(installation).is_some_and(|expected| {
        !ServiceFiles::of(&installation.name).ready.exists() || expected.difference(&installation.identity()).is_some()
    })
}

fn recorded_identity(installation: &Installation) -> Option<Identity> {
    // Services share the previous version.
    let previous = Installation::previous(installation.init, installation.layout.clone(), Linking::Skip).ok()?;
    let json = fs::read(marker(installation)).ok().filter(|_| previous.name == installation.name)?;
    serde_json::from_slice(&json).ok()
}

fn marker(installation: &Installation) -> PathBuf {
    installation.layout.previous().join(UNPROVEN)
}
