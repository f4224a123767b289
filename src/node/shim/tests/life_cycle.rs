//! The shim's server as containerd sees it, with a script for the OCI runtime. The tests of mounts need root.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use containerd_shim_protos::TaskClient;
use containerd_shim_protos::api::*;
use containerd_shim_protos::protobuf::well_known_types::any::Any;
use containerd_shim_protos::protobuf::{Message, MessageField};
use containerd_shim_protos::shim::oci::{CheckpointOptions, Options};
use containerd_shim_protos::ttrpc::context::{Context, with_duration};
use containerd_shim_protos::ttrpc::{Client, Result};
use rustix::mount::UnmountFlags;
use rustix::process::{Pid, Signal, kill_process};

const SHIM: &str = env!("CARGO_BIN_EXE_containerd-shim-runc-v2");
const RUNTIME: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/runtime.sh");
const ID: &str = "task";
const FLAGS: [&str; 4] = ["-namespace", "test", "-id", ID];
const TIMEOUT: Duration = Duration::from_secs(120);

struct Shim {
    process: Child,
    bundle: PathBuf,
    client: TaskClient,
}

impl Shim {
    fn start(name: &str) -> Shim {
        let bundle = std::env::temp_dir().join(format!("shim-{name}-{}", std::process::id()));
        fs::create_dir_all(&bundle).unwrap();
        let socket = bundle.join("socket");
        let listener = OwnedFd::from(UnixListener::bind(&socket).unwrap());

        let mut command = Command::new(SHIM);
        command.args(FLAGS).env("TTRPC_ADDRESS", bundle.join("events")).stdin(listener);
        let process = command.spawn().unwrap();
        let client = TaskClient::new(Client::connect(&format!("unix://{}", socket.display())).unwrap());
        let shim = Shim { process, bundle, client };
        shim.on("create", "sleep 600 & echo $! >init.pid");
        shim
    }

    fn on(&self, verb: &str, script: &str) {
        fs::write(self.bundle.join(format!("on-{verb}")), script).unwrap();
    }

    fn create(&self) -> Result<u32> {
        self.create_with(CreateTaskRequest::new())
    }

    fn create_with(&self, request: CreateTaskRequest) -> Result<u32> {
        let root = self.bundle.join("state").display().to_string();
        let value = Options { binary_name: RUNTIME.into(), root, ..Options::new() }.write_to_bytes().unwrap();
        let options = MessageField::some(Any { type_url: "containerd.runc.v1.Options".into(), value, ..Any::new() });
        let bundle = self.bundle.display().to_string();
        let request = CreateTaskRequest { id: ID.into(), bundle, options, ..request };
        Ok(self.client.create(context(), &request)?.pid)
    }

    fn run(&self) -> Result<u32> {
        Ok(self.client.start(context(), &StartRequest { id: ID.into(), ..Default::default() })?.pid)
    }

    fn status(&self) -> Status {
        self.client.state(context(), &StateRequest { id: ID.into(), ..Default::default() }).unwrap().status()
    }

    fn has_running_task(&self) -> bool {
        let state = self.client.state(context(), &StateRequest { id: ID.into(), ..Default::default() });
        state.is_ok_and(|state| state.pid != 0 && state.status() != Status::STOPPED)
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.bundle.join(file)).unwrap().replace(self.bundle.to_str().unwrap(), "BUNDLE")
    }

    fn pids(&self) -> Vec<u32> {
        let response = self.client.pids(context(), &PidsRequest { id: ID.into(), ..Default::default() }).unwrap();
        response.processes.iter().map(|process| process.pid).collect()
    }

    /// Returns the status that the shim reports.
    fn kill(&self, pid: u32) -> u32 {
        kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), Signal::KILL).unwrap();
        self.client.wait(context(), &WaitRequest { id: ID.into(), ..Default::default() }).unwrap().exit_status
    }

    fn delete(&self) -> Result<u32> {
        Ok(self.client.delete(context(), &DeleteRequest { id: ID.into(), ..Default::default() })?.exit_status)
    }

    /// Returns whether the shim is ending.
    fn shut_down(&self) -> bool {
        self.client.shutdown(context(), &ShutdownRequest { id: ID.into(), ..Default::default() }).unwrap();
        self.is_ending()
    }

    fn is_ending(&self) -> bool {
        !self.bundle.join("socket").exists()
    }
}

impl Drop for Shim {
    fn drop(&mut self) {
        // A test that has failed may have left a task and its root.
        if std::thread::panicking() {
            if let Some(task) =
                fs::read_to_string(self.bundle.join("init.pid")).ok().filter(|_| self.has_running_task())
            {
                let _ = Command::new("kill").args(["-9", task.trim()]).status();
            }
            while rustix::mount::unmount(self.bundle.join("rootfs"), UnmountFlags::DETACH).is_ok() {}
        }
        let _ = self.process.kill();
        let _ = self.process.wait();
        let _ = fs::remove_dir_all(&self.bundle);
    }
}

fn context() -> Context {
    with_duration(TIMEOUT)
}

#[test]
fn the_first_process_is_listed_until_the_deletion() {
    let shim = Shim::start("pids");
    let init = shim.create().unwrap();
    shim.on("ps", "echo [5,6]");
    assert_eq!(shim.pids(), [5, 6]);
    for script in ["exit 1", "echo null"] {
        shim.on("ps", script);
        assert_eq!(shim.pids(), [init]);
    }

    assert_eq!(shim.kill(init), 137);
    assert_eq!(shim.pids(), [init]);
    assert!(!shim.shut_down());
}

#[test]
fn a_task_that_containerd_has_cleaned_up_does_not_keep_the_shim() {
    let shim = Shim::start("discarded");
    shim.kill(shim.create().unwrap());
    assert!(!shim.shut_down());

    let deletion = Command::new(SHIM).args(FLAGS).arg("delete").current_dir(&shim.bundle).output().unwrap();
    assert!(deletion.status.success());
    let deadline = Instant::now() + TIMEOUT;
    while !shim.is_ending() {
        assert!(Instant::now() < deadline, "the shim stays");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn only_a_killed_runtime_is_cleaned_up_after() {
    let shim = Shim::start("killed");
    for script in ["exit 1", "kill -9 $$"] {
        shim.on("create", script);
        assert!(shim.create().is_err());
    }
    assert_eq!(fs::read_to_string(shim.bundle.join("calls")).unwrap(), "create\ncreate\ndelete\n");
}

#[test]
fn a_deletion_can_be_repeated_after_crun_has_removed_some_or_all_of_its_state() {
    let cases = [
        ("$2/task", "cannot open directory `$2/task`: No such file or directory"),
        ("$2/task/config.json", "load `$2/task/config.json`: cannot read the file"),
    ];
    for (index, (removed, message)) in cases.into_iter().enumerate() {
        let shim = Shim::start(&format!("repeated-{index}"));
        shim.kill(shim.create().unwrap());
        let state = shim.bundle.join("state/test/task");
        fs::create_dir_all(&state).unwrap();
        for file in ["status", "config.json"] {
            fs::write(state.join(file), "{}").unwrap();
        }

        // While the state is whole, a failure stays one.
        let complaint = format!("echo \"{}\" >&2; exit 1", message.replace('`', "\\`"));
        shim.on("delete", &complaint);
        assert!(shim.delete().is_err());

        shim.on("delete", &format!("rm -r \"{removed}\"; kill -9 $$"));
        assert!(shim.delete().is_err());

        shim.on("delete", &complaint);
        assert_eq!(shim.delete().unwrap(), 137);
        assert!(!state.exists());
    }
}

#[test]
fn only_a_running_task_is_paused_and_a_failure_leaves_it_running() {
    let shim = Shim::start("paused");
    let init = shim.create().unwrap();
    let pause = || shim.client.pause(context(), &PauseRequest { id: ID.into(), ..Default::default() }).is_ok();
    let resume = || shim.client.resume(context(), &ResumeRequest { id: ID.into(), ..Default::default() }).is_ok();
    assert!(!pause());

    shim.run().unwrap();
    assert!(!resume());
    assert_eq!((pause(), shim.status()), (true, Status::PAUSED));
    assert_eq!((resume(), shim.status()), (true, Status::RUNNING));

    shim.on("pause", "exit 1");
    assert_eq!((pause(), shim.status()), (false, Status::RUNNING));
    assert_eq!(shim.read("calls"), "create\nstart\npause\nresume\npause\n");
    shim.kill(init);
}

#[test]
fn a_checkpoint_has_its_options_and_a_failed_one_keeps_its_log() {
    let shim = Shim::start("checkpoint");
    let init = shim.create().unwrap();
    shim.run().unwrap();
    let checkpoint = || {
        let value = CheckpointOptions { open_tcp: true, ..CheckpointOptions::new() }.write_to_bytes().unwrap();
        let options = Some(Any { type_url: "containerd.runc.v1.CheckpointOptions".into(), value, ..Any::new() }).into();
        let request = CheckpointTaskRequest { id: ID.into(), path: "/image".into(), options, ..Default::default() };
        shim.client.checkpoint(context(), &request)
    };

    shim.on("checkpoint", r#"shift 7; printf %s "$*" >arguments"#);
    checkpoint().unwrap();
    let expected = "--image-path /image --work-path BUNDLE/work/criu-work --leave-running --tcp-established task";
    assert_eq!(shim.read("arguments"), expected);

    shim.on("checkpoint", "mkdir -p work/criu-work; printf why >work/criu-work/dump.log; exit 1");
    assert!(checkpoint().unwrap_err().to_string().contains("criu-dump.log"));
    assert_eq!(shim.read("criu-dump.log"), "why");
    assert!(!shim.bundle.join("work/criu-work").exists());
    shim.kill(init);
}

#[test]
fn a_checkpoint_is_restored_at_the_start_and_a_failure_ends_the_task() {
    let from_image = || CreateTaskRequest { checkpoint: "/image".into(), ..Default::default() };

    let shim = Shim::start("restored");
    shim.on("restore", r#"printf %s "$*" >arguments; sleep 600 & echo $! >init.pid"#);
    shim.create_with(from_image()).unwrap();
    let init = shim.run().unwrap();
    assert_eq!(shim.read("calls"), "restore\n");
    assert!(shim.read("arguments").contains("--image-path /image --work-path BUNDLE/work"));
    assert_eq!(shim.kill(init), 137);

    let shim = Shim::start("not-restored");
    shim.on("restore", "exit 1");
    shim.create_with(from_image()).unwrap();
    assert!(shim.run().is_err());
    let wait = WaitRequest { id: ID.into(), ..Default::default() };
    assert_eq!(shim.client.wait(context(), &wait).unwrap().exit_status, 255);
}

#[test]
fn both_outputs_reach_a_file_or_a_logging_program() {
    let logger = "binary-v2:///bin/sh?-c=echo+>%265;+cat+<%263+>BUNDLE/output;+cat+<%264+>>BUNDLE/output";
    for (name, destination) in [("file", "file://BUNDLE/output"), ("logger", logger)] {
        let shim = Shim::start(name);
        shim.on("create", "echo out; echo error >&2; sleep 600 & echo $! >init.pid");
        let uri = destination.replace("BUNDLE", shim.bundle.to_str().unwrap());
        shim.kill(
            shim.create_with(CreateTaskRequest { stdout: uri.clone(), stderr: uri, ..Default::default() }).unwrap(),
        );
        shim.delete().unwrap();

        let log = shim.read("output");
        assert!(log == "out\nerror\n" || log == "error\nout\n", "{name}: {log}");
    }
}

#[test]
fn no_task_is_created_if_its_logging_program_never_gets_ready() {
    let shim = Shim::start("no-logger");
    let refused = shim.create_with(CreateTaskRequest { stdout: "binary-v2:///bin/true".into(), ..Default::default() });
    assert!(refused.unwrap_err().to_string().contains("did not call ready"));
    assert!(!shim.bundle.join("calls").exists());
}

#[test]
fn nobody_waits_for_an_exec_that_has_failed_to_start() {
    let shim = Shim::start("no-exec");
    let init = shim.create().unwrap();
    shim.run().unwrap();
    shim.on("exec", "exit 1");

    let spec = Some(Any { value: b"{}".to_vec(), ..Any::new() }).into();
    let exec = ExecProcessRequest { id: ID.into(), exec_id: "e".into(), spec, ..Default::default() };
    shim.client.exec(context(), &exec).unwrap();
    let start = StartRequest { id: ID.into(), exec_id: "e".into(), ..Default::default() };
    assert!(shim.client.start(context(), &start).is_err());

    let wait = WaitRequest { id: ID.into(), exec_id: "e".into(), ..Default::default() };
    assert_eq!(shim.client.wait(context(), &wait).unwrap().exit_status, 0);
    shim.kill(init);
}

/// The root file system that a task gets from `mount`, as the runtime sees it: the owner and the content of `file`.
fn seen_in_root(shim: &Shim, kind: &str, source: &str, options: &[&str]) -> String {
    let options = options.iter().map(|option| (*option).to_owned()).collect();
    let mount = Mount { type_: kind.into(), source: source.into(), options, ..Default::default() };
    shim.on("create", "{ stat -c %u rootfs/file; cat rootfs/file; } >seen; sleep 600 & echo $! >init.pid");
    shim.kill(shim.create_with(CreateTaskRequest { rootfs: vec![mount], ..Default::default() }).unwrap());
    shim.delete().unwrap();

    assert!(!fs::read_to_string("/proc/self/mounts").unwrap().contains(shim.bundle.to_str().unwrap()));
    shim.read("seen")
}

/// Makes the directory `name` in the bundle, with a file that has that name as its content.
fn layer(shim: &Shim, name: &str) -> String {
    let dir = shim.bundle.join(name);
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join("file"), name).unwrap();
    dir.display().to_string()
}

#[test]
fn an_image_with_more_layers_than_a_page_can_name_is_mounted() {
    let shim = Shim::start("layers");
    let layers: Vec<String> = (0..120).map(|number| layer(&shim, &format!("snapshots/{number}/fs"))).collect();
    let lower = format!("lowerdir={}", layers.join(":"));
    assert!(lower.len() > 4096);
    assert_eq!(seen_in_root(&shim, "overlay", "overlay", &[&lower]), "0\nsnapshots/0/fs");
}

#[test]
fn the_root_of_a_pod_with_a_user_namespace_has_its_owners() {
    let [users, groups] = ["uidmap=0:70000:65536", "gidmap=0:70000:65536"];

    let shim = Shim::start("mapped-bind");
    assert_eq!(seen_in_root(&shim, "bind", &layer(&shim, "a"), &["rbind", users, groups]), "70000\na");

    let shim = Shim::start("mapped-overlay");
    let lower = format!("lowerdir={}:{}", layer(&shim, "layers/a"), layer(&shim, "layers/b"));
    assert_eq!(seen_in_root(&shim, "overlay", "overlay", &[&lower, users, groups]), "70000\nlayers/a");
}

#[test]
fn a_root_in_a_file_gets_a_loop_device() {
    let shim = Shim::start("loop");
    let image = shim.bundle.join("image").display().to_string();
    let made = Command::new("mkfs.ext4").args(["-q", "-d", &layer(&shim, "a"), &image, "4m"]).output().unwrap();
    assert!(made.status.success(), "{made:?}");
    assert_eq!(seen_in_root(&shim, "ext4", &image, &["loop", "direct-io", "ro"]), "0\na");
}

#[test]
fn the_features_of_the_runtime_are_passed_on() {
    use containerd_shim_protos::types::introspection::RuntimeInfo;

    let output = Command::new(SHIM).arg("-info").output().unwrap();
    let info = RuntimeInfo::parse_from_bytes(&output.stdout).unwrap();
    assert_eq!(info.name, "io.containerd.runc.v2");
    assert_eq!(info.features.value, Command::new("runc").arg("features").output().unwrap().stdout);
}
