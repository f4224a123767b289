//! The endpoints of the settings: for users, for other servers, and for the machines that have no store to read.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::routing::{get, post};
use axum::{Extension, Router};
use http::HeaderMap;
use serde::{Deserialize, Serialize};

use super::{CHANGE_PATH, NODE_PATH, PATH, SettingsServer, WITNESS_PATH, drill, listing};
use skiff_apiserver::answer::read_body;
use skiff_apiserver::context::{RequestContext, RequestState};
use skiff_apiserver::extension::{Reply, begin_audit, for_users};
use skiff_apiserver::{Api, audit};
use skiff_cluster::cluster::ClusterServer;
use skiff_cluster::tunnel::TunnelServer;
use skiff_config::shared::record::{Change, Record};
use skiff_config::shared::{Area, Definition, Values, fingerprint};
use skiff_object::{Reason, Status, User};

/// How long a question waits for a change. It stays below the usual timeouts of requests and proxies.
pub(crate) const WAIT: Duration = Duration::from_secs(45);

/// A machine asks for its settings as soon as they are not those that it has.
#[derive(Serialize, Deserialize)]
pub(crate) struct Question {
    pub fingerprint: String,
    /// The machine has its own values for these settings, and needs no secret of their groups.
    #[serde(default)]
    pub own: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Answer {
    /// This is `None` if they have not changed.
    pub values: Option<Values>,
}

#[derive(Clone)]
struct Routes {
    settings: Arc<SettingsServer>,
    api: Arc<Api>,
    tunnels: Arc<TunnelServer>,
}

pub fn routes(settings: Arc<SettingsServer>, cluster: Arc<ClusterServer>, tunnels: Arc<TunnelServer>) -> Router {
    let state = Routes { settings, api: cluster.api.clone(), tunnels };
    let users = Router::new().route(PATH, get(show).patch(change)).with_state(state.clone());
    let servers = Router::new().route(CHANGE_PATH, post(make)).route(WITNESS_PATH, post(answer_witness));
    let nodes = Router::new().route(NODE_PATH, post(answer_node)).with_state(state.clone());
    for_users(state.api.clone(), users).merge(cluster.for_servers(servers.with_state(state))).merge(nodes)
}

async fn show(State(routes): State<Routes>, _: RequestContext) -> Result<Reply, Status> {
    Ok(Reply::json(&listing::rows(&routes.current_record().await?)))
}

async fn change(State(routes): State<Routes>, context: RequestContext, body: Body) -> Result<Reply, Status> {
    let values: Values = parse(body).await?;
    let mut changes = Vec::new();
    for (name, values) in &values.0 {
        let definition = Definition::find(name).map_err(|error| Status::bad_request(error.to_string()))?;
        definition.check_stored(values).map_err(|error| Status::bad_request(error.to_string()))?;
        changes.push(format!("{name}={}", definition.show(values)));
    }
    audit::annotate("skiff.io/settings", || changes.join(" "));

    routes.settings.require_all_upgraded()?;
    let changed = routes.settings.submit(&Change::Command { user: context.user.name.clone(), values }).await?;
    routes.settings.refresh().await;
    Ok(Reply::json(&changed))
}

async fn make(State(routes): State<Routes>, body: Body) -> Result<Reply, Status> {
    if !routes.api.store.leads() {
        return Err(Status::new(Reason::ServiceUnavailable, "this server is not the leader"));
    }
    Ok(Reply::json(&routes.settings.make(&parse(body).await?).await?))
}

async fn answer_witness(State(routes): State<Routes>, body: Body) -> Result<Reply, Status> {
    Ok(Reply::json(&routes.answer(parse(body).await?, Area::Alerts).await?))
}

async fn answer_node(
    State(routes): State<Routes>,
    Extension(progress): Extension<Arc<RequestState>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Reply, Status> {
    let user =
        || routes.tunnels.node(&progress).map(|node| User::named(&format!("system:node:{node}"), &["system:nodes"]));
    let answer = match user() {
        Ok(_) => routes.answer(parse(body).await?, Area::Node).await?,
        Err(_) => Answer { values: None },
    };

    // The node may have been deleted while it waited. Questions that deliver nothing would only fill the audit log.
    let user = user();
    if user.is_err() || answer.values.is_some() {
        begin_audit(&routes.api, &progress, &headers, user.as_deref()).await?;
    }
    user.map(|_| Reply::json(&answer))
}

impl Routes {
    /// A server that lags would hand out values that have been replaced.
    async fn current_record(&self) -> Result<Record, Status> {
        self.api.fresh("").await?;
        self.settings.refresh().await;
        Ok(self.settings.record.borrow().clone())
    }

    async fn answer(&self, question: Question, area: Area) -> Result<Answer, Status> {
        let news_in = |record: &Record| {
            let values = record.values().only(&[area]).without_groups_of(&question.own);
            let values = if self.settings.is_drill { drill::harmless(&values) } else { values };
            (fingerprint(&values) != question.fingerprint).then_some(values)
        };

        let mut records = self.settings.record.subscribe();
        let news = async { records.wait_for(|record| news_in(record).is_some()).await.is_ok() };
        let has_news = tokio::select! {
            has_news = news => has_news,
            () = tokio::time::sleep(WAIT) => false,
            // The machine has to ask another server.
            () = self.api.store.until_quorum_is(false) => return Err(self.api.no_quorum().await),
            () = self.api.scope.stopping() => return Err(Status::new(Reason::ServiceUnavailable, "the server stops")),
        };
        Ok(Answer { values: if has_news { news_in(&self.current_record().await?) } else { None } })
    }
}

/// The parser's message is left out, because it may quote a secret.
async fn parse<T: serde::de::DeserializeOwned>(body: Body) -> Result<T, Status> {
    serde_json::from_slice(&read_body(body).await?).map_err(|_| Status::bad_request("invalid request body"))
}
