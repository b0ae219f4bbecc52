//! Tells the addresses of this machine from others.

use std::net::IpAddr;

/// Returns true for `localhost` and for a loopback address, with or without brackets.
pub fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost")
        || host
            .trim_matches(['[', ']'])
            .parse::<IpAddr>()
            .is_ok_and(|address| address.to_canonical().is_loopback())
}
