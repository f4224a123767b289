//! What `drbdsetup` prints: the events, a form feed, and the settings. Only a complete pair of disks counts as in sync.
#![no_main]

use libfuzzer_sys::fuzz_target;
use skiff_replication::local::{Disk, Link, Replication};
use skiff_replication::record::CopyId;
use skiff_replication::status::{self, Settings, Status};

fuzz_target!(|text: &str| {
    let (events, settings) = text.split_once('\x0c').unwrap_or((text, ""));
    status::minors(events).for_each(drop);
    Settings(settings).addresses();

    if let Some(Ok(device)) = Status::find(events, CopyId(1)).map(|status| status.device(Settings(settings)))
        && matches!(device.link, Link::Connected(_, Replication::InSync))
    {
        assert!(device.disk == Disk::UpToDate && events.contains("peer-disk:UpToDate"));
    }
});
