//! ServiceCIDR: a range of cluster IPs.

use ipnet::IpNet;

views! {
    ServiceCidr = "servicecidrs.networking.k8s.io",
}

fields! {
    ServiceCidr {
        spec: ServiceCidrSpec,
    }

    ServiceCidrSpec {
        cidrs: Vec<String>,
    }
}

impl ServiceCidr {
    /// The object that shows `--service-cidr`. Changing or deleting it has no effect on allocation.
    pub const DEFAULT_NAME: &'static str = "kubernetes";

    pub fn networks(&self) -> Vec<IpNet> {
        self.spec.cidrs.iter().filter_map(|cidr| cidr.parse().ok()).collect()
    }
}
