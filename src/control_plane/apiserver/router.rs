//! The HTTP service: the layers, then a resource or the route of a fixed path.
//!
//! The set of resources changes at run time, so they have no routes: [`resources::serve`] looks them up in the
//! registry.

use std::pin::pin;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::{self, from_fn_with_state};
use axum::response::IntoResponse;
use axum::{Extension, Router};
use futures_util::FutureExt;
use http::Method;

use super::answer::Answer;
use super::context::{Peer, RequestContext, RequestState};
use super::pipeline::Api;
use super::server::App;
use super::{endpoints, layers, resources};
use skiff_object::Status;

struct Service {
    api: Arc<Api>,
    /// The fixed paths.
    routes: App,
}

/// The HTTP service of `api`.
pub fn app(api: Arc<Api>) -> App {
    let guards = from_fn_with_state(api.clone(), guard_route);
    let users = endpoints::routes().fallback(unrouted).layer(guards).with_state(api.clone());
    // Servers and joining nodes do not use user credentials.
    let others = api.extension.get().map_or_else(Router::new, |extension| extension.clone().routes());

    let service = Arc::new(Service { api, routes: users.merge(others).into() });
    App::new(move |request, peer| service.clone().answer(request, peer).boxed())
}

impl Service {
    async fn answer(self: Arc<Self>, mut request: Request, peer: Arc<Peer>) -> Answer {
        let api = &self.api;
        let progress = RequestState::new(&request, peer, api.clock.elapsed());
        let observer = layers::Observer::new(api, &progress, &mut request);

        // Most requests are for resources, and skip the router, which would add a third to the work of a small GET. HEAD
        // requests need it to drop the body.
        let is_direct = progress.line.target.is_some() && request.method() != Method::HEAD;
        let answered = pin!(async {
            if is_direct {
                return layers::guard(api, &progress, request, |request| resource(api, &progress, request)).await;
            }
            request.extensions_mut().insert(progress.clone());
            Ok(self.routes.answer(request, progress.peer.clone()).await)
        });
        observer.observe(answered).await
    }
}

async fn resource(api: &Arc<Api>, progress: &Arc<RequestState>, request: Request) -> Answer {
    let (mut parts, body) = request.into_parts();
    let context = RequestContext::new(progress.clone(), &mut parts);
    resources::serve(api, context, body).await.into_response()
}

async fn unrouted(State(api): State<Arc<Api>>, context: RequestContext, body: Body) -> Result<Answer, Status> {
    resources::serve(&api, context, body).await
}

/// Opens `routes` to users like the API's own paths: authenticated, and authorized as non-resource URLs.
pub fn for_users(api: Arc<Api>, routes: Router) -> Router {
    routes.route_layer(from_fn_with_state(api, guard_route))
}

pub(crate) async fn guard_route(
    State(api): State<Arc<Api>>,
    Extension(progress): Extension<Arc<RequestState>>,
    request: Request,
    route: middleware::Next,
) -> Result<Answer, Status> {
    layers::guard(&api, &progress, request, |request| route.run(request)).await
}
