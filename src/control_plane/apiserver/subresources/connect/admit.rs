//! Runs admission for CONNECT, with the query's options as the object.
//!
//! The backend gets the options that were admitted, not the client's query.

use crate::admission::{Attributes, Operation};
use crate::context::RequestContext;
use crate::pipeline::Api;
use crate::pipeline::resolved_request::ResolvedRequest;
use crate::request::RequestLine;
use skiff_object::tree::{Tree, TreePath, json};
use skiff_object::{Call, Status, Verb};

use super::Connect;

const STREAM_FLAGS: &[&str] = &["stdin", "stdout", "stderr", "tty"];

/// Returns the request as mutating admission has left it.
pub async fn admit(api: &Api, connect: Connect, context: &RequestContext) -> Result<RequestLine, Status> {
    let Some(kind) = kind_of(connect) else { return Ok(context.line.clone()) };
    // The command would really run.
    if context.line.param("dryRun").is_some() {
        return Err(Status::bad_request("dryRun is not supported"));
    }

    let target = context.line.target.clone().unwrap_or_default();
    let call = Call {
        user: context.user.clone(),
        verb: Verb::Create,
        target,
        options: Default::default(),
        body: Default::default(),
        user_agent: Default::default(),
    };
    let resolved = ResolvedRequest::find(&api.registry, call)?;
    let state = api.state();
    let on = Attributes::of(api, &resolved, &state, Operation::Connect, None);

    let mut options = options_of(connect, kind, &context.line)?;
    // The backend's response is relayed unchanged, without these.
    let mut warnings = Vec::new();
    api.mutate(&on, &mut options, &mut warnings).await?;
    api.validate(&on, Some(&options), &mut warnings).await?;
    Ok(with_options(connect, context.line.clone(), &options))
}

/// The kind of the options. `None` for logs, which are a read.
fn kind_of(connect: Connect) -> Option<&'static str> {
    Some(match connect {
        Connect::Log => return None,
        Connect::Exec => "PodExecOptions",
        Connect::Attach => "PodAttachOptions",
        Connect::PortForward => "PodPortForwardOptions",
        Connect::NodeProxy => "NodeProxyOptions",
        Connect::PodProxy => "PodProxyOptions",
        Connect::ServiceProxy => "ServiceProxyOptions",
    })
}

/// Omits unknown parameters, and fields that are false or empty.
fn options_of(connect: Connect, kind: &str, line: &RequestLine) -> Result<Tree, Status> {
    let mut options = json!({"kind": kind, "apiVersion": "v1"});
    match connect {
        Connect::Exec | Connect::Attach => {
            for name in STREAM_FLAGS.iter().filter(|name| line.flag(name)) {
                options.set(name, true);
            }
            if let Some(container) = line.param("container").filter(|name| !name.is_empty()) {
                options.set("container", container);
            }
            if connect == Connect::Exec {
                options.set("command", values(line, "command").map(Tree::from).collect::<Vec<_>>());
            }
        }
        Connect::PortForward if line.param("ports").is_some() => {
            let ports = values(line, "ports").flat_map(|list| list.split(',')).map(|port| match port.parse::<u16>() {
                Ok(number) => Ok(Tree::from(i64::from(number))),
                Err(_) => Err(Status::bad_request(format!("invalid port {port:?}"))),
            });
            options.set("ports", ports.collect::<Result<Vec<_>, _>>()?);
        }
        _ if connect.is_proxy() && !line.rest.is_empty() => _ = options.set("path", line.rest.as_str()),
        _ => (),
    }
    Ok(options)
}

fn values<'l>(line: &'l RequestLine, name: &'l str) -> impl Iterator<Item = &'l str> {
    line.query.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
}

/// The reverse of [`options_of`].
fn with_options(connect: Connect, mut line: RequestLine, options: &Tree) -> RequestLine {
    if connect.is_proxy() {
        let path = options.text("path");
        line.rest = if path.is_empty() || path.starts_with('/') { path.to_owned() } else { format!("/{path}") };
        return line;
    }

    let flags = STREAM_FLAGS.iter().filter(|name| options.flag(name) == Some(true));
    line.query = flags.map(|name| (name.to_string(), "true".to_owned())).collect();
    line.query.push(("container".into(), options.text("container").into()));
    for word in options.items("command").iter().filter_map(Tree::as_str) {
        line.query.push(("command".into(), word.into()));
    }
    for port in options.items("ports") {
        line.query.push(("ports".into(), port.to_string()));
    }
    line
}
