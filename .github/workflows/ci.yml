name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v4
      - uses: actions/cache@v4
        with:
          path: ~/.cache/caprock/ccache
          key: ccache-${{ hashFiles('Cargo.lock') }}
          restore-keys: ccache-
      - run: rustup toolchain install 1.95.0 --component clippy,rustfmt && rustup default 1.95.0
      - run: cargo install --locked cargo-nextest
      # The container and network tests need root.
      - run: sudo --preserve-env=HOME env "PATH=$PATH" .ci/run
