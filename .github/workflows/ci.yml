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
      - run: .ci/run

  packages:
    if: github.ref_type == 'tag'
    needs: check
    strategy:
      matrix:
        include:
          - {architecture: amd64, runner: ubuntu-24.04}
          - {architecture: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    permissions:
      contents: read
      packages: write
    env:
      ARCHITECTURE: ${{ matrix.architecture }}
    steps:
      - uses: actions/checkout@v5
      - run: echo "IMAGE=ghcr.io/${GITHUB_REPOSITORY,,}" >> "$GITHUB_ENV"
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
          tag=$IMAGE:${GITHUB_REF_NAME#v}-$ARCHITECTURE
          mkdir -p target/built
          tar -xzf target/packages/*-linux.tar.gz -C target/built --strip-components=1
          install -D /etc/ssl/certs/ca-certificates.crt target/built/etc/ssl/certs/ca-certificates.crt
          docker buildx build --load --file cluster/Dockerfile --build-context build=target/built --tag "$tag" .
          docker run --rm "$tag" --version
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          docker push "$tag"
        env:
          GH_TOKEN: ${{ github.token }}
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.architecture }}
          path: target/packages

  release:
    needs: packages
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: azure/setup-helm@v4
      - uses: actions/download-artifact@v4
      - run: |
          mkdir packages
          cp amd64/raftgate* arm64/*.tar.gz arm64/*.deb packages
          cd packages
          sha256sum raftgate* > SHA256SUMS
      - run: |
          tag=ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          docker buildx imagetools create --tag "$tag" "$tag-amd64" "$tag-arm64"
          helm push packages/raftgate-*.tgz "oci://ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/charts"
      - run: >-
          gh release create "$GITHUB_REF_NAME" packages/*
          --notes "Read the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md) before you upgrade."
