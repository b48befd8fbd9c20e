// Generated from the node's OpenAPI document by `make reference`. Do not edit it.

export type paths = Record<string, never>;
export type webhooks = Record<string, never>;
export interface components {
    schemas: {
        /** AgentCommand */
        AgentCommand: {
            /** @enum {string} */
            kind: "budget" | "cancel" | "drain" | "reconcile" | "revoke";
            reason: string;
            task_id?: string;
            epoch?: number;
        };
        /** Answer */
        Answer: {
            name: string;
            /** @enum {string} */
            from: "input" | "otherwise" | "signal";
            value: unknown;
        };
        /** Assignment */
        Assignment: {
            task_id: string;
            epoch: number;
            attempt: number;
            task_type: string;
            tenant: string;
            task_data: unknown;
            inputs: Record<string, unknown>;
            checkpoint: unknown;
            deadline: string | null;
            run_ms: number;
            /** @description The quota that this attempt counts against. */
            quota: string | null;
            /** @description The revision at which the task was submitted. If it rises for a known id, that task was deleted and this is a new one. */
            submit_revision?: number;
            /** @description A revision that includes the task's steps and its session. Name it in `Taskquorum-Min-Revision` to read them sooner. */
            revision?: number;
            /**
             * Format: date-time
             * @description The time at which the schedule was due, if a schedule has submitted the task or one of its ancestors.
             */
            due_at?: string;
            /** @description Present if the task or an ancestor has `reuse`. Its requests for keys and sessions must then name it in the header `Taskquorum-State-User`. */
            may_be_reused?: boolean;
            /** @description The session of which the task is a turn. */
            session?: string;
            /** @description The session of the turn from which the task was forked. A fork cannot read or change it. */
            forked_session?: string;
            /** @description The W3C Trace Context of the attempt. Present only if the node exports traces. */
            traceparent?: string;
            tracestate?: string;
            /** @description Present if the task was prefetched. The agent starts it when one of the listed tasks finishes. Only agents that registered with `prefetch` receive such assignments. */
            after?: string[];
            /** @description The answers to questions that earlier attempts asked, oldest first. */
            answers?: components["schemas"]["Answer"][];
            /** @description True if earlier attempts recorded steps. Read them with `GET /tasks/{id}/steps`. */
            has_steps?: boolean;
            /** @description The effects that may already have happened but have no record in the journal. They belong to work that the cluster has discarded, for example because a dependency was retried. The agent must ask `verify` or a person before it calls one of them. The field is present, and often empty, once the task has had a child. */
            effects_in_doubt?: components["schemas"]["EffectInDoubt"][];
            /** @description For a planning task, the faults for which its last plan was refused. */
            plan_faults?: string;
            /** @description The task was cancelled while it was suspended. This attempt replays it so that it can clean up. */
            cancel_requested?: boolean;
            /** @description The units that the task's budgets and `max_cost` limit. Present only if there are any. */
            budget_units?: string[];
            /** @description The cluster's currency. Present only if it is not USD. */
            currency?: string;
            /** @description The numbers of the attempt's devices for each divided resource, such as `{"gpu_milli": [0, 2]}`. Absent if it has none. */
            devices?: {
                [key: string]: number[];
            };
            /** @description The amounts that the task needs, which say how much of each device it may use. Present only together with `devices`. */
            resources?: {
                [key: string]: number;
            };
            clone_of?: string;
            /** @description True if the previous attempt ended without a report from its agent. The agent must list this attempt under `begun` in a report, and wait for the response, before it calls the task function. */
            confirm_start?: boolean;
        };
        /**
         * AwaitBody
         * @description Suspends the task until a condition is met.
         *
         *     The task becomes ready when a total of `calls_ended` of its children have finished, at the time `until_cluster_us`, or when
         *     its budget can cover `needs`. It is also woken by an answer to an open question, including an answer recorded after
         *     `seen_number`, the last step number that the agent has read. `notes` replaces the task's notes.
         */
        AwaitBody: {
            agent_id: string;
            epoch: number;
            /** @default 0 */
            calls_ended?: number;
            /** @default 0 */
            until_cluster_us?: number;
            /** @default {} */
            needs?: {
                [key: string]: number | (number | string);
            };
            /** @default {} */
            cost?: {
                [key: string]: number | (number | string);
            };
            seen_number?: number;
            notes?: unknown;
            /**
             * @description If a step is waiting for budget, the most that it can cost. Its estimated cost is in `needs`.
             * @default {}
             */
            ceiling?: {
                [key: string]: number | (number | string);
            };
            /**
             * @description If a step is waiting for budget, the smallest reservation with which it can start. Its estimated cost is in `needs`.
             * @default {}
             */
            least_share?: {
                [key: string]: number | (number | string);
            };
            /** @description Returns the task to the queue, and excludes the version in the agent's label `taskquorum.version`. */
            hand_back?: components["schemas"]["HandBackBody"];
        };
        /** BlobCopy */
        BlobCopy: {
            node_id: string;
            raft_id: string;
        };
        /** BlobUpload */
        BlobUpload: {
            tenant: string;
            sha256: string;
            bytes: number;
            /**
             * @description Values may refer to a blob once it is `stored`. A `lost` blob has no copies left and can be uploaded again.
             * @enum {string}
             */
            status: "copying" | "lost" | "stored" | "uploading";
            /** @description Number of stored values that refer to the blob. */
            references: number;
            create_revision: number;
            in_bucket: boolean;
            /** @description The nodes that have the blob's file. */
            copies: components["schemas"]["BlobCopy"][];
            /** @description The offset of the next part to upload. Equals `bytes` when no more parts are needed. */
            received: number;
        };
        /**
         * BudgetPut
         * @description A budget's spending limits.
         *
         *     `limits` maps a unit to its maximum. A unit is `tokens`, `money`, `calls` or any other name. Money is an amount such as `"5.00
         *     USD"`, or an integer number of millionths. Spending also counts against the `parent` budget. `when_exhausted` decides whether
         *     tasks that exceed the budget fail (`fail`), or wait while the budget's owner is asked for more (`ask`).
         *
         *     With a `period`, the spent amounts return to zero at each midnight, Monday or first of the month in `timezone` (default: UTC).
         *
         *     `each` sets the limits of child budgets that are created on first use. If this budget is `support`, any name such as
         *     `support/42` becomes a child with those limits and the same period. With `each`, `limits` is optional.
         *
         *     With `split`, this budget and those below it record their spending by task type and model.
         */
        BudgetPut: {
            limits?: {
                [key: string]: number | (number | string);
            };
            parent?: string;
            /**
             * @default fail
             * @enum {string}
             */
            when_exhausted?: "ask" | "fail";
            /** @enum {string} */
            period?: "day" | "month" | "week";
            timezone?: string;
            each?: {
                [key: string]: number | (number | string);
            };
            /** @default false */
            split?: boolean;
        };
        /**
         * BudgetQuestion
         * @description An exhausted budget's request for more. The first waiting task needs `missing` more of `unit`.
         */
        BudgetQuestion: {
            id: number;
            unit: string;
            missing: number;
            /** Format: date-time */
            asked_at: string;
        };
        /** BudgetShown */
        BudgetShown: {
            id: string;
            tenant: string;
            parent: string | null;
            units: {
                [key: string]: components["schemas"]["BudgetUnit"];
            };
            each?: {
                [key: string]: number;
            };
            /** @description True if the budget's limits come from the `each` field of its parent budget. Such a budget has `version` 0 until a task uses it. */
            automatic?: boolean;
            /** @description The cluster's currency. Present only if the budget limits money. */
            currency?: string;
            /** @enum {string} */
            when_exhausted: "ask" | "fail";
            /** @enum {string} */
            period?: "day" | "month" | "week";
            timezone?: string;
            /** Format: date-time */
            renews_at?: string;
            /** @description The amounts that had been spent when the budget was last renewed or reset. */
            previous_spent?: {
                [key: string]: number;
            };
            split?: boolean;
            /** @description Present only with `include=split`. */
            spending?: components["schemas"]["Spending"];
            /** @description Present only with `include=split`, for a budget with `each`. */
            customers?: components["schemas"]["CustomersSpending"];
            question?: components["schemas"]["BudgetQuestion"];
            version: number;
            revision: number;
        };
        /**
         * BudgetUnit
         * @description A budget's usage of one unit. `left` is negative if the budget was overspent.
         */
        BudgetUnit: {
            limit: number;
            reserved: number;
            spent: number;
            left: number;
        };
        /**
         * Call
         * @description A call for bids on a task that the agent could run. `task_data` is null if it is larger than 64 KiB.
         */
        Call: {
            task_id: string;
            round: number;
            /** @enum {string} */
            about: "capability" | "deadline" | "writes";
            subject: string | null;
            task_type: string;
            task_data: unknown;
            task_bytes: number;
            size_hint: number;
            requirements: Record<string, unknown>;
            deadline: string | null;
        };
        /** CancelBody */
        CancelBody: {
            /**
             * @default cooperative
             * @enum {string}
             */
            mode?: "cooperative" | "kill";
            /** @default 30000 */
            grace_ms?: number;
        };
        /**
         * CapabilityNeed
         * @description A capability that a task needs. `min` is the lowest level that an agent must declare. Without it, the capability is only
         *     preferred.
         */
        CapabilityNeed: {
            /** @default 0 */
            min?: number;
            /** @default 1 */
            weight?: number;
        };
        /**
         * Cause
         * @description The task whose own failure first caused a graph to fail.
         */
        Cause: {
            task_id: string;
            name: string | null;
            task_type: string;
            code: string;
            message: string;
        };
        /**
         * Child
         * @description A child task listed within its parent. After the first 8 MiB of data and results, values over 256 bytes are replaced by
         *     URLs.
         */
        Child: {
            id: string;
            parent_task_id: string | null;
            name: string | null;
            task_type: string;
            /** @enum {string} */
            status: "blocked" | "delayed" | "waiting" | "ready" | "assigned" | "running" | "cancelling" | "input_required" | "parked" | "completed" | "failed" | "skipped" | "cancelled";
            assigned_agent_id: string | null;
            /** Format: date-time */
            created_at: string;
            started_at: string | null;
            completed_at: string | null;
            dependencies: string[];
            priority: number;
            retry_count: number;
            epoch: number;
            revision: number;
            attempts: number;
            tenant: string;
            labels: {
                [key: string]: string;
            };
            requirements: components["schemas"]["Requirements"];
            on_dependency_failure: string;
            optional: boolean;
            not_before: string | null;
            deadline: string | null;
            timeouts: components["schemas"]["Timeouts"];
            retry: components["schemas"]["RetryPolicy"] | null;
            idempotent: boolean;
            preemptible: boolean;
            size_hint: number;
            cost_estimate: {
                [key: string]: number;
            };
            expected_ms: number;
            consumes: string[];
            produces: string[];
            progress: number;
            progress_message: string | null;
            error: components["schemas"]["TaskError"] | null;
            cost: {
                [key: string]: number;
            };
            /**
             * Format: date-time
             * @description The time at which the schedule was due, if a schedule has submitted the task or one of its ancestors.
             */
            due_at?: string;
            /** @description The session of which the task is a turn. */
            session?: string;
            /** @description The session of the turn from which the task was forked. A fork cannot read or change it. */
            forked_session?: string;
            budget?: string | null;
            max_cost?: {
                [key: string]: number;
            };
            quotas?: string[];
            /** @default null */
            join?: components["schemas"]["JoinState"] | null;
            negotiate?: components["schemas"]["Negotiate"];
            /** @description The question that the task is waiting on. Present only in the status `input_required`. */
            waits_for?: components["schemas"]["Question"];
            /** @description The task's open questions and signal waits, oldest first. Limited to 1 MiB, or to 64 KiB when the task is part of a list. */
            questions?: components["schemas"]["Question"][];
            /** @description Number of signals, by name, that were sent to the task and have not been received yet. */
            signals_queued?: {
                [key: string]: number;
            };
            warnings?: components["schemas"]["TaskWarning"][];
            /** @description The task was cancelled while it was suspended, and gets a last attempt to clean up. */
            cancel_requested?: boolean;
            forked_from?: string;
            /** @description For a failed or parked task, the agent that reported the failure. */
            failed_on?: string;
            /** @description The `task_id`, and the step's `name`, `key` and `n`, of the call that awaited the task. A task of a graph has it once the awaited graph has failed or been cancelled. After its end, such a task runs again only through a retry of that caller. */
            awaited_by?: Record<string, unknown>;
            steps?: components["schemas"]["StepSummary"];
            /** @default null */
            result?: unknown;
            reads?: string[];
            writes?: string[];
            conflict_policy?: ("negotiate" | "priority" | "reject" | "rollback_retry" | "timestamp" | "wait") | components["schemas"]["ConflictRule"];
            resume_over_budget?: boolean;
            hold_while_waiting?: boolean;
            protect_claims?: boolean;
            concurrency?: components["schemas"]["Concurrency"];
            rate_limit?: components["schemas"]["RateLimit"];
            gang?: components["schemas"]["Gang"];
            reuse?: string;
            /** @description The id of the equal task whose result this task has taken instead of running. */
            reused_from?: string;
            /** @description Present while the task waits for the result of an equal task. */
            awaits_equal?: boolean;
            clone_id?: string;
            /** @description The id of the original task, if this task is a clone that runs the same work alongside a slow attempt. */
            clone_of?: string;
            /** @description The agent that has prefetched the task and will start it when one of its attempts finishes. */
            fetched_ahead_by?: string;
            checkpoint?: unknown;
            excluded_agents?: string[];
            children?: components["schemas"]["Child"][];
            /** @description Present when the children take more than 20 MiB. Pass it as `cursor` to get the next ones. */
            children_next_cursor?: string;
            events?: components["schemas"]["TimelineEvent"][];
            task_data?: unknown;
            /** @description The URL of the task, from which its omitted `task_data` can be read. */
            task_data_href?: string;
            /** @description The URL of the task's omitted `result`. */
            href?: string;
        };
        /**
         * Concurrency
         * @description A concurrency limit. The task starts only while fewer than `max` tasks with the same `key` are running.
         */
        Concurrency: {
            key: string;
            max: number;
        };
        /**
         * ConflictRule
         * @description A conflict policy. Either `rule` (such as `priority` or `timestamp`) or `prefer` picks the winner, and `loser` sets what
         *     happens to the other task.
         */
        ConflictRule: {
            /** @enum {string} */
            rule?: "negotiate" | "priority" | "reject" | "rollback_retry" | "timestamp" | "wait";
            /** @enum {string} */
            prefer?: "newest" | "oldest";
            /** @enum {string} */
            loser?: "cancel" | "rollback" | "wait";
        };
        /**
         * CustomersSpending
         * @description The sum of the `count` budgets below a budget with `each`. `complete` is false if there were too many to add up.
         */
        CustomersSpending: {
            current: components["schemas"]["PeriodSpending"];
            previous: components["schemas"]["PeriodSpending"];
            count: number;
            complete: boolean;
        };
        /**
         * DagSubmit
         * @description A graph: a parent task and its children, which are accepted or rejected together.
         *
         *     `priority`, `deadline` and `budget` are also the defaults for the children. Each child gets the graph's `labels` in addition
         *     to its own, which take precedence. `consumes` lists artefacts that already exist. `max_cost` limits the spending of all tasks
         *     together.
         */
        DagSubmit: {
            tasks: components["schemas"]["TaskSubmit"][];
            id?: string;
            /** @default  */
            name?: string;
            /** @default dag */
            task_type?: string;
            join?: components["schemas"]["Join"];
            priority?: number;
            labels?: {
                [key: string]: string;
            };
            tenant?: string;
            /**
             * Format: date-time
             * @description An RFC 3339 time with a time zone.
             */
            deadline?: string;
            budget?: string;
            /** @default [] */
            consumes?: string[];
            idempotency_key?: string;
            max_cost?: number | {
                [key: string]: number | (number | string);
            } | string;
            /**
             * @description Only null is accepted. A running task adds children with `expand`.
             * @default null
             */
            parent_task_id?: null;
            /**
             * @description The faults that the sender has found in a model's plan. A graph that has any is refused with them.
             * @default []
             */
            faults?: string[];
        };
        /**
         * Decompose
         * @description Expands the task into a graph with a `strategy`. `args` are the strategy's arguments (docs/guides/graphs.md).
         */
        Decompose: {
            /** @enum {string} */
            strategy: "dataflow" | "map_reduce" | "planner" | "template";
            args?: unknown;
        };
        /**
         * EffectInDoubt
         * @description The name and key of an effect that may already have happened. A missing field matches every name or every key.
         *
         *     `digest` narrows the match to calls with the same key and inputs. An SDK ignores a digest that another SDK has computed.
         *     `key_marks` narrows it to the keys whose CRC-32, as zlib computes it from their UTF-8, is in the list.
         */
        EffectInDoubt: {
            name?: string;
            key?: string;
            digest?: string;
            key_marks?: number[];
        };
        /** FailureError */
        FailureError: {
            code: string;
            /** @default  */
            message?: string;
            /** @default true */
            retryable?: boolean;
            retry_after_ms?: number;
        };
        /** Fault */
        Fault: {
            code: string;
            field: string;
            detail: string;
            cycle?: string[];
            limit?: string;
            max?: number;
        };
        /**
         * Gang
         * @description A group of `size` tasks with the same `id` that start together or not at all.
         */
        Gang: {
            id: string;
            size: number;
        };
        /**
         * HandBackBody
         * @description The error with which the task fails if no agent of another version takes it within `wait_ms`.
         */
        HandBackBody: {
            code: string;
            message: string;
            wait_ms: number;
        };
        /** HeartbeatAnswer */
        HeartbeatAnswer: {
            held: components["schemas"]["HeldAnswer"][];
            commands: components["schemas"]["AgentCommand"][];
            lease_ms: number;
            heartbeat_ms: number;
            /** @description Revoked attempts that keep their resources until the agent confirms that they have stopped. */
            stopping: components["schemas"]["HeldAnswer"][];
            machine_version: number;
        };
        /** HeldAnswer */
        HeldAnswer: {
            task_id: string;
            epoch: number;
        };
        /**
         * Holder
         * @description The current holder of the requested object: a task's agent, an agent id's newer registration, or a lock's owner.
         */
        Holder: {
            agent_id?: string;
            agent_epoch?: number;
            owner?: string | null;
            task_id?: string;
            epoch?: number;
            token?: number;
            /** @enum {string} */
            mode?: "exclusive" | "shared";
            granted_at?: string | null;
            expires_in_ms?: number | null;
        };
        /**
         * Join
         * @description Sets how many children must complete for the parent to complete. `count` is used only with the policy `quorum`.
         */
        Join: {
            /**
             * @default all
             * @enum {string}
             */
            policy?: "all" | "any" | "quorum";
            count?: number;
        };
        /**
         * JoinState
         * @description A parent's completion policy and its children's progress. `count` is the number of children that `quorum` requires.
         */
        JoinState: {
            /** @enum {string} */
            policy: "all" | "any" | "quorum";
            children: number;
            completed: number;
            ended: number;
            count?: number;
        };
        /**
         * KeptEffect
         * @description An effect that will not run again, although it was recorded after the step from which the task restarts.
         */
        KeptEffect: {
            number: number;
            name: string;
            key: string;
            n: number;
        };
        /** KeyVersion */
        KeyVersion: {
            revision: number;
            create_revision: number;
            version: number;
        };
        /**
         * LateItems
         * @description Clients have appended the items from `first_number` on after `turn` was submitted.
         */
        LateItems: {
            turn: string;
            first_number: number;
        };
        /** LogLine */
        LogLine: {
            text: string;
            /**
             * Format: date-time
             * @description An RFC 3339 time with a time zone.
             */
            t?: string;
            /** @default info */
            level?: string;
        };
        /**
         * MapChild
         * @description A child that has not completed, or whose result must be read in parts. `status` is null if it does not exist.
         */
        MapChild: {
            position: number;
            child_id: string;
            status: string | null;
            error?: {
                [key: string]: string;
            };
        };
        /**
         * MapResults
         * @description The results for the first marks of a request, up to about 8 MiB. A result is null if `others` lists its position.
         */
        MapResults: {
            results: unknown[];
            others: components["schemas"]["MapChild"][];
            bytes: number;
        };
        /**
         * Negotiate
         * @description Makes agents bid for the task before it is assigned (docs/guides/negotiation.md).
         *
         *     A round ends when all agents have responded, or after `round_ms`. `otherwise` sets what happens if no agent bids.
         */
        Negotiate: {
            /** @enum {string} */
            about: "capability" | "deadline" | "writes";
            /** @default 2000 */
            round_ms?: number;
            /**
             * @default queue
             * @enum {string}
             */
            otherwise?: "fail" | "queue";
        };
        /**
         * OutputAnswer
         * @description One outcome per write, in the order of the request.
         */
        OutputAnswer: {
            items: components["schemas"]["OutputWritten"][];
        };
        /**
         * OutputEvent
         * @description An event that lies before the text at `offset`.
         *
         *     `data` is the text of a JSON object. For a `custom` event it has `kind` and `value`. For a `wait` event it has the `reason`,
         *     `name` and `step` of a wait, or is empty when the wait is over. A `discard` event withdraws the earlier output of `step`.
         */
        OutputEvent: {
            /** @enum {string} */
            type: "custom" | "discard" | "wait";
            offset: number;
            /** @default {} */
            data?: string;
            /** @default  */
            step?: string;
            /** @default 0 */
            run?: number;
        };
        /**
         * OutputSpan
         * @description Attributes the text from `offset` up to the next span to a step.
         *
         *     `step` is empty for text emitted outside steps. `run` distinguishes several runs of the same step within the attempt.
         */
        OutputSpan: {
            offset: number;
            /** @default  */
            step?: string;
            /** @default 0 */
            run?: number;
        };
        /**
         * OutputWrite
         * @description A piece of an attempt's output that starts at `offset`.
         *
         *     `oldest` is the lowest offset from which the agent can resend, and `size` is the number of bytes emitted so far. `last` means
         *     that the attempt emits no more than `size` bytes.
         *
         *     Events are numbered from 0. `first_event` is the number of the first item of `events`, `oldest_event` is the lowest number
         *     from which the agent can resend, and `event_count` is the number of events emitted so far.
         */
        OutputWrite: {
            task_id: string;
            epoch: number;
            offset: number;
            text: string;
            /** @default 0 */
            oldest?: number;
            /** @default 0 */
            size?: number;
            /** @default false */
            last?: boolean;
            /** @default [] */
            spans?: components["schemas"]["OutputSpan"][];
            /** @default [] */
            events?: components["schemas"]["OutputEvent"][];
            /** @default 0 */
            first_event?: number;
            /** @default 0 */
            oldest_event?: number;
            /** @default 0 */
            event_count?: number;
        };
        /**
         * OutputWritten
         * @description The outcome of one write.
         *
         *     After `ok`, continue at `offset`, which can be lower than the data already sent if the leader has changed. After `deferred`,
         *     resend the write in `retry_after_ms`. `stale_epoch` means that the attempt no longer holds the task.
         */
        OutputWritten: {
            /** @enum {string} */
            status: "deferred" | "ok" | "stale_epoch";
            /** @default 0 */
            offset?: number;
            /** @default 0 */
            retry_after_ms?: number;
            /** @description The number of the event at which to continue. Present after `ok` if the attempt has emitted events. */
            event_count?: number;
        };
        /**
         * PeriodSpending
         * @description `other` is the part of `total` that was spent before the split began, or did not fit into the 32 lines.
         */
        PeriodSpending: {
            total: {
                [key: string]: number;
            };
            lines: components["schemas"]["SpendingLine"][];
            other: {
                [key: string]: number;
            };
        };
        /**
         * Problem
         * @description An error response (RFC 9457).
         *
         *     `field` is a JSON pointer into the body, or the name of a parameter or header. The remaining fields appear only with some
         *     codes. `faults` lists all errors in a graph, and `cycle` the tasks in a dependency cycle. `limit` names the limit whose value
         *     `max` was exceeded. `index` is the failed operation of a transaction. `current` is the key's current version. `circle`
         *     describes a deadlock. `oldest` and `newest` give the range that can still be read. `scopes` lists the scopes of which the
         *     token needs one. `current_turn` is the id of the task that occupies a busy session. `resume_at_cluster_us` is the cluster time
         *     until which a parent should be suspended, because there is no memory for its children. With `waits_in_slot`, the
         *     parent has already added children, so its agent should repeat the request instead. `cluster_id` is the id that the
         *     header `Taskquorum-Cluster` must name.
         */
        Problem: {
            type: string;
            title: string;
            status: number;
            detail: string;
            code: string;
            field?: string;
            holder?: components["schemas"]["Holder"] | null;
            epoch?: number;
            /** @enum {string} */
            task_status?: "blocked" | "delayed" | "waiting" | "ready" | "assigned" | "running" | "cancelling" | "input_required" | "parked" | "completed" | "failed" | "skipped" | "cancelled";
            current?: components["schemas"]["KeyVersion"] | null;
            revision?: number;
            oldest?: number;
            newest?: number;
            index?: number;
            faults?: components["schemas"]["Fault"][];
            cycle?: string[];
            limit?: string;
            max?: number;
            circle?: components["schemas"]["Waits"][] | null;
            scopes?: string[];
            current_turn?: string;
            resume_at_cluster_us?: number;
            waits_in_slot?: boolean;
            cluster_id?: string;
        };
        /**
         * Question
         * @description A question for a person, or a wait for a signal. `otherwise` is used as the answer if nobody answers by the deadline.
         */
        Question: {
            name: string;
            prompt: string | null;
            signal: string | null;
            schema: unknown;
            /** Format: date-time */
            asked_at: string;
            deadline: string | null;
            otherwise?: unknown;
            /** @description A sentence that says what has changed since an earlier question of the task. Show it with the prompt. */
            change?: string;
            /** @description The question's id, which is unique within the task. It is absent only in `waits_for`, for a question asked through `/suspend`. */
            id?: number;
        };
        /**
         * QuestionBody
         * @description A question for a person, or a wait for a signal (docs/guides/approvals.md).
         *
         *     A question has a `prompt` and optionally a `schema` for the answer. A wait has a `signal`. If there is no answer by the
         *     `deadline`, the task continues with the value of `otherwise`, or fails with `input_timeout` if that is not set.
         *
         *     A step's question without a `schema` accepts only true or false, unless `otherwise` is a value of another type. The schema
         *     `{}` accepts any JSON value, and so does a question without a `schema` that is sent to `/suspend`.
         */
        QuestionBody: {
            /** @default  */
            name?: string;
            /** @default  */
            prompt?: string;
            schema?: unknown;
            /**
             * Format: date-time
             * @description An RFC 3339 time with a time zone.
             */
            deadline?: string;
            otherwise?: unknown;
            /** @default  */
            signal?: string;
        };
        /**
         * QuotaPut
         * @description A provider's rate limits, shared by all agents. 0 means no limit.
         */
        QuotaPut: {
            /** @default 0 */
            requests_per_minute?: number;
            /** @default 0 */
            tokens_per_minute?: number;
            /** @default 0 */
            concurrency?: number;
        };
        /**
         * QuotaShown
         * @description A quota and its usage.
         *
         *     `running` is the number of tasks and steps that currently hold the quota. The provider accepts no requests before
         *     `closed_until`.
         */
        QuotaShown: {
            /** @default 0 */
            requests_per_minute?: number;
            /** @default 0 */
            tokens_per_minute?: number;
            /** @default 0 */
            concurrency?: number;
            id: string;
            tenant: string;
            running: number;
            this_minute: components["schemas"]["QuotaUse"];
            closed_until: string | null;
            version: number;
            revision: number;
        };
        /**
         * QuotaUse
         * @description Usage by the model calls that finished in the current minute.
         */
        QuotaUse: {
            requests: number;
            tokens: number;
        };
        /**
         * RateLimit
         * @description A rate limit. Tasks with the same `key` start at most `per_minute` times a minute, evenly spaced.
         */
        RateLimit: {
            key: string;
            per_minute: number;
        };
        /** RecordsChanged */
        RecordsChanged: {
            /** @description The outcomes in the order of the request. For null, send the item to `POST /tasks/{id}/steps`, which gives the reason. */
            items: (components["schemas"]["StepsChanged"] | null)[];
        };
        /** Registered */
        Registered: {
            agent_id: string;
            agent_epoch: number;
            lease_ms: number;
            heartbeat_ms: number;
            machine_version: number;
            revision: number;
            /**
             * @description True if the server supports `/agents/{id}/stream` and `/agents/{id}/report`.
             * @default true
             */
            stream?: boolean;
        };
        /**
         * ReportAnswer
         * @description The outcomes of a report. Each list has the same order as in the request.
         */
        ReportAnswer: {
            begun: components["schemas"]["ReportedItem"][];
            results: components["schemas"]["ReportedResult"][];
            progress: components["schemas"]["ReportedItem"][];
            bids?: components["schemas"]["ReportedItem"][];
        };
        /**
         * ReportedItem
         * @description The outcome of one reported item: either `accepted` is true, or `problem` says why the item was rejected.
         *
         *     `task_id` and `epoch` are null if the item could not be parsed.
         */
        ReportedItem: {
            task_id: string | null;
            epoch: number | null;
            accepted: boolean;
            problem?: components["schemas"]["Problem"];
        };
        /** ReportedResult */
        ReportedResult: {
            task_id: string | null;
            epoch: number | null;
            accepted: boolean;
            problem?: components["schemas"]["Problem"];
            /** @description The id of a conflict. Present if the result was accepted but discarded because keys that the task read have changed. */
            conflict?: string;
        };
        /**
         * Requirements
         * @description The capabilities, resources and labels that an agent must have to run the task.
         */
        Requirements: {
            /** @default {} */
            capabilities?: {
                [key: string]: number | components["schemas"]["CapabilityNeed"];
            };
            /** @default {} */
            resources?: {
                [key: string]: number;
            };
            /** @default {} */
            labels?: {
                [key: string]: string;
            };
        };
        /**
         * ResultPart
         * @description A task's own `result`, or the results of some of its `leaves`. A leaf is null if `nested` has its id, which is then read
         *     with `of`.
         */
        ResultPart: {
            result?: unknown;
            leaves?: Record<string, unknown>;
            nested?: {
                [key: string]: string;
            };
            next?: number;
            bytes: number;
        };
        /**
         * Retried
         * @description A retried or forked task.
         *
         *     `kept` (the first 256 kept effects) and `kept_count` are present if the request had `from_step`. The status is `deleted` if
         *     the idempotency key belongs to a fork that no longer exists.
         */
        Retried: {
            id: string;
            status: ("blocked" | "delayed" | "waiting" | "ready" | "assigned" | "running" | "cancelling" | "input_required" | "parked" | "completed" | "failed" | "skipped" | "cancelled") | "deleted";
            epoch: number;
            revision: number;
            /** @description The id of a conflict. Present if a completion was discarded because keys that the task read have changed. */
            conflict?: string;
            kept?: components["schemas"]["KeptEffect"][];
            kept_count?: number;
        };
        /**
         * RetryBody
         * @description Options for retrying a task.
         *
         *     `task_data` replaces the task's data. `budget` sets new limits for the task's budget, and needs the `operate` scope.
         *     `from_step` is the `number` of the step from which the task runs again. With `from_step`, completed and cancelled tasks can be
         *     retried too. `max_cost` replaces the limit of a task that was submitted with one. `result` replaces the result of the step
         *     `from_step`, whose function then does not run.
         */
        RetryBody: {
            task_data?: unknown;
            result?: unknown;
            /** @default {} */
            budget?: {
                [key: string]: number | (number | string);
            };
            from_step?: number;
            max_cost?: number | {
                [key: string]: number | (number | string);
            } | string;
            /** @default null */
            preview?: string | null;
        };
        /**
         * RetryPolicy
         * @description A task's retry policy.
         *
         *     `max_attempts` includes the first attempt. The delay before retry k is `backoff_ms · factor^(k−1)`, up to `max_backoff_ms`.
         *     The default maximum is one minute or `backoff_ms`, whichever is longer.
         */
        RetryPolicy: {
            /** @default 3 */
            max_attempts?: number;
            /** @default 200 */
            backoff_ms?: number;
            /** @default 2 */
            factor?: number;
            max_backoff_ms?: number;
            /** @default [] */
            non_retryable?: string[];
        };
        /**
         * Schedule
         * @description Submits a task at recurring times.
         *
         *     Set exactly one of `cron` (five fields, or six with seconds first) and `every_ms` (counted from the Unix epoch). A run that
         *     cannot start on time is owed, and starts later. `overlap` sets what happens instead if the previous task has not finished,
         *     and `catch_up_ms` how late a run may still start. `skip` together with 60000 is the same as omitting both.
         *     A schedule that is `paused` submits nothing. Without that field, it stays paused or active as it was.
         */
        Schedule: {
            task: unknown;
            /** @default null */
            cron?: string | null;
            /** @default null */
            every_ms?: number | null;
            /** @default UTC */
            timezone?: string;
            /** @enum {string} */
            overlap?: "cancel" | "queue" | "skip";
            catch_up_ms?: number;
            paused?: boolean;
        };
        /**
         * ScheduleRun
         * @description A task that a schedule submitted.
         */
        ScheduleRun: {
            id: string;
            status: string;
            /** Format: date-time */
            created_at: string;
            /** @default null */
            completed_at?: string | null;
            /** @default null */
            error?: Record<string, unknown> | null;
        };
        /**
         * ScheduleRuns
         * @description A schedule's last 20 tasks, newest first, including extra runs. Deleted tasks are left out.
         */
        ScheduleRuns: {
            items: components["schemas"]["ScheduleRun"][];
        };
        /** ScheduleShown */
        ScheduleShown: {
            task: unknown;
            /** @default null */
            cron?: string | null;
            /** @default null */
            every_ms?: number | null;
            /** @default UTC */
            timezone?: string;
            /** @enum {string} */
            overlap?: "cancel" | "queue" | "skip";
            catch_up_ms?: number;
            paused?: boolean;
            id: string;
            tenant: string;
            next_at: string | null;
            /** @description The due time of the latest run that has started. */
            last_at: string | null;
            last_task_id: string | null;
            /** @description The reason why the latest due time got no run, or why owed runs were dropped. Otherwise null. */
            last_error: string | null;
            /** @description The due times whose runs have yet to start, oldest first. */
            owed: string[];
            /** @description The number of due times that got no run. */
            dropped: number;
            version: number;
            revision: number;
        };
        /**
         * SessionItems
         * @description Consecutive items, oldest first. If `more` is true, pass `last_number` as `after` to get the next ones.
         *
         *     `dropped` counts the items that turns have ever removed from the end. New items reuse the numbers of removed ones, so read
         *     again from the start if `dropped` has changed since your last request.
         *
         *     The last page of a request without `before` has `held`: the items that clients have appended during the current turn.
         */
        SessionItems: {
            items: unknown[];
            last_number: number;
            dropped: number;
            more: boolean;
            held?: unknown[];
        };
        /** SessionList */
        SessionList: {
            items: components["schemas"]["SessionShown"][];
            next_cursor: string | null;
            revision: number;
            count?: number | null;
        };
        /**
         * SessionShown
         * @description A session. A list of sessions leaves out `state`, `recent_turns` and `late_items`.
         *
         *     Items are numbered from 1, and `last_number` is the number of the newest. `turns` counts all turns that were ever submitted.
         *     `current_turn` is the oldest unfinished one. `used_at` is when a turn was last submitted or ended, or a client wrote.
         *     `recent_turns` has the ids of the last 100 turns that follow the newest one that has returned, oldest first.
         *     `late_items` places those turns among the items, unless more than 100 items or 256 KiB follow them.
         *     `newest_turn` is empty if there has been no turn. `retryable_turn` is the only turn whose function may run again.
         *     `revision` grows with every change.
         */
        SessionShown: {
            id: string;
            tenant: string;
            title: string | null;
            revision: number;
            item_count: number;
            last_number: number;
            bytes: number;
            turns: number;
            unfinished_turns: number;
            current_turn: string | null;
            newest_turn: string;
            retryable_turn: string | null;
            /** Format: date-time */
            created_at: string;
            /** Format: date-time */
            used_at: string;
            deleting: boolean;
            state?: unknown;
            recent_turns?: string[];
            late_items?: components["schemas"]["LateItems"][];
        };
        /**
         * SessionUpdate
         * @description A turn's changes to its session, which are committed with its result.
         *
         *     `state` replaces the state. The last `drop_last` items are removed first, then all but the last `keep_last`, and then `append`
         *     is added. The state and the new items may take 1 MiB together.
         */
        SessionUpdate: {
            state?: unknown;
            /** @default [] */
            append?: unknown[];
            /** @default 0 */
            drop_last?: number;
            keep_last?: number;
        };
        /**
         * SessionWrite
         * @description A client's changes to a session. The state and the new items may take 1 MiB together.
         *
         *     `state` replaces the state. The last `drop_last` items are removed first, then all but the last `keep_last`, and then `append`
         *     is added. An empty `title` removes the title. With `create` set to false, a missing session gives 404.
         *
         *     While a turn that has started is unfinished, only `title` and `append` are accepted, and the items follow the turn's own.
         */
        SessionWrite: {
            state?: unknown;
            /** @default [] */
            append?: unknown[];
            /** @default 0 */
            drop_last?: number;
            keep_last?: number;
            title?: string;
            /** @default true */
            create?: boolean;
        };
        /**
         * SessionWritten
         * @description `held` is true if the items wait for the end of a turn.
         *
         *     `deleted` is present if the request repeats an update whose session has since been deleted. Nothing is stored then, so use a
         *     new idempotency key.
         */
        SessionWritten: {
            revision: number;
            held: boolean;
            deleted?: boolean;
        };
        /**
         * Spending
         * @description The spending since the last renewal or reset, and that of the period before.
         */
        Spending: {
            current: components["schemas"]["PeriodSpending"];
            previous: components["schemas"]["PeriodSpending"];
        };
        /**
         * SpendingLine
         * @description `model` is null for costs outside model calls.
         */
        SpendingLine: {
            task_type: string;
            model: string | null;
            spent: {
                [key: string]: number;
            };
        };
        /**
         * StepError
         * @description The error of a failed step. `details` is up to 16 KiB of JSON that only the SDK interprets.
         */
        StepError: {
            code: string;
            /** @default  */
            message?: string;
            details?: unknown;
        };
        /** StepIdentity */
        StepIdentity: {
            name: string;
            /** @default  */
            key?: string;
            /** @default 0 */
            n?: number;
        };
        /**
         * StepPage
         * @description A page of a task's steps. Pages read earlier remain valid as long as `generation` and `submit_revision` are unchanged.
         */
        StepPage: {
            generation: number;
            submit_revision: number;
            calls_ended: number;
            cluster_us: number;
            last_number: number;
            /** @description The highest `sequence` with which the current attempt has recorded steps, or 0. */
            last_sequence: number;
            notes: Record<string, unknown>;
            /** @description Number of failed attempts that count against `max_attempts`. */
            failures: number;
            max_attempts: number;
            /** @description Number of times that a retry or fork changed the task's data while the task had steps. */
            data_version: number;
            items: components["schemas"]["StepShown"][];
            next_after: number | null;
            warnings?: components["schemas"]["TaskWarning"][];
            /** @description True if the data for replays is left out, because the token has none of the scopes `submit`, `work` and `admin`. */
            redacted?: boolean;
            /** @description On the first page, the result that a retry or fork has given to a step. Only the SDK interprets it. */
            replacement?: unknown;
            /** @description The version of the agent that recorded the last step. */
            version?: string;
            /** @description Present after a retry or fork from a step. It is the number of the last step before the checkpoint that the task had then, or 0. */
            rewound_after?: number;
            /** @description For each key that the task has read and then written, the revision of its last write, or 0 if it deleted the key. */
            written_revisions?: {
                [key: string]: number;
            };
            /** @description The keys on which the steps rest. */
            reads?: {
                [key: string]: components["schemas"]["TrackedRead"];
            };
            /** @description With `reads`, the number of times that a stale read has discarded steps since the last manual retry. */
            stale_rollbacks?: number;
        };
        /**
         * StepRecord
         * @description A record of one step. A step is identified by `name`, `key` and `n`, the number of earlier calls with that name and key.
         *
         *     The status `begun` records that an effect is about to run, and `open` marks a step that contains other entries. `sleeping`
         *     needs `sleep_ms` or `until`, and `asked` needs a `question`. `abandoned` records nothing and settles the reservation of
         *     `round`; its `retry_after_ms` closes the quota for that long. With `advances`, a newly completed entry resets the task's count
         *     of failed attempts.
         *
         *     Three statuses modify an existing entry. `cancel` stores `cancelled_after` next to any outcome, and with `cancel_child` also
         *     cancels an unfinished child task. `reopen` removes an error and a cancellation. `reopen_at_retry` does the same when the task
         *     is next retried.
         */
        StepRecord: {
            name: string;
            /** @default  */
            key?: string;
            /** @default 0 */
            n?: number;
            /**
             * @default completed
             * @enum {string}
             */
            status?: "abandoned" | "asked" | "begun" | "cancel" | "completed" | "defer" | "failed" | "open" | "reopen" | "reopen_at_retry" | "sleeping";
            result?: unknown;
            error?: components["schemas"]["StepError"];
            /** @default {} */
            cost?: {
                [key: string]: number | (number | string);
            };
            /** @default 0 */
            round?: number;
            /** @default 0 */
            sleep_ms?: number;
            /** @default 0 */
            retry_after_ms?: number;
            /**
             * Format: date-time
             * @description An RFC 3339 time with a time zone.
             */
            until?: string;
            question?: components["schemas"]["QuestionBody"];
            /** @default false */
            advances?: boolean;
            /** @default 0 */
            cancelled_after?: number;
            /** @default false */
            cancel_child?: boolean;
            /** @enum {string} */
            kind?: "child" | "effect" | "question" | "signal" | "sleep" | "step";
            /** @description The `order` of the last outcome that the task function had seen when it made the call, or 0 if it had seen none. */
            called_after?: number;
            /** @description The enclosing step. */
            parent?: components["schemas"]["StepIdentity"] | null;
            /** @description A JSON object of up to 2 KiB that only the SDK interprets. */
            notes?: unknown;
        };
        /**
         * StepShown
         * @description A recorded step.
         *
         *     It gets a higher `number` each time it changes. Steps recorded by SDKs without the journal have no `kind`.
         */
        StepShown: {
            number: number;
            name: string;
            key: string;
            n: number;
            /** @enum {string} */
            status: "asked" | "begun" | "called" | "completed" | "failed" | "open" | "sleeping";
            epoch: number;
            revision: number;
            /** Format: date-time */
            at: string;
            result?: unknown;
            error?: components["schemas"]["StepError"];
            /** @description When an answer or a child's outcome arrived. If a sleep was due before, record its end, and then `defer` this step. */
            arrived_cluster_us?: number;
            until_cluster_us?: number;
            child_id?: string;
            /** @description The number of children, if the step stands for a long list of them. Their results are not part of the step. */
            map_size?: number;
            /** @description True if links replace parts of the child's result, which must then be read in parts. */
            has_links?: boolean;
            cost?: {
                [key: string]: number;
            };
            read_revisions?: {
                [key: string]: number;
            };
            /** @enum {string} */
            kind?: "child" | "effect" | "question" | "signal" | "sleep" | "step";
            /** @description The `number` that the step got when its outcome was recorded. Later changes do not affect it. */
            order?: number;
            called_after?: number;
            parent?: components["schemas"]["StepIdentity"];
            notes?: Record<string, unknown>;
            cancelled_after?: number;
            reopened?: boolean;
            reopens_at_retry?: boolean;
            rewound?: boolean;
            question?: components["schemas"]["Question"];
            /** @description The `name` and the `token` of whoever has answered the question. */
            answered_by?: {
                [key: string]: string | null;
            };
            /** @description True if nobody answered before the deadline, so that the result is the question's `otherwise`. */
            timed_out?: boolean;
        };
        /**
         * StepSummary
         * @description A summary of a task's steps.
         *
         *     `cost` is the total charged for steps. `cost_unrecorded` is the part of it that no step shows: the cost of calls that were
         *     stopped, tried again, or lost with their attempt.
         */
        StepSummary: {
            count: number;
            bytes: number;
            children_running: number;
            sleeps_until: string | null;
            cost: {
                [key: string]: number;
            };
            cost_unrecorded: {
                [key: string]: number;
            };
        };
        /** StepsChanged */
        StepsChanged: {
            /** @description True if a step in the request had already been recorded. Read the stored step to get its outcome. */
            replayed: boolean;
            /** @description Why the step cannot start yet. For `quota`, retry after `wait_ms`. For `budget`, suspend the task with `needs`. After a record, `budget` means that a budget is overdrawn. Begin the next step even if it has no estimate. After a record, `tenant_bytes` means that the tenant has no room for further steps, so do not start any. */
            held_back: ("budget" | "quota" | "tenant_bytes") | null;
            wait_ms: number;
            calls_ended: number;
            cluster_us: number;
            /** @description The number of the task's newest step record. */
            last_number: number;
            revision: number;
            /** @description The amounts that a step with a `ceiling` has reserved. */
            reserved?: {
                [key: string]: number;
            };
            /** @description True if the step got only a part of the budget, and could have reserved more by waiting. */
            is_share?: boolean;
        };
        /**
         * StepsNotice
         * @description Tells a running attempt that an answer or a child's outcome may have arrived. Read the steps if `last_number` is new.
         */
        StepsNotice: {
            task_id: string;
            epoch: number;
            last_number: number;
        };
        /**
         * StreamLine
         * @description One line of an agent's stream. Exactly one field is set.
         *
         *     `ping` is the first line, and is sent again after 5 s without other lines. `end` gives the reason why the stream closes. After
         *     `stopping`, connect to another node. After `stale_agent` or `unknown_agent`, register again. `superseded` means that the agent
         *     has opened a newer stream.
         */
        StreamLine: {
            assign?: components["schemas"]["Assignment"];
            command?: components["schemas"]["AgentCommand"];
            call?: components["schemas"]["Call"];
            steps?: components["schemas"]["StepsNotice"];
            ping?: number;
            /** @enum {string} */
            end?: "stale_agent" | "stopping" | "superseded" | "unknown_agent";
        };
        /**
         * Submitted
         * @description An accepted submit. The status is `deleted` if the idempotency key belongs to a task that no longer exists.
         */
        Submitted: {
            id: string;
            status: ("blocked" | "delayed" | "waiting" | "ready" | "assigned" | "running" | "cancelling" | "input_required" | "parked" | "completed" | "failed" | "skipped" | "cancelled") | "deleted";
            revision: number;
            warnings?: components["schemas"]["Warned"][];
        };
        /** Task */
        Task: {
            id: string;
            parent_task_id: string | null;
            name: string | null;
            task_type: string;
            task_data: unknown;
            /** @enum {string} */
            status: "blocked" | "delayed" | "waiting" | "ready" | "assigned" | "running" | "cancelling" | "input_required" | "parked" | "completed" | "failed" | "skipped" | "cancelled";
            assigned_agent_id: string | null;
            /** Format: date-time */
            created_at: string;
            started_at: string | null;
            completed_at: string | null;
            dependencies: string[];
            priority: number;
            retry_count: number;
            epoch: number;
            revision: number;
            attempts: number;
            tenant: string;
            labels: {
                [key: string]: string;
            };
            requirements: components["schemas"]["Requirements"];
            on_dependency_failure: string;
            optional: boolean;
            not_before: string | null;
            deadline: string | null;
            timeouts: components["schemas"]["Timeouts"];
            retry: components["schemas"]["RetryPolicy"] | null;
            idempotent: boolean;
            preemptible: boolean;
            size_hint: number;
            cost_estimate: {
                [key: string]: number;
            };
            expected_ms: number;
            consumes: string[];
            produces: string[];
            progress: number;
            progress_message: string | null;
            error: components["schemas"]["TaskError"] | null;
            cost: {
                [key: string]: number;
            };
            /**
             * Format: date-time
             * @description The time at which the schedule was due, if a schedule has submitted the task or one of its ancestors.
             */
            due_at?: string;
            /** @description The session of which the task is a turn. */
            session?: string;
            /** @description The session of the turn from which the task was forked. A fork cannot read or change it. */
            forked_session?: string;
            budget?: string | null;
            max_cost?: {
                [key: string]: number;
            };
            quotas?: string[];
            /** @default null */
            join?: components["schemas"]["JoinState"] | null;
            negotiate?: components["schemas"]["Negotiate"];
            /** @description The question that the task is waiting on. Present only in the status `input_required`. */
            waits_for?: components["schemas"]["Question"];
            /** @description The task's open questions and signal waits, oldest first. Limited to 1 MiB, or to 64 KiB when the task is part of a list. */
            questions?: components["schemas"]["Question"][];
            /** @description Number of signals, by name, that were sent to the task and have not been received yet. */
            signals_queued?: {
                [key: string]: number;
            };
            warnings?: components["schemas"]["TaskWarning"][];
            /** @description The task was cancelled while it was suspended, and gets a last attempt to clean up. */
            cancel_requested?: boolean;
            forked_from?: string;
            /** @description For a failed or parked task, the agent that reported the failure. */
            failed_on?: string;
            /** @description The `task_id`, and the step's `name`, `key` and `n`, of the call that awaited the task. A task of a graph has it once the awaited graph has failed or been cancelled. After its end, such a task runs again only through a retry of that caller. */
            awaited_by?: Record<string, unknown>;
            steps?: components["schemas"]["StepSummary"];
            /** @default null */
            result?: unknown;
            reads?: string[];
            writes?: string[];
            conflict_policy?: ("negotiate" | "priority" | "reject" | "rollback_retry" | "timestamp" | "wait") | components["schemas"]["ConflictRule"];
            resume_over_budget?: boolean;
            hold_while_waiting?: boolean;
            protect_claims?: boolean;
            concurrency?: components["schemas"]["Concurrency"];
            rate_limit?: components["schemas"]["RateLimit"];
            gang?: components["schemas"]["Gang"];
            reuse?: string;
            /** @description The id of the equal task whose result this task has taken instead of running. */
            reused_from?: string;
            /** @description Present while the task waits for the result of an equal task. */
            awaits_equal?: boolean;
            clone_id?: string;
            /** @description The id of the original task, if this task is a clone that runs the same work alongside a slow attempt. */
            clone_of?: string;
            /** @description The agent that has prefetched the task and will start it when one of its attempts finishes. */
            fetched_ahead_by?: string;
            checkpoint?: unknown;
            excluded_agents?: string[];
            children?: components["schemas"]["Child"][];
            /** @description Present when the children take more than 20 MiB. Pass it as `cursor` to get the next ones. */
            children_next_cursor?: string;
            events?: components["schemas"]["TimelineEvent"][];
        };
        /**
         * TaskCost
         * @description The cost of a task by unit, including all of its attempts and steps. Money is in millionths of `currency`.
         *
         *     `own` is the cost of the task alone, and `total` includes the descendants that retention has not deleted. `tasks` is the
         *     number of tasks that were added up. If there are more than 20,000, `complete` is false and `total` covers only a part of them.
         *     `max_cost` is the state of the task's limit, if it has one.
         */
        TaskCost: {
            task_id: string;
            currency: string;
            total: {
                [key: string]: number;
            };
            own: {
                [key: string]: number;
            };
            tasks: number;
            complete: boolean;
            /** @description Number of tasks that have taken the result of an equal task. `saved` is what those results had cost. */
            reused?: number;
            saved?: {
                [key: string]: number;
            };
            max_cost?: {
                [key: string]: components["schemas"]["BudgetUnit"];
            };
        };
        /** TaskError */
        TaskError: {
            code: string;
            message: string;
            retryable: boolean;
            /** @description The root cause. Present only for the code `child_failed`, and only when a single task is read. */
            cause?: components["schemas"]["Cause"];
        };
        /**
         * TaskFinished
         * @description The outcome of an attempt. Send `result` with the status `completed`, or `error` with the status `failed`.
         */
        TaskFinished: {
            task_id: string;
            epoch: number;
            /** @enum {string} */
            status: "completed" | "failed";
            result?: unknown;
            error?: components["schemas"]["FailureError"];
            /** @default {} */
            cost?: {
                [key: string]: number | (number | string);
            };
            quality?: number;
            /**
             * @description The keys that the result depends on, each with the revision that was read, or 0 for a missing key.
             * @default {}
             */
            read_revisions?: {
                [key: string]: number;
            };
            session?: components["schemas"]["SessionUpdate"];
        };
        /**
         * TaskList
         * @description A page of tasks. A search takes a limited time, so a page can be short or empty and still have a `next_cursor`.
         *
         *     `searched_until` is the creation time that the search has reached, if it has a `next_cursor`.
         */
        TaskList: {
            items: components["schemas"]["Task"][];
            next_cursor: string | null;
            revision: number;
            count?: number | null;
            searched_until?: string;
        };
        /** TaskState */
        TaskState: {
            id: string;
            /** @enum {string} */
            status: "blocked" | "delayed" | "waiting" | "ready" | "assigned" | "running" | "cancelling" | "input_required" | "parked" | "completed" | "failed" | "skipped" | "cancelled";
            epoch: number;
            revision: number;
            /** @description The id of a conflict. Present if a completion was discarded because keys that the task read have changed. */
            conflict?: string;
        };
        /**
         * TaskSubmit
         * @description One task. With `decompose` it becomes the parent of a graph.
         *
         *     `max_cost` limits the spending of the task and all its children. It is an amount of money such as `"0.50 USD"`, an integer
         *     number of millionths, or an object with a limit for each unit (docs/guides/budgets.md).
         *
         *     With `session`, the task is the next turn of that session. If an earlier turn is unfinished, `when_busy` decides whether the
         *     task waits, is rejected, cancels the turn that has started, or cancels those that have not (docs/guides/conversations.md).
         */
        TaskSubmit: {
            task_type: string;
            id?: string;
            /** @default  */
            name?: string;
            task_data?: unknown;
            priority?: number;
            requirements?: components["schemas"]["Requirements"];
            /** @default [] */
            dependencies?: string[];
            /**
             * @default fail
             * @enum {string}
             */
            on_dependency_failure?: "fail" | "run" | "skip";
            /** @default false */
            optional?: boolean;
            /**
             * Format: date-time
             * @description An RFC 3339 time with a time zone.
             */
            not_before?: string;
            /**
             * Format: date-time
             * @description An RFC 3339 time with a time zone.
             */
            deadline?: string;
            timeouts?: components["schemas"]["Timeouts"];
            retry?: components["schemas"]["RetryPolicy"];
            /** @default false */
            idempotent?: boolean;
            /**
             * @description Whether a much more urgent task may interrupt this one at any point outside an effect. Without this option, the task can still be preempted after it has saved a checkpoint, or in the first tenth of its predicted duration. A member of a gang is preempted only with this option. No attempt is ever moved inside an effect.
             * @default false
             */
            preemptible?: boolean;
            /** @default 0 */
            size_hint?: number;
            /** @default 0 */
            expected_ms?: number;
            /** @default {} */
            cost_estimate?: {
                [key: string]: number | (number | string);
            };
            budget?: string;
            quotas?: string[];
            concurrency?: components["schemas"]["Concurrency"];
            rate_limit?: components["schemas"]["RateLimit"];
            gang?: components["schemas"]["Gang"];
            /** @default [] */
            reads?: string[];
            /** @default [] */
            writes?: string[];
            conflict_policy?: ("negotiate" | "priority" | "reject" | "rollback_retry" | "timestamp" | "wait") | components["schemas"]["ConflictRule"];
            /** @default true */
            hold_while_waiting?: boolean;
            /** @default [] */
            consumes?: string[];
            /** @default [] */
            produces?: string[];
            negotiate?: components["schemas"]["Negotiate"];
            decompose?: components["schemas"]["Decompose"];
            tenant?: string;
            labels?: {
                [key: string]: string;
            };
            idempotency_key?: string;
            max_cost?: number | {
                [key: string]: number | (number | string);
            } | string;
            session?: string;
            /**
             * @default queue
             * @enum {string}
             */
            when_busy?: "interrupt" | "queue" | "reject" | "replace";
            /**
             * @description The session's title, if this turn creates the session.
             * @default
             */
            session_title?: string;
            /**
             * @description Whether a task that has steps resumes if its budget is exhausted by then.
             * @default false
             */
            resume_over_budget?: boolean;
            /**
             * @description The version of the task's recipe. With it, the task can take the result of an equal task instead of running.
             * @default
             */
            reuse?: string;
            /** @description Whether the task keeps its `reads` and `writes` from its start to its end, also between attempts. By default, the cluster's settings decide. */
            protect_claims?: boolean;
            /**
             * @description Only null is accepted. A running task adds children with `expand`.
             * @default null
             */
            parent_task_id?: null;
        };
        /**
         * TaskWarning
         * @description A warning that the task's result may be wrong. A task keeps its first 32 distinct warnings.
         */
        TaskWarning: {
            code: string;
            /** @default  */
            message?: string;
        };
        /** TimelineEvent */
        TimelineEvent: {
            type: string;
            /** Format: date-time */
            at: string;
            revision: number;
            epoch: number;
            agent_id: string | null;
            reason: string | null;
            /** @description The `name` and `token` of the person whose answer made the task ready. */
            answered_by?: {
                [key: string]: string | null;
            };
        };
        /**
         * Timeouts
         * @description A task's timeouts in milliseconds, where 0 means no timeout.
         *
         *     `queue_ms` limits the time in the status `ready`, `run_ms` one attempt, and `total_ms` the time from submit until the task
         *     finishes.
         */
        Timeouts: {
            /** @default 0 */
            queue_ms?: number;
            /** @default 0 */
            run_ms?: number;
            /** @default 0 */
            total_ms?: number;
        };
        /**
         * TrackedRead
         * @description A task's latest read of one key.
         */
        TrackedRead: {
            revision: number;
            /** @description The number of the first step that rests on the read. */
            from_number: number;
            /** @description The reads of the key that were recorded up to this step are settled, because the task or a descendant has overwritten them. 0 for none. */
            settled_number: number;
            /** @description Whether a change of the key is still a conflict. */
            is_open: boolean;
            /** @description Whether the key has changed and the task's policy accepts that. A replay then reads the key at `revision`. */
            is_accepted: boolean;
        };
        /**
         * TypeDefaults
         * @description The default retry policy and attempt timeout of a task type. Each applies to the tasks that do not set their own.
         */
        TypeDefaults: {
            retry?: components["schemas"]["RetryPolicy"];
            /** @default 0 */
            run_ms?: number;
        };
        /**
         * Waits
         * @description One link in a deadlock cycle: an owner and the lock that it is waiting for.
         */
        Waits: {
            wants: string;
            owner?: string | null;
            task_id?: string;
            epoch?: number;
        };
        /**
         * Warned
         * @description A warning about a likely problem with a submit. `field` is a JSON pointer into the request body.
         */
        Warned: {
            /** @enum {string} */
            code: "deadline_missed" | "no_agent";
            field: string;
            detail: string;
        };
    };
    responses: never;
    parameters: never;
    requestBodies: never;
    headers: never;
    pathItems: never;
}
export type AgentCommand = components['schemas']['AgentCommand'];
export type Answer = components['schemas']['Answer'];
export type Assignment = components['schemas']['Assignment'];
export type AwaitBody = components['schemas']['AwaitBody'];
export type BlobCopy = components['schemas']['BlobCopy'];
export type BlobUpload = components['schemas']['BlobUpload'];
export type BudgetPut = components['schemas']['BudgetPut'];
export type BudgetQuestion = components['schemas']['BudgetQuestion'];
export type BudgetShown = components['schemas']['BudgetShown'];
export type BudgetUnit = components['schemas']['BudgetUnit'];
export type Call = components['schemas']['Call'];
export type CancelBody = components['schemas']['CancelBody'];
export type CapabilityNeed = components['schemas']['CapabilityNeed'];
export type Cause = components['schemas']['Cause'];
export type Child = components['schemas']['Child'];
export type Concurrency = components['schemas']['Concurrency'];
export type ConflictRule = components['schemas']['ConflictRule'];
export type CustomersSpending = components['schemas']['CustomersSpending'];
export type DagSubmit = components['schemas']['DagSubmit'];
export type Decompose = components['schemas']['Decompose'];
export type EffectInDoubt = components['schemas']['EffectInDoubt'];
export type FailureError = components['schemas']['FailureError'];
export type Fault = components['schemas']['Fault'];
export type Gang = components['schemas']['Gang'];
export type HandBackBody = components['schemas']['HandBackBody'];
export type HeartbeatAnswer = components['schemas']['HeartbeatAnswer'];
export type HeldAnswer = components['schemas']['HeldAnswer'];
export type Holder = components['schemas']['Holder'];
export type Join = components['schemas']['Join'];
export type JoinState = components['schemas']['JoinState'];
export type KeptEffect = components['schemas']['KeptEffect'];
export type KeyVersion = components['schemas']['KeyVersion'];
export type LateItems = components['schemas']['LateItems'];
export type LogLine = components['schemas']['LogLine'];
export type MapChild = components['schemas']['MapChild'];
export type MapResults = components['schemas']['MapResults'];
export type Negotiate = components['schemas']['Negotiate'];
export type OutputAnswer = components['schemas']['OutputAnswer'];
export type OutputEvent = components['schemas']['OutputEvent'];
export type OutputSpan = components['schemas']['OutputSpan'];
export type OutputWrite = components['schemas']['OutputWrite'];
export type OutputWritten = components['schemas']['OutputWritten'];
export type PeriodSpending = components['schemas']['PeriodSpending'];
export type Problem = components['schemas']['Problem'];
export type Question = components['schemas']['Question'];
export type QuestionBody = components['schemas']['QuestionBody'];
export type QuotaPut = components['schemas']['QuotaPut'];
export type QuotaShown = components['schemas']['QuotaShown'];
export type QuotaUse = components['schemas']['QuotaUse'];
export type RateLimit = components['schemas']['RateLimit'];
export type RecordsChanged = components['schemas']['RecordsChanged'];
export type Registered = components['schemas']['Registered'];
export type ReportAnswer = components['schemas']['ReportAnswer'];
export type ReportedItem = components['schemas']['ReportedItem'];
export type ReportedResult = components['schemas']['ReportedResult'];
export type Requirements = components['schemas']['Requirements'];
export type ResultPart = components['schemas']['ResultPart'];
export type Retried = components['schemas']['Retried'];
export type RetryBody = components['schemas']['RetryBody'];
export type RetryPolicy = components['schemas']['RetryPolicy'];
export type Schedule = components['schemas']['Schedule'];
export type ScheduleRun = components['schemas']['ScheduleRun'];
export type ScheduleRuns = components['schemas']['ScheduleRuns'];
export type ScheduleShown = components['schemas']['ScheduleShown'];
export type SessionItems = components['schemas']['SessionItems'];
export type SessionList = components['schemas']['SessionList'];
export type SessionShown = components['schemas']['SessionShown'];
export type SessionUpdate = components['schemas']['SessionUpdate'];
export type SessionWrite = components['schemas']['SessionWrite'];
export type SessionWritten = components['schemas']['SessionWritten'];
export type Spending = components['schemas']['Spending'];
export type SpendingLine = components['schemas']['SpendingLine'];
export type StepError = components['schemas']['StepError'];
export type StepIdentity = components['schemas']['StepIdentity'];
export type StepPage = components['schemas']['StepPage'];
export type StepRecord = components['schemas']['StepRecord'];
export type StepShown = components['schemas']['StepShown'];
export type StepSummary = components['schemas']['StepSummary'];
export type StepsChanged = components['schemas']['StepsChanged'];
export type StepsNotice = components['schemas']['StepsNotice'];
export type StreamLine = components['schemas']['StreamLine'];
export type Submitted = components['schemas']['Submitted'];
export type Task = components['schemas']['Task'];
export type TaskCost = components['schemas']['TaskCost'];
export type TaskError = components['schemas']['TaskError'];
export type TaskFinished = components['schemas']['TaskFinished'];
export type TaskList = components['schemas']['TaskList'];
export type TaskState = components['schemas']['TaskState'];
export type TaskSubmit = components['schemas']['TaskSubmit'];
export type TaskWarning = components['schemas']['TaskWarning'];
export type TimelineEvent = components['schemas']['TimelineEvent'];
export type Timeouts = components['schemas']['Timeouts'];
export type TrackedRead = components['schemas']['TrackedRead'];
export type TypeDefaults = components['schemas']['TypeDefaults'];
export type Waits = components['schemas']['Waits'];
export type Warned = components['schemas']['Warned'];
export type $defs = Record<string, never>;
export type operations = Record<string, never>;
