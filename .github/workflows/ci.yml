# Each job only calls `.ci/run` or make, so each failure can be repeated on any Debian 12 machine with the same command.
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
  test:
    uses: ./.github/workflows/make.yml
    with:
      command: .ci/run

  parts:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        run: echo "names=$(grep -oP '^\[\K[a-z0-9-]+' tests/levels/night.toml | jq -Rcn '[inputs]')" >>"$GITHUB_OUTPUT"

  release:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    uses: ./.github/workflows/make.yml
    with:
      command: make test-release || { cat build/release/*.log; false; }

  night:
    needs: parts
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.parts.outputs.names) }}
    uses: ./.github/workflows/make.yml
    with:
      command: make test-night PARTS=${{ matrix.part }} || { cat build/night/*.log; false; }

  rpm:
    uses: ./.github/workflows/make.yml
    with:
      command: make rpm
      keep: build/rpm/repository

  install:
    name: install on AlmaLinux ${{ matrix.release }}
    needs: rpm
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    container: almalinux:${{ matrix.release }}
    strategy:
      fail-fast: false
      matrix:
        release: [8, 9, 10]
    steps:
      - run: dnf -y install git-core
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          name: kept
          path: build/rpm/repository
      - run: tests/packages/install.sh build/rpm/repository
