//! Rules that make operations fail, write partially, run slowly or freeze the file system. This module does no I/O.

use std::collections::VecDeque;
use std::str::FromStr;
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Read,
    Write,
    /// Resizing is separate from `Write`, because RocksDB trims a file when closing it and rightly ignores a failure to do so.
    Resize,
    Sync,
    Create,
    Rename,
    Remove,
    Open,
    /// Lookups, directory listings and attribute access. Only a rule for the operation `any` matches these.
    Look,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The operation fails with this errno. After a failed sync, the file's pending data is never written.
    Error(i32),
    /// The write is short. It accepts only half of its bytes, but at least one.
    Short,
    Delay(Duration),
    /// This operation and all later ones block until the simulated power loss.
    Freeze,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    /// The operation to match, or `None` to match any operation.
    pub operation: Option<Operation>,
    pub action: Action,
    /// A substring of the paths to match. An empty string matches every path.
    pub path: String,
    /// Number of matching operations to let through before the rule takes effect.
    pub skip: u64,
    /// Number of operations that the rule affects before it is removed.
    pub count: u64,
}

/// The active rules, in the order in which they were added. The first matching rule applies.
#[derive(Debug, Default)]
pub struct Rules {
    rules: VecDeque<Rule>,
    /// Number of operations that a rule has affected.
    pub hits: u64,
}

impl Rules {
    pub fn add(&mut self, rule: Rule) {
        self.rules.push_back(rule);
    }

    pub fn clear(&mut self) {
        self.rules.clear();
    }

    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// Returns the action for an operation, or `None` if it should run normally.
    pub fn decide(&mut self, operation: Operation, path: &str) -> Option<Action> {
        let fits = |rule: &Rule| {
            rule.operation.is_none_or(|o| o == operation)
                && path.contains(&rule.path)
                && (rule.action != Action::Short || operation == Operation::Write)
        };
        let at = self.rules.iter().position(fits)?;
        let rule = &mut self.rules[at];
        if rule.skip > 0 {
            rule.skip -= 1;
            return None;
        }
        rule.count -= 1;
        let action = rule.action;
        if rule.count == 0 {
            self.rules.remove(at);
        }
        self.hits += 1;
        Some(action)
    }
}

/// Parses `OPERATION ACTION [path=PART] [skip=N] [count=N]`, for example `sync error=EIO path=log/ count=1` or `write delay=250`.
impl FromStr for Rule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut words = text.split_whitespace();
        let operation = match words.next().unwrap_or_default() {
            "any" => None,
            "read" => Some(Operation::Read),
            "write" => Some(Operation::Write),
            "resize" => Some(Operation::Resize),
            "sync" => Some(Operation::Sync),
            "create" => Some(Operation::Create),
            "rename" => Some(Operation::Rename),
            "remove" => Some(Operation::Remove),
            "open" => Some(Operation::Open),
            other => {
                return Err(format!(
                    "the operation must be any, read, write, resize, sync, create, rename, remove or open, got {other:?}"
                ));
            }
        };
        let action = words.next().unwrap_or_default();
        let action = match action.split_once('=') {
            None if action == "short" => Action::Short,
            None if action == "freeze" => Action::Freeze,
            Some(("error", "EIO")) => Action::Error(libc::EIO),
            Some(("error", "ENOSPC")) => Action::Error(libc::ENOSPC),
            Some(("delay", ms)) => Action::Delay(Duration::from_millis(number("delay", ms)?)),
            _ => return Err(format!("the action must be error=EIO, error=ENOSPC, short, delay=MS or freeze, got {action:?}")),
        };
        let mut rule = Self { operation, action, path: String::new(), skip: 0, count: u64::MAX };
        for word in words {
            match word.split_once('=') {
                Some(("path", part)) => rule.path = part.to_owned(),
                Some(("skip", n)) => rule.skip = number("skip", n)?,
                Some(("count", n)) => rule.count = number("count", n)?.max(1),
                _ => return Err(format!("an option must be path=PART, skip=N or count=N, got {word:?}")),
            }
        }
        Ok(rule)
    }
}

fn number(name: &str, text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("{name} must be a non-negative integer, got {text:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only the second and third sync under log/ fail.
    #[test]
    fn a_rule_skips_then_fires_then_is_removed() {
        let mut rules = Rules::default();
        rules.add("sync error=EIO path=log/ skip=1 count=2".parse().expect("a rule"));
        let eio = Some(Action::Error(libc::EIO));
        let outcome: Vec<_> = (0..4).map(|_| rules.decide(Operation::Sync, "log/000004.log")).collect();
        assert_eq!(outcome, [None, eio, eio, None]);
        assert_eq!(rules.decide(Operation::Sync, "state-1/000004.sst"), None);
        assert!(rules.is_empty() && rules.hits == 2);
    }

    #[test]
    fn an_invalid_rule_is_rejected_with_the_invalid_word() {
        for (text, part) in [("fsync error=EIO", "fsync"), ("sync error=EPERM", "error=EPERM"), ("sync freeze x=1", "x=1")] {
            let error = text.parse::<Rule>().expect_err(text);
            assert!(error.contains(part), "{error}");
        }
    }
}
