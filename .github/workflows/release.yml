name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  packages:
    strategy:
      matrix:
        include:
          # Packages run only where the C library is at least as new as on the build machine, so
          # they are built in Debian 12.
          - { runner: ubuntu-24.04, architecture: amd64 }
          - { runner: ubuntu-24.04-arm, architecture: arm64 }
    runs-on: ${{ matrix.runner }}
    container:
      image: rust:1.100-bookworm
      # The benchmarks for the profile need a network namespace, and the tests a reaper of orphans.
      options: --privileged --init
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$PWD"
      - name: Check that the tag names this version
        run: grep --fixed-strings --line-regexp "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Install the Python of the wheel
        run: |
          micromamba create --quiet --yes --prefix "$HOME/python" --channel conda-forge "python=$(cat .python-version)" pip
          echo "$HOME/python/bin" >>"$GITHUB_PATH"
      - run: script/package --profile-guided --out packages
      - name: Add the architecture to the name of the image
        run: for image in packages/*-image.tar; do mv "$image" "${image%.tar}-${{ matrix.architecture }}.tar"; done
      - name: Check that the Debian package installs and runs
        run: apt-get install --yes ./packages/*.deb && caprock version
      - name: Run the demo and open the data of earlier releases with each package
        run: script/suites/release packages/*
      - name: Publish the profile, with which the binary can be built again
        run: |
          . script/lib/env
          cp "$CARGO_TARGET_DIR"/*/release/caprock.profdata "packages/caprock-${{ matrix.architecture }}.profdata"
        shell: bash
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ matrix.architecture }}
          path: packages
          if-no-files-found: error

  release:
    needs: packages
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          merge-multiple: true
      - run: sha256sum -- * >../SHA256SUMS && mv ../SHA256SUMS .
      # A draft lets a maintainer add the changelog before users see the release.
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "Caprock ${GITHUB_REF_NAME#v}" -- *
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
