name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: write
jobs:
  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      # The packages need this system's glibc or a later one.
      image: rust:1.95-bookworm
      # buildah mounts the image's file system.
      options: --init --privileged
    steps:
      - uses: actions/checkout@v4
      - run: make setup-runner package PACKAGES="$PWD/dist"
      - uses: softprops/action-gh-release@v2
        with:
          draft: true
          files: dist/*
          fail_on_unmatched_files: true
