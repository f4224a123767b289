//! A release with its runtime: over an installation with the host's, beside Docker, under OpenRC, and on a machine
//! without containerd, runc and nftables.

use std::path::Path;

use super::image;
use super::machine::Machine;
use super::release::{self, URL};
use super::steps::{IMAGE, binary};

const PUBLISH: &str = r#"
shim=${SKIFF_RUNTIME_SHIM:-$("$SOURCES/build.sh" shim)}
"$SOURCES/release.sh" --binary x86_64="$BINARY" --shim x86_64="$shim" --runtime x86_64="${SKIFF_RUNTIME_ROOT:?}" \
    --sizes any --url "$URL" --key key --out site
rm site/v*/*.tar site/v*/*.tar.gz
"#;
const INSTALL: &str = "SKIFF_INSTALL_WAIT_SECS=300";
const PAGE: &str = "curl -fsS -m 20 -H 'Host: web.test' http://127.0.0.1";
const CONTAINERD: &str = "readlink /proc/$(pidof containerd)/exe";
const EMBEDDED: &str = "/var/lib/skiff/agent/runtime/";
const WEB_PROCESS: &str = "pgrep -f '[h]ttpd -f -h /pages'";
const BINARY: &str = "/srv/site/v*/skiff-x86_64";

/// Installs a later version of the package, whose binary fails at once.
const BROKEN_PACKAGE: &str = "dpkg-deb --raw-extract /srv/site/v*/skiff-x86_64.deb /srv/broken \
    && cp /bin/false /srv/broken/usr/bin/skiff && sed -i 's/^Version: .*/Version: 9/' /srv/broken/DEBIAN/control \
    && dpkg-deb -Znone --build /srv/broken /srv/broken.deb && dpkg -i /srv/broken.deb";

/// A mount namespace without the traces of systemd, in which OpenRC has booted and has no services.
const OPENRC_BOX: &str = "mount -t tmpfs run /run
mkdir -p /etc/runlevels /run/openrc
mount -t tmpfs none /etc/init.d
mount -t tmpfs none /etc/runlevels
mkdir /etc/runlevels/sysinit /etc/runlevels/boot /etc/runlevels/default
mount --make-rshared /
touch /run/openrc/softlevel
openrc default
touch /srv/openrc-is-up
exec sleep infinity";

pub fn publish(m: &Machine) {
    let dir = tempfile::tempdir().unwrap();
    release::publish(dir.path(), PUBLISH);
    let archive = dir.path().join("busybox.tar");
    image::write_busybox(&archive, &[IMAGE]);

    let sources = skiff_harness::sources();
    let application = sources.join("tests/machine/board/application.sh");
    let old_installer = sources.join("tests/compat/927ee4ad/install.sh");
    m.put(&[&dir.path().join("site"), Path::new("/bin/busybox"), &archive, &application, &old_installer], "/srv");
    release::serve(m);
}

/// From a binary without a runtime: the previous release if `SKIFF_OLD_BINARY` names it, and else this one.
///
/// The installer of 927ee4ad writes the service's files, as on a machine that only Plans have upgraded since.
pub fn switch(m: &Machine) {
    let old = std::env::var_os("SKIFF_OLD_BINARY").map_or_else(binary, Into::into);
    m.put(&[&old], "/srv/old");
    provide_image(m);
    let source =
        format!("SKIFF_INSTALL_URL={URL} SKIFF_INSTALL_SKIP_SIGNATURE=true SKIFF_INSTALL_SKIP_PACKAGES=true {INSTALL}");
    m.run(&format!("{source} SKIFF_INSTALL_BINARY=$(echo /srv/old/*) sh /srv/install.sh"));
    deploy(m);

    let processes = || m.run(WEB_PROCESS);
    let before = processes();
    for command in ["skiff-install.sh", "skiff rollback", "skiff rollback"] {
        m.run(&format!("{source} {command}"));
        assert_eq!(m.run(CONTAINERD), "/usr/bin/containerd", "{command}");
        assert_eq!((m.wait(PAGE), processes()), ("resolved".into(), before.clone()), "{command}");
    }

    // The image must come from containerd's store.
    m.run("rm /var/lib/skiff/agent/images/*");
    m.run("echo 'runtime-source: embedded' >/etc/skiff/config.yaml; systemctl restart skiff");
    m.wait(&format!("{CONTAINERD} | grep {EMBEDDED}"));
    m.wait("kubectl exec deployment/web -- true");
    assert_eq!(processes(), before);
    m.run("kubectl delete pods --all --grace-period=1");
    m.wait(&format!("{PAGE} | wc -l | grep -x 2"));

    m.run("skiff killall; echo 'runtime-source: host' >/etc/skiff/config.yaml; systemctl start skiff");
    m.wait(&format!("{PAGE} | wc -l | grep -x 3"));
    assert_eq!(m.run(CONTAINERD), "/usr/bin/containerd");
    super::steps::uninstall(m);
}

/// Docker's container and its published port outlive all that skiff does.
pub fn beside_docker(m: &Machine) {
    // Debian 12 has the client in docker.io.
    m.unpack(&["docker.io", "?exact-name(docker-cli)"]);
    m.run("ln -s xtables-nft-multi /usr/sbin/iptables; ln -s xtables-nft-multi /usr/sbin/ip6tables");
    m.run("systemd-run --unit dockerd -p Delegate=yes dockerd");
    m.wait("docker load -i /srv/busybox.tar");
    m.run(&format!(
        "docker run -d --name neighbour --security-opt apparmor=unconfined -p 8088:80 {IMAGE} httpd -f -h /etc"
    ));

    // With its own address, the request passes Docker's rules and not its proxy.
    let neighbour = "curl -fsS -m 20 http://10.77.0.1:8088/hostname && docker exec neighbour true \
                     && docker inspect -f '{{.State.Pid}}' neighbour && iptables -t nat -S";
    let before = m.wait(neighbour);
    // The remedy of docs/tasks/networking.md.
    m.run("for end in -s -d; do iptables -I DOCKER-USER $end 10.42.0.0/16 -j ACCEPT; done");

    provide_image(m);
    m.run(&format!("{INSTALL} {BINARY} install"));
    deploy(m);
    assert_eq!(m.run(neighbour), before, "after the start");
    for command in ["skiff killall", "skiff uninstall --yes"] {
        m.run(&format!("{command} && ! {WEB_PROCESS}"));
        assert_eq!(m.run(neighbour), before, "{command}");
    }

    m.run("docker rm -f neighbour && systemctl stop dockerd && nft flush ruleset && ip link delete docker0");
}

/// The uninstaller erases the directory that a drop-in gives the service, and keeps the default one.
pub fn drop_in(m: &Machine) {
    const DROP_INS: &str = "/etc/systemd/system/skiff.service.d";
    m.run("mkdir -p /var/lib/skiff/server/tls; echo 'FLAGS=--data-dir /srv/moved' >/srv/flags.env");
    for setting in [
        r#"Environment="SKIFF_DATA_DIR=/srv/moved" "OTHER=a b""#,
        r"EnvironmentFile=/srv/flags.env\nExecStart=\nExecStart=/usr/local/bin/skiff server $FLAGS",
    ] {
        m.run(&format!("SKIFF_INSTALL_SKIP_ENABLE=true {BINARY} install"));
        m.run(&format!(
            r"mkdir -p {DROP_INS} /srv/moved/server/tls; printf '[Service]\n{setting}\n' >{DROP_INS}/a.conf"
        ));
        m.run("systemctl daemon-reload && skiff-uninstall.sh --yes && test ! -e /srv/moved -a -e /var/lib/skiff/server/tls");
    }
    m.run(&format!("rm -r {DROP_INS} /var/lib/skiff"));
}

/// OpenRC supervises the service, but is not process 1.
pub fn under_openrc(m: &Machine) {
    m.unpack(&["openrc"]);
    m.run(&format!("systemd-run --unit openrc-box unshare --mount sh -ec '{OPENRC_BOX}'"));
    m.wait("test -e /srv/openrc-is-up");
    // A daemon would keep the output of ssh open.
    let enter = "nsenter --mount --target $(systemctl show --value -p MainPID openrc-box)";
    let inside = |command: &str| {
        m.run(&format!("{INSTALL} {enter} sh -ec '{command}' </dev/null >/srv/said 2>&1 || ! cat /srv/said"));
    };

    provide_image(m);
    inside(&format!("{BINARY} install; rc-service skiff status; test -e /etc/runlevels/default/skiff"));
    deploy(m);
    let before = m.run(WEB_PROCESS);

    m.run(&format!("cp {BINARY} /srv/next && echo >>/srv/next"));
    for command in [
        "rc-service skiff restart".to_owned(),
        "skiff upgrade /srv/next; cmp /srv/next /usr/local/bin/skiff".to_owned(),
        format!("skiff rollback; cmp {BINARY} /usr/local/bin/skiff"),
    ] {
        inside(&command);
        m.wait("skiff kubectl exec deployment/web -- true");
        assert_eq!((m.wait(PAGE), m.run(WEB_PROCESS)), ("resolved".into(), before.clone()), "{command}");
    }

    inside(
        "skiff uninstall --yes; test ! -e /etc/init.d/skiff -a ! -L /etc/runlevels/default/skiff -a ! -e /var/lib/skiff",
    );
    m.run(&format!("! pidof skiff supervise-daemon && ! {WEB_PROCESS} && systemctl stop openrc-box"));
}

/// The power goes while a part of the runtime is on the disk.
pub fn power_cut(m: &Machine) {
    provide_image(m);
    m.run(&format!("SKIFF_INSTALL_SKIP_START=true {BINARY} install && sync"));
    let draft = format!("{EMBEDDED}unpacking");
    let has_begun = format!("timeout 300 sh -c 'until [ -s {draft}/bin/containerd ]; do sleep 0.1; done'");
    // Stopped, it cannot finish before the emulator is ended.
    m.run(&format!(
        "systemctl start --no-block skiff && {has_begun} && kill -STOP $(pidof skiff) && sync && ls {draft}"
    ));
    m.cut_power();

    m.boot();
    release::serve(m);
    deploy(m);
    assert!(m.run(CONTAINERD).starts_with(EMBEDDED));
    m.run(&format!("test ! -e {draft} && skiff uninstall --yes"));
}

pub fn by_rpm(m: &Machine) {
    m.unpack(&["rpm"]);
    provide_image(m);
    // rpm's database does not know Debian's /bin/sh.
    let install = "rpm --install --nodeps /srv/site/v*/skiff-x86_64.rpm && systemctl enable --now skiff";
    m.run(install);
    deploy(m);

    m.run(&format!("rpm --erase skiff && test ! -e /usr/bin/skiff && ! pgrep containerd && ! {WEB_PROCESS}"));
    m.run(install);
    m.wait(&format!("{PAGE} | wc -l | grep -x 2"));
    m.run("skiff uninstall --yes && test ! -e /var/lib/skiff && rpm --verify --nodeps skiff && rpm --erase skiff");
}

pub fn by_script(m: &Machine) {
    remove_runtime(m);
    provide_image(m);
    m.run(&format!("curl -sfL {URL}/install.sh | {INSTALL} sh -"));
    deploy(m);
    assert!(m.run(CONTAINERD).starts_with(EMBEDDED));
    m.run(&format!("readlink /proc/$(pidof -s containerd-shim-runc-v2)/exe | grep '^{EMBEDDED}.*/shim/'"));
    m.run("ctr images list | grep busybox");

    m.run("skiff uninstall --yes");
    assert_eq!(
        m.run("ls -A /usr/local/bin; ls -d /var/lib/skiff /etc/skiff /run/skiff 2>/dev/null; pgrep containerd; true"),
        ""
    );
}

pub fn by_package(m: &Machine) {
    remove_runtime(m);
    provide_image(m);
    let install = "dpkg -i /srv/site/v*/skiff-x86_64.deb";
    m.run(&format!("{install} && systemctl enable --now skiff"));
    deploy(m);
    m.run("! skiff install 2>/tmp/said && grep 'installed from a package' /tmp/said");

    // The earlier package is the way back from one whose binary cannot start.
    let before = m.run(WEB_PROCESS);
    m.run(BROKEN_PACKAGE);
    m.wait("! curl -sk https://127.0.0.1:6443 && journalctl -u skiff | grep status=1/FAILURE");
    m.run(install);
    m.wait("skiff kubectl exec deployment/web -- true");
    assert_eq!((m.wait(PAGE), m.run(WEB_PROCESS)), ("resolved".into(), before));

    m.run("dpkg --purge skiff && ! pgrep containerd");
    m.run(&format!("{install} && systemctl enable --now skiff"));
    m.wait(&format!("{PAGE} | wc -l | grep -x 2"));
    m.run("skiff uninstall --yes && test ! -e /var/lib/skiff && dpkg --verify skiff && dpkg --purge skiff");

    // This machine lacks packages that later steps need. `boot_up_to` gives it a new disk.
    m.cut_power();
}

fn remove_runtime(m: &Machine) {
    m.run("dpkg --purge containerd runc nftables");
}

fn provide_image(m: &Machine) {
    m.run("install -D /srv/busybox.tar /var/lib/skiff/agent/images/busybox.tar");
}

fn deploy(m: &Machine) {
    m.wait("skiff kubectl get nodes | grep -w Ready");
    m.run(". /srv/application.sh; deploy");
    m.wait(PAGE);
}
