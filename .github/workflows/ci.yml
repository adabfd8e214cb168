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
    # This is the system in which releases are built. The tests create namespaces and cgroups, need an
    # init process that reaps orphans, and mount overlays in /tmp, which cannot be an overlay itself.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --shm-size=1g
      volumes:
        - /tmp
        - /usr/local/lib/android:/unused/android
        - /usr/share/dotnet:/unused/dotnet
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
      - run: .ci/run
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: failures
          path: |
            /tmp/caprock-site-*/*.log
            /tmp/caprock-site-*/shared
          if-no-files-found: ignore

  # This is what a newcomer runs, on an ordinary machine.
  quick:
    name: script/test --quick without root
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install 1.100 --profile minimal && rustup default 1.100
      - name: Install the packages of the build
        run: . script/lib/env && prepare_build
      # The runner's user may use sudo, which this flag prevents.
      - run: setpriv --no-new-privs script/test --quick
