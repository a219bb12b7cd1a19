"""Extracts the shell commands from a documentation page and runs them as a reader would."""

import os
import re
import shlex
import subprocess

from sandbox import ROOT, eventually, sh, start, stop

# Commands that run until they are interrupted. A reader would give each its own terminal.
LONG_RUNNING = re.compile(
    r"(quorate (start|server|etcd2|eventstore|dev)(?![^\n]*(--check|--print-config))|\./(etcd|colonies server|server\d|startn\d)|kube-apiserver"
    r"|cargo run .*-- dev|(quorate ctl|etcdctl) .*(watch|elect|keep-alive|until interrupted)"
    r"|curl .*wait=true)\b"
)


def blocks(path, *languages):
    """Returns the contents of the page's code blocks that are tagged with one of `languages`."""
    matches = re.findall(r"^ *```(\S*)\n(.*?)^ *```", (ROOT / path).read_text(), re.M | re.S)
    return [text for language, text in matches if language in languages]


def is_complete(command):
    """Returns whether bash can parse `command` without further lines."""
    return not subprocess.run(["bash", "-n"], input=command.encode(), capture_output=True).stderr


def commands(block):
    """Yields each command of a block. If the block has `$` prompts, lines without one are output."""
    if block.startswith("$ "):
        block = "".join(re.findall(r"^\$ (.*\n)", block, re.M))
    command = ""
    for line in block.splitlines(keepends=True):
        command += line
        if not line.endswith("\\\n") and is_complete(command):
            if command.strip() and not command.startswith("#"):
                yield command.strip()
            command = ""
    assert not command, f"bash cannot parse {command}"


class Page:
    """Tracks which commands of a page have not been run yet. Shell variables persist between commands.

    `prefix` is passed to `sh`, to run the commands on another machine.
    """

    def __init__(self, path, prefix=()):
        self.pending = [list(commands(block)) for block in blocks(path, "", "sh", "bash")]
        self.pending += [[f"psql -c {shlex.quote(query)}"] for query in blocks(path, "sql")]
        self.prefix = prefix
        self.background = []
        self.commands_run = 0

    def take(self, substring, count=None):
        """Removes and returns the first pending command that contains `substring`, and the rest of its block.

        `count` limits the number of commands.
        """
        for block in self.pending:
            for index, command in enumerate(block):
                if substring in command:
                    taken = block[index:][:count]
                    del block[index : index + len(taken)]
                    return taken
        raise AssertionError(f"the page has no pending command that contains {substring!r}")

    def run(self, substring, count=None, expect="", replace=None):
        """Runs the commands that `take` selects and returns their output, which must contain `expect`.

        `replace` maps placeholders in the commands, such as `ID` or `...`, to their values.
        """
        output = ""
        for command in self.take(substring, count):
            for placeholder, value in (replace or {}).items():
                command = command.replace(placeholder, value)
            output += self.type(command)
            self.commands_run += 1
        assert expect in output, f"the output of {substring!r} does not contain {expect!r}"
        return output

    def type(self, command):
        """Runs any command in the reader's shell. A long-running command is started in the background."""
        load_variables = "touch ~/.variables; . ~/.variables"
        if LONG_RUNNING.match(command):
            environment = {**os.environ, "TYPED": command}
            self.background.append(start(f'bash -c "{load_variables}; exec $TYPED"', env=environment))
            return ""
        strict_curl = 'curl() { command curl -fsS "$@"; }'
        script = f"{load_variables}; {strict_curl}; set -a\n{command}\n(exit $?); export -p > ~/.variables"
        return sh(script, self.prefix)

    def wait(self, command):
        """Retries `command` until it succeeds. Fails early if a background process exits."""
        eventually(lambda: self.has_background_exited() or self.type(command))
        self.check_background()

    def has_background_exited(self):
        return any(process.poll() is not None for process in self.background)

    def check_background(self):
        assert not self.has_background_exited(), "a background process exited unexpectedly"

    def interrupt(self):
        """Stops all background processes."""
        self.check_background()
        stop(*self.background)
        self.background = []

    def parse(self, substring, reason, cargo_call):
        """Checks an xtask command that is too slow to run here.

        The task parses its arguments and is stopped at its first call to cargo, whose arguments must match
        the grep pattern `cargo_call`.
        """
        [command] = self.take(substring, 1)
        sh(f"""export RECORD_CARGO_CALL=~/cargo-call CARGO_TARGET_DIR=~/unbuilt; rm -f ~/cargo-call; ! {command}
            grep -e '{cargo_call}' ~/cargo-call""")
        print(f"note: only parsed: {command.split('#')[0].strip()} ({reason})")

    def finish(self):
        """Fails if the page has a command that was not run."""
        self.check_background()
        pending = [command for block in self.pending for command in block]
        assert not pending, f"no case in interop/operator runs {pending}"
        print(f"note: {self.commands_run} commands")
