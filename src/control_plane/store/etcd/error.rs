//! Errors of etcd calls and their consequences for the caller.

use std::error::Error;
use std::sync::Arc;

use rustls::AlertDescription;
use tonic::{Code, Status};

use super::connect::ConnectError;

/// Why an etcd call failed.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{kind} at {endpoint}: {why}")]
pub struct EtcdError {
    pub kind: EtcdErrorKind,
    /// The endpoint that was called.
    pub endpoint: Arc<str>,
    pub why: String,
}

/// The kind of error. It determines whether a write may have happened and whether retrying can help.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EtcdErrorKind {
    /// The endpoint did not accept a connection. Nothing has happened; it may recover.
    #[error("cannot reach etcd")]
    Unreachable,
    /// The endpoint does not use TLS, or closed the connection during the handshake.
    #[error("TLS handshake with etcd failed")]
    Tls,
    /// The certificate is not signed by a trusted CA. Retrying does not help.
    #[error("cannot trust the certificate of etcd")]
    Untrusted,
    /// etcd rejected our client certificate, or requires one.
    #[error("our certificate is not accepted by etcd")]
    Certificate,
    /// Authentication or authorization failed.
    #[error("access denied by etcd")]
    Denied,
    /// The endpoint is not an etcd server.
    #[error("no etcd server")]
    Foreign,
    /// etcd is temporarily unavailable: no leader, or too many requests. Nothing has happened.
    #[error("etcd is not available")]
    Unavailable,
    /// etcd has no space left, or its quota is exceeded.
    #[error("etcd is full")]
    Full,
    #[error("too large for etcd")]
    TooLarge,
    /// The requested revision has been compacted.
    #[error("the revision has been compacted")]
    Compacted,
    #[error("lease not found")]
    LeaseGone,
    /// The connection broke or the call timed out: the outcome is unknown.
    #[error("no response from etcd")]
    Lost,
}

impl EtcdErrorKind {
    /// Whether retrying may help.
    pub(crate) fn is_retriable(self) -> bool {
        matches!(self, Self::Unreachable | Self::Tls | Self::Unavailable | Self::Lost | Self::Full)
    }

    /// Whether another endpoint may succeed.
    pub(super) fn is_endpoint_failure(self) -> bool {
        matches!(self, Self::Unreachable | Self::Unavailable | Self::Lost | Self::Tls | Self::Untrusted)
    }

    /// Whether etcd certainly did not receive the request.
    pub(super) fn is_undelivered(self) -> bool {
        matches!(self, Self::Unreachable | Self::Tls | Self::Untrusted)
    }
}

/// The alerts with which a server refuses a client's certificate. Others may pass, or be those of one proxy.
pub(super) const CERTIFICATE_ALERTS: [AlertDescription; 9] = [
    AlertDescription::AccessDenied,
    AlertDescription::BadCertificate,
    AlertDescription::CertificateExpired,
    AlertDescription::CertificateRequired,
    AlertDescription::CertificateRevoked,
    AlertDescription::CertificateUnknown,
    AlertDescription::DecryptError,
    AlertDescription::UnknownCA,
    AlertDescription::UnsupportedCertificate,
];

/// Messages of etcd and their meaning. The first match applies.
const ERROR_MESSAGES: &[(&str, EtcdErrorKind)] = &[
    ("etcdserver: mvcc: database space exceeded", EtcdErrorKind::Full),
    ("etcdserver: no space", EtcdErrorKind::Full),
    ("etcdserver: request is too large", EtcdErrorKind::TooLarge),
    ("grpc: received message larger than max", EtcdErrorKind::TooLarge),
    ("etcdserver: too many operations in txn request", EtcdErrorKind::TooLarge),
    ("etcdserver: mvcc: required revision has been compacted", EtcdErrorKind::Compacted),
    ("etcdserver: requested lease not found", EtcdErrorKind::LeaseGone),
    ("etcdserver: no leader", EtcdErrorKind::Unavailable),
    ("etcdserver: not capable", EtcdErrorKind::Unavailable),
    ("etcdserver: leader changed", EtcdErrorKind::Unavailable),
    ("etcdserver: too many requests", EtcdErrorKind::Unavailable),
    ("etcdserver: unhealthy cluster", EtcdErrorKind::Unavailable),
    (": permission denied", EtcdErrorKind::Denied),
    ("etcdserver: user name is empty", EtcdErrorKind::Denied),
    ("etcdserver: user name not found", EtcdErrorKind::Denied),
    ("etcdserver: invalid auth token", EtcdErrorKind::Denied),
    ("etcdserver: authentication", EtcdErrorKind::Denied),
];

impl EtcdError {
    pub(super) fn new(kind: EtcdErrorKind, endpoint: &Arc<str>, why: impl ToString) -> Self {
        Self { kind, endpoint: endpoint.clone(), why: why.to_string() }
    }

    /// Classifies the status of a failed call.
    pub(super) fn of(status: &Status, endpoint: &Arc<str>) -> Self {
        let chain = || std::iter::successors(Some(status as &dyn Error), |error| inner(*error));
        if let Some(unconnected) = chain().find_map(|error| error.downcast_ref::<ConnectError>()) {
            return Self::new(unconnected.kind, endpoint, &unconnected.why);
        }
        // The last error of the chain is the actual cause.
        let deepest = chain().last().map(ToString::to_string).filter(|_| status.source().is_some());
        // HTTP/2 hides the types of TLS errors but not their messages.
        let mut refusals = CERTIFICATE_ALERTS.iter().map(|alert| rustls::Error::AlertReceived(*alert).to_string());
        if let Some(alert) = deepest.as_ref().filter(|why| refusals.any(|refusal| why.contains(&refusal))) {
            return Self::new(EtcdErrorKind::Certificate, endpoint, alert);
        }
        let message = status.message();
        if let Some((_, kind)) = ERROR_MESSAGES.iter().find(|(words, _)| message.contains(words)) {
            return Self::new(*kind, endpoint, message);
        }
        let kind = match status.code() {
            // Also the 429, 502, 503 and 504 of a proxy, behind which etcd may come back.
            Code::Unavailable => EtcdErrorKind::Lost,
            _ if message.contains("grpc-status header missing") => EtcdErrorKind::Foreign,
            Code::PermissionDenied | Code::Unauthenticated => EtcdErrorKind::Denied,
            Code::Unimplemented => EtcdErrorKind::Foreign,
            _ => EtcdErrorKind::Lost,
        };
        Self::new(kind, endpoint, deepest.unwrap_or_else(|| format!("{:?}: {message}", status.code())))
    }
}

/// The cause of `error`; an I/O error hides what it wraps.
fn inner<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a (dyn Error + 'static)> {
    match error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref) {
        Some(inner) => Some(inner),
        None => error.source(),
    }
}

#[cfg(test)]
mod tests {
    use hyper::server::conn::http2;
    use hyper::service::service_fn;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tonic::transport::Channel;

    use super::*;

    #[test]
    fn etcd_errors_are_classified() {
        let endpoint: Arc<str> = "https://e:2379".into();
        let kind = |code, message: &str| EtcdError::of(&Status::new(code, message), &endpoint).kind;
        let full = kind(Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded");
        assert_eq!((full, full.is_retriable()), (EtcdErrorKind::Full, true));
        assert_eq!(kind(Code::Unavailable, "etcdserver: request timed out"), EtcdErrorKind::Lost);
        assert_eq!(kind(Code::Unavailable, "etcdserver: no leader"), EtcdErrorKind::Unavailable);
        let denied = kind(Code::PermissionDenied, "etcdserver: permission denied");
        assert!(denied == EtcdErrorKind::Denied && !denied.is_retriable());
        assert_eq!(kind(Code::Unimplemented, ""), EtcdErrorKind::Foreign);
    }

    /// What tonic makes of an answer of HTTP/2 that has only this status.
    async fn kind_of_answer(status: u16) -> EtcdErrorKind {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let serve = async {
            let answer =
                service_fn(move |_| async move { hyper::Response::builder().status(status).body(String::new()) });
            let stream = TokioIo::new(listener.accept().await.unwrap().0);
            http2::Builder::new(TokioExecutor::new()).serve_connection(stream, answer).await
        };
        let ask = async {
            let mut client = tonic::client::Grpc::new(Channel::from_shared(url).unwrap().connect_lazy());
            client.ready().await.unwrap();
            let codec = tonic_prost::ProstCodec::<(), ()>::default();
            client.unary(tonic::Request::new(()), "/etcdserverpb.KV/Range".parse().unwrap(), codec).await
        };

        tokio::select! {
            biased;
            answer = ask => EtcdError::of(&answer.unwrap_err(), &"proxy".into()).kind,
            ended = serve => panic!("the connection has ended: {ended:?}"),
        }
    }

    #[tokio::test]
    async fn a_proxy_without_its_etcd_is_not_a_foreign_server() {
        assert_eq!(kind_of_answer(503).await, EtcdErrorKind::Lost);
        assert_eq!(kind_of_answer(400).await, EtcdErrorKind::Foreign);
    }

    #[test]
    fn only_an_alert_about_a_certificate_blames_ours() {
        let kind = |alert| {
            let error = std::io::Error::other(rustls::Error::AlertReceived(alert));
            EtcdError::of(&Status::from_error(Box::new(error)), &"e".into()).kind
        };
        assert_eq!(kind(AlertDescription::UnknownCA), EtcdErrorKind::Certificate);
        assert_eq!(kind(AlertDescription::InternalError), EtcdErrorKind::Lost);
    }
}
