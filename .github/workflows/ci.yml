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

jobs:
  ci:
    if: github.event_name != 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # .ci/install-tools installs Debian packages.
    container:
      image: python:3.15-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: bash .ci/run

  packages:
    if: github.event_name != 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-node@v7
        with:
          node-version: 26
          cache: npm
      - run: npm ci
      - run: npm run package
      - run: cp test/integration/testing/portability-child.mjs dist/packages
      - uses: actions/upload-artifact@v7
        with:
          name: packages
          path: dist/packages

  # The SDK, the test kit and `quorumq dev`, installed as a user would. This job has never run.
  portability:
    needs: packages
    strategy:
      fail-fast: false
      matrix:
        os: [macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 20
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: actions/download-artifact@v8
        with:
          name: packages
      - run: npm init --yes && npm install ./*.tgz
      - run: node portability-child.mjs

  # Runs directly on the runner, because these tests also need Docker, Go and Helm.
  nightly:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        parts: [unit exhaustive spec programs, sim planted, moving-, chaos-, soak, integration/]
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-node@v7
        with:
          node-version: 26
          cache: npm
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - run: bash .ci/install-tools nightly
      - run: npm ci
      - run: npm run test:nightly -- ${{ matrix.parts }}
