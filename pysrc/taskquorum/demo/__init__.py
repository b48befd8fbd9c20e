"""The example agents that `taskquorum dev` and `taskquorum demo` run."""
