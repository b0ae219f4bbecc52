name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: write
jobs:
  packages:
    strategy:
      fail-fast: false
      # Two jobs at once could each create a draft.
      max-parallel: 1
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    container:
      # The packages need this system's glibc or a later one.
      image: rust:1.100-bookworm
      # buildah mounts the image's file system.
      options: --init --privileged
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      # The checkout belongs to another user.
      - run: git config --global --add safe.directory "$PWD"
      - run: make package PACKAGES="$PWD/dist"
      # The other job supplies the clients' packages and SHA256SUMS, which this one must not overwrite.
      - if: runner.arch == 'ARM64'
        working-directory: dist
        run: |
          grep arm64 SHA256SUMS >SHA256SUMS-arm64
          find . -type f ! -name '*arm64*' -delete
      - uses: softprops/action-gh-release@v3
        with:
          draft: true
          files: dist/*
          fail_on_unmatched_files: true
