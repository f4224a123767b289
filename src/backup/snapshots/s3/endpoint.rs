//! Where requests go. Amazon serves a bucket only at the endpoint of its region. Pure.

/// The default of `--s3-region`, and the region of Amazon's global endpoint.
const DEFAULT_REGION: &str = "us-east-1";

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Endpoint {
    /// The address is `host` or `host:port`.
    pub address: String,
    pub region: String,
}

impl Endpoint {
    /// As in k3s, the region chooses among Amazon's public endpoints. Without a region, the endpoint names it.
    pub fn of(address: &str, region: &str) -> Self {
        let given = Self { address: address.to_owned(), region: region.to_owned() };
        let Some((prefix, named_region)) = public_amazon(address.strip_suffix(":443").unwrap_or(address)) else {
            return given;
        };
        if region == DEFAULT_REGION || !is_region(region) {
            return Self { region: named_region.unwrap_or(region).to_owned(), ..given };
        }

        let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
        Self { address: format!("{prefix}.{region}.{domain}"), ..given }
    }
}

/// Splits a public endpoint of Amazon into its prefix and its region. FIPS, accelerated and private endpoints give `None`.
fn public_amazon(host: &str) -> Option<(&'static str, Option<&str>)> {
    let name = host.strip_suffix(".cn").unwrap_or(host).strip_suffix(".amazonaws.com")?;
    if name == "s3" {
        return Some(("s3", None));
    }
    let (prefix, region) = match name.strip_prefix("s3.dualstack.") {
        Some(region) => ("s3.dualstack", region),
        None => ("s3", name.strip_prefix("s3.").or_else(|| name.strip_prefix("s3-"))?),
    };
    is_region(region).then_some((prefix, Some(region)))
}

/// Whether the text has the form of `eu-west-1` or `us-gov-east-1`.
fn is_region(text: &str) -> bool {
    let parts: Vec<&str> = text.split('-').collect();
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    is_plain && matches!(parts[..], [area, _, .., number] if area.len() == 2 && number.parse::<u8>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolved(address: &str, region: &str) -> String {
        let Endpoint { address, region } = Endpoint::of(address, region);
        format!("{address} {region}")
    }

    #[test]
    fn amazons_endpoint_follows_the_region() {
        assert_eq!(resolved("s3.amazonaws.com", "af-south-1"), "s3.af-south-1.amazonaws.com af-south-1");
        assert_eq!(resolved("s3.amazonaws.com:443", "cn-north-1"), "s3.cn-north-1.amazonaws.com.cn cn-north-1");
        assert_eq!(
            resolved("s3-us-west-2.amazonaws.com", "us-gov-east-1"),
            "s3.us-gov-east-1.amazonaws.com us-gov-east-1"
        );
        assert_eq!(
            resolved("s3.dualstack.us-east-1.amazonaws.com", "eu-west-1"),
            "s3.dualstack.eu-west-1.amazonaws.com eu-west-1"
        );
        assert_eq!(resolved("s3.eu-west-1.amazonaws.com", "us-east-1"), "s3.eu-west-1.amazonaws.com eu-west-1");
    }

    #[test]
    fn other_endpoints_stay() {
        for (address, region) in [
            ("s3.amazonaws.com", "us-east-1"),
            ("s3.amazonaws.com", "a.example/"),
            ("s3-fips.us-east-2.amazonaws.com", "us-east-2"),
            ("s3-accelerate.amazonaws.com", "eu-west-1"),
            ("bucket.vpce-1a.s3.eu-west-1.vpce.amazonaws.com", "eu-west-1"),
            ("s3.us-west-004.backblazeb2.com", "us-west-004"),
            ("minio:9000", "eu-west-1"),
        ] {
            assert_eq!(resolved(address, region), format!("{address} {region}"));
        }
    }
}
