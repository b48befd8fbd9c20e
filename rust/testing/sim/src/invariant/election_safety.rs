//! Election safety: at most one leader in a term (Raft, figure 3).

use std::collections::BTreeMap;

use super::{Broken, broken};

#[derive(Default)]
pub struct ElectionSafety {
    leaders: BTreeMap<u64, usize>,
}

impl ElectionSafety {
    /// Records that node `at` leads `term`. Returns true the first time that this is recorded.
    pub fn leads(&mut self, at: usize, term: u64) -> Result<bool, Broken> {
        match self.leaders.insert(term, at) {
            None => Ok(true),
            Some(other) if other == at => Ok(false),
            Some(other) => {
                broken("election safety", format!("n{} and n{} both lead term {term}", other + 1, at + 1)).map(|()| false)
            }
        }
    }

    pub fn elections(&self) -> u64 {
        self.leaders.len() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_leaders_in_one_term_are_detected() {
        let mut safety = ElectionSafety::default();
        assert!(safety.leads(0, 3).is_ok_and(|first| first));
        assert!(safety.leads(0, 3).is_ok_and(|first| !first));
        assert!(safety.leads(1, 4).is_ok());
        assert!(safety.leads(1, 3).is_err());
    }
}
