name: CI
on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      tier:
        type: string
        required: true
permissions:
  contents: read
jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:1.100-bookworm
      # The tests create network namespaces, mount disk images and keep their data in /dev/shm.
      options: --init --privileged --volume /dev:/dev
    steps:
      - uses: actions/checkout@v7
        with:
          # The upgrade tests build the latest release from its commit.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v3
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: actions/cache@v6
        with:
          path: |
            ~/.cache/kvdb
            target
          key: kvdb-${{ hashFiles('Cargo.lock', 'Cargo.toml', '.ci/setup/*') }}
      # The image has a minimal Rust, and the checkout belongs to another user.
      - run: rustup component add clippy rustfmt && git config --global --add safe.directory "$PWD"
      - run: .ci/run "$TIER"
        env:
          TIER: ${{ inputs.tier || 'ci' }}
