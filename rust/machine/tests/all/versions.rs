//! Tests clusters on earlier machine versions. Their logs must replay with the old behaviour, and new behaviour starts only when
//! the version is raised.

use codec::command::{
    Assign, Assignment, Body, Cancel, DeleteKey, Expire, ExpiredAgent, Fail, Join, PutKey, PutQuota, RaiseVersion, Retry, Start,
    Submit, TaskSpec,
};
use codec::row::{self, Cf, MetaRow, QuotaRow, SharedKind, Status};
use codec::{Outcome, Refusal};
use machine::limits::DEPENDENTS_TOLD_MAX;
use machine::{LoadError, Machine};

use crate::common::{Cluster, budgets, id, register, spec, submit};
use crate::script::Scenario;

fn put(value: &str) -> Body {
    Body::PutKey(PutKey { tenant: "default".into(), key: "k".into(), value: value.into(), ..PutKey::default() })
}

/// Returns a cluster that is still on the given machine version.
fn of_version(machine_version: u32) -> Result<Cluster, LoadError> {
    let mut cluster = Cluster::new();
    let stored = cluster.rows.0.get_mut(&(Cf::Meta, Vec::new())).expect("the meta row");
    let meta: MetaRow = row::decode(stored).expect("a row");
    *stored = row::encode(&MetaRow { machine_version, ..meta });
    cluster.machine = Machine::load(&cluster.rows)?;
    Ok(cluster)
}

fn past_rows(cluster: &Cluster) -> usize {
    let prefix = row::key::all_shared(SharedKind::KeyHistory);
    cluster.rows.family(Cf::Key).filter(|(key, _)| key.starts_with(&prefix)).count()
}

/// Version 1 keeps no history of keys. After the version is raised to 2, writes keep the previous values, which can be read from
/// that revision onwards.
#[test]
fn key_history_starts_with_version_2() {
    let mut cluster = of_version(1).expect("an earlier release's rows load");
    cluster.run(vec![put("1"), put("2")]);
    assert_eq!(past_rows(&cluster), 0);
    assert_eq!(
        machine::oldest_key_revision(cluster.machine.meta()),
        cluster.machine.revision(),
        "only the current revision can be read"
    );
    let raised = cluster.run(vec![Body::RaiseVersion(RaiseVersion { machine_version: 2 })]);
    let revision = raised.outcomes[0].revision;
    assert_eq!(cluster.machine.meta().machine_version, 2);
    assert_eq!(machine::oldest_key_revision(cluster.machine.meta()), revision);
    cluster.run(vec![put("3"), Body::DeleteKey(DeleteKey { tenant: "default".into(), key: "k".into(), condition: None })]);
    assert_eq!(past_rows(&cluster), 2);
    let then = machine::key_at(&cluster.rows, "default", "k", revision).expect("readable").expect("there");
    assert_eq!(then.value, b"2");
}

#[test]
fn a_version_is_never_lowered_and_a_newer_one_does_not_load() {
    let mut cluster = Cluster::new();
    cluster.run(vec![Body::RaiseVersion(RaiseVersion { machine_version: 1 })]);
    assert_eq!(cluster.machine.meta().machine_version, machine::MACHINE_VERSION);
    assert!(matches!(of_version(machine::MACHINE_VERSION + 1), Err(LoadError::Newer { .. })));
}

/// A key that contains NUL is rejected now, but version 1 accepted it.
#[test]
fn an_old_log_is_refused_nothing_that_it_was_not_refused_then() {
    let odd = || Body::PutKey(PutKey { tenant: "default".into(), key: "a\0b".into(), value: b"1".to_vec(), ..PutKey::default() });
    let mut old = of_version(1).expect("an earlier release's rows load");
    assert!(old.run(vec![odd()]).outcomes.iter().all(Outcome::is_accepted));
    assert_eq!(Cluster::new().run(vec![odd()]).outcomes[0].refusal, Refusal::Invalid as i32);
}

/// A dependency on another tenant's task is rejected now, but version 1 accepted it.
#[test]
fn an_old_log_may_depend_on_another_tenants_task() {
    let submit = |id: u8, tenant: &str, dependencies: Vec<Vec<u8>>| {
        let spec = TaskSpec { id: vec![id; 16], task_type: "t".into(), dependencies, ..TaskSpec::default() };
        Body::Submit(Submit { tenant: tenant.into(), tasks: vec![spec], ..Submit::default() })
    };
    let both = || vec![submit(1, "red", Vec::new()), submit(2, "blue", vec![vec![1; 16]])];
    let mut old = of_version(1).expect("an earlier release's rows load");
    assert!(old.run(both()).outcomes.iter().all(Outcome::is_accepted));
    assert_eq!(Cluster::new().run(both()).outcomes[1].refusal, Refusal::UnknownDependency as i32);
}

/// A task has one more dependent than the current version notifies in a single command.
#[test]
fn an_old_log_notifies_all_dependents_in_one_command() {
    let blocked_after_the_end = |mut cluster: Cluster| {
        let waits = |task| submit(TaskSpec { dependencies: vec![id(1).to_vec()], ..spec(id(task)) });
        cluster.run(vec![submit(spec(id(1)))]);
        cluster.run((2..DEPENDENTS_TOLD_MAX as u64 + 3).map(waits).collect());
        cluster.run(vec![Body::Cancel(Cancel { task_id: id(1).to_vec(), ..Cancel::default() })]);
        cluster.rows.tasks().filter(|(_, row)| row.status() == Status::Blocked).count()
    };
    assert_eq!(blocked_after_the_end(of_version(3).expect("an earlier release's rows load")), 0);
    assert_eq!(blocked_after_the_end(Cluster::new()), 1);
}

/// The same agent loses a task three times. The current version parks the task, but version 4 did not.
#[test]
fn an_old_log_parks_a_task_only_after_three_different_agents() {
    let after_three_losses = |mut cluster: Cluster| {
        cluster.run(vec![submit(spec(id(1)))]);
        for _ in 0..3 {
            cluster.run(vec![register("a", "n1", 1)]);
            let (task_id, agent_id) = (id(1).to_vec(), "a".to_owned());
            let agent_epoch = cluster.machine.agent("a").expect("it has registered").row().agent_epoch;
            let epoch = cluster.row(id(1)).expect("a task").epoch;
            let item =
                Assignment { task_id: task_id.clone(), epoch, agent_id: agent_id.clone(), agent_epoch, ..Assignment::default() };
            // In the last round, the state machine has already assigned the task by itself, so this command has no effect.
            cluster.run(vec![Body::Assign(Assign { items: vec![item], ..Assign::default() })]);
            let epoch = cluster.row(id(1)).expect("a task").epoch;
            let start = Body::Start(Start { task_id, epoch, agent_id: agent_id.clone() });
            assert!(cluster.run(vec![start]).outcomes[0].is_accepted());
            let agents = vec![ExpiredAgent { agent_id, agent_epoch }];
            cluster.run(vec![Body::Expire(Expire { agents, ..Expire::default() })]);
        }
        let row = cluster.row(id(1)).expect("a task");
        (row.status(), row.losses)
    };
    assert_eq!(after_three_losses(of_version(4).expect("an earlier release's rows load")), (Status::Ready, 0));
    assert_eq!(after_three_losses(Cluster::new()), (Status::Parked, 3));
}

/// Assigns and starts the task, then fails it with an error that is not retryable.
fn fail(cluster: &mut Cluster, task: u64) {
    cluster.run(vec![register("a", "n1", 1)]);
    let (task_id, agent_id) = (id(task).to_vec(), "a".to_owned());
    let agent_epoch = cluster.machine.agent("a").expect("it has registered").row().agent_epoch;
    let item = Assignment { task_id: task_id.clone(), agent_id: agent_id.clone(), agent_epoch, ..Assignment::default() };
    cluster.run(vec![Body::Assign(Assign { items: vec![item], ..Assign::default() })]);
    let start = Body::Start(Start { task_id: task_id.clone(), epoch: 1, agent_id: agent_id.clone() });
    let fail = Body::Fail(Fail { task_id, epoch: 1, agent_id, code: "boom".into(), ..Fail::default() });
    assert!(cluster.run(vec![start, fail]).outcomes.iter().all(Outcome::is_accepted));
}

/// A graph fails because its only task fails. Version 5 rejected a retry of either one, but the current version accepts both.
#[test]
fn an_old_log_cannot_retry_a_finished_graph() {
    let retried = |mut cluster: Cluster, task: u64| {
        let graph = TaskSpec { join: Some(Join::default()), ..spec(id(1)) };
        let tasks = vec![graph, TaskSpec { parent_id: id(1).to_vec(), ..spec(id(2)) }];
        cluster.run(vec![Body::Submit(Submit { tenant: "default".into(), tasks, ..Submit::default() })]);
        fail(&mut cluster, 2);
        let applied = cluster.run(vec![Body::Retry(Retry { task_id: id(task).to_vec(), ..Retry::default() })]);
        cluster.check();
        (applied.outcomes[0].refusal(), cluster.rows.tasks().map(|(_, row)| row.status()).collect::<Vec<_>>())
    };
    for task in [1, 2] {
        let old = of_version(5).expect("an earlier release's rows load");
        assert_eq!(retried(old, task), (Refusal::WrongState, vec![Status::Failed; 2]));
        assert_eq!(retried(Cluster::new(), task), (Refusal::None, vec![Status::Waiting, Status::Ready]));
    }
}

/// Fields with default values are not encoded, so leaving the counters at zero gives the same bytes that version 5 wrote.
#[test]
fn an_old_log_keeps_no_per_minute_counters_in_a_quota() {
    let minute_after_a_call = |mut cluster: Cluster| {
        cluster.advance_ms(130_000);
        let quota = Body::PutQuota(PutQuota { tenant: "default".into(), id: "q".into(), ..PutQuota::default() });
        let (sharing, cost_estimate) = (budgets::sharing("", &["q"]).map(Box::new), budgets::amounts("tokens:7"));
        cluster.run(vec![quota, submit(TaskSpec { sharing, cost_estimate, ..spec(id(1)) })]);
        fail(&mut cluster, 1);
        let row = &budgets::rows_of::<QuotaRow>(&cluster, SharedKind::Quota)["q"];
        (row.minute, row.minute_requests, row.minute_tokens)
    };
    assert_eq!(minute_after_a_call(of_version(5).expect("an earlier release's rows load")), (0, 0, 0));
    assert_eq!(minute_after_a_call(Cluster::new()), (2, 1, 7));
}

/// A task that writes `doc` goes to sleep while a second writer waits. Version 6 admitted the second one at that point.
#[test]
fn an_old_log_releases_claims_during_a_wait() {
    let second_is_admitted = |mut cluster: Cluster| {
        let sharing = codec::command::Sharing { writes: vec!["doc".into()], ..Default::default() };
        let writer = |task| submit(TaskSpec { sharing: Some(sharing.clone().into()), ..spec(id(task)) });
        cluster.run(vec![register("a", "n1", 1), writer(1), writer(2)]);
        let (task_id, agent_id) = (id(1).to_vec(), "a".to_owned());
        let agent_epoch = cluster.machine.agent("a").expect("it has registered").row().agent_epoch;
        let item = Assignment { task_id: task_id.clone(), agent_id: agent_id.clone(), agent_epoch, ..Assignment::default() };
        cluster.run(vec![Body::Assign(Assign { items: vec![item], ..Assign::default() })]);
        let sleep = codec::command::AwaitSteps { task_id, epoch: 1, agent_id, until_cluster_us: u64::MAX, ..Default::default() };
        assert!(cluster.run(vec![Body::AwaitSteps(sleep)]).outcomes[0].is_accepted());
        cluster.row(id(2)).expect("a task").admitted
    };
    assert!(second_is_admitted(of_version(6).expect("an earlier release's rows load")));
    assert!(!second_is_admitted(Cluster::new()));
}

/// Runs scenario lines on a cluster that starts at this version, and returns the output of the last one.
fn last_output(machine_version: u32, lines: &str) -> String {
    let mut scenario = Scenario { cluster: of_version(machine_version).expect("the rows load"), ..Scenario::new() };
    let run = |line: &str| match line.trim() {
        "upgrade" => {
            format!("{:?}", scenario.cluster.run(vec![Body::RaiseVersion(RaiseVersion { machine_version: 12 })]).outcomes)
        }
        line => scenario.step(line),
    };
    lines.split('|').map(run).collect::<Vec<_>>().pop().expect("a line")
}

#[test]
fn an_old_log_tries_only_one_idle_agent_for_a_suspected_task() {
    let lines = "agent a process=1 | submit job attempts=2 | assign job a | start job | agent b stop_ms=30000 | agent c | lose a \
                 | wait 2000 | show job";
    assert!(last_output(11, lines).starts_with("> ready"));
    assert!(last_output(12, lines).starts_with("> assigned"));
}

#[test]
fn an_old_log_gives_no_last_attempt_between_two_attempts() {
    for ending in ["fail job", "lose a"] {
        let lines =
            format!("agent a | submit job | assign job a | record job ; book completed | {ending} | cancel job grace_ms=5000");
        assert!(last_output(14, &format!("{lines} | show job")).starts_with("> cancelled"), "{ending}");
        assert!(last_output(15, &format!("{lines} | show job")).starts_with("> ready"), "{ending}");
    }
}

/// Version 11 did not track children's effects. If a task that started a child under version 11 runs again after an upgrade, all
/// of its effects are in doubt.
#[test]
fn an_old_log_only_warns_that_effects_may_repeat() {
    let before = "agent a slots=4 | dag order ; source ; user after=source on=run ; open | assign source a | fail source final \
                  | assign user a | call user after=0 ; child | assign child a | record child ; pay begun after=0";
    assert!(last_output(11, &format!("{before} | retry source | warnings user")).contains("effects_may_repeat"));
    assert_eq!(last_output(11, &format!("{before} | upgrade | retry source | doubts user")), "> all\n");
    assert_eq!(last_output(12, &format!("{before} | retry source | doubts user")), "> [pay]\n");
}

#[test]
fn an_old_log_rejects_a_new_priority_for_a_waiting_task() {
    let lines = "submit first | submit second after=first | reschedule second priority=3";
    assert!(last_output(11, lines).contains("the task is blocked"));
    assert!(last_output(12, lines).starts_with("> ok"));
}

#[test]
fn an_old_log_does_not_count_checkpoints_or_signals() {
    let before = r#"agent a | document tenant default {"max_bytes":12} | submit t | assign t a"#;
    for kept in ["progress t checkpoint=12345678901", "send t note 12345678901"] {
        assert!(last_output(11, &format!("{before} | {kept} | submit u")).starts_with("> ok"));
        assert!(last_output(12, &format!("{before} | {kept} | submit u")).contains("the tenant stores"));
    }
}

#[test]
fn an_old_log_stores_no_due_time() {
    let due_time = |machine_version| {
        let mut scenario = Scenario { cluster: of_version(machine_version).expect("the rows load"), ..Scenario::new() };
        scenario.step("document schedule s {} next=7");
        scenario.step(&format!("fire s run revision={} due=7 next=9", scenario.cluster.machine.revision()));
        let id = scenario.task("run");
        scenario.cluster.row(id).expect("the schedule has fired").due_wall_us
    };
    assert_eq!((due_time(11), due_time(12)), (0, 7));
}

#[test]
fn an_old_log_does_not_mark_the_effects_that_a_retry_keeps() {
    let lines = "agent a | submit t | assign t a | record t ; one completed result=1 after=0 | record t ; pay begun after=1 \
                 | complete t | retry t from=1 | journal t";
    assert!(last_output(12, lines).ends_with("pay begun reopened\n"));
    assert!(last_output(13, lines).ends_with("pay begun reopened rewound\n"));
}

#[test]
fn an_old_log_does_not_doubt_the_effects_of_a_dropped_child() {
    let original = "agent a slots=4 | submit t | assign t a | record t ; one completed result=1 after=0 | call t after=1 ; old \
                    | assign old a | record old ; pay begun after=0 | complete old | complete t";
    for again in ["retry t from=1 | assign t a | call t after=0 ; new", "fork t f from=1 | assign f a | call f after=0 ; new"] {
        let lines = format!("{original} | {again} | doubts new");
        assert_eq!(last_output(12, &lines), "> []\n");
        assert_eq!(last_output(13, &lines), "> [pay]\n");
    }
}

#[test]
fn an_old_log_does_not_count_a_stopped_call_as_unrecorded() {
    let lines = "agent a | submit t | assign t a | begin t one estimate=tokens:5 | step t one abandoned cost=tokens:3 | steps t";
    assert!(last_output(12, lines).ends_with("spent=3 lost=0\n"));
    assert!(last_output(13, lines).ends_with("spent=3 lost=3\n"));
}

#[test]
fn an_old_log_starts_turns_however_large_the_sessions_are() {
    let lines = r#"agent a | submit t session=s | submit u session=other | assign t a | complete t append=11111111
                   | document tenant default {"max_bytes":1} | assign u a | show u"#;
    assert!(last_output(12, lines).starts_with("> assigned"));
    assert!(last_output(13, lines).starts_with("> ready"));
}

#[test]
fn an_old_log_assigns_a_turn_directly_however_large_the_sessions_are() {
    let lines = r#"agent a | document tenant default {"max_bytes":30} | submit t session=s | submit u session=other | wait 1
                   | assign t a direct=a alike | complete t append=STATE | show u"#;
    let large = lines.replace("STATE", &"1".repeat(70));
    assert!(last_output(13, &large).starts_with("> assigned"));
    assert!(last_output(14, &large).starts_with("> ready"));
    assert!(last_output(14, &lines.replace("STATE", "1")).starts_with("> assigned"));
}

#[test]
fn an_old_log_does_not_warn_when_the_doubts_about_a_dropped_child_end() {
    let lines = "agent a slots=4 | submit t | assign t a | record t ; one completed result=1 after=0 | call t after=1 ; old \
                 | assign old a | record old ; pay begun after=0 | complete old | complete t | retry t from=1 | assign t a \
                 | forget-steps t";
    let twice = format!("{lines} | forget-steps t | warnings t");
    assert_eq!(last_output(13, &twice), "> []\n");
    assert!(last_output(14, &twice).contains("effects_may_repeat"));
    assert_eq!(last_output(15, &twice), "> []\n");
    assert_eq!(last_output(14, &format!("{lines} | warnings t")), "> []\n");
}

#[test]
fn an_old_log_does_not_note_a_retry_from_a_step() {
    for (version, expected) in [(13, None), (14, Some(0))] {
        let mut scenario = Scenario { cluster: of_version(version).expect("the rows load"), ..Scenario::new() };
        for line in
            "agent a | submit t | assign t a | record t ; one completed result=1 | complete t | retry t from=1".split(" | ")
        {
            scenario.step(line);
        }
        let (_, stored) = scenario.cluster.rows.family(Cf::Task).next().expect("the task");
        let task: row::TaskRow = row::decode(stored).expect("a row");
        assert_eq!(task.steps.expect("steps").rewound_after, expected);
    }
}

#[test]
fn an_old_log_has_no_limit_of_its_own_for_automatic_budgets() {
    let lines =
        r#"document tenant default {"shares":{"automatic_budgets":0}} | budget p tokens:9 each=tokens:1 | submit t budget=p/1"#;
    assert!(last_output(12, lines).starts_with("> ok"));
    assert!(last_output(13, lines).starts_with("> TenantLimit"));
}

#[test]
fn an_old_log_updates_automatic_budgets_with_the_same_results() {
    let script = include_str!("../scenarios/automatic_budget.txt");
    let mut scenarios =
        [12, 13].map(|version| Scenario { cluster: of_version(version).expect("the rows load"), ..Scenario::new() });
    for line in script.lines().filter(|line| line.starts_with(char::is_alphabetic)) {
        assert_eq!(scenarios[0].step(line), scenarios[1].step(line), "{line}");
    }
}

#[test]
fn an_old_log_gives_sessions_no_revision() {
    for version in [12, 13] {
        let mut scenario = Scenario { cluster: of_version(version).expect("the rows load"), ..Scenario::new() };
        scenario.step("submit t session=s");
        let row = crate::common::conversations::conversation(&scenario.cluster, "s").expect("a session");
        assert_eq!(row.revision > 0, version == 13);
    }
}

#[test]
fn an_old_log_neither_reports_nor_protects_lost_claims() {
    let overtaken =
        "agent a | submit t writes=doc | submit u writes=doc | assign t a | record t ; read completed result=1 | fail t";
    let warnings = format!("{overtaken} | assign u a | complete u | wait 1000 | warnings t");
    let protected = format!(r#"document settings settings {{"conflicts":{{"protected_keys":{{"doc":true}}}}}} | {overtaken}"#);
    for version in [13, 14] {
        assert_eq!(last_output(version, &warnings).contains("claim_lost"), version == 14);
        assert_eq!(last_output(version, &protected).contains("u admitted"), version == 13);
    }
}

#[test]
fn an_old_log_fails_a_stale_replay_and_never_pauses_a_rerun() {
    let start = "agent a | put k 1 | submit t policy=priority";
    let replay =
        format!("{start} | assign t a | record t read=k ; s completed result=1 | put k 2 | fail t code=step_changed final");
    let reruns = format!("{start}{}", " | assign t a | complete t read=k:0".repeat(3));
    for version in [13, 14] {
        assert_eq!(last_output(version, &replay).contains("t failed"), version == 13);
        assert_eq!(last_output(version, &reruns).contains("t delayed"), version == 14);
    }
}

#[test]
fn an_old_log_ignores_devices_open_effects_and_earlier_awards() {
    let devices = "agent a slots=3 gpus=2 | submit t gpu=6 | submit u gpu=6 | submit v gpu=6 | assign t a u a | assign v a";
    let effect = "agent a | submit t | assign t a | record t ; pay begun | revoke t preempted";
    let offer = |task: &str| {
        format!(
            "submit {task} negotiate=deadline deadline_ms=1500 | bid cheap {task} cost=1 p90=1000 | bid dear {task} cost=2 p90=1000"
        )
    };
    let awards = format!("agent cheap | agent dear | {} | {} | wait 1", offer("t"), offer("u"));
    for version in [13, 14] {
        assert_eq!(last_output(version, devices).contains("v assigned"), version == 13);
        assert_eq!(last_output(version, effect).contains("t revoked"), version == 13);
        assert_eq!(last_output(version, &awards).contains("agent=dear"), version == 14);
    }
}

#[test]
fn an_old_log_keeps_an_answer_after_a_changed_key() {
    let lines = "agent a | put k 1 | submit t | assign t a | record t read=k ; approve asked | answer t 1 true | put k 2 \
                 | complete t read=k:0 | journal t";
    assert!(last_output(14, lines).contains("approve completed"));
    assert_eq!(last_output(15, lines), "> empty\n");
}

#[test]
fn an_old_log_keeps_a_checkpoint_that_a_retry_has_outdated() {
    let start = "agent a | submit t | assign t a | record t ; one completed result=1 | progress t checkpoint=1 | fail t final";
    for retry in ["retry t from=1", "retry t data=2"] {
        let lines = format!("{start} | {retry} | checkpoint t");
        assert_eq!(last_output(14, &lines), "> 1\n");
        assert_eq!(last_output(15, &lines), "> none\n");
    }
}

#[test]
fn an_old_log_protects_neither_claims_nor_a_key_by_default() {
    let backoff = "assign t a | record t ; read completed result=1 | fail t | assign u a";
    for options in ["writes=doc", "writes=doc releases", "limit=k:1"] {
        let lines = format!("agent a | submit t {options} | submit u {options} | {backoff}");
        assert!(last_output(14, &lines).contains("u assigned"), "{options}");
        assert!(!last_output(15, &lines).contains("u assigned"), "{options}");
    }
}

#[test]
fn a_task_that_releases_its_claims_at_a_wait_resumes_after_another_writer() {
    let lines = "agent a | submit t writes=doc releases | submit u writes=doc | assign t a | record t ; go asked | await t \
                 | assign u a | complete u | answer t 1 true | assign t a";
    assert!(last_output(15, lines).contains("t assigned"));
}

#[test]
fn an_old_log_kills_the_losers_of_a_race() {
    let lines = "agent a slots=2 | dag g join=any ; left ; right | assign left a | assign right a | complete right | show left";
    assert!(last_output(14, lines).starts_with("> cancelled"));
    assert!(last_output(15, lines).starts_with("> cancelling"));
}

#[test]
fn an_old_log_starts_a_cleanup_beside_a_live_branch() {
    let lines = "agent a | dag g ; bad attempts=1 ; slow ; merge after=bad,slow ; cleaner after=merge on=run | assign bad a \
                 | fail bad | show cleaner";
    assert!(last_output(14, lines).starts_with("> ready"));
    assert!(last_output(15, lines).starts_with("> blocked"));
}

#[test]
fn an_old_log_does_not_resume_a_cancelled_task() {
    let lines = "submit t | cancel t | retry t | show t";
    assert!(last_output(14, lines).starts_with("> cancelled"));
    assert!(last_output(15, lines).starts_with("> ready"));
}

#[test]
fn only_a_lasting_drain_holds_for_the_next_process() {
    let gets_work = |lines: &str| {
        last_output(15, &format!("agent a | {lines} | agent a | submit t | assign t a | show t")).starts_with("> assigned")
    };
    assert!(gets_work("drain a | leave a"));
    assert!(!gets_work("drain a lasting | drain a | leave a"));
    assert!(!gets_work("drain a | drain a lasting"));
    assert!(!gets_work("leave a | drain a lasting"));
    assert!(gets_work("drain a lasting | leave a | resume a"));
}
