name: Set up the test toolchains
description: Installs Rust and the toolchains that the third-party clients in the tests need.
runs:
  using: composite
  steps:
    - uses: dtolnay/rust-toolchain@stable
      with:
        components: clippy, rustfmt
    - uses: actions/setup-go@v5
      with:
        go-version-file: interop/etcd/go.mod
        cache: false
    - uses: actions/setup-node@v4
      with:
        node-version: 20
    - uses: actions/setup-python@v5
      with:
        python-version: "3.11"
    - uses: mamba-org/setup-micromamba@v2
