//! The flags for host devices and exclusive CPUs.

use std::sync::Arc;

use anyhow::{Result, bail, ensure};
use clap::{Args, ValueEnum};

use skiff_kubelet::devices::cpus::{CpuList, Reservation};
use skiff_kubelet::devices::host::HostDevice;
use skiff_kubelet::node::reserved::Reserved;
use skiff_pod::totals::millis;

#[derive(Debug, Args)]
pub struct DeviceFlags {
    /// Offer a device as the resource devices.skiff.io/NAME, such as gpu=/dev/dri,shared=4 or
    /// zigbee=usb:10c4:ea60,as=/dev/ttyUSB0; repeatable
    #[arg(long, value_name = "NAME=DEVICE", env = "SKIFF_HOST_DEVICE", value_delimiter = ';')]
    host_device: Vec<HostDevice>,
    /// With static, containers of Guaranteed pods that ask for whole CPUs get their own
    #[arg(long, value_name = "POLICY", env = "SKIFF_CPU_MANAGER_POLICY", default_value = "none", ignore_case = true)]
    cpu_manager_policy: CpuPolicy,
    /// CPUs for the system, such as 0-1. They replace cpu in --kube-reserved and --system-reserved
    #[arg(long, value_name = "LIST", env = "SKIFF_RESERVED_CPUS")]
    reserved_cpus: Option<CpuList>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum CpuPolicy {
    None,
    Static,
}

impl DeviceFlags {
    pub fn host_devices(&self) -> Result<Vec<Arc<HostDevice>>> {
        for (index, device) in self.host_device.iter().enumerate() {
            if self.host_device[..index].iter().any(|earlier| earlier.resource == device.resource) {
                bail!("--host-device names {} twice", device.resource);
            }
        }
        Ok(self.host_device.iter().cloned().map(Arc::new).collect())
    }

    /// Adds `--reserved-cpus` to `reserved`. Returns what the static policy keeps, if that is chosen.
    pub fn reserve_cpus(self, reserved: &mut Reserved) -> Result<Option<Reservation>> {
        if let Some(CpuList(listed)) = &self.reserved_cpus {
            reserved.kube.insert("cpu", "0");
            reserved.system.insert("cpu", listed.len().to_string());
        }
        if self.cpu_manager_policy == CpuPolicy::None {
            return Ok(None);
        }

        let millis = millis(&reserved.kube, "cpu").saturating_add(millis(&reserved.system, "cpu")).unsigned_abs();
        ensure!(
            millis > 0,
            "--cpu-manager-policy static needs --reserved-cpus, or cpu in --kube-reserved or --system-reserved"
        );
        Ok(Some(self.reserved_cpus.map_or(Reservation::Count(millis.div_ceil(1000) as usize), Reservation::Listed)))
    }
}
