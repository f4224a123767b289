//! A server starts on a full disk, serves reads, and catches up when there is space.

use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;

use nix::mount::{MntFlags, MsFlags};
use skiff_harness::binary;
use skiff_harness::process::Process;
use skiff_harness::server::Instance;
use skiff_harness::wait::Wait;

/// A server whose data directory is a small tmpfs.
struct Server {
    dir: tempfile::TempDir,
    instance: Instance,
}

impl Server {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mounted = nix::mount::mount(Some("tmpfs"), dir.path(), Some("tmpfs"), MsFlags::empty(), Some("size=128m"));
        mounted.expect("this test needs root");
        let instance = Instance::new(dir.path(), "full", skiff_base::test_port::reserve());
        Self { dir, instance }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.instance.data_dir.join(name)
    }

    fn start(&mut self, args: &[&str]) {
        let mut command = self.instance.command(Command::new(binary()), &[]);
        command.arg("--bind-address=127.0.0.1").args(args);
        // The log is on a full disk too.
        command.stderr(File::options().write(true).open("/dev/full").unwrap());
        self.instance.process = Some(Process::spawn(&mut command));
    }

    fn kill(&mut self) {
        self.instance.process = None;
    }

    fn fill(&self) {
        let mut filler = File::options().create(true).append(true).open(self.path("filler")).unwrap();
        while filler.write_all(&vec![0; 1 << 20]).is_ok() {}
    }

    fn until(&mut self, what: &str, is_so: impl Fn(&Self) -> bool) {
        Wait::secs(60).every_ms(100).block_until(what, || {
            assert_eq!(self.instance.process.as_mut().unwrap().exit_status(), None, "the server ended before: {what}");
            is_so(self)
        });
    }

    fn until_kubectl(&mut self, args: &str) {
        self.until(args, |server| {
            let mut command = Command::new(binary());
            command.arg("kubectl").args(args.split(' ')).env("KUBECONFIG", server.instance.kubeconfig());
            command.output().unwrap().status.success()
        });
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
        let _ = nix::mount::umount2(self.dir.path(), MntFlags::MNT_DETACH);
    }
}

#[test]
fn a_server_starts_on_a_full_disk() {
    let mut server = Server::new();
    server.start(&[]);
    server.until_kubectl("create configmap kept");
    server.until_kubectl("create configmap unwanted");

    // The reserve leaves room for deleting things.
    server.kill();
    server.fill();
    server.start(&[]);
    server.until_kubectl("get configmap kept");
    server.until_kubectl("delete configmap unwanted");

    // Without the reserve, and with flags that change a certificate, the tokens, the kubeconfig and a manifest.
    server.kill();
    server.fill();
    let flags =
        "--tls-san=new.test --token=new --agent-token=other --write-kubeconfig-mode=640 --cluster-dns=10.43.0.53";
    server.start(&flags.split(' ').collect::<Vec<_>>());
    server.until_kubectl("get configmap kept --tls-server-name=new.test");

    std::fs::remove_file(server.path("filler")).unwrap();
    server.until_kubectl("create configmap later");
    server.until("the reserve is back", |server| server.path("reserve").exists());
}
