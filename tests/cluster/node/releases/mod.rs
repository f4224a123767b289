//! `release.sh` and `install.sh` together: downloads, bundles, upgrades and rollbacks.

mod machine;

use machine::Machine;

#[test]
fn a_piped_installer_downloads_the_channel_or_the_version() {
    let m = Machine::start();
    m.run("release v1+a; release v2+a --channel latest; program v9; mv v9 skiff");
    m.run("curl -sfL $url/install.sh | sh -");
    assert_eq!(m.read("running"), "v1+a server");
    m.run("curl -sfL $url/install.sh | HTTP_PROXY=$url SKIFF_INSTALL_CHANNEL=latest bare -s - --tls-san x");
    assert_eq!(m.read("running"), "v2+a server --tls-san x");
    assert!(m.read("web.log").contains("GET http://127.0.0.1:8000/v2%2Ba/skiff-"), "the proxy is used");
    m.run("SKIFF_INSTALL_VERSION=1+a bare site/install.sh");
    assert_eq!(m.read("running"), "v1+a server --tls-san x");
    m.run("bin/skiff-uninstall.sh");
    assert_eq!(m.installed_files(), "");
}

#[test]
fn a_piped_installation_leaves_commands_to_join_upgrade_and_roll_back() {
    let m = Machine::start();
    let printed = m.run("release v1; curl -sfL $url/install.sh | bare -s - --tls-san x");
    let join = "curl -sfL http://127.0.0.1:8000/install.sh | SKIFF_URL=https://SERVER:6443 SKIFF_TOKEN=TOKEN sh -";
    assert!(printed.contains(join) && printed.contains("bin/skiff-install.sh"), "{printed}");

    let installer = "unset SKIFF_INSTALL_NAME SKIFF_INSTALL_BIN_DIR SKIFF_DATA_DIR; bare bin/skiff-install.sh";
    m.run(&format!("release v2; {installer}"));
    assert_eq!(m.read("running"), "v2 server --tls-san x");
    for version in ["v1", "v2"] {
        m.run(&format!("{installer} rollback"));
        assert_eq!(m.read("running"), format!("{version} server --tls-san x"));
    }
}

#[test]
fn upgrades_stay_with_the_mirror_and_its_key() {
    let m = Machine::start();
    m.run("release v1 --url http://127.0.0.1:1; openssl pkey -in key -pubout -out public.pem");
    m.run("SKIFF_INSTALL_URL=$url SKIFF_INSTALL_PUBLIC_KEY=public.pem bare $SOURCES/install.sh; rm public.pem");
    m.run("program v2; install v2; release v3 --url http://127.0.0.1:1; bare bin/skiff-install.sh");
    assert_eq!(m.read("running"), "v3 server");

    m.run("openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out key; release v4");
    m.fails("bare bin/skiff-install.sh", "wrong signature");
}

#[test]
fn a_failed_installation_names_the_cause_and_changes_nothing() {
    let m = Machine::start();
    m.run("release v1; cp -a site intact");
    for (fault, cause) in [
        ("echo >>site/v1/skiff-$arch.gz", "wrong checksum"),
        ("rm site/v1/skiff-$arch.gz; echo >>site/v1/skiff-$arch", "wrong checksum"),
        ("cd site/v1; echo >>skiff-$arch; sha256sum skiff-$arch >sha256sum.txt; cd ../..", "wrong signature"),
        ("rm site/v1/sha256sum.txt.sig", "sha256sum.txt.sig does not exist"),
        ("mv site/v1 site/v2; echo v2 >site/channels/stable", "contains 'skiff v1', not v2"),
        ("echo ../v1 >site/channels/stable", "invalid version"),
        ("echo login >fault", "login page"),
        ("cp $SOURCES/install.sh site", "SKIFF_INSTALL_URL"),
        ("cp $SOURCES/install.sh site; export SKIFF_INSTALL_URL=$url", "no key to verify"),
        ("mount -t tmpfs -o ro none bin", "Read-only file system"),
        ("mount -t tmpfs -o noexec none bin", "noexec"),
        ("mount -o remount,size=64k /var/cache", "no space left in /var/cache"),
        ("mount -o remount,bind,ro /etc", "cannot write the files of the service"),
        ("truncate -s -6 site/install.sh", "syntax error"),
    ] {
        m.fails(&format!("{fault}; bare site/install.sh"), cause);
        assert_eq!(m.installed_files(), "", "{fault}");
        m.run("umount bin || true; mount -o remount,size=9m /var/cache; mount -o remount,bind,rw /etc");
        m.run("rm -r site; cp -a intact site; : >fault");
    }
}

#[test]
fn an_interrupted_download_is_resumed_by_the_next_run() {
    let m = Machine::start();
    m.fails("release v1; echo cut >fault; bare site/install.sh", "run this again to resume");
    assert_eq!(m.run("cat /var/cache/skiff-install/* | wc -c; cp -a /var/cache/skiff-install part"), "300");
    m.run(": >fault; bare site/install.sh; cmp v1 bin/skiff; tail -n 1 web.log | grep ' 206 '");
    m.run(
        "rm bin/skiff; mv part /var/cache/skiff-install; echo no-ranges >fault; bare site/install.sh; cmp v1 bin/skiff",
    );
}

#[test]
fn an_upgrade_that_does_not_become_ready_is_rolled_back() {
    let m = Machine::start();
    m.run("program v0; program v1; program v2 kubectl; install v1 agent -t one --node-label n=one");
    m.fails("bare $SOURCES/install.sh rollback", "no previous version");
    m.run("install v2 agent -t two --node-label n=two; install v2 agent -t two --node-label n=two; rm running");
    m.fails("SKIFF_INSTALL_WAIT_SECS=1 install v0 agent -t three --node-label n=three", "rolled back to skiff v2");
    m.run("timeout 60 sh -c 'until [ -e /run/skiff-test.ready ]; do sleep 0.1; done'; test -L bin/kubectl");
    assert_eq!(m.read("running"), "v2 agent --node-label n=two");
    m.run("bare $SOURCES/install.sh rollback; test ! -L bin/kubectl");
    assert_eq!(m.read("running"), "v1 agent --node-label n=one");
}

#[test]
fn a_server_without_a_pod_network_is_installed_once_its_api_answers() {
    let m = Machine::start();
    m.fails("program v0; SKIFF_INSTALL_WAIT_SECS=1 install v0 server --flannel-backend none", "timed out");

    m.run(r"bare bin/skiff-uninstall.sh; sed -i 's/^\*) exit 2/kubectl*readyz) ;; &/' v0");
    m.fails("SKIFF_INSTALL_WAIT_SECS=1 install v0 server", "timed out");
    m.run("install v0 server --flannel-backend none 2>&1 | grep 'until a CNI plugin is installed'");
}

#[test]
fn only_missing_tools_that_the_binary_has_are_linked() {
    let m = Machine::start();
    let links = |script: &str| m.run(&format!("({script}) >/dev/null; find bin -type l"));
    assert_eq!(links("program v1 kubectl; SKIFF_INSTALL_SYMLINK=skip install v1"), "");
    assert_eq!(links("ln -s busybox tools/kubectl; install v1"), "");
    assert_eq!(links("rm tools/kubectl; install v1"), "bin/kubectl");
    m.run("rm bin/kubectl; echo mine >bin/kubectl; SKIFF_INSTALL_SYMLINK=force install v1; bin/skiff-uninstall.sh");
    assert_eq!(m.read("bin/kubectl"), "mine");
}

#[test]
fn a_bundle_is_reproducible_and_installs_without_a_network() {
    let m = Machine::start();
    m.run(
        r#"mkdir -p root/bin root/lib images; echo layers >images/app.tar; echo 1 >counts
        for name in containerd containerd-shim-runc-v2 crun runc; do echo '#!/bin/sh' >root/bin/$name; done
        cp $(command -v nft) root/bin; cp $(ldd root/bin/nft | grep -o '/[^ ]*') root/lib
        program v1; options="--runtime $arch=root --shim $arch=v1 --images $arch=images --profile $arch=counts"
        for out in site again; do release v1 $options --out $out; done
        at=$(grep -abo -m 1 'skiff-runtime-1 ' site/v1/skiff-$arch | cut -d : -f 1)
        tail -c +$((at + 1)) site/v1/skiff-$arch | tail -n +2 | zstd -d | tar -xO shim/containerd-shim-runc-v2 | cmp - v1
        grep -q skiff-$arch.profdata site/v1/sha256sum.txt
        cmp site/v1/sha256sum.txt again/v1/sha256sum.txt
        bare site/v1/install.sh; cmp bin/skiff site/v1/skiff-$arch; grep -aq skiff-runtime-1 bin/skiff"#,
    );
    assert_eq!(
        [m.read("running"), m.read("data/agent/images/app.tar"), m.read("web.log")],
        ["v1 server", "layers", ""]
    );
    let sbom: serde_json::Value = serde_json::from_str(&m.run("cat site/v1/*.cdx.json")).unwrap();
    let has = |name: &str| sbom["components"].as_array().unwrap().iter().any(|one| one["name"] == name);
    assert!(has("tokio") && has("glibc") && has("containerd") && has("crun") && !has("proptest"));
    assert!(has("skiff-shim") && has("containerd-shim-protos"));
    m.run("grep -q 'Tokio Contributors' site/v1/*.licenses.txt; bin/skiff-uninstall.sh");
    m.run("dpkg-deb -x site/v1/*.deb deb; cmp deb/usr/bin/skiff site/v1/skiff-$arch; grep =/usr/bin/skiff deb/usr/lib/systemd/*/*");
    m.run("rpm -qp --dbpath $ROOT/db --dump site/v1/*.rpm | grep $(sha256sum <site/v1/skiff-$arch | cut -c1-64)");
    m.fails("truncate -s -1 site/v1/*.tar.gz; bare site/v1/install.sh", "wrong checksum");
    m.fails("truncate -s 9999 site/v1/*.tar.gz; rm site/v1/sha256sum.txt; bare site/v1/install.sh", "cannot unpack");
    assert_eq!(m.installed_files(), "");
    m.fails("release v1", "site/v1 exists");
    m.fails("release v2 --binary $arch=root/bin/nft", "not static");
    m.fails("release v2 --shim $arch=root/bin/nft", "the shim for");
}

#[test]
fn a_release_does_not_drop_a_published_architecture_for_want_of_its_compiler() {
    let m = Machine::start();
    m.run(r"mkdir -p site/v1 stubs; touch site/v1/skiff-armv7.gz; printf '#!/bin/sh\necho /none\n' >stubs/rustc; chmod +x stubs/*");
    m.fails("PATH=$ROOT/stubs:$PATH $SOURCES/release.sh --out site", "site has releases for armv7");
}

#[test]
fn the_container_image_is_reproducible_and_has_the_libraries_of_its_programs() {
    let m = Machine::start();
    m.run(
        r#"mkdir -p root/bin root/lib root/usr/share/ca-certificates/mozilla
        echo authority >root/usr/share/ca-certificates/mozilla/a.crt
        for name in containerd containerd-shim-runc-v2 runc; do echo '#!/bin/sh' >root/bin/$name; done
        cp $(command -v nft busybox) root/bin; cp $(ldd root/bin/nft | grep -o '/[^ ]*') root/lib
        for out in site again; do release v1+a --runtime $arch=root --out $out; done
        cmp site/v1+a/sha256sum.txt again/v1+a/sha256sum.txt; grep skiff-image-$arch.tar site/v1+a/sha256sum.txt
        mkdir image unpacked; tar -xf site/v1+a/skiff-image-$arch.tar -C image"#,
    );

    let manifest: serde_json::Value = serde_json::from_str(&m.read("image/manifest.json")).unwrap();
    assert_eq!(manifest[0]["RepoTags"][0], "skiff:v1-a");
    m.run(&format!("tar -xf image/{} -C unpacked", manifest[0]["Layers"][0].as_str().unwrap()));
    assert_eq!(m.run("chroot unpacked /bin/entrypoint --version"), "skiff v1+a");
    m.run("chroot unpacked /bin/nft --version; grep authority unpacked/etc/ssl/certs/ca-certificates.crt");
}

#[test]
fn only_a_first_installation_takes_over_the_settings_of_k3s() {
    let m = Machine::start();
    m.run("program v1; install v1; mkdir -p /etc/rancher/k3s");
    m.run(r"printf 'data-dir: /k3s\nnode-name: a\n' >/etc/rancher/k3s/config.yaml");
    let install = "K3S_URL=https://127.0.0.1:1 K3S_TOKEN=t install v1";
    m.run(&format!("{install}; test ! -e /etc/skiff/config.yaml"));
    assert_eq!(m.read("running"), "v1 server");
    m.run(&format!("bin/skiff-uninstall.sh; {install}; {install}"));
    assert_eq!(m.read("running"), "v1 agent");
    assert_eq!(m.read("etc/skiff/config.yaml"), "# data-dir: /k3s\nnode-name: a");
}

#[test]
fn the_real_binary_checks_the_machine_and_reports_when_it_is_ready() {
    let m = Machine::start();
    m.run(r#"printf '#!/bin/sh\nexec %s "$@"\n' "$REAL" >real"#);
    let flags = "--disable-agent --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --node-name a";
    m.run("cp $(command -v busybox) k3s-server; (exec -a httpd ./k3s-server -p 127.0.0.1:7443)");
    m.fails(&format!("install real {flags} --https-listen-port 7443"), "port 7443 is in use by k3s-server; disable");
    m.run("mkdir -p /etc/rancher/k3s; echo 'cluster-cidr: a' >/etc/rancher/k3s/config.yaml");
    m.fails(&format!("install real {flags}"), "line 1: invalid value 'a'");
    assert_eq!(m.installed_files(), "");

    m.run(r"printf 'cluster-init: true\nvmodule: a=1\n' >/etc/rancher/k3s/config.yaml");
    assert!(m.run(&format!("install real {flags}")).contains("warning: ignoring --vmodule"));
    let report = m.run(&format!("bin/skiff check server {flags}"));
    assert!(report.contains("port 6443 is in use by skiff") && report.contains("no deprecated API"), "{report}");
    m.run("kubectl --kubeconfig data/skiff.yaml get --raw /api/v1/endpoints");
    assert!(m.run(&format!("bin/skiff check -q server {flags}")).contains("v1 Endpoints is deprecated"));
}

#[test]
fn the_upgrade_command_installs_only_signed_releases_and_keeps_the_settings() {
    let m = Machine::start();
    m.run("release v2 --channel latest; release v1 --channel stable; curl -sfL $url/install.sh | bare -s - --tls-san 'a b'");
    m.run("echo '# edited' >>/etc/skiff/skiff-test.env");
    let upgrade = ". /etc/skiff/skiff-test.env; SKIFF_INSTALL_SKIP_SIGNATURE=true bare $SKIFF_UPGRADE_COMMAND";
    assert_eq!(m.run(&format!("{upgrade} resolve latest")), "v2");
    m.fails(&format!("{upgrade} resolve ../install.sh"), "invalid version or channel");
    m.fails(&format!("cp -a site/v2 site/v3; echo >>site/v3/sha256sum.txt; {upgrade} install v3"), "wrong signature");
    m.run(&format!(
        "{upgrade} download v2; cmp v1 bin/skiff; rm site/v2/skiff-$arch{{,.gz}}; echo '# modified' >>site/v2/install.sh"
    ));
    m.run(&format!(
        "{upgrade} install v2; grep edited /etc/skiff/skiff-test.env; cmp site/install.sh bin/.skiff/install.sh"
    ));
    assert_eq!(m.read("running"), "v2 server --tls-san a b");
    m.run("bare bin/.skiff/install.sh rollback");
    assert_eq!(m.read("running"), "v1 server --tls-san a b");
    m.run("SKIFF_INSTALL_SKIP_PLANS=true bare site/install.sh; ! grep -ri upgrade /etc/skiff");
}

#[test]
fn uninstalling_with_busybox_keeps_the_routes_of_the_machine() {
    let m = Machine::start();
    m.run("ip route add 192.0.2.0/24 dev lo; program v1; install v1; bare bin/skiff-uninstall.sh");
    assert!(m.run("ip route").contains("192.0.2.0/24"));
}

#[test]
fn a_run_without_arguments_keeps_the_role_and_the_settings() {
    let m = Machine::start();
    let plain = "unset SKIFF_INSTALL_NAME;";
    m.run(&format!(
        r#"{plain} program v1; program v2; SKIFF_URL=https://a:1 SKIFF_TOKEN='t "$x' install v1 --node-label "a=b 'c""#
    ));
    m.run(r"printf '# mine\nAWS_REGION=north\nSKIFF_NODE_NAME=edge\n' >>/etc/skiff/skiff-agent.env");

    m.run(&format!("{plain} unset SKIFF_DATA_DIR SKIFF_INSTALL_BIN_DIR; HTTP_PROXY=p install v2; install v2"));
    assert_eq!(m.read("running"), "v2 agent --node-label a=b 'c");
    let variables = "$SKIFF_URL $SKIFF_TOKEN $AWS_REGION $SKIFF_NODE_NAME $HTTP_PROXY";
    let seen = m.run(&format!(r#". /etc/skiff/skiff-agent.env; echo "{variables}"; grep -c mine /etc/skiff/*.env"#));
    assert_eq!(seen, "https://a:1 t \"$x north edge p\n1");
    m.run("cmp v2 bin/skiff; test ! -e /etc/skiff/skiff.env");
}

#[test]
fn the_role_changes_only_on_request() {
    let m = Machine::start();
    let plain = "unset SKIFF_INSTALL_NAME;";
    let joining = "SKIFF_URL=https://a:1 SKIFF_TOKEN=t";
    m.run(&format!("{plain} program v1; {joining} install v1"));
    for request in ["install v1 server", "install v1 --tls-san x", "SKIFF_INSTALL_NAME=other install v1"] {
        m.fails(&format!("{plain} {request}"), "SKIFF_INSTALL_CHANGE_ROLE=true");
    }
    assert_eq!(m.read("running"), "v1 agent");

    m.run(&format!("{plain} pid=$(cat /run/skiff-agent.pid); SKIFF_INSTALL_CHANGE_ROLE=true install v1 server; ! grep -s . /proc/$pid/cmdline"));
    assert_eq!(m.read("running"), "v1 server");
    assert_eq!(m.run("ls /etc/skiff"), "skiff.env\nskiff.run");
    m.fails(&format!("{plain} {joining} install v1"), "SKIFF_INSTALL_CHANGE_ROLE=true");
}

#[test]
fn the_settings_of_the_first_release_are_kept() {
    let m = Machine::start();
    m.run(
        r#"program v1; mkdir /etc/skiff; printf 'SKIFF_URL=https://a:1\nSKIFF_TOKEN=t\n' >/etc/skiff/skiff-test.env
        printf 'while :; do\n    %s/bin/skiff agent --node-label "a=b c" &\ndone\n' "$ROOT" >/etc/skiff/skiff-test.run
        install v1; grep -x 'SKIFF_TOKEN="t"' /etc/skiff/skiff-test.env"#,
    );
    assert_eq!(m.read("running"), "v1 agent --node-label a=b c");
}

#[test]
fn the_uninstaller_knows_the_data_directory_of_the_configuration_file() {
    let m = Machine::start();
    m.run(
        r#"mkdir /etc/skiff disk; printf '\357\273\277data-dir: "%s/disk" # big\r\n' "$ROOT" >/etc/skiff/config.yaml"#,
    );
    m.run("unset SKIFF_DATA_DIR; program v1; install v1; bin/skiff-uninstall.sh; test ! -e disk");
}

#[test]
fn the_uninstaller_keeps_the_other_files_of_a_data_directory() {
    let m = Machine::start();
    let foreign = ".hidden/a photos/a reserve/a server/world storage/.snapshots/1/a storage/films/a";
    let own = "agent/kubelet/a crashes/running process.lock storage/.snapshots/snapcontent-1/a storage/pvc-01234567-89ab-c_default_db/a";
    m.run(&format!("for file in {foreign} {own}; do mkdir -p $(dirname data/$file); touch data/$file; done"));

    m.run("program v1; install v1; bare bin/skiff-uninstall.sh --yes | grep 'kept .*/data'");
    assert_eq!(m.run("find data -type f | cut -d/ -f2- | LC_ALL=C sort | xargs").trim(), foreign);
}

#[test]
fn the_uninstaller_keeps_what_was_in_its_directories_before() {
    let m = Machine::start();
    m.run("mkdir -p data/server/world data/agent/.ssh data/storage/.git; program v1; install v1");
    m.run("mkdir -p data/server/tls data/agent/kubelet data/storage/.erase-0123456789abcdef; install v1");

    m.run("bare bin/skiff-uninstall.sh --yes");
    let left = m.run("find data -mindepth 2 | cut -d/ -f2- | LC_ALL=C sort | xargs");
    assert_eq!(left.trim(), "agent/.ssh server/world storage/.git");
}

#[test]
fn an_old_release_upgrades_by_its_own_script_and_is_not_returned_to() {
    let m = Machine::start();
    let old = "v1+skiff0.2.0";
    m.run(&format!("old_release {old}; SKIFF_INSTALL_VERSION={old} bare site/{old}/install.sh --tls-san 'a b'"));
    m.run("release v2; release v3; SKIFF_INSTALL_VERSION=v2 bare bin/skiff-install.sh");

    for command in ["bare bin/skiff-install.sh rollback", &format!("bin/skiff upgrade --to {old}")] {
        m.fails(command, "cannot go back to");
    }
    m.fails(&format!("install {old}"), "cannot install itself");
    assert_eq!(m.read("running"), "v2 server --tls-san a b");

    for (command, version) in [("bin/skiff upgrade", "v3"), ("bare bin/skiff-install.sh rollback", "v2")] {
        m.run(&format!("{command}; cmp site/{version}/install.sh bin/.skiff/install.sh"));
        assert_eq!(m.read("running"), format!("{version} server --tls-san a b"), "{command}");
    }
    m.run("bare bin/skiff-uninstall.sh");
    assert_eq!(m.installed_files(), "");
}

#[test]
fn a_failed_upgrade_that_skips_a_release_keeps_the_new_version() {
    let m = Machine::start();
    m.run("program v0; program v1; install v1; pretend v1+skiff0.4.0");

    m.fails("SKIFF_INSTALL_WAIT_SECS=1 install v0", "the new version stays: cannot go back to skiff v1+skiff0.4.0");
    m.fails("bin/skiff upgrade v1+skiff0.4.0", "cannot go back to");
    assert_eq!(m.run("bin/skiff --version"), "skiff v0");

    m.run("install v1");
    assert_eq!(m.read("running"), "v1 server");
}

#[test]
fn the_script_goes_back_by_one_release_at_most() {
    let m = Machine::start();
    m.run("for minor in 8 9 10; do program v1+skiff9.$minor.0; done; install v1+skiff9.10.0");

    m.fails("install v1+skiff9.8.0", "the oldest release that can follow 9.10 is 9.9");
    m.run("install v1+skiff9.9.0");
    assert_eq!(m.read("running"), "v1+skiff9.9.0 server");
}

#[test]
fn the_binary_installs_upgrades_and_removes_itself_without_a_script() {
    let m = Machine::start();
    let flags = "--disable-agent --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --node-name a";
    let version = "bin/skiff --version; kubectl --kubeconfig data/skiff.yaml get --raw /readyz";
    let first = m.run(&format!("$REAL install {flags} >/dev/null; cmp $REAL bin/skiff; {version}"));
    m.fails("bin/skiff upgrade", "not installed from a download");

    m.fails("program v0; chmod +x v0; SKIFF_INSTALL_WAIT_SECS=1 bin/skiff upgrade v0", "rolled back to skiff v1.");
    // The stand-in has to answer as the same cluster.
    let uid = m.run("kubectl --kubeconfig data/skiff.yaml get namespace/kube-system -ojsonpath={.metadata.uid}");
    m.run(&format!(r"program v2; sed -i 's/^\*) exit 2/kubectl*kube-system*) echo {uid} ;; &/' v2"));
    m.run("chmod +x v2; bin/skiff upgrade v2");
    assert_eq!(m.read("running"), format!("v2 server {flags}"));
    assert_eq!(m.run(&format!("bin/skiff rollback >/dev/null; {version}")), first);

    m.run("unset SKIFF_INSTALL_NAME SKIFF_INSTALL_BIN_DIR SKIFF_DATA_DIR; bin/skiff killall; test -e data/server");
    // Status 1 means that no process matches. A missing pgrep has another one.
    assert_eq!(m.run("pgrep -a skiff || test $? = 1"), "");
    m.run("unset SKIFF_INSTALL_NAME SKIFF_INSTALL_BIN_DIR SKIFF_DATA_DIR; bin/skiff uninstall --yes");
    assert_eq!(m.installed_files(), "");
}

#[test]
fn the_uninstaller_erases_the_directory_that_the_server_would_use() {
    let m = Machine::start();
    let configure =
        |dir: &str| format!(r#"printf '{{node-name: a, data-dir: %s}}' $ROOT/{dir} >/etc/skiff/config.yaml"#);
    m.run("mkdir -p /etc/skiff first/server/tls second/server/tls");
    m.run(&format!("unset SKIFF_DATA_DIR; {}; program v1; install v1; {}", configure("first"), configure("second")));
    m.run("bin/skiff-uninstall.sh; test -e first/server/tls; test ! -e second");

    m.run(&format!("unset SKIFF_DATA_DIR; {}; install v1; echo '[' >/etc/skiff/config.yaml", configure("first")));
    m.fails("$REAL uninstall", "cannot tell the data directory");
    m.run("bin/skiff-uninstall.sh --yes | grep 'the data directory of the last installation'; test ! -e first");
}

#[test]
fn a_missing_configuration_file_does_not_lead_the_uninstaller_to_the_default_directory() {
    let m = Machine::start();
    m.run("mkdir -p data/server/tls; echo data-dir: $ROOT/data >lab.yaml");
    m.run("unset SKIFF_DATA_DIR; program v1; install v1 --config $ROOT/lab.yaml; rm lab.yaml");

    m.fails("$REAL killall", "lab.yaml does not exist");
    m.fails("bin/skiff-uninstall.sh", "add --yes to confirm");
    m.run("bin/skiff-uninstall.sh --yes; test ! -e data");
}

#[test]
fn a_lost_setting_does_not_lead_the_uninstaller_to_the_default_directory() {
    let m = Machine::start();
    m.run("mkdir -p /etc/skiff data; echo data-dir: $ROOT/data >/etc/skiff/config.yaml; touch data/process.lock");
    m.run("unset SKIFF_DATA_DIR; program v1; install v1; rm /etc/skiff/config.yaml");
    m.fails("bin/skiff-killall.sh", "but its settings lead to /var/lib/skiff");
}

#[test]
fn uninstalling_an_agent_keeps_the_server_beside_it() {
    let m = Machine::start();
    m.run("mkdir -p data/server/tls node/agent/kubelet; program v1; unset SKIFF_INSTALL_NAME; install v1 server");
    m.run("unset SKIFF_INSTALL_NAME; SKIFF_DATA_DIR=$ROOT/node install v1 agent --token secret");

    m.fails("SKIFF_INSTALL_NAME=skiff bin/skiff-uninstall.sh", "this script is for the service skiff-agent");
    m.run("test -e node/agent/kubelet; unset SKIFF_INSTALL_NAME; bin/skiff-uninstall.sh; bin/skiff-uninstall.sh");
    m.run("test ! -e node; test ! -e /etc/skiff/skiff-agent.env");
    m.run("test -e data/server/tls; test -e /run/skiff.ready; test -e bin/skiff");
}

#[test]
fn an_uninstalled_service_leaves_no_rollback_and_no_script_that_erases() {
    let m = Machine::start();
    let twin = "export SKIFF_INSTALL_NAME=twin SKIFF_DATA_DIR=$ROOT/twin";
    m.run(&format!("program v1; program v2; install v1; {twin}; install v1 server; install v2"));
    m.run("test -e bin/.skiff/previous; SKIFF_INSTALL_NAME=twin bin/skiff-uninstall.sh");

    m.fails("bin/skiff rollback", "no previous version");
    m.run("mkdir -p twin/server/tls; bin/skiff-uninstall.sh | grep 'NAME=skiff-test skiff'; test -e twin/server/tls");
}

#[test]
fn the_uninstaller_keeps_the_directory_of_another_service_or_of_k3s() {
    let m = Machine::start();
    m.run("mkdir -p data/server/tls; program v1; install v1; SKIFF_INSTALL_NAME=twin install v1 server");
    m.run("unset SKIFF_INSTALL_NAME; bin/skiff-uninstall.sh | grep 'belongs to skiff-test'");
    m.run("test -e data/server/tls; test ! -e /etc/skiff/twin.env");

    m.run("mkdir data/agent; touch data/agent/k3scontroller.kubeconfig");
    m.run("$REAL uninstall | grep 'belongs to k3s'; test -e data/server/tls; test ! -e bin/skiff");
    m.fails("$REAL uninstall --data-dir data", "nothing was removed");
}

#[test]
fn the_uninstaller_erases_nothing_while_something_starts_skiff_again() {
    let m = Machine::start();
    let skiff = "import fcntl, signal; f = open('data/process.lock', 'w'); fcntl.lockf(f, fcntl.LOCK_EX); \
                 open('locked', 'w'); signal.pause()";
    m.run(&format!(r#"mkdir -p data/server/tls; while :; do python3 -c "{skiff}" || true; done >/dev/null 2>&1 &"#));
    m.run("timeout 60 sh -c 'until [ -e locked ]; do sleep 0.05; done'");

    m.fails("$REAL uninstall --yes --data-dir data", "stop it where it is started");
    m.run("test -e data/server/tls");
}

#[test]
fn killall_finds_a_node_by_another_spelling_of_its_directory() {
    let m = Machine::start();
    let run_dir = "/run/skiff-$(printf %s $ROOT/data | sha256sum | cut -c1-8)";
    m.run(&format!("mkdir data {run_dir}; $REAL killall --data-dir $ROOT/data/; test ! -e {run_dir}"));

    m.run(&format!("program v1; install v1; ln -s data link; mkdir {run_dir}"));
    m.run(&format!("$REAL killall --data-dir link; test ! -e {run_dir}; test ! -e /run/skiff-test.ready"));
}

#[test]
fn an_upgrade_that_is_interrupted_can_be_rolled_back() {
    let m = Machine::start();
    m.run("program v1; program v2; install v1");

    // The installer runs this program while it replaces the files.
    m.run(r"printf '#!/bin/sh\nkill -TERM $PPID\n' >tools/restorecon; chmod +x tools/restorecon");
    m.run("if install v2; then exit 1; fi; rm tools/restorecon");
    assert_eq!(m.run("bin/skiff --version"), "skiff v2");
    assert_eq!(m.run("bin/skiff rollback >/dev/null; bin/skiff --version"), "skiff v1");
}

#[test]
fn a_rollback_without_the_previous_binary_changes_nothing() {
    let m = Machine::start();
    m.run("program v1; program v2; install v1; install v2; rm bin/.skiff/previous/skiff");
    m.fails("bin/skiff rollback", "previous/skiff is missing");
    assert_eq!(m.run("bin/skiff --version"), "skiff v2");
}

#[test]
fn a_user_without_root_gets_a_control_plane_that_the_clients_find() {
    let m = Machine::start();
    let printed = m.run(
        r#"mkdir -m 755 /run/home; chown 4321 /run/home; cp $REAL /run/skiff; cd /run/home
        user() { setpriv --reuid 4321 --regid 4321 --clear-groups env -i HOME=/run/home /run/skiff "$@"; }
        user server --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --node-name a >log 2>&1 &
        for _ in $(seq 600); do grep -q 'server is ready' log && break; sleep 0.1; done
        user kubectl create configmap mine; user token >/dev/null; user status >/dev/null || user status
        test -e .local/share/skiff/server/tls; grep -E 'WARN|ERROR' log"#,
    );
    assert!(printed.contains("configmap/mine created"), "{printed}");
    assert_eq!(printed.matches("pods need root, or an agent").count(), 1, "{printed}");
}

#[test]
fn a_channel_goes_back_only_on_request_and_downgrades_nobody() {
    let m = Machine::start();
    m.run("release v1.10; bare site/install.sh; release v1.9; release v1.10-rc.1");
    assert_eq!([m.read("site/channels/stable"), m.read("site/channels/latest")], ["v1.10", "v1.10"]);

    for older in ["v1.9", "v1.10-rc.1"] {
        m.run(&format!("echo {older} >site/channels/stable"));
        for command in ["bin/skiff upgrade", "bin/skiff upgrade --channel stable", "bare site/install.sh"] {
            m.fails(command, &format!("has {older}, which is older than the installed v1.10"));
        }
    }
    assert_eq!(m.read("running"), "v1.10 server");

    m.run("release v1.8 --channel latest; bin/skiff upgrade --to v1.8");
    assert_eq!([m.read("site/channels/latest"), m.read("running")], ["v1.8", "v1.8 server"]);
    m.run("bare bin/skiff-install.sh");
    assert_eq!(m.read("running"), "v1.10-rc.1 server");
}

#[test]
fn the_password_of_a_mirror_is_in_no_message_and_no_public_file() {
    let m = Machine::start();
    let public_files = "find bin /etc/skiff /var/log /run -type f -perm -o+r | xargs grep -l s3cret || true";
    let mirror = "SKIFF_INSTALL_URL=http://me:s3cret@127.0.0.1:8000";
    let printed = m.run(&format!(
        "release v1; {mirror} bare site/install.sh; release v2; bin/skiff upgrade
        bin/skiff upgrade --to v9 || bin/skiff upgrade --channel none || {mirror}1 bare site/install.sh || true"
    ));
    assert!(printed.contains("http://127.0.0.1:8000/v9/") && !printed.contains("s3cret"), "{printed}");
    assert_eq!([m.read("running"), m.run(public_files)], ["v2 server", ""]);

    // As earlier versions have left them.
    let open = "chmod 755 bin/skiff-install.sh bin/.skiff/previous/install";
    for command in ["program v3; chmod +x v3; bin/skiff upgrade v3", "bin/skiff rollback"] {
        m.run(&format!("{open}; {command}"));
        assert_eq!(m.run(public_files), "", "{command}");
    }
}
