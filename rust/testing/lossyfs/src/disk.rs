//! The simulated disk, shared by the file system and the control socket. Every operation passes through `Disk::gate`, which may
//! delay, block or fail it before it reaches the in-memory model.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::sync::Arc;
use std::time::Duration;

use fuser::Errno;
use parking_lot::{Condvar, Mutex};

use crate::model::{Ino, Loss, Lost, Model};
use crate::rules::{Action, Operation, Rules};

type Held = Box<dyn FnOnce(Errno) + Send>;

#[derive(Default)]
struct State {
    model: Model,
    rules: Rules,
    /// Whether all operations are blocked, in preparation for a power loss.
    frozen: bool,
    /// Whether all operations fail, because the power is off and `lose` has not been called yet.
    dead: bool,
    held: VecDeque<Held>,
    operations: u64,
    syncs: u64,
}

/// The state shared by the file system and the control socket.
#[derive(Default)]
pub struct Disk {
    state: Mutex<State>,
    changed: Condvar,
}

impl Disk {
    pub fn new(model: Model) -> Arc<Self> {
        Arc::new(Self { state: Mutex::new(State { model, ..State::default() }), changed: Condvar::new() })
    }

    /// Runs `look` with exclusive access to the model and the rules.
    pub fn with<T>(&self, look: impl FnOnce(&mut Model, &mut Rules) -> T) -> T {
        let state = &mut *self.state.lock();
        look(&mut state.model, &mut state.rules)
    }

    /// Blocks all further operations.
    pub fn freeze(&self) {
        self.state.lock().frozen = true;
        self.changed.notify_all();
    }

    /// Waits until the disk is frozen. Returns false on timeout.
    pub fn wait_frozen(&self, timeout: Duration) -> bool {
        let mut state = self.state.lock();
        self.changed.wait_while_for(&mut state, |state| !state.frozen, timeout);
        state.frozen
    }

    /// Waits until the fault injection rules have affected `hits` operations since the mount. Returns the actual count, which is
    /// lower on timeout.
    pub fn wait_hits(&self, hits: u64, timeout: Duration) -> u64 {
        let mut state = self.state.lock();
        self.changed.wait_while_for(&mut state, |state| state.rules.hits < hits, timeout);
        state.rules.hits
    }

    /// Fails all blocked operations with EIO, so that killed processes can exit. Later operations also fail until [`Disk::lose`]
    /// is called.
    pub fn kill(&self) {
        let held = {
            let mut state = self.state.lock();
            (state.frozen, state.dead) = (false, true);
            std::mem::take(&mut state.held)
        };
        for answer in held {
            answer(Errno::EIO);
        }
    }

    /// Simulates a power loss, clears all rules and makes the disk usable again.
    pub fn lose(&self, loss: Loss, seed: u64) -> Lost {
        self.kill();
        let mut state = self.state.lock();
        state.rules.clear();
        state.dead = false;
        state.model.lose(loss, seed)
    }

    /// Returns the number of operations so far, how many of them were syncs, and the number of operations that are not durable
    /// yet.
    pub fn counts(&self) -> (u64, u64, u64) {
        let state = self.state.lock();
        (state.operations, state.syncs, state.model.unsynced())
    }

    /// Applies the rules to an operation, and then runs it, delays it, fails it or blocks it.
    pub(crate) fn gate<R: Refuse>(self: &Arc<Self>, call: Call<R>) {
        let mut state = self.state.lock();
        state.operations += 1;
        state.syncs += u64::from(call.operation == Operation::Sync);
        let action = match state.rules.is_empty() || state.dead || state.frozen {
            true => None,
            false => {
                let path = match &call.name {
                    Some(name) => format!("{}/{}", state.model.path(call.ino), name.to_string_lossy()),
                    None => state.model.path(call.ino),
                };
                state.rules.decide(call.operation, &path)
            }
        };
        if action.is_some() {
            self.changed.notify_all();
        }
        match action {
            None => self.carry_out(&mut state, call, false),
            Some(Action::Short) => self.carry_out(&mut state, call, true),
            Some(Action::Error(errno)) => {
                if call.operation == Operation::Sync {
                    // Ignore the error, because a deleted inode has no pending writes to drop.
                    let _ = state.model.fail_sync(call.ino);
                }
                call.reply.refuse(Errno::from_i32(errno));
            }
            Some(Action::Freeze) => {
                state.frozen = true;
                self.carry_out(&mut state, call, false);
            }
            Some(Action::Delay(delay)) => {
                drop(state);
                let disk = self.clone();
                // Sleep on a separate thread, so that a delayed operation does not block the others.
                std::thread::spawn(move || {
                    std::thread::sleep(delay);
                    let mut state = disk.state.lock();
                    disk.carry_out(&mut state, call, false);
                });
            }
        }
    }

    fn carry_out<R: Refuse>(&self, state: &mut State, call: Call<R>, short: bool) {
        if state.dead {
            return call.reply.refuse(Errno::EIO);
        }
        if state.frozen {
            let reply = call.reply;
            return state.held.push_back(Box::new(move |errno| reply.refuse(errno)));
        }
        (call.work)(&mut state.model, call.reply, short);
    }
}

type Work<R> = Box<dyn FnOnce(&mut Model, R, bool) + Send>;

/// A file system operation that is waiting to be run.
pub(crate) struct Call<R> {
    pub(crate) operation: Operation,
    pub(crate) ino: Ino,
    pub(crate) name: Option<OsString>,
    pub(crate) reply: R,
    pub(crate) work: Work<R>,
}

/// A FUSE reply that can be completed with an error.
pub(crate) trait Refuse: Send + 'static {
    fn refuse(self, errno: Errno);
}
