//! `skiff uninstall`: removes the service, the containers, the data and the programs.
//!
//! The programs go last, so that an interrupted run can be repeated.

use std::fs;
use std::io::{BufRead, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::backup::Installation;
use super::init::InitSystem;
use super::killall::Target;
use super::layout::{CACHE_DIR, ETC_DIR, Layout, ServiceFiles, entries, file_name};
use super::neighbours::{self, KUBELET_DIR};
use super::options::{Linking, Options, Switch};
use super::ownership::{Folder, is_number};
use super::service::{Role, Service};
use super::{erase, links, say, templates};
use skiff_base::fs::{read_if_exists, remove_if_exists, write_atomic};
use skiff_config::DATA_DIR;
use skiff_config::host::Locations;
use skiff_cri::paths::Paths;
use skiff_cri::usual_paths;

/// Of the common supervisors, OpenWrt's procd waits longest before a restart: 5 s.
const RESPAWN_WAIT: Duration = Duration::from_secs(6);
/// What skiff reads or writes in its directory in `/etc`, besides the files of services.
const CONFIGURATION: [&str; 4] = ["config.yaml", "config.yaml.d", "registries.yaml", "skiff.yaml"];
/// Among the logs of pods: those of earlier containers, which only skiff keeps.
const LOG_HISTORY: &str = ".history";

pub fn run(init: InitSystem, options: &Options, data_dir: Option<PathBuf>, is_confirmed: bool) -> Result<()> {
    let names_data_dir = data_dir.is_some();
    let target = Target::find(init, options, data_dir)?;
    let erases_data = !target.locations.is_empty();
    ensure!(erases_data || !names_data_dir || !target.services.is_empty(), "nothing was removed");
    if erases_data && !is_confirmed {
        if std::io::stdin().is_terminal() {
            confirm(&target, std::io::stdin().lock(), std::io::stderr())?;
        } else {
            // Test rigs call the script as they call that of k3s, and have nothing to lose.
            let is_harmless = options.is_on(Switch::Scripted) && !target.locations.iter().any(has_volumes_or_snapshots);
            ensure!(is_harmless, "this would erase the cluster's state and the local volumes: add --yes to confirm");
        }
    }

    let layout = Layout::chosen(options, &target.services.first().map(|it| it.layout.clone()).unwrap_or_default());
    let mut others = Service::installed_names(init, &layout);
    others.retain(|name| target.services.iter().all(|service| service.name != *name));
    let others: Vec<Service> = others.iter().filter_map(|name| Service::read(init, &layout, name).ok()).collect();
    let others: Vec<&Service> = others.iter().filter(|other| !other.layout.is_of_package()).collect();
    let other_agent = others.iter().find(|other| other.role == Role::Agent).map(|other| other.name.as_str());

    target.stop(init, RESPAWN_WAIT)?;
    // While the service's files exist, a repeated run finds the data directory.
    target.locations.iter().try_for_each(|locations| remove_data(locations, other_agent))?;
    for service in &target.services {
        // Under systemd, skiff writes no log file.
        if service.files().runner.exists() || service.files().openrc_script.exists() {
            remove_logs(&service.files())?;
        }
        init.remove(&service.layout, &service.name)?;
    }
    init.release_logind();

    if others.is_empty() && target.locations.iter().any(|it| it.data_dir == Path::new(DATA_DIR)) {
        remove_configuration()?;
    }
    // Only empty ones go.
    for dir in [ETC_DIR, "/opt/containerd/bin", "/opt/containerd/lib", "/opt/containerd"] {
        let _ = fs::remove_dir(dir);
    }

    if layout.is_of_package() {
        say("removed the data; remove the package skiff to finish");
    } else if let Some(other) = others.iter().find(|other| other.layout.bin_dir == layout.bin_dir) {
        target.services.iter().try_for_each(|removed| forget(init, &layout, &removed.name, &other.name))?;
        say(format!("removed; the programs stay for {}", other.name));
    } else if names_data_dir && target.services.is_empty() {
        say("removed the data");
    } else {
        remove_programs(&layout)?;
        say("removed");
    }
    Ok(())
}

fn has_volumes_or_snapshots(locations: &Locations) -> bool {
    let has_entries = |folder: &Path| !entries(&locations.data_dir.join(folder)).is_empty();
    locations.has_data_elsewhere
        || has_entries(Folder::Storage.path())
        || skiff_volumes::provisioned::has_any(&Paths::of(&locations.data_dir).kubelet)
        || has_entries(&Folder::Server.path().join("snapshots"))
}

fn confirm(target: &Target, mut input: impl BufRead, mut output: impl Write) -> Result<()> {
    let dirs: Vec<_> = target.locations.iter().map(|it| it.data_dir.to_string_lossy()).collect();
    write!(output, "This erases the cluster's state and the local volumes in {}. Go on? [y/N] ", dirs.join(" and "))?;

    let mut answer = String::new();
    input.read_line(&mut answer)?;
    ensure!(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"), "nothing was removed");
    Ok(())
}

fn remove_data(locations: &Locations, other_agent: Option<&str>) -> Result<()> {
    let Locations { data_dir, kubeconfig, .. } = locations;
    if is_own_kubeconfig(kubeconfig, data_dir) {
        remove_if_exists(kubeconfig)?;
    }
    if data_dir != Path::new(DATA_DIR) {
        return erase::data_dir(data_dir, other_agent);
    }

    // Before their targets go: a containerd of the host would stumble over a link that leads nowhere.
    for link in usual_paths::cni().into_iter().rev().chain([usual_paths::socket()]) {
        // One in a read-only image must not keep the rest installed.
        if let Err(error) = link.remove() {
            say(format!("warning: cannot remove the link {}: {error}", link.usual.display()));
        }
    }
    remove_pod_logs(&Paths::of(data_dir))?;
    erase::data_dir(data_dir, other_agent)?;

    // Another kubelet, such as that of k3s, has a directory there.
    if neighbours::is_kubelet_dir_linked() {
        remove_if_exists(Path::new(KUBELET_DIR))?;
    }
    Ok(())
}

/// The user's other files stay: one may be the only key to the backups.
fn remove_configuration() -> Result<()> {
    let dir = Path::new(ETC_DIR);
    CONFIGURATION.iter().try_for_each(|name| erase::remove_tree(&dir.join(name)))?;
    if !entries(dir).is_empty() {
        say(format!("kept {ETC_DIR}: what is left there may not be skiff's"));
    }
    Ok(())
}

/// `--write-kubeconfig` may name a file that skiff has never written, or into which the user has merged other clusters.
fn is_own_kubeconfig(file: &Path, data_dir: &Path) -> bool {
    let Ok(text) = fs::read_to_string(file) else { return false };
    let has = |name: &str| {
        let pem = fs::read(data_dir.join("server/tls").join(name));
        pem.is_ok_and(|pem| !pem.is_empty() && text.contains(&BASE64.encode(pem)))
    };
    let clusters = text.lines().filter(|line| line.trim_start().starts_with("server:")).count();
    clusters == 1 && (has("server-ca.crt") || has("client-admin.crt"))
}

/// Every kubelet of the machine has its logs in the same two directories.
fn remove_pod_logs(paths: &Paths) -> Result<()> {
    let history = paths.pod_logs.join(LOG_HISTORY);
    let is_own = |dir: &PathBuf| {
        let name = file_name(dir);
        name.rsplit_once('_').is_some_and(|(_, uid)| !uid.is_empty() && paths.pod(uid).exists())
            || history.join(&*name).exists()
    };
    let own: Vec<PathBuf> = entries(&paths.pod_logs).into_iter().filter(is_own).collect();

    for link in entries(&paths.container_logs) {
        if fs::read_link(&link).is_ok_and(|target| own.iter().any(|dir| target.starts_with(dir))) {
            remove_if_exists(&link)?;
        }
    }
    own.iter().chain([&history]).try_for_each(|dir| erase::remove_tree(dir))?;

    if neighbours::other_kubelet().is_none() {
        // Only empty ones go.
        let _ = fs::remove_dir(&paths.pod_logs);
        let _ = fs::remove_dir(&paths.container_logs);
    }
    Ok(())
}

fn remove_logs(files: &ServiceFiles) -> Result<()> {
    let rotated = format!("{}.", file_name(&files.log));
    let is_rotated = |file: &PathBuf| {
        file_name(file).strip_prefix(&rotated).is_some_and(|rest| is_number(rest.strip_suffix(".gz").unwrap_or(rest)))
    };

    let mut logs = entries(&files.log.with_file_name(""));
    logs.retain(|file| *file == files.log || is_rotated(file));
    logs.extend(Some(files.log_rotation.clone()).filter(|file| file.exists()));
    Ok(logs.iter().try_for_each(|file| remove_if_exists(file))?)
}

/// Takes a removed service out of the files that it has shared with `other`.
fn forget(init: InitSystem, layout: &Layout, removed: &str, other: &str) -> Result<()> {
    // A rollback would bring it back.
    if Installation::previous(init, layout.clone(), Linking::Skip).is_ok_and(|previous| previous.name == removed) {
        erase::remove_tree(&layout.previous())?;
    }

    // They do not turn to `other`: whoever runs the uninstaller twice must not lose a second cluster.
    for command in ["killall", "uninstall"] {
        let script = layout.script(command);
        if read_if_exists(&script)?.is_some_and(|text| text.contains(&format!("SKIFF_INSTALL_NAME={removed} "))) {
            write_atomic(&script, templates::retired_script(command, removed, other).as_bytes(), 0o755)?;
        }
    }
    Ok(())
}

fn remove_programs(layout: &Layout) -> Result<()> {
    links::remove(layout)?;
    erase::remove_tree(&layout.lib_dir())?;
    erase::remove_tree(Path::new(CACHE_DIR))?;

    let programs = [layout.script("install"), layout.script("killall"), layout.script("uninstall"), layout.binary()];
    Ok(programs.iter().filter(|file| file.exists()).try_for_each(|file| remove_if_exists(file))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_yes_confirms_the_erasure_of_the_named_directories() {
        let at = |dir: &str| Locations {
            data_dir: dir.into(),
            kubeconfig: PathBuf::new(),
            config_file: None,
            token_file: None,
            has_node: true,
            needs_cni_plugin: false,
            has_data_elsewhere: false,
        };
        let target = Target { services: Vec::new(), locations: vec![at("/a"), at("/b")] };
        let is_confirmed = |answer: &str| {
            let mut question = Vec::new();
            let result = confirm(&target, answer.as_bytes(), &mut question);
            assert!(question.ends_with(b"local volumes in /a and /b. Go on? [y/N] "));
            result.is_ok()
        };

        assert_eq!(["y\n", " Yes\r\n"].map(is_confirmed), [true; 2]);
        assert_eq!(["", "\n", "n\ny\n", "yesterday\n"].map(is_confirmed), [false; 4]);
    }
}
