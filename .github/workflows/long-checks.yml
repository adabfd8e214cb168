name: Long checks

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    name: ${{ matrix.command }}
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        command:
          - script/soak 60
          - script/broken-promises
          - script/rolling-upgrade 1e90909
          - script/rolling-upgrade f979f352
          - script/rolling-upgrade 86320e8c
          - script/test-power-failure
          - script/test-spark
    steps:
      - uses: actions/checkout@v4
        with:
          # The rolling upgrades build earlier commits.
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - run: git config --global --add safe.directory '*'
      - run: sudo --preserve-env env "PATH=$PATH" ${{ matrix.command }}
      - if: failure()
        run: sudo chown --recursive "$USER" .
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: failures-${{ strategy.job-index }}
          path: soak-*
          if-no-files-found: ignore

  cgroup-v2:
    runs-on: ubuntu-24.04
    # The test boots Debian's kernel.
    container: rust:1.95-bookworm
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - run: script/test-cgroup2

  advisories:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check advisories
