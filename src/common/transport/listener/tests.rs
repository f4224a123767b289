//! Who keeps a place when a listener is full.

use futures_util::FutureExt;
use tokio::io::AsyncReadExt;

use super::*;

fn budget(when_full: WhenFull) -> Arc<Budget> {
    let limits = Limits { bytes_max: 1_000, users_max: 2, members_max: 2, ..Limits::anonymous(4, 3, when_full) };
    Budget::new("test", limits)
}

fn from(address: &str) -> Source {
    Source::address(address.parse().unwrap())
}

fn admit(budget: &Arc<Budget>, address: &str) -> Arc<Place> {
    budget.admit(from(address)).unwrap()
}

fn is_closed(place: &Arc<Place>) -> bool {
    place.closed().now_or_never().is_some()
}

#[test]
fn a_source_at_its_limit_loses_its_oldest_connection_or_is_refused() {
    let closing = budget(WhenFull::CloseOldest);
    let places = [(); 4].map(|()| admit(&closing, "192.0.2.1"));
    assert_eq!(places.each_ref().map(is_closed), [true, false, false, false]);

    let refusing = budget(WhenFull::Refuse);
    let places = ["2001:db8::1", "2001:db8::2", "2001:db8::3"].map(|address| admit(&refusing, address));
    assert!(refusing.admit(from("2001:db8::4")).is_none(), "a /64 is one source");
    assert!(!places.iter().any(is_closed));
    drop(places);
    assert!(refusing.is_empty());
}

#[test]
fn a_full_listener_takes_from_the_source_with_the_most() {
    let budget = budget(WhenFull::Refuse);
    let proxy = Source::Proxy([192, 0, 2, 1].into());
    let many = [(); 4].map(|()| budget.admit(proxy.clone()).unwrap());
    assert!(budget.admit(proxy).is_none());

    let few = [(); 2].map(|()| admit(&budget, "192.0.2.2"));
    assert_eq!(many.each_ref().map(is_closed), [true, true, false, false]);
    assert!(budget.admit(from("192.0.2.2")).is_none(), "both have as many now");
    assert!(!few.iter().any(is_closed));
}

#[test]
fn neither_anonymous_clients_nor_users_displace_members() {
    let budget = budget(WhenFull::CloseOldest);
    let connect = |class, name: &str| {
        let place = admit(&budget, "192.0.2.1");
        place.identify(class, Source::Account(name.into()));
        place
    };
    let member = connect(Class::Member, "n1");
    let greedy = [(); 3].map(|()| connect(Class::User, "greedy"));
    let other = connect(Class::User, "other");
    let _anonymous = [(); 9].map(|()| admit(&budget, "192.0.2.1"));

    assert_eq!(greedy.each_ref().map(is_closed), [true, false, true]);
    assert!(!is_closed(&member) && !is_closed(&other));
}

#[test]
fn bytes_come_from_the_source_that_holds_the_most() {
    let budget = budget(WhenFull::Refuse);
    let greedy = admit(&budget, "192.0.2.1");
    let other = admit(&budget, "192.0.2.2");
    let held = greedy.begin_request(900).unwrap();
    assert!(greedy.begin_request(200).is_none());
    assert!(!is_closed(&greedy));

    let request = other.begin_request(200).unwrap();
    assert!(is_closed(&greedy) && !is_closed(&other));
    drop((held, request));
    assert_eq!(budget.held_bytes(), 0);
}

#[tokio::test]
async fn an_unfinished_head_counts_until_the_client_authenticates() {
    let budget = budget(WhenFull::CloseOldest);
    let read =
        async |place: &Arc<Place>, len| place.meter(&vec![0; len][..]).read_to_end(&mut Vec::new()).await.unwrap();
    let user = admit(&budget, "192.0.2.1");
    let anonymous = admit(&budget, "192.0.2.1");

    read(&user, 600).await;
    user.identify(Class::User, Source::Account("u".into()));
    read(&user, 5_000).await;
    read(&anonymous, 600).await;
    drop(anonymous.begin_request(1));
    assert_eq!(budget.held_bytes(), 0);

    read(&anonymous, 1_001).await;
    assert!(is_closed(&anonymous) && !is_closed(&user));
}

#[tokio::test(start_paused = true)]
async fn idle_timeouts_depend_on_the_class_and_spare_running_requests() {
    let budget = budget(WhenFull::CloseOldest);
    let idle_secs = async |class, has_request: bool| {
        let place = admit(&budget, "192.0.2.1");
        let started = Instant::now();
        place.identify(class, Source::Account("u".into()));
        let _request = has_request.then(|| place.begin_request(0));
        let ended = tokio::time::timeout(Duration::from_secs(3_600), place.idle()).await;
        ended.ok().map(|()| started.elapsed().as_secs())
    };
    assert_eq!(idle_secs(Class::Anonymous, false).await, Some(30));
    assert_eq!(idle_secs(Class::User, false).await, Some(90));
    assert_eq!(idle_secs(Class::User, true).await, None);
    assert_eq!(idle_secs(Class::Member, false).await, None);
}
