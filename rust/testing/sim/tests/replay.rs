//! Tests the simulator itself: a seed replays exactly, every profile passes, and a run does a meaningful amount of work.

use sim::{Options, Profile, Report, run};

fn options(seed: u64, profile: Profile, voters: usize) -> Options {
    Options { seed, profile, voters, observers: 0, faults: None, operations: None, print: false }
}

fn clean(options: &Options) -> Report {
    let report = run(options);
    assert_eq!(report.violation, None, "sim --seed {} --profile {}", options.seed, options.profile.name());
    report
}

#[test]
fn the_same_seed_produces_the_same_trace() {
    for profile in [Profile::Everything, Profile::Snapshot] {
        let (first, second) = (clean(&options(11, profile, 3)), clean(&options(11, profile, 3)));
        assert_eq!(first, second);
        let other = clean(&options(12, profile, 3));
        assert_ne!(first.trace, other.trace, "different seeds must produce different traces");
    }
}

#[test]
fn every_profile_passes_with_three_voters() {
    for profile in Profile::ALL {
        let report = clean(&options(7, profile, 3));
        assert!(report.events >= 10_000 && report.operations >= 300 && report.faults >= 20, "{report:?}");
        assert!(report.acknowledged > 100 && report.reads > 20 && report.tasks > 50, "{report:?}");
    }
}

/// With this seed, a follower's confirmation of a snapshot is lost in a partition that is too short to time out the connection.
#[test]
fn a_transfer_ends_when_its_response_is_lost() {
    assert!(clean(&options(370, Profile::Everything, 3)).snapshots >= 2);
}

#[test]
fn a_gang_that_does_not_fit_stops_no_work_beside_a_sick_node() {
    assert!(clean(&options(7, Profile::Sick, 3)).tasks > 0);
}

#[test]
fn the_reuse_profile_has_hits() {
    assert!(clean(&options(1, Profile::Reuse, 3)).hits > 10);
}

#[test]
fn only_the_steps_profile_records_steps() {
    let report = clean(&options(1, Profile::Steps, 3));
    assert!(report.steps > 0 && report.wakes > 0, "{report:?}");
    assert_eq!(clean(&options(1, Profile::Shared, 3)).steps, 0);
}

#[test]
fn tasks_with_a_journal_are_answered_and_get_last_attempts() {
    let reports = [2, 3].map(|seed| clean(&options(seed, Profile::Steps, 3)));
    assert!(reports.iter().any(|report| report.answers > 0), "{reports:?}");
    assert!(reports.iter().any(|report| report.last_attempts > 0), "{reports:?}");
}

#[test]
fn five_and_seven_voters_pass() {
    for voters in [5, 7] {
        clean(&options(3, Profile::Everything, voters));
    }
}

/// Shrinking a failure reruns a seed with only some of its faults and operations. Such a run must finish and be reproducible.
#[test]
fn a_partial_run_is_reproducible() {
    let part = Options { faults: Some(vec![1, 4]), operations: Some(40), ..options(5, Profile::Crash, 3) };
    let (first, second) = (clean(&part), clean(&part));
    assert_eq!(first, second);
    assert_eq!((first.planned.clone(), first.operations), (vec![1, 4], 40));
}

/// Observers must show more lag than voters, because they receive entries in batches every 28 ms.
#[test]
fn the_scale_profile_measures_the_lag_of_observers() {
    let lag_us = |observers| clean(&Options { observers, operations: Some(200), ..options(1, Profile::Scale, 3) }).lag_p99_us;
    assert!((Some(1_000)..Some(10_000)).contains(&lag_us(0)) && (Some(20_000)..Some(50_000)).contains(&lag_us(2)));
}
