name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: rust:1.95-bookworm
      # The tests create network namespaces and loop devices.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-node@v5
        with:
          node-version: 22
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
      - run: |
          git config --global --add safe.directory "$PWD"
          rustup component add clippy rustfmt
          apt-get update -qq
          apt-get install -y -qq python3-pip
          micromamba create -y -q -p /opt/deny -c conda-forge cargo-deny
          ln -s /opt/deny/bin/cargo-deny /usr/local/bin
      - run: .ci/run

  release:
    if: github.ref_type == 'tag'
    needs: check
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
      # Debian 12 sets the oldest C library that the program runs with.
      - run: >-
          docker run --rm --user "$(id -u)" --volume "$PWD:/source" --workdir /source --env TAG="$GITHUB_REF_NAME"
          rust:1.95-bookworm cluster/release.sh
      - run: >-
          gh release create "$GITHUB_REF_NAME" target/packages/*
          --notes "Read the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md) before you upgrade."
        env:
          GH_TOKEN: ${{ github.token }}
