//! The addresses that jobs may connect to. Anybody may be able to create a bucket, so by default there are none.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::LazyLock;

use ipnet::IpNet;
use kvdb_rows::error::{Error, Result};

/// The networks of IANA's special-purpose registries that do not lead to the public internet.
static NOT_PUBLIC: LazyLock<Vec<IpNet>> = LazyLock::new(|| {
    let networks = "0.0.0.0/8 10.0.0.0/8 100.64.0.0/10 127.0.0.0/8 169.254.0.0/16 172.16.0.0/12 192.0.0.0/24 192.0.2.0/24 \
        192.88.99.0/24 192.168.0.0/16 198.18.0.0/15 198.51.100.0/24 203.0.113.0/24 224.0.0.0/3 \
        ::/3 4000::/2 8000::/1 2001::/23 2001:db8::/32 3fff::/20";
    // Azure's host agent has a public address.
    networks
        .split(' ')
        .chain(["168.63.129.16/32"])
        .filter_map(|network| network.parse().ok())
        .collect()
});

/// The value of `--outbound-allow`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Allowed {
    public: bool,
    networks: Vec<IpNet>,
}

impl Allowed {
    /// Reads `public`, addresses and networks.
    pub fn parse(entries: &[String]) -> Result<Self> {
        let mut allowed = Allowed::default();
        for entry in entries {
            match entry.parse().or_else(|_| entry.parse::<IpAddr>().map(IpNet::from)) {
                Ok(network) if network == network.trunc() => allowed.networks.push(network),
                _ if entry == "public" => allowed.public = true,
                _ => {
                    return Err(Error::invalid(format!(
                        "--outbound-allow `{entry}`: write `public`, an IP address, or a network such as 10.1.0.0/16"
                    )));
                }
            }
        }
        Ok(allowed)
    }

    /// Fails if no address is allowed. Then no name is resolved either.
    pub(super) fn check_any(&self) -> std::result::Result<(), String> {
        match self.public || !self.networks.is_empty() {
            true => Ok(()),
            false => Err("outbound requests are off: allow addresses with the node's option --outbound-allow, such as `public` or `127.0.0.1`".to_owned()),
        }
    }

    pub(super) fn check(&self, address: IpAddr) -> std::result::Result<(), String> {
        let target = target(address);
        let is_public = || !NOT_PUBLIC.iter().any(|network| network.contains(&target));
        match self.networks.iter().any(|network| network.contains(&target))
            || (self.public && is_public())
        {
            true => Ok(()),
            false => Err(format!(
                "the address {address} is not allowed: add it to the nodes' --outbound-allow"
            )),
        }
    }
}

/// The address at which a connection ends.
pub(super) fn target(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V6(v6) => embedded(v6).map_or(address, IpAddr::V4),
        IpAddr::V4(_) => address,
    }
}

/// The IPv4 address to which an IPv6 address leads: mapped, by NAT64, or by 6to4.
fn embedded(address: Ipv6Addr) -> Option<Ipv4Addr> {
    match address.segments() {
        [0, 0, 0, 0, 0, 0xffff, high, low]
        | [0x64, 0xff9b, 0, 0, 0, 0, high, low]
        | [0x2002, high, low, ..] => Some((u32::from(high) << 16 | u32::from(low)).into()),
        _ => None,
    }
}
