//! `start`: finds the shim of a task's group or starts one, and tells containerd its address.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::{CommandExt, parent_id};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use containerd_shim_protos::api::ConnectRequest;
use containerd_shim_protos::bootstrap_api::{BootstrapParams, BootstrapResult};
use containerd_shim_protos::protobuf::well_known_types::any::Any;
use containerd_shim_protos::shim::oci::Options;
use containerd_shim_protos::ttrpc::Code;

use super::go_binary;
use crate::bundle::{self, OPTIONS_PACKAGE, Spec};
use crate::error::{Doing, Error, Result};
use crate::flags::Flags;
use crate::server::{EVENTS_ADDRESS, GROUP_SERVICE};
use crate::socket::{self, Socket};
use crate::wire::{self, Frame, HEADER_BYTES};
use crate::{cgroup, syscalls};

const GLIBC_TUNABLES: &str = "GLIBC_TUNABLES";
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);
const JOIN_ATTEMPTS_MAX: usize = 10;
const OOM_SCORE_MAX: i32 = 1000;

/// How containerd wants the address.
#[derive(Debug, PartialEq)]
enum Dialect {
    /// 1.6 and 1.7. Later versions take it for version 2 of the task API, and then run `start` for each container.
    Plain,
    /// 2.0 to 2.2.
    Json,
    /// Since 2.3.
    Protobuf,
}

pub fn start(flags: &Flags, input: &[u8]) -> Result<Vec<u8>> {
    let parameters = parameters(flags, input);
    let dialect = match parameters {
        Some(_) => Dialect::Protobuf,
        None if go_binary::is_containerd_2(Path::new(&flags.containerd_binary)) => Dialect::Json,
        None => Dialect::Plain,
    };

    let bundle = Path::new(".");
    let spec = Spec::load(bundle)?;
    let directory = parameters.as_ref().map(BootstrapParams::socket_dir).filter(|directory| !directory.is_empty());
    let directory = directory.unwrap_or(socket::DEFAULT_DIRECTORY);
    let path = socket::path(directory, &flags.address, &flags.namespace, spec.group().unwrap_or(&flags.id));
    bundle::write_address(bundle, &path)?;

    if let Some(listener) = bind_or_join(&path, &flags.id)? {
        let events = parameters.as_ref().map(|parameters| parameters.containerd_ttrpc_address.as_str());
        let options = options(parameters.as_ref(), input);
        spawn_server(flags, listener, &options, events).inspect_err(|_| _ = socket::remove_if_stale(&path))?;
    }
    Ok(answer(&dialect, socket::address(&path)))
}

/// Before 2.3 the input is the runtime's options, which may happen to decode as parameters of another name.
fn parameters(flags: &Flags, input: &[u8]) -> Option<BootstrapParams> {
    let parameters = wire::decode::<BootstrapParams>(input).ok()?;
    (parameters.instance_id == flags.id && parameters.namespace == flags.namespace).then_some(parameters)
}

/// Options that are not runc's are left for `Create` to refuse.
fn options(parameters: Option<&BootstrapParams>, input: &[u8]) -> Options {
    let unpack = |any: &Any| wire::unpack(OPTIONS_PACKAGE, any).ok().filter(|_| !any.value.is_empty());
    let options = match parameters {
        Some(parameters) => parameters.extensions.iter().find_map(|extension| unpack(&extension.value)),
        None => wire::decode(input).ok().and_then(|any| unpack(&any)),
    };
    options.unwrap_or_default()
}

fn answer(dialect: &Dialect, address: String) -> Vec<u8> {
    match dialect {
        Dialect::Plain => address.into_bytes(),
        Dialect::Json => format!(r#"{{"version":3,"address":{address:?},"protocol":"ttrpc"}}"#).into_bytes(),
        Dialect::Protobuf => {
            wire::encode(&BootstrapResult { version: 3, address, protocol: "ttrpc".into(), ..Default::default() })
        }
    }
}

/// `None` if a running shim takes the task.
fn bind_or_join(path: &Path, id: &str) -> Result<Option<UnixListener>> {
    for _ in 0..JOIN_ATTEMPTS_MAX {
        match socket::bind_or_connect(path).doing(format_args!("open the socket {}", path.display()))? {
            Socket::Bound(listener) => return Ok(Some(listener)),
            Socket::Served(shim) => match join(shim, id) {
                // It is on its way out.
                Ok(Code::UNAVAILABLE) => (),
                // The stock shim does not know the call, and serves the task all the same.
                Ok(_) => return Ok(None),
                // A slow shim will find the request before any that containerd sends later.
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
                Err(_) => (),
            },
        }
    }
    Err(Error::Failed(format!("the shim at {} accepts no task", path.display())))
}

/// Announces the task, so that the shim stays even if its last container goes before `Create` arrives.
fn join(mut shim: UnixStream, id: &str) -> io::Result<Code> {
    let request = wire::encode(&ConnectRequest { id: id.into(), ..Default::default() });
    shim.set_read_timeout(Some(JOIN_TIMEOUT))?;
    shim.write_all(&wire::request(1, GROUP_SERVICE, "Join", request))?;

    let mut header = [0; HEADER_BYTES];
    shim.read_exact(&mut header)?;
    let mut response = Frame::announced_by(header);
    shim.read_exact(response.body.as_mut().ok_or(ErrorKind::InvalidData)?)?;
    Ok(response.code())
}

fn spawn_server(flags: &Flags, listener: UnixListener, options: &Options, events: Option<&str>) -> Result<()> {
    // The server inherits these three, so no failure leaves one behind that has to be killed.
    raise_oom_score().doing("set the shim's OOM score")?;
    if !options.shim_cgroup.is_empty() {
        cgroup::enter(&options.shim_cgroup)?;
    }
    if std::env::var_os("SCHED_CORE").is_some_and(|value| !value.is_empty()) {
        syscalls::create_core_scheduling_group().doing("enable core scheduling")?;
    }

    let mut command = Command::new(std::env::current_exe().doing("find the shim's program")?);
    command.args(["-namespace", &flags.namespace, "-id", &flags.id, "-address", &flags.address]);
    command.envs(events.map(|address| (EVENTS_ADDRESS, address)));
    // glibc's cache of freed blocks would pin a third of the heap. The user's own settings come later, and win.
    let mut tunables = OsString::from("glibc.malloc.tcache_count=0");
    tunables.extend(std::env::var_os(GLIBC_TUNABLES).iter().flat_map(|users| [OsStr::new(":"), users]));
    command.env(GLIBC_TUNABLES, tunables);
    // It is meant for containerd. runc would collect garbage in each of its short calls.
    command.env_remove("GOGC");
    // With it, `runc start` would wait for the container to notify systemd.
    command.env_remove("NOTIFY_SOCKET");
    // containerd reads this process's output to its end, so the server must not inherit it.
    command.stdin(OwnedFd::from(listener)).stdout(Stdio::null()).stderr(Stdio::null());
    command.process_group(0).spawn().map(drop).doing("start the shim's server")
}

/// The kernel should kill a shim before containerd, and containers before both.
fn raise_oom_score() -> io::Result<()> {
    let containerd = fs::read_to_string(format!("/proc/{}/oom_score_adj", parent_id()))?;
    let containerd: i32 = containerd.trim().parse().map_err(io::Error::other)?;
    fs::write("/proc/self/oom_score_adj", (containerd + 1).min(OOM_SCORE_MAX).to_string())
}

#[cfg(test)]
mod tests {
    use containerd_shim_protos::bootstrap_api::Extension;

    use super::*;

    #[test]
    fn the_options_are_found_in_the_input_of_each_version() {
        let flags = Flags { id: "a".into(), namespace: "n".into(), ..Flags::default() };
        let any = wire::pack(OPTIONS_PACKAGE, &Options { shim_cgroup: "/c".into(), ..Options::new() });
        let old = wire::encode(&*any);
        assert_eq!(parameters(&flags, &old), None);
        assert_eq!(options(None, &old).shim_cgroup, "/c");
        assert_eq!(parameters(&flags, &[]), None);
        assert_eq!(options(None, &[]), Options::new());

        let extensions = vec![Extension::new(), Extension { value: any, ..Extension::new() }];
        let new = BootstrapParams { instance_id: "a".into(), namespace: "n".into(), extensions, ..Default::default() };
        let new = wire::encode(&new);
        assert_eq!(options(parameters(&flags, &new).as_ref(), &new).shim_cgroup, "/c");
    }

    #[test]
    fn each_version_gets_an_answer_that_it_understands() {
        let answer = |dialect| answer(&dialect, "unix:///s".into());
        assert_eq!(answer(Dialect::Plain), b"unix:///s");
        assert_eq!(answer(Dialect::Json), br#"{"version":3,"address":"unix:///s","protocol":"ttrpc"}"#);
        assert_eq!(answer(Dialect::Protobuf), b"\x08\x03\x12\x09unix:///s\x1a\x05ttrpc");
    }
}
