//! Mutual challenge and response with HMAC-SHA256, by which two nodes without TLS show that they share a secret.
//!
//! Each side sends a random challenge, and then one tag for each of its secrets. A tag covers both challenges and the sender's
//! side, so it is worthless on any other connection and cannot be sent back. This module does no I/O.

use ring::hmac;
use ring::rand::{SystemRandom, generate};

/// Maximum number of secrets of one node, and so of the tags that are checked.
pub const SECRETS_MAX: usize = 16;
const CHALLENGE_BYTES: usize = 32;
const DIALER: &[u8] = b"taskquorum peer proof 1, dialer";
const ACCEPTOR: &[u8] = b"taskquorum peer proof 1, acceptor";

type Challenge = [u8; CHALLENGE_BYTES];

pub(crate) fn keys_of(secrets: &[String]) -> Vec<hmac::Key> {
    secrets.iter().take(SECRETS_MAX).map(|secret| hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes())).collect()
}

/// The state of the exchange on one connection.
pub(crate) struct Exchange {
    is_dialer: bool,
    own: Challenge,
    theirs: Option<Challenge>,
    their_tags: Option<Vec<Vec<u8>>>,
}

impl Exchange {
    pub(crate) fn new(is_dialer: bool) -> Self {
        let own = generate(&SystemRandom::new()).expect("the system should provide random numbers").expose();
        Self { is_dialer, own, theirs: None, their_tags: None }
    }

    pub(crate) fn challenge(&self) -> Vec<u8> {
        self.own.to_vec()
    }

    /// Returns false if the challenge is malformed, or is not the peer's first.
    pub(crate) fn take_challenge(&mut self, challenge: &[u8]) -> bool {
        let is_first = self.theirs.is_none();
        self.theirs = self.theirs.or(challenge.try_into().ok());
        is_first && self.theirs.is_some()
    }

    pub(crate) fn take_tags(&mut self, mut tags: Vec<Vec<u8>>) {
        tags.truncate(SECRETS_MAX);
        self.their_tags = Some(tags);
    }

    pub(crate) fn has_challenge(&self) -> bool {
        self.theirs.is_some()
    }

    pub(crate) fn awaits_tags(&self) -> bool {
        self.has_challenge() && self.their_tags.is_none()
    }

    /// Returns this node's tags. An accepting node shows them only to a peer that has a secret, so that a stranger cannot test
    /// guesses against them.
    pub(crate) fn own_tags(&self, keys: &[hmac::Key]) -> Vec<Vec<u8>> {
        let may_show = self.is_dialer || !self.shared(keys).is_empty();
        let Some(text) = self.text(self.is_dialer).filter(|_| may_show) else { return Vec::new() };
        keys.iter().map(|key| hmac::sign(key, &text).as_ref().to_vec()).collect()
    }

    /// Returns the positions of the keys that the peer has too.
    pub(crate) fn shared(&self, keys: &[hmac::Key]) -> Vec<usize> {
        let Some(text) = self.text(!self.is_dialer) else { return Vec::new() };
        let is_shared = |key: &hmac::Key| self.their_tags.iter().flatten().any(|tag| hmac::verify(key, &text, tag).is_ok());
        (0..keys.len()).filter(|at| is_shared(&keys[*at])).collect()
    }

    fn text(&self, is_of_dialer: bool) -> Option<Vec<u8>> {
        let theirs = self.theirs?;
        let (first, second) = if self.is_dialer { (self.own, theirs) } else { (theirs, self.own) };
        Some([if is_of_dialer { DIALER } else { ACCEPTOR }, &first, &second].concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(secrets: &[&str]) -> Vec<hmac::Key> {
        keys_of(&secrets.iter().map(|secret| (*secret).to_owned()).collect::<Vec<_>>())
    }

    fn challenged() -> (Exchange, Exchange) {
        let (mut dialer, mut acceptor) = (Exchange::new(true), Exchange::new(false));
        assert!(acceptor.take_challenge(&dialer.challenge()) && dialer.take_challenge(&acceptor.challenge()));
        (dialer, acceptor)
    }

    #[test]
    fn both_sides_find_the_secrets_that_they_share() {
        let (ours, theirs) = (keys(&["old", "new"]), keys(&["new"]));
        let (mut dialer, mut acceptor) = challenged();
        acceptor.take_tags(dialer.own_tags(&ours));
        dialer.take_tags(acceptor.own_tags(&theirs));
        assert_eq!((dialer.shared(&ours), acceptor.shared(&theirs)), (vec![1], vec![0]));
    }

    #[test]
    fn a_stranger_gets_no_tag() {
        let (dialer, mut acceptor) = challenged();
        acceptor.take_tags(dialer.own_tags(&keys(&["guess"])));
        assert!(acceptor.own_tags(&keys(&["secret"])).is_empty());
    }

    #[test]
    fn a_tag_cannot_be_sent_back_or_used_again() {
        let keys = keys(&["secret"]);
        let (mut dialer, _) = challenged();
        let tags = dialer.own_tags(&keys);
        dialer.take_tags(tags.clone());
        assert!(dialer.shared(&keys).is_empty());

        let mut later = Exchange::new(false);
        assert!(later.take_challenge(&dialer.challenge()));
        later.take_tags(tags);
        assert!(later.shared(&keys).is_empty());
    }
}
