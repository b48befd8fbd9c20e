"""Decides which resource, capability, label and task type names get a column in the scheduler's arrays.

Users choose these names, and the arrays have a row for every agent or requirement class. Two rules keep the arrays small:

* A name only gets a column if a task requires it and an agent offers it.
* The number of columns is limited for each kind of name. A tenant only gets another column while it holds fewer than remain free.

Tasks that require a name without a column must wait. If `would_gain_from_reset` returns True, the scheduler rebuilds its arrays,
which frees the columns that no task uses any more.
"""

from collections import Counter
from collections.abc import Hashable, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from taskquorum.common.protocol import VERSION_LABEL
from taskquorum_server.scheduling.agent_description import satisfies
from taskquorum_server.scheduling.feed import AgentUpdate, ClassSpec

TABLE_BITS_MAX: Final = 8 * (128 << 20)
"""Memory budget, in bits (128 MiB), for the array columns of one kind of name, such as labels. The maximum number of columns is
derived from it.
"""
SLOTS: Final = "slots"
TENANT: Final = ""
"""Reserved label key that restricts tasks to the agents that may work for their tenant. The tasks require this label, and those
agents have it.
"""
NOBODY: Final = 0
"""Index of a label and a capability that no agent has. Tasks that require it match no agent."""
SHARED: Final = 1
"""Label bit that is set for agents that work for all tenants."""
ANY_TYPE: Final = 0
"""Task type bit that is set for agents that accept every task type."""
_ALTERNATIVES: Final = "|"
"""Separates the alternatives in a required label value, as in `T4|A10`."""

Label = tuple[str, str]


class TablesOutgrownError(Exception):
    """There are now so many agents or requirement classes that the scheduler's arrays exceed their memory budget.

    The scheduler must rebuild its arrays from scratch, with fewer columns.
    """


class Table[Name: Hashable]:
    """Assigns array columns to one kind of requirement name: resources, capabilities, labels or task types."""

    def __init__(self, first: int, class_bits: int, agent_bits: int, least: int, most: int) -> None:
        """Creates an empty table whose columns below `first` are reserved.

        A column costs `class_bits` per class and `agent_bits` per agent. The column limit stays between `least` and `most`.
        """
        self.at: dict[Name, int] = {}
        self.width = first
        self.offered: set[Name] = set()
        self.waiting: dict[Name, list[int]] = {}
        """Maps each name that has no array column yet to the requirement classes that need it."""
        self.has_refused = False
        self._bits = (class_bits, agent_bits)
        self._least = least
        self._most = most
        self._limit = most
        self._owners: dict[Name, str] = {}
        self._owned: Counter[str] = Counter()

    def set_rows(self, classes: int, agents: int) -> None:
        """Recomputes how many columns fit in the memory budget with this many requirement classes and agents.

        Raises TablesOutgrownError if more than twice that many columns are already in use.
        """
        column_bits = classes * self._bits[0] + agents * self._bits[1]
        self._limit = min(max(TABLE_BITS_MAX // column_bits, self._least), self._most)
        if len(self._owners) > 2 * self._limit:
            raise TablesOutgrownError

    def add(self, name: Name, owner: str) -> bool:
        """Assigns an array column to a name on behalf of the tenant `owner`.

        Returns False, and assigns nothing, if that tenant already holds at least as many columns as remain free.
        """
        if self._owned[owner] >= self._limit - len(self._owners):
            self.has_refused = True
            return False
        self.at[name] = self.width
        self.width += 1
        self._owners[name] = owner
        self._owned[owner] += 1
        return True

    def would_have_room(self, in_use: set[Name], owners: set[str]) -> bool:
        """Returns whether any tenant in `owners` could get another array column if names not in `in_use` gave up theirs."""
        owned = Counter(owner for name, owner in self._owners.items() if name in in_use)
        free = self._limit - owned.total()
        return any(owned[owner] < free for owner in owners)


class Requirement(NamedTuple):
    """A resource, capability, label or task type that tasks require, and the `Table` that assigns its array column."""

    table: Table[Any]
    name: Any


class NameColumns:
    """Assigns columns in the scheduler's arrays to the names of resources, capabilities, labels and task types."""

    def __init__(self) -> None:
        self.resources: Table[str] = Table(1, class_bits=64, agent_bits=256, least=128, most=512)
        self.resources.at[SLOTS] = 0
        # Column 0 is reserved for NOBODY. The kernels read capability columns in pairs, so column 1 is reserved too.
        self.capabilities: Table[str] = Table(2, class_bits=0, agent_bits=224, least=128, most=4_096)
        self.labels: Table[Label] = Table(2, class_bits=1, agent_bits=1, least=8_192, most=65_536)
        self.types: Table[str] = Table(1, class_bits=0, agent_bits=1, least=8_192, most=262_144)
        self.bits_of: dict[Label, list[int]] = {(TENANT, ""): [SHARED]}
        """Maps each agent label to the bits of the label requirements that it satisfies."""
        self._tables: tuple[Table[Any], ...] = (self.resources, self.capabilities, self.labels, self.types)
        self._versions: set[str] = set()
        self._choices: dict[str, set[str]] = {}
        """Required label values that list alternatives, such as `T4|A10`, by label key."""

    @property
    def width(self) -> int:
        """Total number of columns in all tables. It increases whenever a name gets a column."""
        return sum(table.width for table in self._tables)

    @property
    def has_refused(self) -> bool:
        return any(table.has_refused for table in self._tables)

    def set_rows(self, classes: int, agents: int) -> None:
        """Recomputes how many columns fit in memory with this many requirement classes and agents.

        Raises TablesOutgrownError if the columns already in use far exceed the new limit.
        """
        for table in self._tables:
            table.set_rows(classes, agents)

    def require(self, spec: ClassSpec) -> None:
        """Records the task type, resources, capabilities and labels that a new class of tasks requires.

        Call `add_columns` afterwards to give them array columns.
        """
        for table, name in self.requirements(spec):
            if name not in table.at:
                table.waiting.setdefault(name, []).append(spec.klass)
        for key, value in spec.labels:
            if _ALTERNATIVES in value or key == VERSION_LABEL:
                self._choices.setdefault(key, set()).add(value)

    def add_columns(self, spec: ClassSpec) -> list[int]:
        """Assigns array columns to the names that a class of tasks requires, if an agent offers them and there is room.

        Returns all classes that were waiting for one of the new columns.
        """
        changed: list[int] = []
        for table, name in self.requirements(spec):
            if name not in table.at and self._is_offered(table, name) and table.add(name, spec.owner):
                changed += table.waiting.pop(name, ())
                if table is self.labels:
                    for label in self._satisfying(name):
                        self.bits_of.setdefault(label, []).append(table.at[name])
        return changed

    def offer(self, agents: Sequence[AgentUpdate]) -> list[int]:
        """Records the resources, capabilities, labels and task types that these agents offer.

        Returns the requirement classes that were waiting for an agent to offer one of them.
        """
        labels = {label for agent in agents for label in (*agent.labels, agent.version_label, (TENANT, agent.tenant))}
        waiting = self._offer_alternatives(labels - self.labels.offered)
        declared: tuple[set[Any], ...] = (
            {name for agent in agents for name, _ in agent.resources},
            {name for agent in agents for name, _ in agent.capabilities},
            labels,
            {name for agent in agents for name in agent.task_types},
        )
        for table, names in zip(self._tables, declared, strict=True):
            waiting += [klass for name in names - table.offered for klass in table.waiting.get(name, ())]
            table.offered |= names
        return waiting

    def _offer_alternatives(self, new_labels: set[Label]) -> list[int]:
        new_values: dict[str, set[str]] = {}
        for key, value in new_labels:
            new_values.setdefault(key, set()).add(value)
        self._versions |= new_values.get(VERSION_LABEL, set())
        waiting: list[int] = []
        for key, values in new_values.items():
            for choice in self._choices.get(key, ()):
                for value in values.intersection(self._accepted(key, choice)):
                    if (bit := self.labels.at.get((key, choice))) is not None:
                        self.bits_of.setdefault((key, value), []).append(bit)
                    waiting += self.labels.waiting.get((key, choice), ())
        return waiting

    def requirements(self, spec: ClassSpec) -> Iterator[Requirement]:
        yield Requirement(self.types, spec.task_type)
        for name, _, _ in spec.capabilities:
            yield Requirement(self.capabilities, name)
        for name, _ in spec.resources:
            yield Requirement(self.resources, name)
        for label in spec.labels:
            yield Requirement(self.labels, label)
        if spec.tenant:
            yield Requirement(self.labels, (TENANT, spec.tenant))

    def is_refused(self, table: Table[Any], name: Any) -> bool:
        """Returns whether the scheduler had no room to track a required name, such as a label, that an agent offers."""
        return name not in table.at and self._is_offered(table, name)

    def would_gain_from_reset(self, live: Iterable[ClassSpec]) -> bool:
        """Returns whether rebuilding the scheduler's arrays would free a column that a current task is waiting for.

        A rebuild frees the columns of names that only finished tasks required. `live` lists the requirements of current tasks.
        """
        in_use: dict[Table[Any], set[Any]] = {table: set() for table in self._tables if table.has_refused}
        refused: dict[Table[Any], set[str]] = {table: set() for table in in_use}
        for spec in live:
            for table, name in self.requirements(spec):
                if table in in_use:
                    in_use[table].add(name)
                    if self.is_refused(table, name):
                        refused[table].add(spec.owner)
        return any(table.would_have_room(names, refused[table]) for table, names in in_use.items())

    def _is_offered(self, table: Table[Any], name: Any) -> bool:
        return name in table.offered or (table is self.labels and name[0] != TENANT and bool(self._satisfying(name)))

    def _satisfying(self, label: Label) -> set[Label]:
        """Returns the offered labels that satisfy a required label."""
        key, value = label
        if key == TENANT:
            return {label, (TENANT, "")}
        return {(key, one) for one in self._accepted(key, value)} & self.labels.offered

    def _accepted(self, key: str, wanted: str) -> list[str]:
        if key == VERSION_LABEL:
            return [one for one in self._versions if satisfies(key, wanted, one)]
        return [wanted, *wanted.split(_ALTERNATIVES)]
