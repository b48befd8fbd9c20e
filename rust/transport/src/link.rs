//! The state of an outgoing link to a peer: its connections and the time of the next connection attempt.

use std::net::{SocketAddr, ToSocketAddrs};
use std::time::{Duration, Instant};

use codec::peer::{Hello, Lane};

use crate::backoff::Backoff;

pub(crate) enum Dial {
    /// The link is down, and the next attempt is due at this time.
    Waiting(Instant),
    /// The host name is being resolved on a separate thread.
    Resolving,
    /// The control connection is being established or is up.
    Active(SocketAddr),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Messages,
    /// The link closes after the peer's `Hello`, and is dialled again later.
    Probe,
    /// Probes a node that the settings list but that gets no messages, to find out whether it belongs to another cluster.
    Listed,
}

pub(crate) struct Link {
    pub(crate) purpose: Purpose,
    pub(crate) node_id: String,
    /// The peer's address, as `host:port`.
    pub(crate) address: String,
    pub(crate) dial: Dial,
    /// Number of failed connection attempts. It selects which of the host name's addresses to try next.
    failed: usize,
    pub(crate) backoff: Backoff,
    /// The `mio` token of each open connection to the peer, indexed by `Lane` (the type of traffic).
    pub(crate) streams: [Option<usize>; 4],
    /// The peer's `Hello`, while the link is up.
    pub(crate) peer: Option<Hello>,
    /// The most recent failure, kept so that a repeated failure is reported only once.
    pub(crate) failure: String,
}

impl Link {
    pub(crate) fn new(purpose: Purpose, node_id: String, address: String, seed: u64, now: Instant) -> Self {
        Self {
            purpose,
            node_id,
            address,
            dial: Dial::Waiting(now),
            failed: 0,
            backoff: Backoff::new(seed),
            streams: [None; 4],
            peer: None,
            failure: String::new(),
        }
    }

    pub(crate) fn stream(&mut self, lane: Lane) -> &mut Option<usize> {
        &mut self.streams[lane as usize]
    }

    /// Marks the link as down and schedules the next attempt. Returns the connections to close and the peer's `Hello`, if it was
    /// up.
    pub(crate) fn down(&mut self, now: Instant) -> (Vec<usize>, Option<Hello>) {
        self.dial = Dial::Waiting(now + self.backoff.next_delay());
        let peer = self.peer.take();
        // Move on to the host's next IP address only if this connection attempt failed. If the connection had been working, retry
        // the same address.
        self.failed += usize::from(peer.is_none());
        (self.streams.iter_mut().filter_map(Option::take).collect(), peer)
    }

    /// Returns a closure that resolves the peer's host name, moving on to the next address after each failed attempt. Run it on a
    /// separate thread, because DNS can take seconds.
    pub(crate) fn lookup(&self) -> impl FnOnce() -> Result<SocketAddr, String> + Send + use<> {
        let (name, failed) = (self.address.clone(), self.failed);
        move || {
            let found: Vec<SocketAddr> = name.to_socket_addrs().map_err(|error| error.to_string())?.collect();
            pick(&found, failed)
                .ok_or_else(|| "the host name does not resolve to any address. Check the name in --cluster".to_owned())
        }
    }

    pub(crate) fn due_in(&self, now: Instant) -> Option<Duration> {
        match self.dial {
            Dial::Waiting(at) => Some(at.saturating_duration_since(now)),
            _ => None,
        }
    }
}

fn pick(found: &[SocketAddr], failed: usize) -> Option<SocketAddr> {
    found.get(failed.checked_rem(found.len())?).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The host name has an IPv6 and an IPv4 address, and the node listens only on the second.
    #[test]
    fn the_addresses_of_a_host_are_tried_in_turn_until_one_connects() {
        let now = Instant::now();
        let found: Vec<SocketAddr> =
            ["[::1]:5000", "127.0.0.1:5000"].iter().map(|text| text.parse().expect("an address")).collect();
        let mut link = Link::new(Purpose::Messages, "b".to_owned(), "b:5000".to_owned(), 1, now);
        assert_eq!(pick(&found, link.failed), Some(found[0]));
        link.down(now);
        assert_eq!(pick(&found, link.failed), Some(found[1]));
        link.peer = Some(Hello::default());
        link.down(now);
        assert_eq!(pick(&found, link.failed), Some(found[1]), "an address that worked should be tried again first");
        assert_eq!(pick(&[], 3), None);
    }
}
