"""Custom contract types for importlinter.toml."""

from __future__ import annotations

from collections.abc import Collection
from graphlib import CycleError, TopologicalSorter
from typing import Any

from grimp import ImportGraph, build_graph
from importlinter import Contract, ContractCheck, fields, output


class _LineContract(Contract):
    """A contract whose check lists its violations in `metadata["wrong"]`, one per line."""

    def render_broken_contract(self, check: ContractCheck) -> None:
        for line in check.metadata["wrong"]:
            output.print_error(line)


class AllowedContract(_LineContract):
    """Requires a package to import only its own modules, the listed modules and external packages."""

    source_package: Any = fields.ModuleField()
    allowed_modules: Any = fields.SetField(subfield=fields.ModuleField())

    def check(self, graph: ImportGraph, verbose: bool, **kwargs: Any) -> ContractCheck:
        package = {self.source_package.name, *graph.find_descendants(self.source_package.name)}
        allowed = package | {module.name for module in self.allowed_modules}
        wrong = [
            f"{module} -> {imported}"
            for module in sorted(package)
            for imported in sorted(graph.find_modules_directly_imported_by(module) - allowed)
            if not graph.is_module_squashed(imported)
        ]
        return ContractCheck(kept=not wrong, metadata={"wrong": wrong})


class AcyclicContract(_LineContract):
    """Forbids import cycles between modules, including those that exist only for typing.

    `typing_only` lists imports that may close a cycle, each as `importer -> imported`. Such an import must be under
    `if TYPE_CHECKING:`, and must be removed from the list once no cycle needs it.
    """

    typing_only: Any = fields.ListField(subfield=fields.StringField(), required=False)

    def check(self, graph: ImportGraph, verbose: bool, **kwargs: Any) -> ContractCheck:
        allowed = {(importer, imported) for importer, imported in (line.split(" -> ") for line in self.typing_only or ())}
        at_run_time = build_graph(*self.session_options["root_packages"], exclude_type_checking_imports=True, cache_dir=None)
        wrong = [" <- ".join(cycle) for cycle in (find_cycle(graph, allowed), find_cycle(at_run_time, ())) if cycle]
        if not wrong:
            wrong = [
                f"{' -> '.join(pair)} closes no cycle. Remove it from typing_only"
                for pair in sorted(allowed)
                if not find_cycle(graph, allowed - {pair})
            ]
        return ContractCheck(kept=not wrong, metadata={"wrong": wrong})


def find_cycle(graph: ImportGraph, ignored: Collection[tuple[str, str]]) -> list[str]:
    """Returns the modules of one import cycle that uses none of the `ignored` imports, or an empty list."""
    imports = {
        module: {imported for imported in graph.find_modules_directly_imported_by(module) if (module, imported) not in ignored}
        for module in graph.modules
    }
    try:
        TopologicalSorter(imports).prepare()
    except CycleError as error:
        return list(error.args[1])
    return []


class PrivateContract(_LineContract):
    """Requires each module with the name `module_name` in `package` to be imported only from its own folder."""

    package: Any = fields.ModuleField()
    module_name: Any = fields.StringField()

    def check(self, graph: ImportGraph, verbose: bool, **kwargs: Any) -> ContractCheck:
        wrong = [
            f"{importer} -> {module}"
            for module in sorted(graph.find_descendants(self.package.name))
            if module.endswith(f".{self.module_name}")
            for importer in sorted(graph.find_modules_that_directly_import(module))
            if importer.rpartition(".")[0] != module.rpartition(".")[0]
        ]
        return ContractCheck(kept=not wrong, metadata={"wrong": wrong})
