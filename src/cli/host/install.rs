//! `skiff install`: puts a binary and the files of its service in place, and starts it.
//!
//! Everything is prepared and checked before the installation changes, and a failed change is undone.

use std::fs::{self, File, Metadata, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, anyhow, bail};

use super::activation::activate;
use super::attempt::{Attempt, Change, established_identity};
use super::backup::{Installation, Staging, duplicate, is_same_file, sync_parent};
use super::environment::{Environment, K3S_MARKER, NO_PLANS_MARKER};
use super::identity::Identity;
use super::init::{InitSystem, is_in_path};
use super::layout::{ETC_DIR, Layout, ServiceFiles, entries};
use super::options::{Options, PlanStep, Switch};
use super::request::{self, Request};
use super::service::Service;
use super::{downgrade, edits, k3s, links, overrides, ownership, say, templates};
use skiff_base::fs::{private_dir, read_if_exists, remove_if_exists, write_atomic};
use skiff_config::host::Locations;
use skiff_runtime::embedded::Payload;

const CANNOT_WRITE: &str = "cannot write the files of the service";

pub fn run(init: InitSystem, mut options: Options, arguments: Vec<String>) -> Result<()> {
    options.wait()?;
    if let Some(step) = options.plan_step()? {
        return run_plan_step(init, &options, &as_installed(init, request::from_arguments(&options, arguments)?), step);
    }

    let request = Request::read(init, &mut options, arguments)?;
    let service = &request.service;
    service.layout.refuse_package()?;
    let staging = Staging::begin(&service.layout)?;
    let binary = stage_binary(&options, &service.layout, &staging)?;
    hide_passwords(&service.layout)?;

    let installed = request::same_name(init, service);
    let foreseen = overrides::foresee(init, service, installed.as_ref());
    overrides::refuse_other_command(init, service, installed.as_ref().is_some_and(|it| it.flags != service.flags))?;
    let k3s_files =
        if k3s::adopts_files(&options, &foreseen.locations()?) { k3s::Copies::make()? } else { Default::default() };
    check(&options, &foreseen, &binary)?;

    // The files of k3s may have changed them.
    let locations = foreseen.locations()?;
    let data_dir = locations.data_dir.clone();
    if data_dir.is_dir() || options.path("IMAGES").is_some() {
        ownership::note_before_installing(&data_dir)?;
    }
    install_images(&options, &data_dir)?;

    let installation = installation_of(init, &options, service, locations);
    let former_binary = former_binary(init, service, installed.as_ref()).filter(|_| request.replaced.is_none());
    let mut attempt = begin(&installation, &staging, former_binary.as_deref(), &binary);
    attempt.expected = request.expected(&options, attempt.expected, attempt.change, &data_dir);

    let replaced = attempt.replace_files(&options, former_binary.as_deref(), || {
        let written = install_programs(&options, &service.layout, &binary)
            .and_then(|()| write_service(init, &options, &request))
            .and_then(|()| write_scripts(service, &data_dir))
            .and_then(|()| enable(init, &options, service));
        written.context(CANNOT_WRITE)
    });
    // Only an empty one is removed.
    replaced.inspect_err(|_| drop(fs::remove_dir(ETC_DIR)))?;
    k3s_files.keep();

    if let Some(replaced) = &request.replaced {
        remove_replaced(init, replaced, &service.layout)?;
    }
    activate(&attempt, &options)
}

/// The upgrade command passes the arguments of the installation that wrote it. The service may have others by now.
fn as_installed(init: InitSystem, recorded: Service) -> Service {
    let installed = request::same_name(init, &recorded).and_then(|installed| overrides::known_in_full(init, installed));
    let Some(Service { role, flags, .. }) = installed else { return recorded };
    let mut service = Service { role, flags, ..recorded };
    // Others could see them among the arguments of the check.
    request::hide_installed_secrets(&mut service);
    service
}

/// Replaces the programs. The unit and the environment file change only if secrets have to move from one to the other.
fn run_plan_step(init: InitSystem, options: &Options, service: &Service, step: PlanStep) -> Result<()> {
    service.layout.refuse_package()?;
    let staging = Staging::begin(&service.layout)?;
    let binary = stage_binary(options, &service.layout, &staging)?;
    overrides::refuse_other_command(init, service, false)?;
    check(options, service, &binary)?;
    if step == PlanStep::Download {
        return Ok(());
    }
    hide_passwords(&service.layout)?;

    let locations = service.locations()?;
    let data_dir = locations.data_dir.clone();
    let hiding = request::same_name(init, service).map(Request::hiding_secrets).transpose()?.flatten();
    let installation = installation_of(init, options, service, locations);
    let mut attempt = begin(&installation, &staging, Some(&service.layout.binary()), &binary);
    attempt.replace_files(options, None, || {
        let written = install_programs(options, &service.layout, &binary)
            .and_then(|()| hiding.iter().try_for_each(|request| write_service(init, options, request)))
            .and_then(|()| if has_scripts(service) { write_scripts(service, &data_dir) } else { Ok(()) });
        written.context(CANNOT_WRITE)
    })?;
    activate(&attempt, options)
}

/// What the installed service with this name runs, however it was installed.
fn former_binary(init: InitSystem, service: &Service, installed: Option<&Service>) -> Option<PathBuf> {
    let is_installed = Service::installed_names(init, &service.layout).contains(&service.name);
    let named = installed.and_then(|installed| installed.program.clone()).filter(|program| program.is_absolute());
    [Some(service.layout.binary()), named].into_iter().flatten().find(|binary| is_installed && binary.is_file())
}

fn begin<'a>(
    installation: &'a Installation,
    staging: &'a Staging,
    former_binary: Option<&Path>,
    new_binary: &Path,
) -> Attempt<'a> {
    let Some(former_binary) = former_binary else {
        return Attempt { installation, staging, change: Change::NoReturn, expected: Identity::default() };
    };

    let expected = established_identity(installation);
    let has_worked = expected.is_known() || ServiceFiles::of(&installation.name).ready.exists();
    let change = match is_same_file(new_binary, former_binary) {
        false => Change::Version,
        true if has_worked => Change::Settings,
        true => Change::NoReturn,
    };
    Attempt { installation, staging, change, expected }
}

/// Earlier versions have left the address of a mirror readable for everybody, also if it has a password.
pub fn hide_passwords(layout: &Layout) -> Result<()> {
    for script in [layout.script("install"), layout.previous().join("install")] {
        let text = read_if_exists(&script)?.unwrap_or_default();
        if text.lines().any(|line| line.strip_prefix("url=").is_some_and(may_have_password)) {
            let closed = fs::set_permissions(&script, Permissions::from_mode(0o700));
            closed.with_context(|| format!("cannot hide the password in {}", script.display()))?;
        }
    }
    Ok(())
}

fn may_have_password(url: &str) -> bool {
    url.contains('@')
}

fn installation_of(init: InitSystem, options: &Options, service: &Service, locations: Locations) -> Installation {
    Installation {
        init,
        layout: service.layout.clone(),
        linking: options.linking(),
        name: service.name.clone(),
        role: service.role,
        has_node: locations.has_node,
        kubeconfig: locations.kubeconfig,
    }
}

/// Returns a durable copy of the binary to install, which has run from its file system.
fn stage_binary(options: &Options, layout: &Layout, staging: &Staging) -> Result<PathBuf> {
    let source =
        options.path("BINARY").map_or_else(std::env::current_exe, Ok).context("cannot find this executable")?;
    if !source.is_file() {
        bail!("SKIFF_INSTALL_BINARY: {} does not exist", source.display());
    }

    // A download is skiff's own. Somebody else's file may be overwritten in place later, so it is not linked.
    let staged = staging.dir.join("skiff");
    let is_own = source.starts_with(layout.lib_dir()) || source == layout.binary();
    let copied = if is_own { duplicate(&source, &staged) } else { fs::copy(&source, &staged).map(drop) };
    let copied = copied.and_then(|()| fs::set_permissions(&staged, Permissions::from_mode(0o755)));
    copied.and_then(|()| File::open(&staged)?.sync_all()).map_err(|error| layout.cannot_write(&error))?;

    for payload in [Payload::find(&staged)?, Payload::find_shim(&staged)?].iter().flatten() {
        payload.verify()?;
    }
    let version = Command::new(&staged).arg("--version").stdin(Stdio::null()).output();
    if !version.is_ok_and(|output| output.status.success()) {
        bail!(
            "the binary does not run on this machine; check that it is built for {} and that {} is not mounted noexec",
            std::env::consts::ARCH,
            layout.bin_dir.display()
        );
    }
    downgrade::check_binary(&staged)?;
    Ok(staged)
}

/// Lets the new binary examine the machine and the settings.
fn check(options: &Options, service: &Service, binary: &Path) -> Result<()> {
    if options.is_on(Switch::SkipCheck) || options.skips_start() {
        return Ok(());
    }

    let mut check = Command::new(binary);
    check.args(["check", "--quiet", service.role.as_str()]).args(&service.flags).current_dir("/").stdin(Stdio::null());
    // Machines are often provisioned side by side, so the server may start later.
    check.envs(&service.variables).env("SKIFF_CHECK_ALLOW_UNREACHABLE", "true");
    let path = options.variables.get("PATH").map_or("", String::as_str);
    check.env("PATH", format!("{path}:{}", service.layout.bin_dir.display()));

    let output = check.output().context("cannot run `skiff check`")?;
    let report = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() {
        report.lines().for_each(say);
        return Ok(());
    }
    let cause = report.lines().find(|line| !line.starts_with("warning")).unwrap_or("`skiff check` has failed");
    bail!("{} (SKIFF_INSTALL_SKIP_CHECK=true skips this check)", cause.trim_start_matches("error:").trim_start())
}

/// Moves the image archives of a bundle to the node.
fn install_images(options: &Options, data_dir: &Path) -> Result<()> {
    let folder = data_dir.join(ownership::IMAGES);
    for archive in options.path("IMAGES").iter().flat_map(|dir| entries(dir)) {
        private_dir(&folder)?;
        // The node ignores hidden files, so it reads no half archive.
        let draft = folder.join(".installing");
        let target = folder.join(archive.file_name().unwrap_or_default());
        remove_if_exists(&draft)?;
        let moved = duplicate(&archive, &draft).and_then(|()| fs::rename(&draft, target));
        moved.map_err(|error| anyhow!("cannot write to {}: {error}; free some space", data_dir.display()))?;
    }
    Ok(())
}

/// Replaces the binary atomically. A running skiff keeps the old one until it restarts.
fn install_programs(options: &Options, layout: &Layout, staged: &Path) -> Result<()> {
    let binary = layout.binary();
    fs::rename(staged, &binary).and_then(|()| sync_parent(&binary)).map_err(|error| layout.cannot_write(&error))?;
    // A moved file keeps the SELinux label of the staging directory, with which systemd may not start it.
    if is_in_path("restorecon") {
        let _ = Command::new("restorecon").arg(&binary).stderr(Stdio::null()).status();
    }
    links::update(layout, options.linking())?;

    match options.path("SCRIPT") {
        Some(script) => copy_file(&script, &layout.installer()),
        None => Ok(()),
    }
}

fn write_service(init: InitSystem, options: &Options, request: &Request) -> Result<()> {
    let service = &request.service;
    let files = service.files();
    fs::create_dir_all(ETC_DIR).with_context(|| format!("cannot create {ETC_DIR}"))?;

    write_upgrade_source(options, request)?;
    write_environment(options, request)?;

    if init.has_units() {
        // An image may not have it yet.
        let dir = &service.layout.systemd_dir;
        fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let installed = init.find_unit(&service.layout, &service.name);
        let unit = service.layout.unit(&service.name);
        update(installed.as_ref().unwrap_or(&unit), &unit, 0o644, |text| match text {
            Some(text) => edits::unit(text, service),
            None => templates::unit(service),
        })?;
    }
    if init != InitSystem::Systemd {
        update(&files.runner, &files.runner, 0o700, |text| match text {
            Some(text) => edits::runner(text, service),
            None => templates::runner(service),
        })?;
        rotate_log(service)?;
    }
    if init == InitSystem::OpenRc {
        update(&files.openrc_script, &files.openrc_script, 0o755, |text| match text {
            Some(text) => edits::openrc_script(text, service),
            None => templates::openrc_script(service),
        })?;
    }

    init.reload()
}

/// The scripts belong to the service that was installed last.
fn has_scripts(service: &Service) -> bool {
    let script = fs::read_to_string(service.layout.script("uninstall"));
    script.is_ok_and(|text| text.contains(&templates::exports(service)))
}

fn write_scripts(service: &Service, data_dir: &Path) -> Result<()> {
    write(&service.layout.script("killall"), &templates::killall_script(service, data_dir), 0o755)?;
    write(&service.layout.script("uninstall"), &templates::uninstall_script(service, data_dir), 0o755)
}

fn enable(init: InitSystem, options: &Options, service: &Service) -> Result<()> {
    if options.is_on(Switch::SkipEnable) { Ok(()) } else { init.enable(&service.layout, &service.name) }
}

/// Writes to `path` what `edit` makes of the file `installed`, if there is one. A closed one stays so: it may have secrets.
fn update(installed: &Path, path: &Path, mode: u32, edit: impl FnOnce(Option<&str>) -> String) -> Result<()> {
    let Some(metadata) = installed.metadata().ok().filter(Metadata::is_file) else {
        return write(path, &edit(None), mode);
    };
    let before = skiff_base::text::read(installed).with_context(|| format!("cannot read {}", installed.display()))?;
    let after = edit(Some(&before));
    // An unchanged one may be a link, and stays one.
    if after == before && installed == path {
        Ok(())
    } else {
        write(path, &after, mode & (metadata.permissions().mode() | 0o700))
    }
}

/// Keeps the address and the key of the releases, for `skiff-install.sh` and for Plans.
fn write_upgrade_source(options: &Options, request: &Request) -> Result<()> {
    let service = &request.service;
    let layout = &service.layout;
    let command = service.files().upgrade_command;
    // Neither an upgrade from a file nor new flags change where releases are downloaded from.
    let names_source = match request.kept {
        Some(_) => options.text("URL").is_some(),
        // A moved binary has no installer beside it.
        None => options.releases_url().is_some() || options.releases_key().is_some() || !layout.installer().is_file(),
    };
    let stays = |file: &Path| !names_source && file.is_file();

    match options.releases_url().zip(options.releases_key()) {
        _ if options.is_on(Switch::SkipPlans) => remove_if_exists(&command)?,
        _ if stays(&command) => (),
        Some((url, key)) if layout.installer().is_file() => {
            copy_file(&key, &layout.release_key())?;
            write(&command, &templates::upgrade_command(service, options, url, options.wait()?), 0o700)?;
        }
        source => {
            if source.is_some() {
                say("warning: Plans cannot upgrade this machine: found no verified install.sh to keep");
            } else if command.is_file() {
                say("warning: Plans can no longer upgrade this machine: run the install.sh of a release on it");
            }
            remove_if_exists(&command)?;
        }
    }

    let script = layout.script("install");
    if !layout.installer().is_file() || stays(&script) {
        return Ok(());
    }
    let key = command.is_file().then(|| layout.release_key());
    let url = options.releases_url().unwrap_or_default();
    let mode = if may_have_password(url) { 0o700 } else { 0o755 };
    write(&script, &templates::install_script(service, url, key.as_deref()), mode)
}

fn write_environment(options: &Options, request: &Request) -> Result<()> {
    let Service { layout, variables, .. } = &request.service;
    let files = request.service.files();
    let markers = [(K3S_MARKER, request.uses_k3s_variables), (NO_PLANS_MARKER, options.is_on(Switch::SkipPlans))];
    let environment = Environment {
        files: &files,
        variables,
        markers: markers.into_iter().filter_map(|(marker, applies)| applies.then_some(marker)).collect(),
        has_upgrade_command: files.upgrade_command.is_file(),
        extra_path: layout.bundled_runtime().is_dir().then_some(&layout.bin_dir),
    };

    let content = environment.render(&request.kept.clone().unwrap_or_default());
    Ok(write_atomic(&files.environment, &content, 0o600)?)
}

/// Without a journal, the log would fill the disk.
fn rotate_log(service: &Service) -> Result<()> {
    let files = service.files();
    if !files.log_rotation.with_file_name("").is_dir() {
        say(format!("warning: {} grows without a limit; install logrotate and run this again", files.log.display()));
    } else if !files.log_rotation.exists() {
        write(&files.log_rotation, &templates::log_rotation(&files.log), 0o644)?;
    }
    Ok(())
}

/// Stops and removes the service of the other role. Its data stays.
fn remove_replaced(init: InitSystem, replaced: &Service, layout: &Layout) -> Result<()> {
    say(format!("removing {}", replaced.name));
    init.stop(&replaced.name);
    init.remove(&replaced.layout, &replaced.name)?;

    // There is no earlier version of the new service to return to.
    if layout.previous().exists() {
        fs::remove_dir_all(layout.previous()).map_err(|error| layout.cannot_write(&error))?;
    }
    Ok(())
}

fn copy_file(from: &Path, to: &Path) -> Result<()> {
    let content = fs::read(from).with_context(|| format!("cannot read {}", from.display()))?;
    Ok(write_atomic(to, &content, 0o644)?)
}

fn write(path: &Path, text: &str, mode: u32) -> Result<()> {
    Ok(write_atomic(path, text.as_bytes(), mode)?)
}
