// Generated from the node's OpenAPI document by `make reference`. Do not edit it.

export type paths = Record<string, never>;
export type webhooks = Record<string, never>;
export interface components {
    schemas: {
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
         *         preferred.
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
         *         URLs.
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
             * @description The time for which a schedule has submitted the task or its ancestor.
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
            steps?: components["schemas"]["StepSummary"];
            /** @default null */
            result?: unknown;
            reads?: string[];
            writes?: string[];
            conflict_policy?: ("negotiate" | "priority" | "reject" | "rollback_retry" | "timestamp" | "wait") | components["schemas"]["ConflictRule"];
            hold_while_waiting?: boolean;
            concurrency?: components["schemas"]["Concurrency"];
            rate_limit?: components["schemas"]["RateLimit"];
            gang?: components["schemas"]["Gang"];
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
         *         happens to the other task.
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
         * Decompose
         * @description Expands the task into a graph with a `strategy`. `args` are the strategy's arguments (docs/guides/graphs.md).
         */
        Decompose: {
            /** @enum {string} */
            strategy: "dataflow" | "map_reduce" | "planner" | "template";
            args?: unknown;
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
         * Negotiate
         * @description Makes agents bid for the task before it is assigned (docs/guides/negotiation.md).
         *
         *         A round ends when all agents have responded, or after `round_ms`. `otherwise` sets what happens if no agent bids.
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
         * Problem
         * @description An error response (RFC 9457).
         *
         *         `field` is a JSON pointer into the body, or the name of a parameter or header. The remaining fields appear only with some
         *         codes. `faults` lists all errors in a graph, and `cycle` the tasks in a dependency cycle. `limit` names the limit whose value
         *         `max` was exceeded. `index` is the failed operation of a transaction. `current` is the key's current version. `circle`
         *         describes a deadlock. `oldest` and `newest` give the range that can still be read. `scopes` lists the scopes of which the
         *         token needs one.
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
            /** @description The question's id, which is unique within the task. It is absent only in `waits_for`, for a question asked through `/suspend`. */
            id?: number;
        };
        /**
         * RateLimit
         * @description A rate limit. Tasks with the same `key` start at most `per_minute` times a minute, evenly spaced.
         */
        RateLimit: {
            key: string;
            per_minute: number;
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
         * Retried
         * @description A retried or forked task.
         *
         *         `kept` (the first 256 kept effects) and `kept_count` are present if the request had `from_step`. The status is `deleted` if
         *         the idempotency key belongs to a fork that no longer exists.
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
         *         `task_data` replaces the task's data. `budget` sets new limits for the task's budget, and needs the `operate` scope.
         *         `from_step` is the `number` of the step from which the task runs again. With `from_step`, completed and cancelled tasks can be
         *         retried too. `max_cost` replaces the limit of a task that was submitted with one. `result` replaces the result of the step
         *         `from_step`, whose function then does not run.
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
        };
        /**
         * RetryPolicy
         * @description A task's retry policy.
         *
         *         `max_attempts` includes the first attempt. The delay before retry k is `backoff_ms · factor^(k−1)`, up to `max_backoff_ms`.
         *         The default maximum is one minute or `backoff_ms`, whichever is longer.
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
         * SessionItems
         * @description Consecutive items, oldest first. If `more` is true, pass `last_number` as `after` to get the next ones.
         *
         *         `dropped` counts the items that turns have ever removed from the end. Their numbers are used again, so read from the start
         *         when it has changed.
         */
        SessionItems: {
            items: unknown[];
            last_number: number;
            dropped: number;
            more: boolean;
        };
        /**
         * SessionShown
         * @description A session. A list of sessions leaves out the states.
         *
         *         Items are numbered from 1, and `last_number` is the number of the newest. `turns` counts all turns that were ever submitted.
         *         `current_turn` is the oldest unfinished one. `used_at` is when a turn was last submitted or ended.
         */
        SessionShown: {
            id: string;
            tenant: string;
            item_count: number;
            last_number: number;
            bytes: number;
            turns: number;
            unfinished_turns: number;
            current_turn: string | null;
            newest_turn: string;
            /** Format: date-time */
            created_at: string;
            /** Format: date-time */
            used_at: string;
            deleting: boolean;
            state?: unknown;
        };
        /**
         * StepSummary
         * @description A summary of a task's steps.
         *
         *         `cost` is the total charged for steps. `cost_unrecorded` is the part of it that was charged by estimate, because the attempt
         *         ended before the step was recorded.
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
             * @description The time for which a schedule has submitted the task or its ancestor.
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
            steps?: components["schemas"]["StepSummary"];
            /** @default null */
            result?: unknown;
            reads?: string[];
            writes?: string[];
            conflict_policy?: ("negotiate" | "priority" | "reject" | "rollback_retry" | "timestamp" | "wait") | components["schemas"]["ConflictRule"];
            hold_while_waiting?: boolean;
            concurrency?: components["schemas"]["Concurrency"];
            rate_limit?: components["schemas"]["RateLimit"];
            gang?: components["schemas"]["Gang"];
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
        /** TaskError */
        TaskError: {
            code: string;
            message: string;
            retryable: boolean;
            /** @description The root cause. Present only for the code `child_failed`, and only when a single task is read. */
            cause?: components["schemas"]["Cause"];
        };
        /**
         * TaskList
         * @description A page of tasks. A search takes a limited time, so a page can be short or empty and still have a `next_cursor`.
         *
         *         `searched_until` is the creation time that the search has reached, if it has a `next_cursor`.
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
         *         `max_cost` limits the spending of the task and all its children. It is an amount of money such as `"0.50 USD"`, an integer
         *         number of millionths, or an object with a limit for each unit (docs/reference/budgets.md).
         *
         *         With `session`, the task is the next turn of that session. If an earlier turn is unfinished, `when_busy` decides whether the
         *         task waits, is rejected, cancels the turn that has started, or cancels those that have not (docs/guides/conversations.md).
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
            /** @default false */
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
         *         `queue_ms` limits the time in the status `ready`, `run_ms` one attempt, and `total_ms` the time from submit until the task
         *         finishes.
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
export type BlobCopy = components['schemas']['BlobCopy'];
export type BlobUpload = components['schemas']['BlobUpload'];
export type CancelBody = components['schemas']['CancelBody'];
export type CapabilityNeed = components['schemas']['CapabilityNeed'];
export type Cause = components['schemas']['Cause'];
export type Child = components['schemas']['Child'];
export type Concurrency = components['schemas']['Concurrency'];
export type ConflictRule = components['schemas']['ConflictRule'];
export type Decompose = components['schemas']['Decompose'];
export type Fault = components['schemas']['Fault'];
export type Gang = components['schemas']['Gang'];
export type Holder = components['schemas']['Holder'];
export type JoinState = components['schemas']['JoinState'];
export type KeptEffect = components['schemas']['KeptEffect'];
export type KeyVersion = components['schemas']['KeyVersion'];
export type Negotiate = components['schemas']['Negotiate'];
export type Problem = components['schemas']['Problem'];
export type Question = components['schemas']['Question'];
export type RateLimit = components['schemas']['RateLimit'];
export type Requirements = components['schemas']['Requirements'];
export type Retried = components['schemas']['Retried'];
export type RetryBody = components['schemas']['RetryBody'];
export type RetryPolicy = components['schemas']['RetryPolicy'];
export type SessionItems = components['schemas']['SessionItems'];
export type SessionShown = components['schemas']['SessionShown'];
export type StepSummary = components['schemas']['StepSummary'];
export type Submitted = components['schemas']['Submitted'];
export type Task = components['schemas']['Task'];
export type TaskError = components['schemas']['TaskError'];
export type TaskList = components['schemas']['TaskList'];
export type TaskState = components['schemas']['TaskState'];
export type TaskSubmit = components['schemas']['TaskSubmit'];
export type TaskWarning = components['schemas']['TaskWarning'];
export type TimelineEvent = components['schemas']['TimelineEvent'];
export type Timeouts = components['schemas']['Timeouts'];
export type Waits = components['schemas']['Waits'];
export type Warned = components['schemas']['Warned'];
export type $defs = Record<string, never>;
export type operations = Record<string, never>;
