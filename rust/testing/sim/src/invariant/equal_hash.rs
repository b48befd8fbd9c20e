//! Checks that at each log index, every node has the same state hash as the simulator's reference state machine
//! (invariants.md: deterministic-apply).

use node::AppliedReport;

use super::replay::Replay;
use super::{Check, broken};

pub fn applied(at: usize, report: &AppliedReport, replay: &Replay) -> Check {
    for (index, hash) in &report.hashes {
        let expected = replay.entry(*index).map(|e| e.state);
        if expected != Some(*hash) {
            return broken("equal hash", format!("the state of n{} differs from the replay at index {index}", at + 1));
        }
    }
    Ok(())
}
