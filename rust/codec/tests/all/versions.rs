//! Tests the machine version that each command requires, and the fields that may be dropped for the previous release.

use codec::command::{Body, Progress, Txn};
use codec::{MACHINE_VERSION_FLOOR, SAFE_DEFAULTS_VERSION};

use crate::common;

/// Nodes of the previous release must be able to apply these commands during a rolling upgrade, with all their fields.
#[test]
fn the_commands_of_the_previous_release_need_only_the_floor() {
    let fleet = [common::fleet::graph_call(), common::fleet::protected_submit(), common::fleet::enclosed_lock_request()];
    for mut body in common::steps::bodies().into_iter().chain(common::journal::bodies()).chain(fleet) {
        let whole = body.clone();
        body.adapt_to(MACHINE_VERSION_FLOOR);
        assert_eq!(body, whole);
        assert_eq!(body.machine_version(), MACHINE_VERSION_FLOOR, "{}", body.name());
    }
}

/// A node that ignored the field would let the children repeat those effects.
#[test]
fn an_expansion_with_effects_in_doubt_waits_for_the_upgrade() {
    let mut body = common::safe_defaults::expansion_with_doubts();
    body.adapt_to(MACHINE_VERSION_FLOOR);
    assert_eq!(body.machine_version(), SAFE_DEFAULTS_VERSION);
}

/// A node of the previous release cannot check the attempt, so no node may.
#[test]
fn a_write_names_its_attempt_only_after_the_upgrade() {
    let mut body = common::safe_defaults::write_of_attempt();
    body.adapt_to(SAFE_DEFAULTS_VERSION);
    assert_eq!(body, common::safe_defaults::write_of_attempt());
    body.adapt_to(MACHINE_VERSION_FLOOR);
    assert_eq!(body, Body::Txn(Txn::default()));
}

/// A node that ignored the field would time the attempt out while the others let it run.
#[test]
fn a_report_moves_the_start_of_a_run_only_after_the_upgrade() {
    let mut body = common::safe_defaults::progress_with_start();
    body.adapt_to(SAFE_DEFAULTS_VERSION);
    assert_eq!(body, common::safe_defaults::progress_with_start());
    body.adapt_to(MACHINE_VERSION_FLOOR);
    assert_eq!(body, Body::Progress(Progress::default()));
}

#[test]
fn the_account_of_memory_waits_for_the_upgrade() {
    assert!(common::safe_defaults::map_commands().iter().all(|body| body.machine_version() == SAFE_DEFAULTS_VERSION));
    assert_eq!(common::safe_defaults::memory_decision().machine_version(), SAFE_DEFAULTS_VERSION);
}

/// A node that ignored the field would queue a task that the others complete.
#[test]
fn a_task_with_reuse_waits_for_the_upgrade() {
    assert_eq!(common::safe_defaults::submit_with_reuse().machine_version(), SAFE_DEFAULTS_VERSION);
}

/// A node that ignored the mark would apply a command that the others only preview.
#[test]
fn a_preview_waits_for_the_upgrade() {
    for mut body in common::safe_defaults::previews() {
        body.adapt_to(MACHINE_VERSION_FLOOR);
        assert_eq!(body.machine_version(), SAFE_DEFAULTS_VERSION, "{}", body.name());
    }
}

#[test]
fn a_drain_lasts_only_after_the_upgrade() {
    let mut body = common::safe_defaults::lasting_drain();
    body.adapt_to(SAFE_DEFAULTS_VERSION);
    assert_eq!(body, common::safe_defaults::lasting_drain());
    body.adapt_to(MACHINE_VERSION_FLOOR);
    assert!(matches!(body, Body::DrainAgent(drain) if drain.drain && !drain.is_lasting));
}
