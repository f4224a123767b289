//! Executes probes.

use std::collections::BTreeMap;
use std::time::Duration;

use super::http::{self, Answer, HttpError};
use crate::context::Context;
use crate::pods::expand::{Budget, TooLarge};
use skiff_base::address;
use skiff_cri::client::CriError;
use skiff_object::Tree;
use skiff_pod::spec::container::{ContainerPort, EnvVar, HttpGet, port_number};
use skiff_pod::spec::{Container, Probe};
use skiff_transport::resolver;

const USER_AGENT: &str = concat!("kube-probe/1.", skiff_base::kubernetes_minor!());
/// So much of the output of a command goes into an Event.
const OUTPUT_BYTES_MAX: usize = 10 << 10;

/// The result of a probe.
#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    Success,
    /// Success with a warning.
    Warning(String),
    Failure(String),
    /// The probe could not run.
    Errored(String),
}

/// The probed container.
#[derive(Clone, Debug)]
pub struct Place {
    pub container_id: String,
    pub pod_ip: String,
}

pub async fn probe(ctx: &Context, probe: &Probe, container: &Container, place: &Place) -> Outcome {
    let limit = Duration::from_secs(probe.timeout_seconds.unwrap_or(1).max(1));
    if let Some(exec) = &probe.handler.exec {
        return match expand_command(&exec.command, &container.env) {
            Ok(command) => exec_probe(ctx, &command, place, limit).await,
            Err(error) => Outcome::Errored(error.to_string()),
        };
    }
    if let Some(get) = &probe.handler.http_get {
        return http_probe(get, container, place, limit).await;
    }
    if let Some(socket) = &probe.handler.tcp_socket {
        let port = match resolve_port(&socket.port, &container.ports) {
            Ok(port) => port,
            Err(why) => return Outcome::Errored(why),
        };
        let host = if socket.host.is_empty() { &place.pod_ip } else { &socket.host };
        return tcp_probe(host, port, limit).await;
    }
    if let Some(grpc) = &probe.grpc {
        let service = grpc.service.as_deref().unwrap_or_default();
        return match super::grpc::check(&place.pod_ip, grpc.port, service, limit).await {
            Ok(()) => Outcome::Success,
            Err(why) => Outcome::Failure(why),
        };
    }
    Outcome::Errored(format!("missing probe handler for {}", container.name))
}

/// Expands `$(NAME)` with the variables of the specification. Variables with `valueFrom` are empty, as upstream.
fn expand_command(command: &[String], env: &[EnvVar]) -> Result<Vec<String>, TooLarge> {
    let values: BTreeMap<&str, &str> = env.iter().map(|var| (var.name.as_str(), var.value.as_str())).collect();
    Budget::for_command().expand_all(command, |name| values.get(name).copied())
}

/// The runtime enforces `limit`. Any timeout is a failure of the container, and other errors of the runtime are not.
async fn exec_probe(ctx: &Context, command: &[String], place: &Place, limit: Duration) -> Outcome {
    match ctx.cri.exec_sync(&place.container_id, command, limit).await {
        Ok(done) if done.exit_code == 0 => Outcome::Success,
        Ok(done) => Outcome::Failure(output(&done.stdout, &done.stderr)),
        Err(error) => exec_error(&error, command, limit),
    }
}

fn output(stdout: &[u8], stderr: &[u8]) -> String {
    let bytes: Vec<u8> = stdout.iter().chain(stderr).take(OUTPUT_BYTES_MAX).copied().collect();
    String::from_utf8_lossy(&bytes).into_owned()
}

fn exec_error(error: &CriError, command: &[String], limit: Duration) -> Outcome {
    if error.is_timeout() {
        let words = command.join(" ");
        return Outcome::Failure(format!("command timed out: {words:?} timed out after {}s", limit.as_secs()));
    }
    Outcome::Errored(error.to_string())
}

async fn http_probe(get: &HttpGet, container: &Container, place: &Place, limit: Duration) -> Outcome {
    let request = match http_request(get, container, &place.pod_ip, USER_AGENT) {
        Ok(request) => request,
        Err(why) => return Outcome::Errored(why),
    };
    match request.send(limit).await {
        Ok(Answer { code: 200..300, body: Ok(_) }) => Outcome::Success,
        Ok(Answer { code: 300..400, body: Ok(body) }) => {
            Outcome::Warning(format!("Probe terminated redirects, Response body: {body}"))
        }
        Ok(Answer { code: 200..400, body: Err(why) }) => Outcome::Errored(why),
        Ok(Answer { code, .. }) => Outcome::Failure(format!("HTTP probe failed with statuscode: {code}")),
        Err(error @ (HttpError::Timeout { .. } | HttpError::Failed { .. })) => Outcome::Failure(error.to_string()),
    }
}

/// Builds the request of an `httpGet` action.
pub fn http_request(
    get: &HttpGet,
    container: &Container,
    pod_ip: &str,
    user_agent: &'static str,
) -> Result<http::Request, String> {
    let path = if get.path.starts_with('/') { get.path.clone() } else { format!("/{}", get.path) };
    Ok(http::Request {
        is_https: get.scheme.eq_ignore_ascii_case("https"),
        host: if get.host.is_empty() { pod_ip.to_owned() } else { get.host.clone() },
        port: resolve_port(&get.port, &container.ports)?,
        path,
        headers: get.http_headers.clone(),
        user_agent,
    })
}

/// Resolves a port number or name.
fn resolve_port(port: &Tree, ports: &[ContainerPort]) -> Result<u16, String> {
    match port_number(port, ports) {
        Some(0) => Err("invalid port number: 0".into()),
        Some(number) => Ok(number),
        None => match port.as_str() {
            Some(name) => Err(format!("strconv.Atoi: parsing {name:?}: invalid syntax")),
            None => Err(format!("invalid port number: {port}")),
        },
    }
}

async fn tcp_probe(host: &str, port: u16, limit: Duration) -> Outcome {
    let address = address::join_host_port(host, port);
    match tokio::time::timeout(limit, resolver::connect(host, port)).await {
        Ok(Ok(_)) => Outcome::Success,
        Ok(Err(error)) => Outcome::Failure(http::dial_error(&address, &error)),
        Err(_) => Outcome::Failure(format!("dial tcp {address}: i/o timeout")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn container() -> Container {
        serde_json::from_value(json!({
            "name": "c",
            "ports": [{"name": "web", "containerPort": 8080}],
            "env": [{"name": "A", "value": "old"}, {"name": "A", "value": "1"},
                    {"name": "IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}],
        }))
        .unwrap()
    }

    #[test]
    fn commands_see_the_values_in_the_specification() {
        let command = ["test", "$(A)", "[$(IP)]", "$(B)", "$$(A)"].map(str::to_owned);
        assert_eq!(expand_command(&command, &container().env).unwrap(), ["test", "1", "[]", "$(B)", "$(A)"]);
    }

    #[test]
    fn a_port_without_a_number_is_an_error_of_the_probe() {
        let port = |port: serde_json::Value| resolve_port(&serde_json::from_value(port).unwrap(), &container().ports);
        assert_eq!(port(json!("web")), Ok(8080));
        assert_eq!(port(json!("81")), Ok(81));
        assert_eq!(port(json!("api")), Err("strconv.Atoi: parsing \"api\": invalid syntax".into()));
        assert_eq!(port(json!(0)), Err("invalid port number: 0".into()));
    }

    #[test]
    fn only_a_command_that_took_too_long_has_failed() {
        let outcome = |status: tonic::Status| exec_error(&status.into(), &["true".into()], Duration::from_secs(1));
        let timeout = outcome(tonic::Status::deadline_exceeded("timeout 1s exceeded"));
        assert_eq!(timeout, Outcome::Failure("command timed out: \"true\" timed out after 1s".into()));
        for status in [tonic::Status::unavailable("no connection"), tonic::Status::unknown("no such file")] {
            assert!(matches!(outcome(status), Outcome::Errored(_)));
        }
    }

    #[test]
    fn an_event_has_only_the_beginning_of_the_output() {
        assert_eq!(output(b"out", &[b'e'; 2 * OUTPUT_BYTES_MAX]).len(), OUTPUT_BYTES_MAX);
    }
}
