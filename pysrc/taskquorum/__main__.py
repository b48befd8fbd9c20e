"""The `taskquorum` command, also as `python -m taskquorum`."""

from taskquorum.common.process import end_on_sigterm


def main() -> None:
    """Runs the command line of this process and exits."""
    end_on_sigterm()
    # After that, for it takes a while, and a container may be stopped meanwhile.
    from taskquorum.cli import main as command

    command()


if __name__ == "__main__":
    main()
