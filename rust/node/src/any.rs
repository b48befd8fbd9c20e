//! [`NodeDriver`] wraps a voter's or an observer's driver, so that a host can run either.

use codec::log::Identity;

use crate::driver::Driver;
use crate::driver::view::NodeView;
use crate::effect::Effect;
use crate::event::{Event, Micros};
use crate::observers::observer::ObserverDriver;

/// The driver of either a voter or an observer, with the methods that both have. The variants are not boxed, because a process
/// creates only a few long-lived values of this type.
#[expect(clippy::large_enum_variant, reason = "there is only one value per node")]
pub enum NodeDriver {
    Voter(Driver),
    Observer(ObserverDriver),
}

macro_rules! either {
    ($self:ident, $driver:ident => $call:expr) => {
        match $self {
            NodeDriver::Voter($driver) => $call,
            NodeDriver::Observer($driver) => $call,
        }
    };
}

impl NodeDriver {
    pub fn step(&mut self, event: Event) {
        either!(self, driver => driver.step(event));
    }

    pub fn ready(&mut self) -> Vec<Effect> {
        either!(self, driver => driver.ready())
    }

    pub fn view(&self) -> NodeView {
        either!(self, driver => driver.view())
    }

    pub fn observe_time(&mut self, now_us: Micros, wall_us: u64) {
        either!(self, driver => driver.observe_time(now_us, wall_us));
    }

    pub fn next_wake_us(&self) -> Micros {
        either!(self, driver => driver.next_wake_us())
    }

    pub fn set_load(&mut self, load_bp: [u32; 3]) {
        either!(self, driver => driver.set_load(load_bp));
    }

    pub fn is_leader(&self) -> bool {
        either!(self, driver => driver.is_leader())
    }

    pub fn proposer(&self) -> u64 {
        either!(self, driver => driver.proposer())
    }

    pub fn identity(&self) -> &Identity {
        either!(self, driver => driver.identity())
    }
}
