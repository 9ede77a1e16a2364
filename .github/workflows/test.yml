name: test

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  cargo-test:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - uses: Swatinem/rust-cache@v2
      - run: cargo test --locked --workspace

  # Also checks security advisories. The scheduled run finds new advisories for unchanged dependencies.
  licences:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - run: tests/run long licences

  # The tests install Debian's packages and create network namespaces, so they run in a privileged Debian.
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container: &debian
      image: rust:bookworm
      # Overlay file systems can't have their upper layer on the container's own.
      options: --privileged --init --cgroupns=host --volume /tmp --volume /var/lib/containers
    steps:
      - uses: actions/checkout@v4
      - run: rustup component add clippy rustfmt
      - uses: Swatinem/rust-cache@v2
      - run: examples/demo
      - run: .ci/run
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs
          path: target/logs

  # One job for each group of steps, because a job may take six hours at most.
  long:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container: *debian
    strategy:
      fail-fast: false
      matrix:
        steps:
          - units simulator kernel seeds fuzz
          - lab profiles released protocol large browser unattended
          - engines packages apps static
          - stacks compose workflows
          - overload
          - vm old_nft arm64 twice
          - booted
          - coverage
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - if: startsWith(matrix.steps, 'stacks') || matrix.steps == 'coverage'
        uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: tests/run long ${{ matrix.steps }}
