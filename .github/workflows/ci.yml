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
    timeout-minutes: 90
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
    timeout-minutes: 120
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v5
      - uses: azure/setup-helm@v4
      - run: |
          echo "IMAGE=ghcr.io/${GITHUB_REPOSITORY,,}" >> "$GITHUB_ENV"
          echo "CHARTS=oci://ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/charts" >> "$GITHUB_ENV"
      # Debian 12 sets the oldest C library that the program runs with.
      - run: |
          docker run --rm --volume "$PWD:/source" --workdir /source --env TAG="$GITHUB_REF_NAME" --env IMAGE rust:1.95-bookworm sh -ec '
              git config --global --add safe.directory /source
              apt-get update -qq
              apt-get install -y -qq --no-install-recommends wrk nghttp2-client nginx-light
              rustup component add llvm-tools
              cluster/release.sh'
          sudo chown -R "$(id -u)" target
      # The image gets the program of the packages, so that it is built only once.
      - run: |
          mkdir -p target/built
          tar -xzf target/packages/*-linux.tar.gz -C target/built --strip-components=1
          install -D /etc/ssl/certs/ca-certificates.crt target/built/etc/ssl/certs/ca-certificates.crt
          docker buildx build --load --file cluster/Dockerfile --build-context build=target/built --tag "$IMAGE:${GITHUB_REF_NAME#v}" .
          docker run --rm "$IMAGE:${GITHUB_REF_NAME#v}" --version
      - run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          docker push "$IMAGE:${GITHUB_REF_NAME#v}"
          helm push target/packages/raftgate-*.tgz "$CHARTS"
        env:
          GH_TOKEN: ${{ github.token }}
      - run: >-
          gh release create "$GITHUB_REF_NAME" target/packages/*
          --notes "Read the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md) before you upgrade."
        env:
          GH_TOKEN: ${{ github.token }}
