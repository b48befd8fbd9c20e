"""Custom contract types for importlinter.toml."""

from __future__ import annotations

from graphlib import CycleError, TopologicalSorter
from typing import Any

from grimp import ImportGraph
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
    """Forbids import cycles between modules, including those that exist only for typing."""

    def check(self, graph: ImportGraph, verbose: bool, **kwargs: Any) -> ContractCheck:
        cycle = find_cycle(graph)
        return ContractCheck(kept=not cycle, metadata={"wrong": [" <- ".join(cycle)] if cycle else []})


def find_cycle(graph: ImportGraph) -> list[str]:
    """Returns the modules of one import cycle, or an empty list."""
    imports = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}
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
