name: Test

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
  cancel-in-progress: true

jobs:
  test:
    name: ${{ (github.event_name == 'schedule' || github.event_name == 'workflow_dispatch') && 'Full suite' || 'Default suite' }}
    runs-on: ubuntu-latest
    timeout-minutes: 240
    # The tests fetch etcd and Prometheus from Debian 12. They also create namespaces and containers, which needs a
    # privileged container.
    container:
      image: debian:bookworm
      options: --privileged --init
    env:
      FULL: ${{ github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' }}
      DEBIAN_FRONTEND: noninteractive
    steps:
      - name: Install the build tools
        run: |
          apt-get update
          apt-get install -y --no-install-recommends build-essential bzip2 ca-certificates curl default-jdk-headless \
            git iproute2 maven nftables openssl procps
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Install the tools of the full suite
        if: env.FULL == 'true'
        run: |
          apt-get install -y --no-install-recommends chromium debootstrap dnsmasq-base openssh-client postgresql \
            runc skopeo systemd-container umoci
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
      - name: Run the default suite
        if: env.FULL != 'true'
        run: cargo xtask test
      - name: Run the full suite
        if: env.FULL == 'true'
        run: cargo xtask test --full
      - name: Upload the logs
        if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs
          path: target/xtask/**/*.log
