//! The addresses from which this member connects to others.
//!
//! Another member accepts a certificate only from an address that it names, and a firewall may admit no other. On a
//! host with several addresses the kernel may choose the wrong one. So the member's own addresses come first. The
//! kernel's choice comes last, because routes, NAT or a firewall may rely on it.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::net::address::Address;

/// A member whose own name does not resolve in this time still connects, from another address.
const LOOKUP: Duration = Duration::from_secs(1);

/// The local address of a connection; None lets the kernel choose.
pub type Source = Option<IpAddr>;

#[derive(Default)]
struct State {
    own: Vec<Address>,
    /// By peer: the source from which it has last accepted a link.
    accepted: HashMap<Address, Source>,
}

/// See the module documentation.
#[derive(Default)]
pub struct Sources(Mutex<State>);

impl Sources {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the hosts of this member, the preferred one first.
    pub fn set_own(&self, own: Vec<Address>) {
        self.lock().own = own;
    }

    /// Notes that the peer accepts this source, which is tried first from now on.
    pub fn accepted(&self, peer: &Address, source: Source) {
        self.lock().accepted.insert(peer.clone(), source);
    }

    /// The sources to try in turn for a peer; at least one.
    pub async fn toward(&self, peer: &Address) -> Vec<Source> {
        let hosts = self.lock().own.clone();
        let mut own = Vec::new();
        for host in &hosts {
            own.extend(resolve(host).await.iter().map(SocketAddr::ip));
        }
        let targets = if own.is_empty() { Vec::new() } else { resolve(peer).await };
        let mut sources = choose(&own, &targets);
        let accepted = self.lock().accepted.get(peer).copied();
        sources.sort_by_key(|source| Some(*source) != accepted);
        sources
    }
}

/// The addresses of a host; none if the lookup fails. The attempt to connect reports that.
async fn resolve(address: &Address) -> Vec<SocketAddr> {
    let found = tokio::time::timeout(LOOKUP, address.resolve()).await;
    found.ok().and_then(Result::ok).unwrap_or_default()
}

/// The own addresses with a route to a target, and then the kernel's choice unless it is one of them.
fn choose(own: &[IpAddr], targets: &[SocketAddr]) -> Vec<Source> {
    let mut sources = Vec::new();
    for &address in own {
        let reaches = |target: &SocketAddr| {
            address.is_loopback() == target.ip().is_loopback()
                && route(Some(address), *target) == Some(address)
        };
        if !sources.contains(&Some(address)) && targets.iter().any(reaches) {
            sources.push(Some(address));
        }
    }
    let mut chosen = targets.iter().filter_map(|target| route(None, *target));
    if sources.is_empty() || chosen.any(|address| !sources.contains(&Some(address))) {
        sources.push(None);
    }
    sources
}

/// The local address that a connection would have; None if it is impossible. Connecting a UDP socket sends nothing.
fn route(source: Source, target: SocketAddr) -> Option<IpAddr> {
    let any = if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((source.unwrap_or(any), 0)).ok()?;
    socket.connect(target).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(own: &[&str]) -> Vec<String> {
        let own: Vec<IpAddr> = own.iter().map(|text| text.parse().unwrap()).collect();
        let sources = choose(&own, &["127.0.0.9:2380".parse().unwrap()]);
        sources.iter().map(|source| source.map_or("kernel".to_owned(), |ip| ip.to_string())).collect()
    }

    #[test]
    fn own_addresses_come_before_the_choice_of_the_kernel() {
        assert_eq!(chosen(&["127.0.0.3", "127.0.0.2", "127.0.0.3"]), ["127.0.0.3", "127.0.0.2", "kernel"]);
    }

    #[test]
    fn no_address_is_tried_twice() {
        assert_eq!(chosen(&["127.0.0.1"]), ["127.0.0.1"]);
    }

    #[test]
    fn addresses_that_cannot_be_the_source_are_left_out() {
        assert_eq!(chosen(&["0.0.0.0", "::", "::1", "192.0.2.1"]), ["kernel"]);
    }
}
