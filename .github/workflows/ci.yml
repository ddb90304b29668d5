# "make lint" checks this file with actionlint, but it has never run on GitHub.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 5 * * 1"

permissions:
  contents: read

jobs:
  test:
    name: Tests and linters
    if: github.event_name != 'schedule'
    runs-on: ubuntu-latest
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # .ci/version and the upgrade tests read the history
          persist-credentials: false
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      # The tests need Debian's packages, root and namespaces. They mount overlays, so their files
      # are in volumes instead of the container's own overlay.
      - run: >-
          docker run --rm --init --privileged -v "$PWD:/checkout:ro" -v /src -v /tmp
          -v "$(npm prefix --global):/node:ro" golang:1.27-bookworm
          sh -c 'cp -r /checkout/. /src && PATH=/node/bin:$PATH /src/.ci/run'

  image:
    name: Container image
    if: github.event_name != 'schedule'
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: docker build --pull -t authd .
      - run: docker run --rm authd version

  vuln:
    name: Known vulnerabilities
    if: github.event_name == 'schedule'
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: stable # operators build with the current Go
      - run: make vuln
