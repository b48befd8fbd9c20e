//! Decides which peers a node accepts, judging by their security settings. This module does no I/O.

use codec::peer::Hello;
use ring::hmac;
use serde::{Deserialize, Serialize};

use crate::handshake::Refused;
use crate::proof::keys_of;

/// What a node demands of its peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Demands {
    pub access_control: bool,
    pub proof: bool,
}

/// A node's own security settings.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PeerAccess {
    pub has_access_control: bool,
    pub secrets: Vec<String>,
    /// What the cluster has decided, or `None` if the node knows of no decision.
    pub demands: Option<Demands>,
}

impl std::fmt::Debug for PeerAccess {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("PeerAccess").field("demands", &self.demands).finish_non_exhaustive()
    }
}

/// What this node has learned about a peer that it has dialed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PeerStanding {
    pub node_id: String,
    pub has_access_control: bool,
    pub has_certificate: bool,
    /// The positions of this node's secrets that the peer has too.
    pub shared_secrets: Vec<usize>,
}

/// The demands that are in force, and the peers that are connected.
#[derive(Clone, Debug, Default, Serialize)]
pub struct AccessReport {
    pub demands: Demands,
    /// The secrets to which `shared_secrets` refers, as their number of changes since the start.
    pub generation: u64,
    pub peers: Vec<PeerStanding>,
    /// The position of the last secret without which some connection, even one of an observer, would have no proof.
    pub last_needed_secret: usize,
}

pub(crate) struct Gate {
    pub(crate) keys: Vec<hmac::Key>,
    pub(crate) generation: u64,
    has_access_control: bool,
    decided: Option<Demands>,
    /// What applies until the cluster has decided. A node with access control founds a cluster only with peers that prove
    /// themselves, but adopts the demands of an existing cluster that it joins.
    provisional: Demands,
}

impl Gate {
    pub(crate) fn new(access: &PeerAccess, is_empty: bool) -> Self {
        let is_strict = is_empty && access.has_access_control;
        Self {
            keys: keys_of(&access.secrets),
            generation: 0,
            has_access_control: access.has_access_control,
            decided: access.demands,
            provisional: Demands { access_control: is_strict, proof: is_strict },
        }
    }

    pub(crate) fn update(&mut self, access: &PeerAccess) {
        self.keys = keys_of(&access.secrets);
        self.generation += 1;
        self.decided = access.demands;
    }

    pub(crate) fn demands(&self) -> Demands {
        self.decided.unwrap_or(self.provisional)
    }

    pub(crate) fn describe(&self, hello: &mut Hello) {
        hello.has_access_control = self.has_access_control;
        (hello.demands_access_control, hello.demands_proof) = (self.demands().access_control, self.demands().proof);
    }

    /// Takes note of a member that this empty node has reached at an address from its own configuration.
    pub(crate) fn join(&mut self, member: &Hello) {
        self.provisional.access_control &= member.demands_access_control;
        self.provisional.proof &= member.demands_proof;
    }

    /// Returns an error if the peer does not meet this node's demands.
    pub(crate) fn check(&self, theirs: &Hello, is_proved: bool) -> Result<(), Refused> {
        let node_id = theirs.node_id.clone();
        if self.demands().access_control && !theirs.has_access_control {
            Err(Refused::NoAccessControl { node_id })
        } else if self.demands().proof && !is_proved {
            Err(Refused::NoProof { node_id })
        } else {
            Ok(())
        }
    }

    /// Returns whether the peer demands access control, which this node lacks. A node that knows the cluster's decision ignores
    /// that, because the peer may have missed it.
    pub(crate) fn is_shut_out_by(&self, theirs: &Hello) -> bool {
        theirs.demands_access_control && !self.has_access_control && self.decided.is_none()
    }
}
