//! Finds values that are well-formed, but could never work. Pure.

use skiff_client::ObjectView;
use skiff_config::shared::Shared;
use skiff_object::Timestamp;
use skiff_object::kind::NODE;
use skiff_object::view::Node;
use skiff_security::tls;
use skiff_store::{KeyRange, State};

/// Says whether a command changes one of the settings that its argument accepts.
pub type Changes<'a> = &'a dyn Fn(&dyn Fn(&str) -> bool) -> bool;

/// Describes the first mistake among the settings that change. The others must not keep a command from working.
pub fn find(shared: &Shared, changes: Changes<'_>, state: &State, now: Timestamp) -> Option<String> {
    let is_changed = |wanted: &str| changes(&|name| name == wanted);

    let volumes = shared.volume_backups.as_ref();
    let schedules = [
        ("snapshot-schedule-cron", shared.backup.schedule.as_ref()),
        ("volume-backup-schedule-cron", volumes.and_then(|it| it.schedule.as_ref())),
        ("volume-backup-check-cron", volumes.and_then(|it| it.check_schedule.as_ref())),
    ];
    for (name, schedule) in schedules {
        if is_changed(name) && schedule.is_some_and(|it| it.cron.next(now, &it.zone).is_none()) {
            return Some(format!("invalid value for '--{name}': that day never comes"));
        }
    }

    let authority = shared.backup.s3.as_ref().and_then(|bucket| bucket.ca_pem.as_deref());
    if is_changed("s3-endpoint-ca")
        && authority.is_some_and(|pem| tls::certificates(pem).unwrap_or_default().is_empty())
    {
        return Some("--s3-endpoint-ca: expected certificates in PEM format".into());
    }

    let all = KeyRange::resource(&NODE.resource());
    let mut nodes = state.range(&all).filter_map(ObjectView::<Node>::new).filter(|_| is_changed("control-plane-vip"));
    nodes.find_map(|node| {
        let ip = node.address("InternalIP")?.parse().ok()?;
        let is_taken = shared.load_balancer.control_plane_vip.contains(&ip);
        is_taken
            .then(|| format!("invalid value '{ip}' for '--control-plane-vip': node {} has that address", node.name()))
    })
}
