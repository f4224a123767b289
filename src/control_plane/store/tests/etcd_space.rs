//! Tests with an etcd that is over its quota or denies compaction.

use http::{Request, Response};
use http_body_util::{Either, Empty};
use hyper::body::{Bytes, Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::{TcpListener, TcpStream};

use super::super::etcd::testing;
use super::etcd::{another, leads, names, options, run, store};
use super::etcd_server::EtcdServer;
use super::*;

async fn leads_after(store: &Store, revision: Revision) {
    let mut role = store.role();
    let leads = |role: &Role| matches!(role, Role::Leader { term } if *term > revision.0);
    tokio::time::timeout(Duration::from_secs(30), role.wait_for(leads))
        .await
        .expect("leadership before the timeout")
        .expect("an open store");
}

#[tokio::test]
async fn a_full_etcd_allows_deletes_and_recovers_when_space_is_freed() {
    let server = EtcdServer::with(&["--quota-backend-bytes=2000000".to_owned()], false);
    let (one, scope) = store(server.port, "one").await;
    let (two, _) = another(server.port, "two").await;
    let large = "v".repeat(200_000);
    let mut count = 0;
    let refused = loop {
        match one.propose(command(&format!("create a/{count} {large}"))).await {
            Ok(_) => count += 1,
            Err(error) => break error,
        }
    };
    assert_eq!((refused, one.health().borrow().clone()), (ProposeError::Unknown, Health::DiskFull));
    assert!(count > 3, "{count}");
    assert_eq!(one.propose(command("create a/x 1")).await.unwrap_err(), ProposeError::DiskFull);
    // Whether etcd applied the write that exceeded its quota depends on when it committed the previous ones.
    one.read_barrier().await.unwrap();
    count += usize::from(one.state().get(&key(&format!("a/{count}"))).is_some());

    for n in 0..count - 1 {
        run(&one, &format!("remove a/{n}")).await;
        two.read_barrier().await.unwrap();
        assert!(two.state().get(&key(&format!("a/{n}"))).is_none(), "{n} is still there");
    }
    let missing = one.propose(command("remove a/0")).await.unwrap();
    assert!(matches!(missing, Outcome::Failed { .. }), "{missing:?}");
    let mixed = command(&format!("remove a/{} & create a/x 1", count - 1));
    assert_eq!(one.propose(mixed).await.unwrap_err(), ProposeError::DiskFull);
    assert_eq!(*one.health().borrow(), Health::DiskFull);

    // A server that starts now cannot get a lease.
    assert!(scope.stop(Duration::from_secs(10)).await);
    let (one, _) = another(server.port, "one").await;
    leads(&one).await;
    run(&one, &format!("remove a/{}", count - 1)).await;
    two.read_barrier().await.unwrap();
    assert_eq!(names(&two), "");
    assert_eq!(one.propose(command("create a/x 1")).await.unwrap_err(), ProposeError::DiskFull);

    let full_at = Revision(one.role().borrow().term().max(one.state().revision().0));
    testing::defragment_and_disarm(&Etcd::new(&options(server.port))).await;
    let leader = tokio::select! {
        () = leads_after(&one, full_at) => &one,
        () = leads_after(&two, full_at) => &two,
    };
    for n in ["x", "y"] {
        run(leader, &format!("create a/{n} 1")).await;
        for store in [&one, &two] {
            store.read_barrier().await.unwrap();
            assert!(names(store).ends_with(n));
            assert_eq!(*store.health().borrow(), Health::Good);
        }
    }
}

/// A proxy to the etcd at `target` that denies compaction, as newer versions do for non-root users.
async fn without_compactions(target: u16) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let port = listener.local_addr().expect("the local address").port();
    tokio::spawn(async move {
        while let Ok((from, _)) = listener.accept().await {
            let to = TokioIo::new(TcpStream::connect(("127.0.0.1", target)).await.expect("etcd"));
            let (sender, connection) =
                hyper::client::conn::http2::handshake(TokioExecutor::new(), to).await.expect("HTTP/2");
            tokio::spawn(connection);
            let service = hyper::service::service_fn(move |request: Request<Incoming>| {
                let mut sender = sender.clone();
                async move {
                    if !request.uri().path().ends_with("/Compact") {
                        return sender.send_request(request).await.map(|answer| answer.map(Either::Left));
                    }
                    let denied = Response::builder()
                        .header("content-type", "application/grpc")
                        .header("grpc-status", "7")
                        .header("grpc-message", "etcdserver: permission denied");
                    Ok(denied.body(Either::Right(Empty::<Bytes>::new())).expect("a response"))
                }
            });
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(server.serve_connection(TokioIo::new(from), service));
        }
    });
    port
}

#[tokio::test]
async fn denied_compaction_is_an_error_unless_already_compacted() {
    let server = EtcdServer::start();
    let denied = Etcd::new(&options(without_compactions(server.port).await));
    let (one, _) = store(server.port, "one").await;
    run(&one, "create a/x 1").await;
    let revision = one.state().revision();
    assert_eq!(testing::compact(&denied, revision).await, Err(EtcdErrorKind::Denied));
    testing::pass_time_and_compact(&Etcd::new(&options(server.port))).await;
    assert_eq!(testing::compact(&denied, revision).await, Ok(()));
}
