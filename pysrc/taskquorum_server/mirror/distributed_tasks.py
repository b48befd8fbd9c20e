"""Provides `distributed_tasks`, either as a view of `tasks` or as a standard table that triggers on `tasks` keep up to date.

This is not a migration, because a migration runs only once, and a user may create or remove an object of this name later.
"""

from __future__ import annotations

import logging
from typing import Any, Final

from taskquorum_server.mirror.session import MirrorError
from taskquorum_server.mirror.standard import DISTRIBUTED_TASKS

LOG = logging.getLogger("taskquorum.mirror")

FILL_S: Final = 6 * 3_600.0
"""Time limit for copying the tasks that were mirrored before the table was adopted."""

_SELECT: Final = """
    SELECT id, parent_task_id, task_type, {data} AS task_data, status, assigned_agent_id,
           created_at AT TIME ZONE 'UTC' AS created_at,
           started_at AT TIME ZONE 'UTC' AS started_at,
           completed_at AT TIME ZONE 'UTC' AS completed_at,
           to_jsonb(dependencies) AS dependencies, priority, retry_count
    FROM {source}"""

_OWN_VIEW_COMMENT: Final = "Created by the taskquorum mirror."
_CREATE_VIEW: Final = f"""
CREATE VIEW distributed_tasks AS {_SELECT.format(data="task_data", source="tasks")};
COMMENT ON VIEW distributed_tasks IS '{_OWN_VIEW_COMMENT}';
"""
_SELECT_COMMENT: Final = "SELECT obj_description(to_regclass(quote_ident(current_schema()) || '.distributed_tasks'), 'pg_class')"
_HAS_TYPE: Final = "SELECT to_regtype(quote_ident(current_schema()) || '.distributed_tasks') IS NOT NULL"

_NAMES: Final = [column.name for column in DISTRIBUTED_TASKS.columns]


def _copy_from(source: str) -> str:
    """Returns a statement that copies the rows of `source`, which has the columns of `tasks`."""
    rows = _SELECT.format(data="coalesce(task_data, 'null')", source=source)
    updates = ", ".join(f"{name} = excluded.{name}" for name in _NAMES[1:])
    return f"INSERT INTO distributed_tasks ({', '.join(_NAMES)}) {rows} ON CONFLICT (id) DO UPDATE SET {updates}"


_START_COPYING: Final = f"""
CREATE FUNCTION mirror_copy_tasks() RETURNS trigger LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    {_copy_from("changed")};
    RETURN NULL;
END $$;
CREATE TRIGGER mirror_copy_new_tasks AFTER INSERT ON tasks
    REFERENCING NEW TABLE AS changed EXECUTE FUNCTION mirror_copy_tasks();
CREATE TRIGGER mirror_copy_changed_tasks AFTER UPDATE ON tasks
    REFERENCING NEW TABLE AS changed EXECUTE FUNCTION mirror_copy_tasks();
"""
_STOP_COPYING: Final = "DROP FUNCTION mirror_copy_tasks() CASCADE"
_IS_COPYING: Final = "SELECT to_regproc(quote_ident(current_schema()) || '.mirror_copy_tasks') IS NOT NULL"


async def set_up(connection: Any, *, may_adopt: bool, needs_table: bool) -> None:
    """Makes `distributed_tasks` show the mirrored tasks, unless the name belongs to a user's object. Call it in a transaction.

    With `may_adopt`, an empty standard table is adopted. With `needs_table`, the standard table is adopted or created, and
    MirrorError is raised if that is not possible.
    """
    if await connection.fetchval(_IS_COPYING):
        if await DISTRIBUTED_TASKS.exists(connection):
            return
        await connection.execute(_STOP_COPYING)
    if await connection.fetchval(_SELECT_COMMENT) == _OWN_VIEW_COMMENT:
        if not needs_table:
            return
        await connection.execute("DROP VIEW distributed_tasks")

    # Views and tables also take a type's name.
    is_name_taken = await DISTRIBUTED_TASKS.is_name_taken(connection) or await connection.fetchval(_HAS_TYPE)
    if not is_name_taken:
        if not needs_table:
            await connection.execute(_CREATE_VIEW)
            return
        await DISTRIBUTED_TASKS.create(connection)

    obstacle = await DISTRIBUTED_TASKS.obstacle(connection)
    if obstacle is None and (may_adopt or needs_table):
        await connection.execute(_START_COPYING)
        await connection.execute(_copy_from("tasks"), timeout=FILL_S)
    elif obstacle is None:
        LOG.warning("the table distributed_tasks stays empty. To fill it, restart the mirror with --standard-tables.")
    elif needs_table:
        raise MirrorError(
            f"distributed_tasks cannot be adopted, because {obstacle}. Correct or rename it, and restart the mirror."
        )
    else:
        LOG.warning(
            'the view distributed_tasks was not created: relation "distributed_tasks" already exists, and cannot be adopted '
            "because %s. To get the view, rename that object and restart the mirror.",
            obstacle,
        )
