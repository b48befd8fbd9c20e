//! Checks that a lock has either one exclusive holder or only shared holders, that its fencing token increases, and that only a
//! holder's token can renew or release it.

use std::collections::BTreeMap;

use codec::command::{Body, LockOwner};
use codec::row::{Event, EventKind, LockHold};

use super::replay::Executed;
use super::{Check, broken};

const ONE_HOLDER: &str = "a lock has one holder, or only such that share it";
const GROWS: &str = "a lock's token grows";
const FENCED: &str = "only the holder's token opens a lock";

#[derive(Default)]
struct Lock {
    holds: Vec<LockHold>,
    /// The largest token granted so far. The lock may have been released since.
    newest: u64,
}

#[derive(Default)]
pub struct Locks {
    by_name: BTreeMap<String, Lock>,
}

impl Locks {
    /// Returns the first holder of a lock, or `None` if it is free.
    pub fn holder(&self, name: &str) -> Option<&LockHold> {
        self.by_name.get(name)?.holds.first()
    }

    pub fn command(&mut self, executed: &Executed) -> Check {
        let claim = match &executed.command.body {
            Some(Body::RenewLock(c)) => Some((&c.name, c.token, &c.owner)),
            Some(Body::ReleaseLock(c)) => Some((&c.name, c.token, &c.owner)),
            _ => None,
        };
        // Skip a duplicate of an earlier command. It returns the original outcome, and the lock may have changed hands since
        // then.
        if let Some((name, token, owner)) = claim.filter(|_| executed.outcome.is_accepted() && !executed.outcome.replayed)
            && executed.outcome.revision == executed.revision
        {
            let holds = |hold: &LockHold| hold.token == token && (owner.is_none() || hold.owner == *owner);
            if !self.by_name.get(name).is_some_and(|lock| lock.holds.iter().any(holds)) {
                return broken(
                    FENCED,
                    format!("lock {name} accepted token {token} at revision {}, which belongs to no holder", executed.revision),
                );
            }
        }
        executed.events.iter().try_for_each(|event| self.event(executed.revision, event))
    }

    fn event(&mut self, revision: u64, event: &Event) -> Check {
        let (Ok(kind), Some(hold)) = (EventKind::try_from(event.kind), &event.lock) else { return Ok(()) };
        let name = String::from_utf8_lossy(&event.id).into_owned();
        let lock = self.by_name.entry(name.clone()).or_default();
        let who = |owner: &Option<LockOwner>| format!("{owner:?}");
        if kind != EventKind::LockGranted {
            let before = lock.holds.len();
            lock.holds.retain(|other| other.token != hold.token || other.owner != hold.owner);
            if lock.holds.len() + 1 != before {
                return broken(
                    ONE_HOLDER,
                    format!("lock {name}: {} lost the lock at revision {revision} without holding it", who(&hold.owner)),
                );
            }
            return Ok(());
        }
        if lock.holds.iter().any(|other| !(other.shared && hold.shared)) {
            return broken(ONE_HOLDER, format!("lock {name} went to {} at {revision} while it was held", who(&hold.owner)));
        }
        let together = hold.token == lock.newest && !lock.holds.is_empty();
        if hold.token != revision || (hold.token <= lock.newest && !together) {
            return broken(GROWS, format!("lock {name}: token {} at {revision}, after {}", hold.token, lock.newest));
        }
        lock.newest = hold.token;
        lock.holds.push((**hold).clone());
        Ok(())
    }
}
