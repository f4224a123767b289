//! Makes a server prove that it knows the secret of a token without a hash, before it gets that secret.

use anyhow::anyhow;
use bytes::Bytes;
use http_body_util::Full;

use super::{ANONYMOUS, JoinError};
use crate::join::PROOF;
use skiff_client::remote::{Endpoint, RemoteBackend, read};
use skiff_object::{Reason, Status};
use skiff_security::join::JoinToken;
use skiff_security::join_proof::{Proof, Verifier};

/// Succeeds if `server`, which is not verified yet, confirms `authority_pem` with the token's secret.
pub(super) async fn demand(
    server: &RemoteBackend,
    endpoint: &Endpoint,
    token: &JoinToken,
    authority_pem: &str,
) -> Result<(), JoinError> {
    let (verifier, challenge) = Verifier::start(token.secret());
    let request = http::Request::post(PROOF).body(Full::new(Bytes::from(serde_json::to_vec(&challenge)?)))?;
    let response = server.send(ANONYMOUS, request).await.map_err(JoinError::Unreachable)?;
    let code = response.status().as_u16();
    let body = read(response.into_body()).await.map_err(JoinError::Unreachable)?;

    let address = endpoint.authority();
    match code {
        200 if serde_json::from_slice(&body).is_ok_and(|all: Vec<Proof>| verifier.accepts(&all, authority_pem)) => {
            Ok(())
        }
        200 => Err(JoinError::Final(anyhow!(
            "invalid or expired token, or {address} belongs to another cluster: that server does not know the token. \
             `skiff token` prints the token of a cluster on a server, `skiff token create` creates a bootstrap token"
        ))),
        401 | 403 | 404 => Err(JoinError::Unreachable(Status::new(
            Reason::ServiceUnavailable,
            format!(
                "{address} cannot prove that it knows the token, and so does not get it: upgrade the servers to skiff 0.6, \
                 or give the whole token, which begins with K10"
            ),
        ))),
        _ => Err(JoinError::Unreachable(Status::from_wire(code, &body))),
    }
}
