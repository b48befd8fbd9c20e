"""Entry point of `python -m tests.fault_suites`, which runs the fault suites and reports their results."""

from tests.fault_suites.cli import main

if __name__ == "__main__":
    raise SystemExit(main())
