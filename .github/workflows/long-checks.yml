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
    # ci.yml explains these settings.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --shm-size=1g
      volumes:
        - /tmp
        - /usr/local/lib/android:/unused/android
        - /usr/share/dotnet:/unused/dotnet
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        command:
          - script/demo && script/test --quick
          - script/chaos/soak 60
          - script/chaos/broken-promises
          - script/chaos/fuzz 300
          - script/rolling-upgrade
          - script/suites/older-release af0a75d3 # 0.8.0
          - script/suites/cgroup2
          - script/test-systemd b59d11f5 # 0.6.0
          - DEBIAN_SUITE=trixie script/suites/cgroup2
          - DEBIAN_SUITE=trixie script/test-systemd f00affba # 0.7.0
          - script/suites/power-failure
          - script/suites/spark
          - script/suites/matrix
          - script/suites/frameworks
          - script/suites/site
          - script/suites/site --upgrade e89ea512 # 0.9.0
          - script/suites/examples
          - script/suites/packages cargo
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrades build earlier commits.
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - run: ${{ matrix.command }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: failures-${{ strategy.job-index }}
          path: |
            soak-*
            /tmp/caprock-site-*/*.log
            /tmp/caprock-site-*/shared
            chaos/fuzz/fuzz/artifacts
          if-no-files-found: ignore

  advisories:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check advisories
