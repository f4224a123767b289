//! A KMS plugin on a socket of its own. Its ciphertext is the plaintext.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::sync::Arc;

use bytes::Bytes;
use h2::RecvStream;
use h2::server::SendResponse;
use parking_lot::Mutex;
use prost::Message;

use super::*;

/// Before each message of gRPC: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;

#[derive(Clone)]
pub struct TestPlugin {
    /// Its entry in an EncryptionConfiguration.
    pub provider: String,
    answers: Arc<Mutex<Answers>>,
}

#[derive(Clone, Default)]
pub struct Answers {
    pub version: &'static str,
    pub key_id: String,
    /// Replaces the ciphertext.
    pub ciphertext: Option<Vec<u8>>,
    pub annotation_bytes: usize,
}

impl TestPlugin {
    /// Serves until the test's runtime ends.
    pub fn start() -> Self {
        let name = format!("skiff-{}", uid());
        let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        listener.set_nonblocking(true).unwrap();
        let listener = tokio::net::UnixListener::from_std(listener).unwrap();

        let plugin = Self {
            provider: format!("{{kms: {{apiVersion: v2, name: vault, endpoint: 'unix:///@{name}', timeout: 60s}}}}"),
            answers: Arc::new(Mutex::new(Answers { version: "v2", key_id: "1".into(), ..Answers::default() })),
        };
        let server = plugin.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(server.clone().serve(stream));
            }
        });
        plugin
    }

    pub fn change(&self, change: impl FnOnce(&mut Answers)) {
        change(&mut self.answers.lock());
    }

    async fn serve(self, stream: UnixStream) {
        let mut connection = h2::server::handshake(stream).await.unwrap();
        while let Some(Ok((request, response))) = connection.accept().await {
            tokio::spawn(self.clone().respond(request, response));
        }
    }

    async fn respond(self, mut request: http::Request<RecvStream>, mut response: SendResponse<Bytes>) {
        let mut body = Vec::new();
        while let Some(chunk) = request.body_mut().data().await {
            body.extend_from_slice(&chunk.unwrap());
        }
        let message = self.answer(request.uri().path(), &body[PREFIX_BYTES..]);

        let head = http::Response::builder().header("content-type", "application/grpc").body(()).unwrap();
        let mut stream = response.send_response(head, false).unwrap();
        stream.send_data([&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat().into(), false).unwrap();

        let mut trailers = http::HeaderMap::new();
        trailers.insert("grpc-status", 0_u16.into());
        stream.send_trailers(trailers).unwrap();
    }

    fn answer(&self, path: &str, request: &[u8]) -> Vec<u8> {
        let Answers { version, key_id, ciphertext, annotation_bytes } = self.answers.lock().clone();
        match path.strip_prefix("/v2.KeyManagementService/").unwrap() {
            "Status" => StatusResponse { version: version.into(), healthz: "ok".into(), key_id }.encode_to_vec(),
            "Encrypt" => {
                let ciphertext = ciphertext.unwrap_or(EncryptRequest::decode(request).unwrap().plaintext);
                let annotations = HashMap::from([("a".to_owned(), vec![0; annotation_bytes])]);
                EncryptResponse { ciphertext, key_id, annotations }.encode_to_vec()
            }
            _ => DecryptResponse { plaintext: DecryptRequest::decode(request).unwrap().ciphertext }.encode_to_vec(),
        }
    }
}
