//! `skiff rollback`: swaps the installation with the one before the last upgrade. A second run goes forward again.

use anyhow::{Result, ensure};

use super::activation::activate;
use super::attempt::{Attempt, Change, refuse_other_data};
use super::backup::{DelayedSignals, Installation, Staging};
use super::identity::Identity;
use super::init::InitSystem;
use super::layout::Layout;
use super::options::{Options, Switch};
use super::{downgrade, install, request, say};

pub fn run(init: InitSystem, options: Options) -> Result<()> {
    options.wait()?;
    // Files that cannot be read may be the reason for the rollback.
    let installed = request::find_installed(init, &options).ok().flatten();
    let layout = Layout::chosen(&options, &installed.map(|service| service.layout).unwrap_or_default());
    layout.refuse_package()?;

    let staging = Staging::begin(&layout)?;
    install::hide_passwords(&layout)?;
    let installation = Installation::previous(init, layout.clone(), options.linking())?;
    downgrade::check_binary(&layout.previous().join("skiff"))?;
    let running = if options.is_on(Switch::ChangeCluster) { Identity::default() } else { installation.identity() };
    installation.save(&staging.before(), None).map_err(|error| layout.cannot_write(&error))?;

    // The previous version stays until it is restored, so a run that is killed can be repeated.
    let delayed = DelayedSignals::begin()?;
    let restored = installation.restore(&layout.previous()).and_then(|()| expected_after(&installation, running));
    let expected = restored.map_err(|error| installation.undo(&staging.before(), error, Ok))?;
    staging.keep_as_previous()?;
    drop(delayed);

    say(format!("restored {}", installation.version()));
    activate(&Attempt { installation: &installation, staging: &staging, change: Change::Version, expected }, &options)
}

/// The restored settings may lead back to data, a node or a cluster that an upgrade has left, but not to an empty directory
/// or a stale copy.
fn expected_after(installation: &Installation, running: Identity) -> Result<Identity> {
    let restored = installation.effective_locations().map(|found| Identity::in_dir(&found.data_dir, installation.role));
    let mut expected = match restored {
        Ok(restored)
            if restored.is_known() && restored.data_dir.canonicalize().ok() != running.data_dir.canonicalize().ok() =>
        {
            // The data has been copied, and what was written since is only in the copy.
            ensure!(
                restored.state != running.state,
                "the previous settings lead to {}, an older copy of {}: to keep the present settings, run `skiff upgrade {}`",
                restored.data_dir.display(),
                running.data_dir.display(),
                installation.layout.previous().join("skiff").display()
            );
            say(format!("returning to the data in {}", restored.data_dir.display()));
            restored
        }
        _ => running,
    };
    (expected.node, expected.authority, expected.cluster) = (None, None, None);
    refuse_other_data(installation, &expected).map(|()| expected)
}
