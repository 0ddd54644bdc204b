name: CI

on:
  push:
    branches: [main]
  pull_request:
  # The nightly run and a release call this workflow.
  workflow_call:
    inputs:
      all-partitions:
        description: Runs the simulated meshes with all 4,096 partitions.
        type: boolean
        default: false

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}-${{ inputs.all-partitions }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # .ci/run installs Debian packages, and some tests run a process as another user. Both need root. The mesh of Node,
    # Bun and Deno needs network namespaces, which only a privileged container may create.
    container:
      image: node:26.15.1-bookworm
      options: --init --privileged
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrade test builds the last release from its tag.
          fetch-depth: 0
          persist-credentials: false
      - name: Let git read the checkout, which belongs to the runner's user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run ${{ inputs.all-partitions && '--all-partitions' || '' }}
