//! Images from archives, mirrors and other nodes, on machines without a route to anywhere else.

use std::fs;
use std::process::Stdio;

use skiff_harness::process::Process;

use super::site::Site;
use crate::image;

const MIRROR: &str = "192.0.2.1:5000";
const USER: &str = "walker:swordfish";
const HTPASSWD: &str = "walker:$2b$05$abcdefghijklmnopqrstuupWDwJQeCHYIBQy8WvkVB6ImhZ476YYy";

/// A registry with TLS and a password on the first machine.
fn start_registry(site: &Site) -> Process {
    let dir = site.data_dir(1);
    let config = format!(
        "version: 0.1\nstorage: {{filesystem: {{rootdirectory: registry}}}}\nauth: {{htpasswd: {{realm: a, path: htpasswd}}}}\n\
         http: {{addr: '{MIRROR}', tls: {{certificate: mirror.crt, key: mirror.key}}}}"
    );
    let tls = rcgen::generate_simple_self_signed(["192.0.2.1".to_owned()]).unwrap();
    fs::write(dir.join("mirror.crt"), tls.cert.pem()).unwrap();
    fs::write(dir.join("mirror.key"), tls.signing_key.serialize_pem()).unwrap();
    fs::write(dir.join("htpasswd"), HTPASSWD).unwrap();
    fs::write(dir.join("registry.yml"), config).unwrap();
    let mut command = site.command(1, "docker-registry");
    command.args(["serve", "registry.yml"]).current_dir(dir).stdout(Stdio::null()).stderr(Stdio::null());
    let registry = Process::spawn(&mut command);
    site.wait("the registry", |site| status(site, 1, &format!("https://{MIRROR}/v2/")) == "401");
    registry
}

/// Runs a script in the data directory of a machine, with `ctr` pointed at its containerd.
fn sh(site: &Site, number: usize, script: &str) -> String {
    let mut command = site.command(number, "sh");
    command.env_clear().env("PATH", std::env::var("PATH").unwrap()).current_dir(site.data_dir(number));
    command.env("CONTAINERD_ADDRESS", site.containerd_socket(number)).env("CONTAINERD_NAMESPACE", "k8s.io");
    let output = command.args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn status(site: &Site, number: usize, request: &str) -> String {
    sh(site, number, &format!("curl -sk -o /dev/null -w '%{{http_code}}' {request} || true"))
}

fn wait_for_log(site: &Site, number: usize, text: &str) {
    site.wait(text, |site| fs::read_to_string(site.log(number)).unwrap().contains(text));
}

fn run(site: &Site, pod: &str, number: usize, image: &str, more: &str) {
    site.apply(&format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: {pod}}}\nspec: {{nodeName: n{number}, restartPolicy: Never, hostNetwork: true, \
         containers: [{{name: a, image: '{image}', command: ['true']}}], {more}}}"
    ));
    site.wait(pod, |site| site.kubectl(&format!("get pod {pod} -o jsonpath={{.status.phase}}")) == "Succeeded");
}

fn restart(site: &mut Site, number: usize, flags: &[&str]) {
    let ready = site.data_dir(number).join("ready");
    site.kill(number);
    flags.iter().for_each(|flag| site.configure(number, flag));
    site.configure(number, &format!("--ready-file={}", ready.display()));
    site.launch(number);
    site.wait("the ready file", |_| ready.exists());
}

#[test]
fn images_arrive_from_archives_other_nodes_and_mirrors() {
    let mut site = Site::start_without_image(1, &["--embedded-registry", "--system-default-registry=own.test"]);
    let _registry = start_registry(&site);
    let (file, ca) = (site.data_dir(2).join("registries.yaml"), site.data_dir(1).join("mirror.crt"));
    let registries = format!(
        "mirrors:\n  '*': {{endpoint: ['{MIRROR}']}}\n  moved.test: {{endpoint: ['{MIRROR}'], rewrite: {{'^old/(.*)': 'new/$1'}}}}\n\
         configs:\n  '{MIRROR}': {{tls: {{ca_file: {ca:?}}}, auth: {{username: walker, password: swordfish}}}}"
    );
    fs::write(&file, registries).unwrap();
    let flag = format!("--private-registry={}", file.display());
    restart(&mut site, 2, &["--disable-default-registry-endpoint", &flag]);
    site.wait("a service account", |site| site.try_kubectl("get serviceaccount default").is_ok());

    archives_are_imported(&site);
    run(&site, "copied", 2, "own.test/app:1", "");
    wait_for_log(&site, 2, "copied an image from another node");

    sh(&site, 1, &format!("ctr images push -k --user {USER} {MIRROR}/new/app:1 a.test/app:1"));
    run(&site, "mirrored", 2, "any.test/new/app:1", "");
    run(&site, "rewritten", 2, "moved.test/old/app:1", "");
    assert!(!sh(&site, 2, "ctr images ls -q").contains(".invalid"));
    run(&site, "copied-back", 1, "moved.test/old/app:1", "");
    private_images_are_not_served(&site);

    restart(&mut site, 1, &[]);
    sh(&site, 1, "echo text >agent/images/z.tar");
    wait_for_log(&site, 1, "z.tar: not a complete tar archive");
    assert_eq!(fs::read_to_string(site.log(1)).unwrap().matches("imported an image archive").count(), 2);
}

fn archives_are_imported(site: &Site) {
    image::write_busybox(&site.data_dir(1).join("a.tar"), &["a.test/app:1"]);
    sh(site, 1, "head -c 9999 a.tar >agent/images/0.tar; zstd -q a.tar; mv a.tar.zst agent/images/A.TAR.ZST");
    wait_for_log(site, 1, "0.tar: not a complete tar archive");
    wait_for_log(site, 1, "own.test/app:1");
    // The OCI layout. Removing its name synchronously also runs containerd's garbage collector.
    sh(site, 1, "ctr images tag a.test/app:1 b.test/oci:1; ctr images export b.tar b.test/oci:1");
    sh(site, 1, "ctr images rm --sync b.test/oci:1; gzip -1 b.tar; mv b.tar.gz agent/images");
    site.wait("the second archive", |site| {
        sh(site, 1, "cat agent/imported-images.json || true").contains("b.test/oci:1")
    });
    run(site, "imported", 1, "b.test/oci:1", "");
}

fn private_images_are_not_served(site: &Site) {
    site.kubectl("create secret docker-registry key --docker-server=private.test --docker-username=walker --docker-password=swordfish");
    run(site, "private", 2, "private.test/new/app:1", "imagePullSecrets: [{name: key}]");
    let server = "--cert server/tls/client-kube-apiserver.crt --key server/tls/client-kube-apiserver.key";
    let pause = sh(site, 2, "ctr images ls | awk '/^skiff.local/ { printf $3; exit }'");
    for (identity, query, code) in [
        (server, "any.test/new/app:1", "200"),
        ("", "any.test/new/app:1", "401"),
        (server, "private.test/new/app:1", "404"),
        (server, &format!("any.test/new/app:1&digest={pause}"), "404"),
    ] {
        assert_eq!(
            status(site, 1, &format!("{identity} 'https://192.0.2.2:10250/sharedImages?name={query}'")),
            code,
            "{query}"
        );
    }
}
