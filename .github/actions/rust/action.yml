# The runners' own Rust changes without notice, and each new lint of clippy would fail `make gates`.
name: rust
description: Selects the version of Rust that the project is developed with
runs:
  using: composite
  steps:
    - shell: bash
      run: |
        rustup toolchain install 1.100.1 --profile minimal --component clippy,rustfmt
        rustup default 1.100.1
