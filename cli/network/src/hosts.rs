//! Gives each node its own loopback address. On Linux, all of 127.0.0.0/8 is loopback.

use std::net::{IpAddr, Ipv4Addr};

/// The first two octets of every node address. No node gets 127.0.0.1, which other programs dial from by default.
const PREFIX: [u8; 2] = [127, 77];

/// Returns a node's loopback address, or `None` if its id is above 65,535. Practice clusters never have such ids.
#[must_use]
pub fn host_of(node: u64) -> Option<IpAddr> {
    let [high, low] = u16::try_from(node).ok()?.to_be_bytes();
    Some(IpAddr::V4(Ipv4Addr::new(PREFIX[0], PREFIX[1], high, low)))
}

/// Returns the node with this address, if any.
#[must_use]
pub fn node_at(host: IpAddr) -> Option<u64> {
    let IpAddr::V4(host) = host else { return None };
    match host.octets() {
        [a, b, high, low] if [a, b] == PREFIX => Some(u16::from_be_bytes([high, low]).into()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_loopback_and_lead_back_to_the_node() {
        for node in [1, 9, 255, 256, 65_535] {
            let host = host_of(node).unwrap();
            assert!(host.is_loopback());
            assert_eq!(node_at(host), Some(node));
        }
        assert_eq!(host_of(65_536), None);
        assert_eq!(node_at(Ipv4Addr::LOCALHOST.into()), None);
    }
}
