"""The entry point of the `taskquorum` command and of `python -m taskquorum`."""

from taskquorum.common.process import end_on_sigterm


def main() -> None:
    """Runs the command line and exits."""
    end_on_sigterm()
    # This import is slow, so it comes after the SIGTERM handler is installed. A container can be stopped in the meantime.
    from taskquorum.cli import main as command

    command()


if __name__ == "__main__":
    main()
