#!/usr/bin/env python3
"""`cargo` for the pages: runs what the build of the whole workspace has made, where cargo would build it again in another flavour.

The real cargo parses each command line first. With UNBUILT set, a task ends at the first thing that it wants of cargo.
"""

import argparse
import json
import os
import subprocess
import sys
from pathlib import Path

words = sys.argv[1:]
if words[0] == "xtask":
    words = ["run", "-pxtask", "--", *words[1:]]
elif "UNBUILT" in os.environ:
    Path(os.environ["UNBUILT"]).write_text(" ".join(words))
    sys.exit(1)
end = words.index("--") if "--" in words else len(words)
subprocess.run([os.environ["REAL_CARGO"], *words[:end], "--help"], check=True, stdout=subprocess.DEVNULL)
parser = argparse.ArgumentParser(allow_abbrev=False)
parser.add_argument("task", choices=("build", "run", "test"))
parser.add_argument("-p", action="append")
parser.add_argument("--example")
parser.add_argument("--target-dir")
asked, _ = parser.parse_known_args(words[:end])


def programs(package):
    """Those of a package that the command line means."""
    built = map(json.loads, Path(os.environ["SCRATCH"], "built.json").read_text().splitlines())
    found = [one["executable"] for one in built if one.get("executable")
             and f'[package]\nname = "{package}"' in Path(one["manifest_path"]).read_text()
             and one["profile"]["test"] == (asked.task == "test")
             and asked.example == (one["target"]["name"] if "example" in one["target"]["kind"] else None)]
    return found or sys.exit(f"{package} has nothing for: cargo {' '.join(words)}")


for program in [program for package in asked.p or ["quorate-cli"] for program in programs(package)]:
    if asked.task == "run":
        os.execv(program, [program, *words[end + 1:]])
    elif asked.task == "test":
        subprocess.run([program], check=True)
    elif asked.target_dir:
        assert Path("Cargo.lock").exists(), "there is no workspace here"
        Path(asked.target_dir, "debug").mkdir(parents=True)
        Path(asked.target_dir, "debug", Path(program).name).symlink_to(program)
