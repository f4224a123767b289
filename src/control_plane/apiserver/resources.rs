//! Resource requests, and any other path without a route.

use std::pin::pin;
use std::sync::Arc;

use axum::body::Body;
use axum::response::IntoResponse;
use bytes::Bytes;
use http::header;

use super::answer::{Answer, warn, write};
use super::context::RequestContext;
use super::node_sync::{self, Whole};
use super::pipeline::Api;
use super::pipeline::resolved_request::{no_such_method, no_such_resource};
use super::respond::View;
use super::route::{check_route, has_wrong_scope};
use super::{aggregate, audit, body, costly, crd, endpoints, extension, negotiate, options, stream, subresources};
use skiff_object::node_sync::{ONLY_ANNOTATION, QUIET};
use skiff_object::{self as object, Call, Encoding, Reply, Status, Verb};
use skiff_resources::{Resource, metrics};

/// Dispatches a request by its path.
pub async fn serve(api: &Arc<Api>, context: RequestContext, body: Body) -> Result<Answer, Status> {
    if let Some(remote) = api.aggregator.route(&context.line.path) {
        return aggregate::proxy::serve(api, &remote, context, body).await;
    }
    let Some(target) = context.line.target.clone() else { return Ok(endpoints::no_such_page(&context.method)) };
    if subresources::log_search::is_requested(context.line.verb, &target) {
        return Box::pin(subresources::log_search::serve(api, &context, &target)).await;
    }
    crd::await_served(api, &target).await;
    if api.registry.load().group(&target.group).is_none() {
        return Ok(endpoints::not_found());
    }
    let resource = api.registry.find(&target.group, &target.version, &target.resource).ok_or_else(no_such_resource)?;
    if resource.is_custom && has_wrong_scope(&resource, &target) {
        return Ok(endpoints::not_found());
    }
    let verb = check_route(&resource, &context)?;
    if let Some(connect) = subresources::connect_of(&resource, &target.subresource) {
        return Box::pin(subresources::connect::serve(api, connect, context, body)).await;
    }
    if target.group == metrics::GROUP && !resource.is_custom && context.line.flag("history") {
        // A list may have been authorized only because of its field selector.
        if context.line.param("fieldSelector").is_some() {
            return Err(Status::bad_request("history cannot be combined with fieldSelector"));
        }
        let selector = context.line.param("labelSelector").unwrap_or_default();
        return Box::pin(subresources::metrics::history(api, &target, selector)).await.map(IntoResponse::into_response);
    }
    match verb.ok_or_else(no_such_method)? {
        Verb::Watch => {
            api.fresh(context.line.param("resourceVersion").unwrap_or_default()).await?;
            let deprecation = resource.version(&target.version).map(|version| version.deprecation.clone());
            let mut answer = stream::watch(api, context, resource)?;
            warn(answer.headers_mut(), deprecation.filter(|text| !text.is_empty()).as_slice());
            Ok(answer)
        }
        // A list is encoded while it is sent, which is most of its work.
        Verb::List => {
            let answer = api.handle_resource(&context, resource, Verb::List, Bytes::new()).await?;
            Ok(answer.map(|body| body::holding(body, context.take_seat())))
        }
        Verb::Get => api.handle_resource(&context, resource, Verb::Get, Bytes::new()).await,
        verb => {
            let write = async {
                let (bytes, _turn) = api.uploads.read(&context.user, body, || drop(context.take_seat())).await?;
                api.write_or_forward(&context, resource, verb, bytes).await
            };
            Box::pin(write).await
        }
    }
}

impl Api {
    /// Converts a request to a call, and its reply to a response.
    pub(super) async fn handle_resource(
        self: &Arc<Self>,
        context: &RequestContext,
        resource: Arc<Resource>,
        verb: Verb,
        bytes: Bytes,
    ) -> Result<Answer, Status> {
        let target = context.line.target.clone().unwrap_or_default();
        let content_type = context.header(header::CONTENT_TYPE);
        let patch = match verb {
            Verb::Patch => Some(negotiate::patch_kind(content_type, resource.is_custom)?),
            _ => None,
        };
        let accept = context.header(header::ACCEPT);
        let format = negotiate::accept_for(&resource, &target.subresource, verb, accept, context.pretty())?;
        let include = View::include(&context.line, format);
        let view = View {
            include: include.as_ref().copied().unwrap_or_default(),
            version: target.version.clone(),
            format,
            gzip: context.accepts_gzip(),
            now: self.now(),
            resource,
        };
        let encoding = match verb {
            Verb::Create | Verb::Update | Verb::Delete | Verb::DeleteCollection => {
                negotiate::body_encoding(content_type)
            }
            _ => Ok(Encoding::Json),
        };
        let is_large = costly::is_large(&bytes, content_type);
        let body = match (patch, bytes.is_empty()) {
            (Some(kind), _) => object::Body::Patch(kind, bytes),
            (None, true) if verb.is_read() || matches!(verb, Verb::Delete | Verb::DeleteCollection) => {
                object::Body::None
            }
            (None, _) => object::Body::Bytes(encoding?, bytes),
        };
        let call = Call {
            user: context.user.clone(),
            verb,
            target,
            options: options::read(&context.line, verb, patch)?,
            body,
            user_agent: context.header(header::USER_AGENT).into(),
        };
        if let Some(whole) = Whole::of(context)?.filter(|_| verb == Verb::List)
            && let Reply::List(list) = Box::pin(self.run_decided(call.clone())).await?.reply
        {
            return Ok(whole.list(context, &list));
        }

        // An invalid `includeObject` is reported only after the request has run.
        let late_error = include.err();

        if is_large || self.may_be_costly(&view.resource, &call, view.format) {
            let api = self.clone();
            // Boxed, so that other requests do not pay for the size of these futures.
            let work = Box::pin(async move { api.respond(call, view, late_error).await });
            return Box::pin(self.run_costly(context, work)).await;
        }
        self.costly.measure(&context.user, pin!(self.respond(call, view, late_error))).await
    }

    async fn respond(&self, call: Call, view: View, late_error: Option<Status>) -> Result<Answer, Status> {
        let is_quiet = call.options.other(QUIET).is_some();
        let annotation = call.options.other(ONLY_ANNOTATION).map(str::to_owned);
        let answer = self.run_decided(call).await?;
        late_error.map_or(Ok(()), Err)?;
        audit::reply(&answer.reply, || view.shown(&answer.reply));
        if is_quiet {
            return Ok(extension::Reply::Json(b"{}".into()).into_response());
        }
        if let (Some(name), Reply::Object { object, .. }) = (annotation, &answer.reply) {
            return Ok(extension::Reply::Json(node_sync::with_only_annotation(object, &name)).into_response());
        }
        let mut response = write(view.reply(answer.reply)?);
        warn(response.headers_mut(), &answer.warnings);
        Ok(response)
    }
}
