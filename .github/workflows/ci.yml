name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    env:
      # Pushes and pull requests run the short tier; nightly and manual runs use the long one.
      SCRIPT: ${{ (github.event_name == 'push' || github.event_name == 'pull_request') && '.ci/run' || '.ci/full' }}
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: actions/setup-java@v4
        with:
          distribution: temurin
          java-version: "25"
      - uses: actions/setup-go@v5
        with:
          go-version-file: tests/conformance/go/go.mod
          cache: false
      - uses: actions/setup-python@v5
      - uses: actions/setup-node@v4
        with:
          node-version: "26"
      - name: Install Maven
        run: |
          curl -fsSL https://repo.maven.apache.org/maven2/org/apache/maven/apache-maven/3.10.3/apache-maven-3.10.3-bin.tar.gz | tar -xz -C "$RUNNER_TEMP"
          echo "$RUNNER_TEMP/apache-maven-3.10.3/bin" >> "$GITHUB_PATH"
      # The long tier takes SeaweedFS, Kubernetes and old C libraries from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
        if: env.SCRIPT == '.ci/full'
        with:
          init-shell: none
      - name: Install Rust
        run: |
          rustup toolchain install 1.100.1 --profile minimal --component clippy,rustfmt
          rustup default 1.100.1
      # The tests create network namespaces, mounts and loop devices, which requires root.
      - name: Run the checks
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" "$SCRIPT"
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs
          path: |
            jepsen/results
            target/conformance/*.err
          if-no-files-found: ignore
