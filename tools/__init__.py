"""Tools that build, check and document the project. None of them is installed with it."""
