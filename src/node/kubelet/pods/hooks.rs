//! Lifecycle hooks: postStart and preStop.

use std::time::Duration;

use k8s_cri::v1::{ContainerState, ContainerStatus};

use crate::context::Context;
use crate::metrics::HOOKS_WITHOUT_TLS;
use crate::probes::http::Request;
use crate::probes::run::http_request;
use skiff_pod::spec::container::Handler;
use skiff_pod::spec::{Container, NodePod};
use skiff_runtime::containerd::sessions;

const USER_AGENT: &str = concat!("kube-lifecycle/1.", skiff_base::kubernetes_minor!());
const EXIT_POLL_PERIOD: Duration = Duration::from_secs(1);

/// Runs a hook with a timeout. `Err` is the message for events and statuses.
pub async fn run(
    ctx: &Context,
    pod: &NodePod,
    container: &Container,
    container_id: &str,
    pod_ip: &str,
    hook: &Handler,
    limit: Duration,
) -> Result<(), String> {
    let place = || format!("for Container {:?} in Pod {:?}", container.name, pod.display());
    if let Some(exec) = &hook.exec {
        let command = exec.command.join(" ");
        return match sessions::during(ctx.cri.exec_sync(container_id, &exec.command, limit)).await {
            Ok(done) if done.exit_code == 0 => Ok(()),
            Ok(done) => {
                let output = [done.stdout, done.stderr].concat();
                Err(format!(
                    "Exec lifecycle hook ([{command}]) {} failed - error: command '{command}' exited with {}: {}, message: {:?}",
                    place(),
                    done.exit_code,
                    String::from_utf8_lossy(&output),
                    String::from_utf8_lossy(&output)
                ))
            }
            Err(error) => Err(format!("Exec lifecycle hook ([{command}]) {} failed - error: {error}", place())),
        };
    }
    if let Some(get) = &hook.http_get {
        let failed = |why: String| format!("HTTP lifecycle hook ({}) {} failed - error: {why}", get.path, place());
        let request = http_request(get, container, pod_ip, USER_AGENT).map_err(failed)?;
        // Any response counts as success.
        return match request.clone().send(limit).await {
            Ok(_) => Ok(()),
            Err(error) if error.is_plain_answer() => without_tls(ctx, pod, request, limit).await.map_err(failed),
            Err(error) => Err(failed(error.to_string())),
        };
    }
    if hook.tcp_socket.is_some() {
        let message = "A hook cannot use tcpSocket, and does nothing: use exec, httpGet or sleep".to_owned();
        ctx.record_event(pod, Some(&container.name), true, "UnsupportedHook", message);
    }
    if let Some(sleep) = &hook.sleep {
        // The hook has then succeeded, whether its time is up or its container has ended.
        let _ =
            tokio::time::timeout(Duration::from_secs(sleep.seconds).min(limit), until_ended(ctx, container_id)).await;
    }
    Ok(())
}

async fn until_ended(ctx: &Context, container_id: &str) {
    // A runtime that does not answer shortens no hook.
    let is_running =
        |found: Option<ContainerStatus>| found.is_some_and(|it| it.state() != ContainerState::ContainerExited);
    loop {
        tokio::time::sleep(EXIT_POLL_PERIOD).await;
        if !ctx.cri.container(container_id).await.map_or(true, is_running) {
            return;
        }
    }
}

/// As upstream: retry over HTTP if an HTTPS hook reaches a server without TLS.
async fn without_tls(ctx: &Context, pod: &NodePod, mut request: Request, limit: Duration) -> Result<(), String> {
    request.is_https = false;
    request.headers.retain(|header| !header.name.eq_ignore_ascii_case("Authorization"));
    let host = request.authority();
    request.send(limit).await.map_err(|error| error.to_string())?;
    ctx.counts.add(&HOOKS_WITHOUT_TLS, &[]);
    let message = format!("request to HTTPS lifecycle hook {host} got HTTP response, retry with HTTP succeeded");
    ctx.record_event(pod, None, true, "LifecycleHTTPFallback", message);
    Ok(())
}
