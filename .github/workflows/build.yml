# Runs the README's test command and the lints. For a tag such as v1.2.3, also builds the packages.
name: build

on: [push, pull_request]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      # Programs that are built with a newer glibc may not start on Debian 12.
      # rust-toolchain.toml chooses the compiler.
      image: rust:1-bookworm
      # The tests use io_uring, mounts and namespaces, and need an init that reaps their daemons.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      # The checkout belongs to the runner's account, and the container runs as root.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: integration/test.sh
      - run: integration/test.sh lint scripts python runner
      - if: startsWith(github.ref, 'refs/tags/v')
        run: tools/packaging/package.sh release
      - if: startsWith(github.ref, 'refs/tags/v')
        uses: actions/upload-artifact@v4
        with:
          name: packages
          path: target/packages
          if-no-files-found: error
