//! The dashboard on the API's port.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::routing::post;

use skiff_apiserver::Api;
use skiff_apiserver::context::RequestContext;
use skiff_apiserver::extension::{Reply, begin_audit};
use skiff_dashboard::{self as dashboard, SESSION};
use skiff_object::Status;

pub fn routes(api: Arc<Api>) -> Router {
    dashboard::routes().merge(Router::new().route(SESSION, post(open_session)).with_state(api))
}

async fn open_session(State(api): State<Arc<Api>>, context: RequestContext) -> Result<Reply, Status> {
    let certificates = &context.peer.certificates;
    let user = api.authn.recognize(&context.headers, certificates, &context.line.path).await;
    begin_audit(&api, &context, &context.headers, user.as_deref()).await?;

    Ok(Reply::text(api.authn.open_session(&*user?, &context.headers, certificates)?))
}
