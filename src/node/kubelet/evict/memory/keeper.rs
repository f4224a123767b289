//! Starts the watchdog, tells it the node's pods, and turns its kills into evictions.

use std::io;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{ChildStdin, ChildStdout, Command};

use super::choice::Thresholds;
use super::watchdog::{self, Orders, Report};
use super::{evict, pods_dir, residents};
use crate::context::{Context, ContextRef};
use crate::evict::signals::{MEMORY, Shared};
use crate::pods::manager::Pods;
use skiff_base::room;
use skiff_base::service::Scope;

/// Changes of pods come in bursts.
const UPDATE_PAUSE: Duration = Duration::from_millis(100);

/// Does nothing on a node without a hard threshold for memory.
pub(crate) fn start(scope: &Scope, ctx: &ContextRef, pods: &Arc<Pods>) {
    let hard_bytes = ctx.config.reserved.out_of_reach(&MEMORY, ctx.memory_bytes);
    if hard_bytes == 0 {
        return;
    }

    let (ctx, pods) = (ctx.clone(), pods.clone());
    scope.supervise("memory watchdog", move || run(ctx.clone(), pods.clone(), hard_bytes));
}

async fn run(ctx: ContextRef, pods: Arc<Pods>, hard_bytes: u64) -> io::Result<()> {
    let mut child = Command::new("/proc/self/exe")
        .arg0(watchdog::PROGRAM)
        // It frees next to nothing, so the allocator needs no thread for that.
        .env("_RJEM_MALLOC_CONF", "background_thread:false")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .process_group(0)
        .kill_on_drop(true)
        .spawn()?;
    let (input, output) = child.stdin.take().zip(child.stdout.take()).ok_or(io::ErrorKind::BrokenPipe)?;

    tokio::select! {
        biased;
        ended = follow_reports(&ctx, &pods, output) => ended,
        ended = send_orders(&ctx, &pods, hard_bytes, input) => ended,
    }
}

async fn send_orders(ctx: &Context, pods: &Pods, hard_bytes: u64, mut input: ChildStdin) -> io::Result<()> {
    let mut sent = None;
    loop {
        let starts_changed = ctx.pace.changed();
        let chores_changed = room::changed();
        let thresholds = Thresholds {
            hard_bytes,
            code_bytes: ctx.config.reserved.code_bytes,
            borrowed_bytes: ctx.pace.transient_bytes(),
        };
        let orders = Orders {
            thresholds,
            pods_dir: pods_dir(ctx),
            residents: residents(ctx, pods, &pods.residents()),
            chores: room::memory_users(),
        };
        if sent.as_ref() != Some(&orders) {
            let mut line = serde_json::to_vec(&orders)?;
            line.push(b'\n');
            input.write_all(&line).await?;
            sent = Some(orders);
        }

        tokio::time::sleep(UPDATE_PAUSE).await;
        tokio::select! {
            () = pods.residents_changed.notified() => (),
            () = starts_changed => (),
            () = chores_changed => (),
        }
    }
}

async fn follow_reports(ctx: &Context, pods: &Pods, output: ChildStdout) -> io::Result<()> {
    let mut lines = BufReader::new(output).lines();
    while let Some(line) = lines.next_line().await? {
        match serde_json::from_str(&line)? {
            Report::Killed(victim) => {
                evict(ctx, pods, &victim, None);
                ctx.pressures.note_of(&[Shared::Memory], [Shared::Memory], ctx.clock.elapsed());
                crate::evict::announce(ctx, Shared::Memory);
            }
            Report::Crowded => room::stop_for_memory(),
            Report::Hindered(why) => tracing::info!("the memory watchdog may come too late: {why}"),
            Report::Failed(why) => return Err(io::Error::other(why)),
        }
    }
    Err(io::Error::other("its process has ended"))
}
