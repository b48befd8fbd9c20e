"""The fault suites. Each module exports one `SUITE`, and is imported only when it is needed."""

import importlib
import pkgutil

from tests.fault_suites.suite import Suite


def names() -> list[str]:
    """Returns the names of all suites in alphabetical order."""
    return sorted(module.name for module in pkgutil.iter_modules(__path__) if not module.name.startswith("_"))


def load(name: str) -> Suite:
    """Imports a suite by name. Raises ModuleNotFoundError if it does not exist, or TypeError if its `SUITE` is invalid."""
    suite = importlib.import_module(f"tests.fault_suites.suites.{name}").SUITE
    if not isinstance(suite, Suite) or suite.name != name:
        raise TypeError(f"tests/fault_suites/suites/{name}.py must export SUITE = Suite(name={name!r}, …)")
    return suite
