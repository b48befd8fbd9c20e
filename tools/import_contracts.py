"""Kinds of rules for importlinter.toml that import-linter lacks."""

from __future__ import annotations

from graphlib import CycleError, TopologicalSorter
from typing import Any

from grimp import ImportGraph
from importlinter import Contract, ContractCheck, fields, output


class AllowedContract(Contract):
    """A package that imports only itself, what is listed, and what others publish."""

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

    def render_broken_contract(self, check: ContractCheck) -> None:
        for line in check.metadata["wrong"]:
            output.print_error(line)


class AcyclicContract(Contract):
    """No module is imported by what it imports."""

    def check(self, graph: ImportGraph, verbose: bool, **kwargs: Any) -> ContractCheck:
        imports = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}
        try:
            TopologicalSorter(imports).prepare()
        except CycleError as error:
            return ContractCheck(kept=False, metadata={"cycle": error.args[1]})
        return ContractCheck(kept=True)

    def render_broken_contract(self, check: ContractCheck) -> None:
        output.print_error(" <- ".join(check.metadata["cycle"]))
