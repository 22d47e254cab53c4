# Each job only calls make targets, so each failure can be repeated on any Debian 12 machine with the same command.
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
    strategy:
      fail-fast: false
      matrix:
        targets: [test, test-compatibility-short test-all, test-packages, test-upgrade-short test-lowest check-workflow]
    uses: ./.github/workflows/make.yml
    with:
      targets: ${{ matrix.targets }}

  nightly:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        targets: [test-long, test-upgrade, test-compatibility, test-srpm, test-glibc, test-selinux, fuzz, bench-growth]
    uses: ./.github/workflows/make.yml
    with:
      targets: ${{ matrix.targets }}

  rpm:
    uses: ./.github/workflows/make.yml
    with:
      targets: setup-packages rpm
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
      - run: dnf -y install git-core make
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          name: kept
          path: build/rpm/repository
      - run: make test-install
