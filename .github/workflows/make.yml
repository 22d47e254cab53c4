# Runs a command of this repository on a new Debian 12 system. It installs what it needs.
name: make

on:
  workflow_call:
    inputs:
      command:
        type: string
        required: true
      keep:
        description: a folder that later jobs get as the artifact `kept`
        type: string
        default: ""

jobs:
  make:
    name: ${{ inputs.command }}
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: debian:12
      # The tests make namespaces, mount file systems and boot machines. An overlay cannot be the upper layer of another.
      options: --privileged --init --volume /var/tmp
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends bzip2 ca-certificates curl git make
      - uses: dtolnay/rust-toolchain@stable
        with:
          components: clippy, rustfmt
      - uses: actions/checkout@v5
        with:
          # The versions of builds and the tests of upgrades need the history.
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - if: contains(inputs.command, 'PARTS=tools') || contains(inputs.command, 'PARTS=glibc') || contains(inputs.command, 'test-release')
        uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: sh -c "$COMMAND"
        env:
          COMMAND: ${{ inputs.command }}
      - if: inputs.keep != ''
        uses: actions/upload-artifact@v4
        with:
          name: kept
          path: ${{ inputs.keep }}
          retention-days: 7
