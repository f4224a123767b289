//! Takes the server token out of the files that the installer has written for an agent.

use anyhow::Result;

use super::environment::EnvironmentFile;
use super::init::InitSystem;
use super::layout::Layout;
use super::service::{Role, Service};
use skiff_base::fs::write_atomic;

const VARIABLE: &str = "SKIFF_TOKEN";

/// Call it when the agent has joined with `token`. Returns whether a file had the token.
pub fn forget(token: &str) -> Result<bool> {
    let init = InitSystem::detect();
    let layout = Layout::default();
    let services =
        Service::installed_names(init, &layout).into_iter().filter_map(|name| Service::read(init, &layout, &name).ok());

    let mut was_found = false;
    for service in services.filter(|service| service.role == Role::Agent) {
        // A rollback would bring the second file back.
        for path in [service.files().environment, service.layout.previous().join("environment")] {
            let file = EnvironmentFile::read(&path)?;
            if file.variables()?.get(VARIABLE).is_some_and(|value| value.trim() == token) {
                write_atomic(&path, &file.without(VARIABLE), 0o600)?;
                was_found = true;
            }
        }
    }
    Ok(was_found)
}
