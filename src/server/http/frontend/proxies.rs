//! Finds the address of the client behind trusted proxies.

use std::net::{IpAddr, SocketAddr};

use http::HeaderMap;
use ipnet::IpNet;

/// Returns the rightmost address in `X-Forwarded-For` that is no trusted proxy, if the peer is one. Each proxy appends the
/// address of its own peer, so the client may have forged everything further left.
pub(crate) fn client_address(trusted: &[IpNet], peer: &str, headers: &HeaderMap) -> Option<IpAddr> {
    if trusted.is_empty() {
        return None;
    }
    let mut client: IpAddr = peer.parse().ok()?;
    let fields = headers.get_all("x-forwarded-for").iter().rev();
    let mut entries = fields.flat_map(|field| field.as_bytes().rsplit(|byte| *byte == b','));
    while trusted.iter().any(|network| network.contains(&client))
        && let Some(address) = entries.next().and_then(parse)
    {
        client = address;
    }
    Some(client)
}

/// Returns the scheme in `X-Forwarded-Proto`, if the peer is a trusted proxy.
pub(crate) fn client_scheme(
    trusted: &[IpNet],
    peer: &str,
    headers: &HeaderMap,
) -> Option<&'static str> {
    let sent = headers.get_all("x-forwarded-proto").iter().next_back()?.as_bytes();
    let sent = sent.rsplit(|byte| *byte == b',').next()?.trim_ascii();
    let peer: IpAddr = peer.parse().ok()?;
    trusted.iter().find(|network| network.contains(&peer))?;
    ["http", "https"].into_iter().find(|scheme| sent.eq_ignore_ascii_case(scheme.as_bytes()))
}

/// Some proxies add the port.
fn parse(entry: &[u8]) -> Option<IpAddr> {
    let text = std::str::from_utf8(entry).ok()?.trim();
    let address =
        text.parse().or_else(|_| text.parse().map(|with_port: SocketAddr| with_port.ip()));
    address.ok().map(|address: IpAddr| address.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_trusted_proxies_appended_is_believed() {
        let trusted = ["10.0.0.0/8".parse().unwrap()];
        for (peer, fields, client) in [
            ("10.0.0.1", &["192.0.2.7"][..], "192.0.2.7"),
            ("10.0.0.1", &["198.51.100.1, 192.0.2.7, 10.0.0.2"], "192.0.2.7"),
            ("10.0.0.1", &["198.51.100.1", "192.0.2.7:4711"], "192.0.2.7"),
            ("10.0.0.1", &["[2001:db8::1]:80"], "2001:db8::1"),
            ("10.0.0.1", &["198.51.100.1, unknown"], "10.0.0.1"),
            ("10.0.0.1", &[], "10.0.0.1"),
            ("192.0.2.7", &["198.51.100.1"], "192.0.2.7"),
        ] {
            let headers = fields
                .iter()
                .map(|field| ("x-forwarded-for".parse().unwrap(), field.parse().unwrap()));
            let found = client_address(&trusted, peer, &headers.collect());
            assert_eq!(found.unwrap().to_string(), client, "{peer} {fields:?}");
        }
    }
}
