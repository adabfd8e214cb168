name: Set up
description: Adds what Caprock's scripts need to the container rust:1.100-bookworm, in which steps run as root

runs:
  using: composite
  steps:
    # The runner's preinstalled SDKs leave too little space for the build. The job mounts them here.
    - run: find /unused -mindepth 2 -delete
      shell: bash
    # The checkout belongs to the runner's user.
    - run: git config --global --add safe.directory '*'
      shell: bash
    - run: rustup component add clippy rustfmt
      shell: bash
    # A container's /dev lacks the loop devices that the kernel creates after its start.
    - run: for number in {0..63}; do [ -e "/dev/loop$number" ] || mknod "/dev/loop$number" b 7 "$number"; done
      shell: bash
    # Debian 12 has older versions of these languages.
    - uses: actions/setup-go@v5
      with:
        go-version-file: tests/frameworks/go/go.mod
    - uses: actions/setup-java@v4
      with:
        distribution: temurin
        java-version: 25
    - uses: actions/setup-node@v4
      with:
        node-version: 26
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    # Ray has no build for the project's Python, which comes last so that it is first on PATH.
    - run: |
        for version in 3.14 "$(cat .python-version)"; do
          micromamba create --quiet --yes --prefix "$HOME/python$version" --channel conda-forge "python=$version" pip
          echo "$HOME/python$version/bin" >>"$GITHUB_PATH"
        done
      shell: bash
    # The real Mesos needs Python 2.7, which Debian no longer packages.
    - run: |
        micromamba create --quiet --yes --prefix "$HOME/python2" --channel conda-forge python=2.7 pip
        echo "PYTHON2=$HOME/python2/bin/python" >>"$GITHUB_ENV"
      shell: bash
