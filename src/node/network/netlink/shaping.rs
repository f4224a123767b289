//! Limits the rate of a link with token bucket filters.

use rtnetlink::packet_core::DefaultNla;
use rtnetlink::packet_route::tc::{TcAttribute, TcOption};
use rtnetlink::{LinkIfb, TcMessageBuilder};

use super::{Links, NetlinkError, allow_existing};

const TCA_TBF_PARMS: u16 = 1;
const TCA_TBF_RATE64: u16 = 4;
const TCA_TBF_BURST: u16 = 6;
const TC_LINKLAYER_ETHERNET: u8 = 1;
const ETH_P_ALL: u16 = 3;
/// The handle `ffff:` of the ingress queueing discipline.
const INGRESS: u32 = 0xffff_0000;

/// The filter drops a packet that is larger than the burst, so this is well above a jumbo frame.
const BURST_BYTES_MIN: u64 = 32 << 10;
const BURST_BYTES_MAX: u64 = 256 << 20;
/// The queue holds a burst and the segments of one offloaded packet.
const OFFLOAD_BYTES: u32 = 64 << 10;

impl Links {
    /// Limits what the link sends.
    pub(crate) async fn limit_sending(&self, name: &str, bits_per_second: u64) -> Result<(), NetlinkError> {
        let what = format!("limit the bandwidth of link {name}, which needs the kernel module sch_tbf");
        let filter = self.traffic_control(name).await?.root().append_attribute(TcAttribute::Kind("tbf".into()));
        let filter = filter.append_attribute(TcAttribute::Options(token_bucket(bits_per_second)));
        self.0.qdisc().replace(filter.build()).execute().await.map_err(NetlinkError::change(what))
    }

    /// Limits what the link receives. Only sending has a queue, so the packets pass through a new IFB link, `through`.
    pub(crate) async fn limit_receiving(
        &self,
        name: &str,
        through: &str,
        mtu: u32,
        bits_per_second: u64,
    ) -> Result<(), NetlinkError> {
        let made = self.0.link().add(LinkIfb::new(through).mtu(mtu).up().build()).execute().await;
        allow_existing(made, || format!("make link {through}, which needs the kernel module ifb"))?;
        self.limit_sending(through, bits_per_second).await?;

        let target = self.must_have(through).await?;
        let what = format!("redirect link {name}, which needs the kernel modules sch_ingress, cls_u32 and act_mirred");
        let added = self.0.qdisc().add(self.traffic_control(name).await?.ingress_qdisc().build()).execute().await;
        allow_existing(added, || what.clone())?;

        let filter = self.traffic_control(name).await?.parent(INGRESS).protocol(ETH_P_ALL).redirect(target);
        self.0.traffic_filter().add(filter.build()).execute().await.map_err(NetlinkError::change(what))
    }

    async fn traffic_control(&self, name: &str) -> Result<TcMessageBuilder, NetlinkError> {
        let message = TcMessageBuilder::with_dev(self.must_have(name).await?);
        message.map_err(NetlinkError::change(format!("shape link {name}")))
    }
}

/// What passes in a tenth of a second. The burst that containerd asks for, 512 MiB, would leave most transfers unlimited.
fn burst_bytes(bytes_per_second: u64) -> u32 {
    (bytes_per_second / 10).clamp(BURST_BYTES_MIN, BURST_BYTES_MAX) as u32
}

fn token_bucket(bits_per_second: u64) -> Vec<TcOption> {
    let rate = bits_per_second.div_ceil(8);
    let burst = burst_bytes(rate);

    // `struct tc_tbf_qopt`: rate and peak rate of 12 bytes each, then the queue's size, and two times that the burst overrides.
    let mut parameters = vec![0; 36];
    parameters[1] = TC_LINKLAYER_ETHERNET;
    parameters[8..12].copy_from_slice(&u32::try_from(rate).unwrap_or(u32::MAX).to_ne_bytes());
    parameters[24..28].copy_from_slice(&(burst + OFFLOAD_BYTES).to_ne_bytes());

    vec![
        TcOption::Other(DefaultNla::new(TCA_TBF_PARMS, parameters)),
        TcOption::Other(DefaultNla::new(TCA_TBF_RATE64, rate.to_ne_bytes().to_vec())),
        TcOption::Other(DefaultNla::new(TCA_TBF_BURST, burst.to_ne_bytes().to_vec())),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_burst_fits_every_rate_from_a_kilobit_to_a_petabit() {
        assert_eq!([125, 12_500_000, 125_000_000_000_000].map(burst_bytes), [32 << 10, 1_250_000, 256 << 20]);
    }

    #[test]
    fn a_rate_beyond_32_bits_is_given_in_full() {
        let rate = DefaultNla::new(TCA_TBF_RATE64, 12_500_000_000_u64.to_ne_bytes().to_vec());
        assert!(token_bucket(100_000_000_000).contains(&TcOption::Other(rate)));
    }
}
