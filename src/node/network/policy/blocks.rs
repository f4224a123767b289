//! `ipBlock`s with their exceptions, as networks that do not overlap.

use ipnet::IpNet;

use skiff_object::view::IpBlock;

/// The union of `blocks`. Invalid blocks match nothing.
pub fn union<'a>(blocks: impl Iterator<Item = &'a IpBlock>) -> Vec<IpNet> {
    let parts = blocks.flat_map(|block| {
        let Ok(cidr) = block.cidr.parse::<IpNet>() else { return Vec::new() };
        let except: Vec<IpNet> = block.except.iter().filter_map(|cidr| cidr.parse().ok()).collect();
        let mut parts = Vec::new();
        subtract(cidr.trunc(), &except, &mut parts);
        parts
    });
    IpNet::aggregate(&parts.collect::<Vec<_>>())
}

/// Subtracts the exceptions from `network` by splitting it recursively.
fn subtract(network: IpNet, except: &[IpNet], left: &mut Vec<IpNet>) {
    if except.iter().any(|hole| hole.contains(&network)) {
        return;
    }
    let inside: Vec<IpNet> = except.iter().copied().filter(|hole| network.contains(hole)).collect();
    match network.subnets(network.prefix_len() + 1) {
        Ok(halves) if !inside.is_empty() => halves.for_each(|half| subtract(half, &inside, left)),
        _ => left.push(network),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(blocks: &[(&str, &[&str])], expected: &str) {
        let block = |(cidr, except): &(&str, &[&str])| IpBlock {
            cidr: (*cidr).into(),
            except: except.iter().map(|&cidr| cidr.into()).collect(),
        };
        let blocks: Vec<IpBlock> = blocks.iter().map(block).collect();
        let left: Vec<String> = union(blocks.iter()).iter().map(IpNet::to_string).collect();
        assert_eq!(left.join(" "), expected);
    }

    #[test]
    fn exceptions_are_cut_out() {
        check(&[("10.0.0.0/8", &[])], "10.0.0.0/8");
        check(&[("10.0.0.0/30", &["10.0.0.1/32"])], "10.0.0.0/32 10.0.0.2/31");
        check(&[("10.0.0.0/24", &["10.0.0.0/25", "10.0.0.128/25"])], "");
        check(&[("fd00::/126", &["fd00::2/128"])], "fd00::/127 fd00::3/128");
        check(&[("0.0.0.0/0", &["0.0.0.0/1"])], "128.0.0.0/1");
    }

    #[test]
    fn overlapping_blocks_are_merged() {
        check(&[("10.0.0.0/8", &["10.1.0.0/16"]), ("10.1.0.0/16", &[]), ("10.2.3.0/24", &[])], "10.0.0.0/8");
        check(&[("nonsense", &[]), ("192.0.2.1/32", &["nonsense"])], "192.0.2.1/32");
    }
}
