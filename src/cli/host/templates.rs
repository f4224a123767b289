//! The text of the units and scripts that an installation writes.

use std::path::Path;
use std::time::Duration;

use super::options::Options;
use super::quoting::{quote, quote_for_unit};
use super::service::{Role, Service};

pub fn unit(service: &Service) -> String {
    let description = match service.role {
        Role::Server => "Kubernetes in one binary",
        Role::Agent => "Node of a Kubernetes cluster",
    };
    let program = quote_for_unit(&service.layout.binary().to_string_lossy());
    let arguments = service.unit_arguments();
    let environment = service.files().environment;
    let environment = environment.display();

    format!(
        "[Unit]
Description={description}
Wants=network-online.target
After=network-online.target

[Service]
Type=notify
ExecStart={program} {arguments}
EnvironmentFile=-{environment}
# Containers keep running while the service is stopped or upgraded.
KillMode=process
Delegate=yes
DelegateSubgroup=skiff
Restart=always
RestartSec=2s
TimeoutStartSec=0
LimitNOFILE=1048576
LimitNPROC=infinity
LimitCORE=infinity
TasksMax=infinity
OOMScoreAdjust=-999

[Install]
WantedBy=multi-user.target
"
    )
}

pub fn openrc_script(service: &Service) -> String {
    let files = service.files();
    let [runner, pid, log] = [&files.runner, &files.pid, &files.log].map(|path| path.display());

    format!(
        r#"#!/sbin/openrc-run
description="Kubernetes in one binary"
supervisor=supervise-daemon
command="{runner}"
pidfile="{pid}"
output_log="{log}"
error_log="{log}"
respawn_delay=2
respawn_max=0
rc_ulimit="${{rc_ulimit:--n 1048576}}"
# At a shutdown, skiff stops its pods first.
retry="TERM/600/KILL/5"
# Not every distribution has a service that provides net.
depend() {{ want net cgroups; use dns; after firewall networking cgroups; }}
"#
    )
}

pub fn runner(service: &Service) -> String {
    let name = &service.name;
    let environment = service.files().environment;
    let environment = environment.display();
    let program = quote(service.layout.binary());
    let arguments = service.shell_arguments();

    format!(
        "#!/bin/sh
# Starts {name} with the variables and arguments of its installation.
set -a
[ ! -f {environment} ] || . {environment}
set +a
exec {program} {arguments}
"
    )
}

/// The service keeps its file open.
pub fn log_rotation(log: &Path) -> String {
    format!("{} {{\n    size 10M\n    rotate 3\n    copytruncate\n    compress\n    missingok\n}}\n", log.display())
}

/// The program of `--upgrade-command`.
pub fn upgrade_command(service: &Service, options: &Options, url: &str, wait: Duration) -> String {
    let name = &service.name;
    let url = quote(url);
    let key = quote(service.layout.release_key());
    let installer = quote(service.layout.installer());
    let [skip_check, symlink] = ["SKIP_CHECK", "SYMLINK"].map(|key| quote(options.text(key).unwrap_or_default()));

    format!(
        r#"#!/bin/sh
# {name} runs this for Plans, with its own variables: resolve CHANNEL, download VERSION or install VERSION.
export SKIFF_INSTALL_URL={url} SKIFF_INSTALL_PUBLIC_KEY={key}
{}
export SKIFF_INSTALL_WAIT_SECS={} SKIFF_INSTALL_SKIP_CHECK={skip_check} SKIFF_INSTALL_SYMLINK={symlink}
exec sh {installer} plan "$1" "$2" {}
"#,
        exports(service),
        wait.as_secs(),
        service.shell_arguments()
    )
}

/// `skiff-install.sh`. `key` verifies the downloads from `url`, unless the kept installer has one of its own.
pub fn install_script(service: &Service, url: &str, key: Option<&Path>) -> String {
    let url = quote(url);
    let key = quote(key.unwrap_or(Path::new("")));
    let [bin_dir, systemd_dir] = [&service.layout.bin_dir, &service.layout.systemd_dir].map(quote);
    let installer = quote(service.layout.installer());

    format!(
        r#"#!/bin/sh
# Upgrades skiff on this machine; with the argument 'rollback', returns to the previous version.
# The top of the script in the last line lists the arguments and variables.
url={url}
key_file={key}
systemd_dir={systemd_dir}
export SKIFF_INSTALL_BIN_DIR={bin_dir}
export SKIFF_INSTALL_URL="${{SKIFF_INSTALL_URL:-$url}}"
export SKIFF_INSTALL_PUBLIC_KEY="${{SKIFF_INSTALL_PUBLIC_KEY:-$key_file}}"
export SKIFF_INSTALL_SYSTEMD_DIR="${{SKIFF_INSTALL_SYSTEMD_DIR:-$systemd_dir}}"
exec sh {installer} "$@"
"#
    )
}

pub fn killall_script(service: &Service, data_dir: &Path) -> String {
    let purpose = "Stops skiff and its containers on this machine and removes their network. Keeps all data.";
    wrapper(service, data_dir, purpose, "killall")
}

pub fn uninstall_script(service: &Service, data_dir: &Path) -> String {
    let purpose = "Removes skiff from this machine, with its containers, network, data and configuration.";
    wrapper(service, data_dir, purpose, "uninstall")
}

/// In place of the script for `command`, once its service is gone.
pub fn retired_script(command: &str, removed: &str, other: &str) -> String {
    format!(
        "#!/bin/sh\necho '[skiff] {removed} is uninstalled; for {other}, run: SKIFF_INSTALL_NAME={other} skiff {command}'\n"
    )
}

fn wrapper(service: &Service, data_dir: &Path, purpose: &str, command: &str) -> String {
    let installed = quote(service.layout.binary());
    let previous = quote(service.layout.previous().join("skiff"));
    let name = &service.name;

    format!(
        r#"#!/bin/sh
# {purpose}
if [ "${{SKIFF_INSTALL_NAME:-{name}}}" != {name} ]; then
    echo "[skiff] error: this script is for the service {name}; instead, run: SKIFF_INSTALL_NAME=$SKIFF_INSTALL_NAME skiff {command}" >&2
    exit 1
fi
{}
# For when the configuration cannot be read.
export SKIFF_INSTALL_LAST_DATA_DIR={}
export SKIFF_INSTALL_SCRIPTED=true
# An upgrade may have installed a binary that does not run.
for skiff in {installed} {previous}; do
    if "$skiff" {command} --help >/dev/null 2>&1; then exec "$skiff" {command} "$@"; fi
done
echo "[skiff] error: the installed skiff does not run; run its install.sh again" >&2
exit 1
"#,
        exports(service),
        quote(data_dir)
    )
}

pub fn exports(service: &Service) -> String {
    let [bin_dir, systemd_dir] = [&service.layout.bin_dir, &service.layout.systemd_dir].map(quote);
    format!(
        "export SKIFF_INSTALL_NAME={} SKIFF_INSTALL_BIN_DIR={bin_dir} SKIFF_INSTALL_SYSTEMD_DIR={systemd_dir}",
        service.name
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::Layout;

    #[test]
    fn the_units_in_the_systemd_folder_are_those_of_an_installation() {
        for role in Role::ALL {
            let name = role.default_name().to_owned();
            let shipped = format!("{}/../../../systemd/{name}.service", env!("CARGO_MANIFEST_DIR"));
            let service = Service {
                name,
                role,
                program: None,
                flags: Vec::new(),
                unit_arguments: None,
                variables: Default::default(),
                layout: Layout::default(),
            };
            expect_test::expect_file![shipped].assert_eq(&unit(&service));
        }
    }
}
