//! Checks that the Raft configuration follows the log. A change leads to the same configuration on every node, an installed
//! snapshot brings its own configuration, and the leader is always a voter.

use std::collections::{BTreeMap, BTreeSet};

use codec::log::ConfState;
use consensus::Consensus;

use super::{Check, broken};
use crate::host::Host;
use crate::members::VOTERS_MIN;

#[derive(Default)]
pub struct Configuration {
    /// Each configuration, keyed by the log index of the change that produced it. The initial configuration has index 0.
    known: BTreeMap<u64, ConfState>,
}

impl Configuration {
    pub fn begin(&mut self, first: ConfState) {
        self.known.entry(0).or_insert(first);
    }

    /// Checks the configuration changes that node `at` is about to apply.
    pub fn changed(&mut self, at: usize, configurations: &[(u64, ConfState)]) -> Check {
        for (index, configuration) in configurations {
            let known = self.known.entry(*index).or_insert_with(|| configuration.clone());
            if known != configuration {
                let text = format!("n{}: the change at {index} leads to {configuration:?}, elsewhere to {known:?}", at + 1);
                return broken("one configuration an index", text);
            }
        }
        Ok(())
    }

    /// Checks the configuration of node `at` as it installs the snapshot at `index`. The node has not committed any later entry
    /// yet.
    pub fn installs(&self, hosts: &[Host], at: usize, index: u64) -> Check {
        let Some(consensus) = hosts[at].process.as_ref().and_then(|p| p.consensus()) else { return Ok(()) };
        let Some((_, expected)) = self.known.range(..=index).next_back() else { return Ok(()) };
        let ConfState { voters, learners, voters_outgoing, .. } = expected;
        let members: BTreeSet<u64> = [voters, learners, voters_outgoing].into_iter().flatten().copied().collect();
        let counted: BTreeSet<u64> = consensus.progress().iter().map(|p| p.raft_id).collect();
        if consensus.configuration() == expected && counted == members {
            return Ok(());
        }
        let text =
            format!("n{}: Raft tracks members {counted:?} after snapshot {index}, whose configuration is {expected:?}", at + 1);
        broken("a snapshot brings its configuration", text)
    }

    /// Checks that a committed membership change leaves at least `VOTERS_MIN` voters. The simulator never requests fewer, so that
    /// the cluster keeps a majority if one voter is lost.
    pub fn keeps_voters(configuration: &ConfState) -> Check {
        let ConfState { voters, .. } = configuration;
        match voters.len() >= VOTERS_MIN {
            true => Ok(()),
            false => broken("three voters stay", format!("the voters are {voters:?}")),
        }
    }

    /// Checks that a node which is acting as the leader is a voter. Called after each iteration of its Raft loop.
    pub fn leads(at: usize, consensus: &Consensus) -> Check {
        let ConfState { voters, voters_outgoing, .. } = consensus.configuration();
        if [voters, voters_outgoing].iter().any(|ids| ids.contains(&consensus.raft_id())) {
            return Ok(());
        }
        broken(
            "a leader has a vote",
            format!("n{} leads term {} but is not among the voters {voters:?}", at + 1, consensus.term()),
        )
    }
}
