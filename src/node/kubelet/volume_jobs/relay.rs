//! Passes restic's requests to the servers, with the job's latest ticket.

use std::io;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::{HeaderValue, Method, Request, Response, Uri};
use tokio_util::sync::CancellationToken;

use super::table::Job;
use skiff_restic::{Backend, Body, Gateway};
use skiff_volume_api::backups::RepositoryId;
use skiff_volume_api::jobs::{REPOSITORIES_PATH, TICKET_HEADER};

pub(super) struct Relay {
    pub gateway: Arc<dyn Gateway>,
    pub id: RepositoryId,
    pub job: Arc<Job>,
}

/// Holds back the last step of a pass. A node cannot retag or delete a snapshot, so one must be true before it is stored.
#[derive(Clone, Default)]
pub(super) struct Gate {
    /// Cancelled when restic has read everything and sends its snapshot.
    pub reached: CancellationToken,
    pub opened: CancellationToken,
}

struct Gated {
    gate: Gate,
    backend: Arc<dyn Backend>,
}

impl Gate {
    pub fn before(&self, backend: Arc<dyn Backend>) -> Arc<dyn Backend> {
        Arc::new(Gated { gate: self.clone(), backend })
    }
}

impl Backend for Gated {
    fn send(&self, request: Request<Body>) -> BoxFuture<'_, io::Result<Response<Body>>> {
        Box::pin(async move {
            if request.method() == Method::POST && request.uri().path().starts_with("/snapshots/") {
                self.gate.reached.cancel();
                self.gate.opened.cancelled().await;
            }
            self.backend.send(request).await
        })
    }
}

impl Backend for Relay {
    fn send(&self, mut request: Request<Body>) -> BoxFuture<'_, io::Result<Response<Body>>> {
        Box::pin(async move {
            let relative = request.uri().path_and_query().map_or("/", |relative| relative.as_str());
            let uri = Uri::try_from(format!("{REPOSITORIES_PATH}/{}{relative}", self.id)).map_err(io::Error::other)?;
            let ticket = HeaderValue::try_from(self.job.ticket()).map_err(io::Error::other)?;
            *request.uri_mut() = uri;
            request.headers_mut().insert(TICKET_HEADER, ticket);
            self.gateway.send(request).await
        })
    }
}

#[cfg(test)]
mod tests {

    use futures_util::FutureExt;
    use parking_lot::Mutex;

    use super::*;
    use crate::volume_jobs::table::Table;

    #[derive(Default)]
    struct Recorder(Mutex<Vec<String>>);

    impl Gateway for Recorder {
        fn send(&self, request: Request<Body>) -> BoxFuture<'_, io::Result<Response<Body>>> {
            self.0.lock().push(format!("{} {:?}", request.uri(), request.headers()[TICKET_HEADER]));
            Box::pin(async { Ok(Response::new(Body::default())) })
        }
    }

    #[tokio::test]
    async fn only_a_snapshot_waits_at_the_gate_and_gets_the_latest_ticket() {
        let table = Table::default();
        let recorder = Arc::new(Recorder::default());
        let id = RepositoryId::try_from("c/shop/db_u".to_owned()).unwrap();
        let gate = Gate::default();
        let relay = gate.before(Arc::new(Relay { gateway: recorder.clone(), id, job: table.ask("a", "old".into()).0 }));
        let post = |path: &str| Request::post(path).body(Body::default()).unwrap();

        relay.send(post("/?create=true")).await.unwrap();
        let mut snapshot = relay.send(post("/snapshots/1"));
        assert!((&mut snapshot).now_or_never().is_none() && gate.reached.is_cancelled());

        table.ask("a", "new".into());
        gate.opened.cancel();
        snapshot.await.unwrap();
        let expected = [r#"/?create=true "old""#, r#"/snapshots/1 "new""#];
        assert_eq!(*recorder.0.lock(), expected.map(|end| format!("{REPOSITORIES_PATH}/c/shop/db_u{end}")));
    }
}
