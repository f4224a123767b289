//! The policy gate: the CNI plugin waits here until a new pod's policies are in the kernel, so that the pod is never
//! unprotected.
//!
//! Each connection to the Unix socket carries one [`StartingPod`] as a line of JSON. The response is `ok` or an error
//! message. A process that is killed says nothing, and is asked again.

use std::io::{self, BufReader, Read, Write};
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixListener;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use skiff_base::service::Scope;

const ACK: &str = "ok";
const REQUESTS_MAX: usize = 64;
const REQUEST_BYTES_MAX: u64 = 4096;
const READ_LIMIT: Duration = Duration::from_secs(2);
/// The plugin's timeout for connecting and for the response.
const ANSWER_LIMIT: Duration = Duration::from_secs(20);
const RETRY: Duration = Duration::from_millis(100);

/// A pod whose addresses are known before it is connected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartingPod {
    pub uid: String,
    pub namespace: String,
    pub ips: Vec<IpAddr>,
}

/// A waiting pod and the channel that releases it.
pub type Waiting = (StartingPod, oneshot::Sender<()>);

/// Listens at `path` and forwards requests until the scope stops.
pub fn start(scope: &Scope, path: PathBuf) -> mpsc::Receiver<Waiting> {
    let (requests, waiting) = mpsc::channel(REQUESTS_MAX);
    let inner = scope.clone();
    scope.supervise("network policy gate", move || listen(inner.clone(), path.clone(), requests.clone()));
    waiting
}

async fn listen(scope: Scope, path: PathBuf, requests: mpsc::Sender<Waiting>) -> io::Result<()> {
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder)?;
    }
    let _ = std::fs::remove_file(&path); // left by the previous process
    let listener = UnixListener::bind(&path)?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600))?;
    let places = Arc::new(Semaphore::new(REQUESTS_MAX));
    while let Ok(place) = places.clone().acquire_owned().await {
        let (mut stream, _) = listener.accept().await?;
        let requests = requests.clone();
        #[expect(clippy::disallowed_methods, reason = "one request")]
        scope.spawn("network policy gate request", async move {
            let answer = match question(&mut stream).await {
                Some(pod) => answer(pod, &requests).await,
                None => "invalid policy gate request",
            };
            let _ = stream.write_all(answer.as_bytes()).await; // a disconnected caller retries
            drop(place);
        });
    }
    Ok(())
}

async fn question(stream: &mut tokio::net::UnixStream) -> Option<StartingPod> {
    let mut line = String::new();
    let mut reader = tokio::io::BufReader::new(stream.take(REQUEST_BYTES_MAX));
    timeout(READ_LIMIT, reader.read_line(&mut line)).await.ok()?.ok()?;
    serde_json::from_str(&line).ok()
}

async fn answer(pod: StartingPod, requests: &mpsc::Sender<Waiting>) -> &'static str {
    let (done, covered) = oneshot::channel();
    if requests.send((pod, done)).await.is_err() {
        return "skiff is stopping";
    }
    match timeout(ANSWER_LIMIT, covered).await {
        Ok(Ok(())) => ACK,
        _ => "the pod's network policies cannot be applied; see skiff's log",
    }
}

/// Blocks until the policies of `pod` are in the kernel. Runs in the plugin's process.
pub fn wait(path: &Path, pod: &StartingPod) -> Result<(), String> {
    let started = Instant::now();
    loop {
        match send_request(path, pod) {
            Ok(answer) if answer == ACK => return Ok(()),
            Ok(answer) => return Err(answer),
            Err(error) if started.elapsed() > ANSWER_LIMIT => {
                return Err(format!(
                    "cannot reach skiff at {} to apply the pod's network policies: {error}",
                    path.display()
                ));
            }
            // skiff is restarting.
            Err(_) => std::thread::sleep(RETRY),
        }
    }
}

fn send_request(path: &Path, pod: &StartingPod) -> io::Result<String> {
    let mut stream = UnixStream::connect(path)?;
    stream.set_read_timeout(Some(ANSWER_LIMIT + READ_LIMIT))?;

    // During an upgrade, the process may still be of version 0.5, which says `ok` only on request.
    let mut request = serde_json::to_value(pod)?;
    request["wants_ack"] = true.into();

    let mut line = serde_json::to_vec(&request)?;
    line.push(b'\n');
    stream.write_all(&line)?;
    let mut answer = String::new();
    BufReader::new(stream).take(REQUEST_BYTES_MAX).read_to_string(&mut answer)?;
    if answer.is_empty() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod() -> StartingPod {
        StartingPod { uid: "u1".into(), namespace: "a".into(), ips: vec!["10.42.0.5".parse().unwrap()] }
    }

    #[tokio::test]
    async fn a_process_that_dies_before_it_answers_is_asked_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("gate.sock");
        let listener = UnixListener::bind(&path).unwrap();
        let serve = async {
            for response in ["", "refused"] {
                let (mut stream, _) = listener.accept().await.unwrap();
                question(&mut stream).await.unwrap();
                stream.write_all(response.as_bytes()).await.unwrap();
            }
            std::future::pending().await
        };
        tokio::select! {
            result = Scope::blocking(move || wait(&path, &pod())) => assert_eq!(result, Err("refused".into())),
            () = serve => (),
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_pod_waits_until_its_policies_are_in_the_kernel() {
        let (dir, scope) = (tempfile::tempdir().unwrap(), Scope::root("test"));
        let path = dir.path().join("run/gate.sock");
        let mut waiting = start(&scope, path.clone());
        let pod = pod();
        let asking = Scope::blocking({
            let (path, pod) = (path.clone(), pod.clone());
            move || wait(&path, &pod)
        });
        let (received, done) = waiting.recv().await.unwrap();
        assert_eq!(received, pod);
        done.send(()).unwrap();
        assert_eq!(asking.await, Ok(()));

        let refused = Scope::blocking(move || wait(&path, &pod));
        drop(waiting.recv().await);
        assert!(refused.await.unwrap_err().contains("cannot be applied"));
        scope.cancel();
    }
}
