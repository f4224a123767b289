//! What a restore drill leaves out of the settings. They are those of its original, which is still running.

use skiff_config::shared::{Area, Machine, Shared, Values, is_of_logs};

/// Takes out all that reaches beyond the drill's machines. Its signs of life would even hide the death of the original.
pub fn harmless(values: &Values) -> Values {
    let mut harmless = values.only(&[Area::Backups, Area::LoadBalancer, Area::Node]);
    harmless.0.retain(|name, _| name != "control-plane-vip" && !is_of_logs(name));
    harmless
}

/// The destination stays in the settings, because the drill reads its volumes from there.
pub fn keep_snapshots_here(shared: &mut Shared, machine: &Machine) {
    shared.backup.schedule = None;
    shared.backup.s3 = None;
    shared.backup.folder = machine.data_dir.join("server/snapshots");
}
