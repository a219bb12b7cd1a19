#!/usr/bin/env python3
"""A stand-in for `cargo` in the documentation tests.

It runs the binaries of the existing workspace build, where cargo would rebuild them with other features or
another profile. The real cargo first checks that each command line is valid.

If RECORD_CARGO_CALL names a file, any call other than `cargo xtask` writes its arguments there and fails.
This stops an xtask task at its first call to cargo.
"""

import argparse
import json
import os
import subprocess
import sys
from pathlib import Path

arguments = sys.argv[1:]
if arguments[0] == "xtask":
    arguments = ["run", "-pxtask", "--", *arguments[1:]]
elif "RECORD_CARGO_CALL" in os.environ:
    Path(os.environ["RECORD_CARGO_CALL"]).write_text(" ".join(arguments))
    sys.exit(1)
separator = arguments.index("--") if "--" in arguments else len(arguments)
cargo_arguments, binary_arguments = arguments[:separator], arguments[separator + 1 :]
subprocess.run([os.environ["REAL_CARGO"], *cargo_arguments, "--help"], check=True, stdout=subprocess.DEVNULL)
parser = argparse.ArgumentParser(allow_abbrev=False)
parser.add_argument("task", choices=("build", "run", "test"))
parser.add_argument("-p", action="append")
parser.add_argument("--example")
parser.add_argument("--target-dir")
options, _ = parser.parse_known_args(cargo_arguments)


def binaries(package):
    """Returns the package's executables that the command line selects."""
    artifacts = map(json.loads, Path(os.environ["SCRATCH"], "built.json").read_text().splitlines())
    selected = [
        artifact["executable"]
        for artifact in artifacts
        if artifact.get("executable")
        and f'[package]\nname = "{package}"' in Path(artifact["manifest_path"]).read_text()
        and artifact["profile"]["test"] == (options.task == "test")
        and options.example
        == (artifact["target"]["name"] if "example" in artifact["target"]["kind"] else None)
    ]
    return selected or sys.exit(f"{package} has no built executable for: cargo {' '.join(arguments)}")


for binary in [binary for package in options.p or ["quorate-cli"] for binary in binaries(package)]:
    if options.task == "run":
        os.execv(binary, [binary, *binary_arguments])
    elif options.task == "test":
        subprocess.run([binary], check=True)
    elif options.target_dir:
        assert Path("Cargo.lock").exists(), "the current directory is not a cargo workspace"
        Path(options.target_dir, "debug").mkdir(parents=True)
        Path(options.target_dir, "debug", Path(binary).name).symlink_to(binary)
