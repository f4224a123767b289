//! Takes the server token out of the settings of an installed agent.

use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::environment::EnvironmentFile;
use super::init::InitSystem;
use super::k3s::K3S_DIR;
use super::layout::Layout;
use super::quoting::{quote, quote_for_unit};
use super::service::{Role, Service};
use skiff_base::fs::write_atomic;
use skiff_base::text;
use skiff_config::host::Locations;
use skiff_config::{CONFIG_FILE, file, secrets};

const VARIABLE: &str = "SKIFF_TOKEN";

/// Call it when the agent has joined with `token`. Returns the files that have to keep the token.
pub fn forget(token: &str) -> Result<Vec<PathBuf>> {
    let init = InitSystem::detect();
    let layout = Layout::default();
    let services = Service::installed_names(init, &layout).into_iter();
    let (agents, servers): (Vec<Service>, Vec<Service>) = services
        .filter_map(|name| Service::read(init, &layout, &name).ok())
        .partition(|service| service.role == Role::Agent);

    let mut kept = Vec::new();
    for agent in &agents {
        // A rollback would bring the second file back.
        for path in [agent.files().environment, agent.layout.previous().join("environment")] {
            let file = EnvironmentFile::read(&path)?;
            if file.variables()?.get(VARIABLE).is_some_and(|value| value.trim() == token) {
                write_atomic(&path, &file.without(VARIABLE), 0o600)?;
            }
        }

        if agent.flags.iter().any(|flag| flag.contains(token)) {
            kept.push(agent.layout.unit(&agent.name));
        }
        // Earlier releases wrote the flag into these, and an upgrade keeps them.
        let of_previous = ["unit", "runner", "upgrade"].map(|name| agent.layout.previous().join(name));
        for path in of_previous.iter().chain([&agent.files().upgrade_command]) {
            kept.extend(rewrite(path, token, |_, text| without_flag(text, token))?);
        }

        // A server may read the same files, and has the token anyway.
        if servers.is_empty() {
            kept.extend(forget_in_files(agent.locations()?, token)?);

            // The installer may have copied these. They stay as they are, for a way back to k3s.
            for path in config_files(&Path::new(K3S_DIR).join("config.yaml"))? {
                kept.extend(rewrite(&path, token, |_, _| None)?);
            }
        }
    }
    secrets::close_to_others(&kept);
    Ok(kept)
}

fn forget_in_files(locations: Locations, token: &str) -> Result<Vec<PathBuf>> {
    let config_file = locations.config_file.unwrap_or_else(|| CONFIG_FILE.into());
    let mut kept = Vec::new();
    for path in config_files(&config_file)? {
        kept.extend(rewrite(&path, token, |path, text| file::without_secret(text, token).filter(|_| is_own(path)))?);
    }
    if let Some(path) = locations.token_file {
        kept.extend(rewrite(&path, token, |path, _| is_own(path).then(String::new))?);
    }
    Ok(kept)
}

fn config_files(main: &Path) -> Result<Vec<PathBuf>> {
    Ok([file::drop_ins(main)?, vec![main.to_owned()]].concat())
}

/// A file elsewhere may be on a share or a stick from which other machines still have to join.
fn is_own(path: &Path) -> bool {
    path.starts_with("/etc")
}

/// Returns `None` if somebody has written the token in another way than an installer does.
fn without_flag(text: &str, token: &str) -> Option<String> {
    let mut text = text.to_owned();
    for flag in ["--token", "-t"] {
        for words in [vec![flag, token], vec![&format!("{flag}={token}")]] {
            let for_shell: String = words.iter().flat_map(|word| [" ".into(), quote(word)]).collect();
            let for_unit: String = words.iter().flat_map(|word| [" ".into(), quote_for_unit(word)]).collect();
            for (written, end) in [&for_shell, &for_unit].into_iter().flat_map(|it| [(it, " "), (it, "\n")]) {
                text = text.replace(&format!("{written}{end}"), end);
            }
        }
    }
    (!text.contains(token)).then_some(text)
}

/// Returns the path if the file still has the token. `edit` gets the path without links, and the text.
fn rewrite(path: &Path, token: &str, edit: impl Fn(&Path, &str) -> Option<String>) -> Result<Option<PathBuf>> {
    if !path.exists() {
        return Ok(None);
    }
    let cannot_read = || format!("cannot read {}", path.display());
    let text = text::read(path).with_context(cannot_read)?;
    if !text.contains(token) {
        return Ok(None);
    }

    let path = path.canonicalize().with_context(cannot_read)?;
    let Some(edited) = edit(&path, &text) else { return Ok(Some(path)) };
    let before = path.metadata().with_context(cannot_read)?;
    write_atomic(&path, edited.as_bytes(), before.mode() & 0o777)?;
    chown(&path, Some(before.uid()), Some(before.gid()))
        .with_context(|| format!("cannot give {} back to its owner", path.display()))?;
    tracing::info!(file = %path.display(), "removed the server token, which an agent needs only to join");
    Ok(None)
}
