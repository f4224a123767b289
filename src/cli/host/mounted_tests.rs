//! Installed services on a machine whose `/etc`, `/run` and `/usr/local` begin empty.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::ServerService;
use super::init::InitSystem;
use super::layout::Layout;
use skiff_base::test_mounts::{tmpfs, with_own_mounts};

/// Records its calls, and knows one property of one unit.
const SYSTEMCTL: &str = r#"#!/bin/sh
case $* in
"show --value -p NRestarts skiff-agent.service") cat /run/restarts ;;
show*) ;;
*) echo "$*" >>/run/calls ;;
esac
"#;

/// The machine's own `systemctl` cannot reach its systemd from here, because the sockets are in `/run`.
fn with_systemd(test: impl FnOnce()) {
    with_own_mounts(|_| {
        for dir in ["/run", "/usr/local", "/etc"] {
            tmpfs(Path::new(dir), "size=1m");
        }
        fs::create_dir_all("/run/systemd/system").unwrap();
        write("/usr/local/bin/systemctl", SYSTEMCTL);
        test();
    });
}

fn write(path: impl AsRef<Path>, text: &str) {
    fs::create_dir_all(path.as_ref().parent().unwrap()).unwrap();
    fs::write(&path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

fn install(name: &str, arguments: &str, variables: &str) {
    write(Layout::default().unit(name), &format!("[Service]\nExecStart=/usr/local/bin/skiff {arguments}\n"));
    write(format!("/etc/skiff/{name}.env"), variables);
}

#[test]
fn only_the_server_with_the_given_data_directory_is_stopped_and_started() {
    with_systemd(|| {
        let find = |dir: &str| ServerService::find(Path::new(dir));
        install("agent", "agent --data-dir=/srv/b", "");
        assert!(find("/srv/b").unwrap().is_none());

        install("first", "server --data-dir=/srv/a", "");
        let error = find("/srv/b").err().unwrap().to_string();
        assert_eq!(error, "the installed server has its data in /srv/a: set --data-dir to that");

        install("second", "server --node-name=n2", "SKIFF_DATA_DIR=/srv/b\n");
        let server = find("/srv/b").unwrap().unwrap();
        let settings = server.settings().unwrap();
        assert_eq!(settings.locations.data_dir, Path::new("/srv/b"));
        assert_eq!(settings.node_name(None).unwrap(), "n2");
        assert_eq!(server.log_hint(), "logs: journalctl -u second -n 50");

        // Otherwise a restore would take the stopped server for ready.
        write("/run/second.ready", "");
        server.stop();
        assert!(!Path::new("/run/second.ready").exists());
        server.restart().unwrap();
        assert_eq!(fs::read_to_string("/run/calls").unwrap(), "stop second.service\nrestart second.service\n");
    });
}

#[test]
fn a_service_has_crashed_once_systemd_has_restarted_it() {
    with_systemd(|| {
        write("/run/restarts", "0\n");
        assert!(!InitSystem::Systemd.has_crashed("skiff-agent"));

        write("/run/restarts", "2\n");
        assert!(InitSystem::Systemd.has_crashed("skiff-agent"));
        assert!(!InitSystem::OpenRc.has_crashed("skiff-agent"));
    });
}
