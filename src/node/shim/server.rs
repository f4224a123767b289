//! The long-lived process: its event loop, its connections, and the way from a request to the service.
//!
//! Each request is a task of its own, so a slow one delays no other, and a panic fails only that request.

use std::os::fd::AsFd;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use containerd_shim_protos::protobuf::Message;
use containerd_shim_protos::ttrpc::Request;
use tokio::io::AsyncWriteExt;
use tokio::net::{UnixListener, UnixStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Mutex, watch};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{sleep, timeout};

use crate::context::Context;
use crate::error::{Doing, Error, Result};
use crate::flags::Flags;
use crate::service::Service;
use crate::wire::{self, Frame, decode};
use crate::{log, syscalls};

/// The variable that names containerd's ttrpc socket.
pub const EVENTS_ADDRESS: &str = "TTRPC_ADDRESS";
/// What `start` calls in a running shim.
pub const GROUP_SERVICE: &str = "skiff.shim.v1.Group";
/// Their messages are the same.
const TASK_SERVICES: [&str; 2] = ["containerd.task.v2.Task", "containerd.task.v3.Task"];

const ACCEPT_RETRY: Duration = Duration::from_millis(100);
const LAST_EVENTS_TIMEOUT: Duration = Duration::from_secs(5);
const LAST_RESPONSES_TIMEOUT: Duration = Duration::from_secs(1);

pub fn run(flags: Flags) -> Result<()> {
    syscalls::keep_heap_small();
    log::write_to(Path::new("."));
    // The bundle in which the shim starts may be deleted long before the shim ends.
    std::env::set_current_dir("/").doing("leave the bundle")?;
    rustix::process::set_child_subreaper(Some(rustix::process::getpid())).doing("become a subreaper")?;

    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().max_io_events_per_tick(32).thread_keep_alive(Duration::ZERO).thread_stack_size(128 << 10);
    let runtime = builder.build().doing("create the event loop")?;
    let tasks = LocalSet::new();
    let result = tasks.block_on(&runtime, serve(flags));

    // After SIGTERM, containers and their loggers go on, and an unmount that hangs must not keep the process.
    std::mem::forget(tasks);
    runtime.shutdown_background();
    result
}

async fn serve(flags: Flags) -> Result<()> {
    let events_address = std::env::var(EVENTS_ADDRESS).doing(format_args!("read {EVENTS_ADDRESS}"))?;
    let listener = take_listener().doing("take the socket from the standard input")?;
    let address = listener.local_addr().doing("find the socket's path")?;
    let path = address.as_pathname().ok_or_else(|| Error::InvalidArgument("the socket has no path".into()))?;
    let service = Rc::new(Service::new(flags.namespace, path.into(), flags.id));

    let listen_for = |kind| signal(kind).doing("handle signals");
    let mut children = listen_for(SignalKind::child())?;
    let mut terminate = listen_for(SignalKind::terminate())?;
    let mut interrupt = listen_for(SignalKind::interrupt())?;
    // Operators send it to make the stock shim dump its stacks. Unhandled, it would be fatal.
    listen_for(SignalKind::user_defined1()).map(drop)?;

    let shim = service.shim.clone();
    spawn_local(async move { shim.publisher.run(&events_address).await });
    let shim = service.shim.clone();
    spawn_local(async move {
        while children.recv().await.is_some() {
            shim.reaper.reap();
        }
    });

    tokio::select! {
        () = accept(listener, &service) => (),
        () = service.closed() => (),
        _ = terminate.recv() => service.close(),
        _ = interrupt.recv() => service.close(),
    }
    service.shim.publisher.flush(LAST_EVENTS_TIMEOUT).await;
    let _ = timeout(LAST_RESPONSES_TIMEOUT, service.disconnected()).await;
    Ok(())
}

fn take_listener() -> std::io::Result<UnixListener> {
    let listener = std::os::unix::net::UnixListener::from(rustix::stdio::stdin().as_fd().try_clone_to_owned()?);
    rustix::stdio::dup2_stdin(std::fs::File::open("/dev/null")?)?;
    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener)
}

async fn accept(listener: UnixListener, service: &Rc<Service>) {
    let own_user = rustix::process::geteuid().as_raw();
    loop {
        match listener.accept().await {
            Ok((socket, _)) if socket.peer_cred().is_ok_and(|peer| peer.uid() == own_user) => {
                service.connection_opened();
                spawn_local(converse(socket, service.clone()));
            }
            Ok(_) => log::warn("", "refused a connection of another user"),
            Err(error) => {
                log::warn("", &format!("cannot accept a connection: {error}"));
                sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

async fn converse(socket: UnixStream, service: Rc<Service>) {
    let (mut reader, writer) = socket.into_split();
    let writer = Rc::new(Mutex::new(writer));
    let connection = watch::Sender::new(());

    while let Ok(Frame { stream, kind, body, .. }) = Frame::read(&mut reader).await {
        // The task API has no streams.
        if kind != wire::REQUEST {
            continue;
        }
        let handler = spawn_local(handle(service.clone(), body, connection.subscribe()));
        let writer = writer.clone();
        spawn_local(async move {
            let result = handler.await.doing("finish the request").flatten();
            // The reader notices if the caller is gone.
            let _ = writer.lock().await.write_all(&wire::response(stream, result)).await;
            syscalls::trim_heap();
        });
    }

    // Requests that have been read count before the hang-up does: one of them may announce a task.
    tokio::task::yield_now().await;
    service.connection_closed();
}

async fn handle(service: Rc<Service>, body: Option<Vec<u8>>, connection: watch::Receiver<()>) -> Result<Vec<u8>> {
    let too_large = || Error::InvalidArgument(format!("the request exceeds {} bytes", wire::BODY_BYTES_MAX));
    let body = body.ok_or_else(too_large)?;
    let request: Request = decode(&body)?;
    drop(body);
    let context = &Context::of_request(request.timeout_nano, connection);
    let payload = &request.payload;

    let is_task = TASK_SERVICES.contains(&request.service.as_str());
    match request.method.as_str() {
        "Join" if request.service == GROUP_SERVICE => service.join(decode(payload)?).map(|()| Vec::new()),
        // Boxed, so that a `Wait`, which lasts as long as its container, is not as large as the largest request.
        "Wait" if is_task => answer(service.wait(context, decode(payload)?)).await,
        "Create" if is_task => answer(service.create(context, decode(payload)?)).await,
        "Start" if is_task => answer(service.start(context, decode(payload)?)).await,
        "State" if is_task => answer(service.state(context, decode(payload)?)).await,
        "Delete" if is_task => answer(service.delete(context, decode(payload)?)).await,
        "Exec" if is_task => answer(service.exec(context, decode(payload)?)).await,
        "Kill" if is_task => answer(service.kill(context, decode(payload)?)).await,
        "Pids" if is_task => answer(service.pids(context, decode(payload)?)).await,
        "Pause" if is_task => answer(service.pause(context, decode(payload)?)).await,
        "Resume" if is_task => answer(service.resume(context, decode(payload)?)).await,
        "Checkpoint" if is_task => answer(service.checkpoint(context, decode(payload)?)).await,
        "ResizePty" if is_task => answer(service.resize(context, decode(payload)?)).await,
        "CloseIO" if is_task => answer(service.close_input(context, decode(payload)?)).await,
        "Update" if is_task => answer(service.update(context, decode(payload)?)).await,
        "Stats" if is_task => answer(service.stats(context, decode(payload)?)).await,
        "Connect" if is_task => answer(service.connect(context, decode(payload)?)).await,
        "Shutdown" if is_task => {
            service.shutdown(&decode(payload)?);
            Ok(Vec::new())
        }
        method => Err(Error::Unimplemented(format!("{}/{method} is not implemented", request.service))),
    }
}

fn answer<M: Message>(call: impl Future<Output = Result<M>>) -> impl Future<Output = Result<Vec<u8>>> {
    let call = Box::pin(call);
    async { call.await.map(|response| wire::encode(&response)) }
}
