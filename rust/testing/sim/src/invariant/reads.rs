//! Checks that a linearizable read is never stale. It must see every write that was acknowledged before it started, and
//! everything that earlier reads saw. All commands go through one log, so it is enough to compare revisions.

use super::{Check, broken};

#[derive(Default)]
pub struct Reads {
    floor: u64,
}

impl Reads {
    /// Returns the minimum revision that a read starting now must see.
    pub fn floor(&self) -> u64 {
        self.floor
    }

    /// Records that a write was acknowledged, or a state was read, at this revision.
    pub fn seen(&mut self, revision: u64) {
        self.floor = self.floor.max(revision);
    }

    /// Checks a read that was served from the state at `revision`. `floor` is the minimum revision when the read started.
    pub fn read(&mut self, at: usize, revision: u64, floor: u64) -> Check {
        if revision < floor {
            let text = format!(
                "n{} served a read at revision {revision}, but revision {floor} had been acknowledged before the read started",
                at + 1
            );
            return broken("read sees the last acknowledged write", text);
        }
        self.seen(revision);
        Ok(())
    }

    /// Checks a read that named the revision `named`, and was served without a read index round from the state at `revision`.
    pub fn named_read(at: usize, revision: u64, named: u64) -> Check {
        if revision < named {
            let text = format!("n{} served a read at revision {revision}, but the read asked for at least {named}", at + 1);
            return broken("read sees the revision that it names", text);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_older_than_an_earlier_result_is_stale() {
        let mut reads = Reads::default();
        reads.seen(7);
        let floor = reads.floor();
        assert!(reads.read(0, 9, floor).is_ok());
        assert!(reads.read(1, 8, floor).is_ok(), "this read started before the previous one finished");
        assert!(reads.read(1, 8, reads.floor()).is_err(), "a later read must see everything that an earlier read saw");
        assert!(reads.read(0, 6, floor).is_err());
    }
}
