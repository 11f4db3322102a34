# Runs .ci/run, builds and checks the distributions, and runs the README's tests on other systems. It publishes nothing.
name: build

on:
  push:
    branches: [main]
    tags: ["*"]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  # The linter, the type checker and the tests of a landing. The script installs Debian's packages, as root.
  landing:
    runs-on: ubuntu-latest
    container:
      image: python:3.11-bookworm
      options: --init
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the tests of upgrades install the previous release
      - run: git config --global --add safe.directory '*'
      - run: apt-get update -qq && apt-get install -y -qq nodejs npm iproute2 systemd
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/run

  wheels:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, ubuntu-24.04-arm, macos-15-intel, macos-latest]
    runs-on: ${{ matrix.os }}
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: "3.14"
      - run: python -m pip install 'cibuildwheel==4.4.*'
      - run: python -m cibuildwheel --output-dir dist
      - uses: actions/upload-artifact@v6
        with:
          name: wheels-${{ matrix.os }}
          path: dist
          if-no-files-found: error

  sdist-and-windows-wheel:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: "3.14"
      - run: python -m pip install build wheel
      - run: TRIMARAN_COMPILE=0 python -m build
      # With the tag `any`, pip would prefer this wheel to compiling the sdist on other platforms.
      - run: python -m wheel tags --remove --platform-tag win_amd64.win_arm64 dist/*.whl
      - uses: actions/upload-artifact@v6
        with:
          name: sdist-and-windows-wheel
          path: dist
          if-no-files-found: error

  distributions:
    needs: [wheels, sdist-and-windows-wheel]
    runs-on: ubuntu-latest
    steps:
      - uses: actions/download-artifact@v6
        with:
          path: dist
          merge-multiple: true
      - run: pipx run twine check --strict dist/*
      - uses: actions/upload-artifact@v6
        with:
          name: distributions
          path: dist

  tests:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-15-intel, macos-latest]
        python: ["3.11", "3.14"]
    runs-on: ${{ matrix.os }}
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - run: python3 -m venv .venv-dev && .venv-dev/bin/pip install -q -e '.[test]' -c tests/constraints.txt
      # With CI set, a test fails instead of being skipped if a tool such as etcd is missing.
      - run: env -u CI .venv-dev/bin/pytest -n 3 --dist loadfile @tests/quick.txt

  windows-client:
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.14"]
    runs-on: windows-latest
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - name: Put etcd on the PATH
        shell: pwsh
        working-directory: ${{ runner.temp }}
        run: |
          Invoke-WebRequest https://github.com/etcd-io/etcd/releases/download/v3.5.21/etcd-v3.5.21-windows-amd64.zip -OutFile etcd.zip
          Expand-Archive etcd.zip -DestinationPath .
          Add-Content $env:GITHUB_PATH "$PWD\etcd-v3.5.21-windows-amd64"
      - run: python -m pip install -q -e '.[test]'
      - run: python -m pytest '@tests/windows.txt'
        shell: pwsh
