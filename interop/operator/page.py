"""The commands of a page of the documentation, run as a reader would type them."""

import os
import re
import subprocess

from sandbox import ROOT, eventually, sh, start, stop

# What a reader gives a terminal of its own.
STAYS = re.compile(r"(quorate (server|etcd2|eventstore|dev)|\./(etcd|colonies server|server\d|startn\d)|kube-apiserver"
                   r"|(quorate ctl|etcdctl) .*(watch|elect|keep-alive|until interrupted)|curl .*wait=true)\b")


def blocks(path, *languages):
    """The texts of a page's blocks of code in these languages."""
    found = re.findall(r"^ *```(\S*)\n(.*?)^ *```", (ROOT / path).read_text(), re.M | re.S)
    return [text for language, text in found if language in languages]


def commands(block):
    """Each whole command, as bash sees it. In a block with prompts the rest is output."""
    if block.startswith("$ "):
        block = "".join(re.findall(r"^\$ (.*\n)", block, re.M))
    command = ""
    for line in block.splitlines(keepends=True):
        command += line
        if not line.endswith("\\\n") and not subprocess.run(["bash", "-n"], input=command.encode(), capture_output=True).stderr:
            if command.strip() and not command.startswith("#"):
                yield command.strip()
            command = ""
    assert not command, f"bash does not understand {command}"


class Page:
    """Knows which commands have not been run yet. Variables last from one command to the next."""

    def __init__(self, path, within=()):
        self.left = [list(commands(block)) for block in blocks(path, "", "sh", "bash")]
        self.within, self.running, self.count = within, [], 0

    def take(self, words, count=None):
        """The first command left that has these words, and those behind it in its block, up to `count`."""
        for block in self.left:
            for at, command in enumerate(block):
                if words in command:
                    taken = block[at:][:count]
                    del block[at:at + len(taken)]
                    return taken
        raise AssertionError(f"the page has no command with {words!r}")

    def run(self, words, count=None, says="", fill=None):
        """Runs those. `fill` has what the reader is to put in: ids, keys, '...'."""
        said = ""
        for command in self.take(words, count):
            for blank, value in (fill or {}).items():
                command = command.replace(blank, value)
            said += self.type(command)
            self.count += 1
        assert says in said, f"{words!r} did not say {says!r}"
        return said

    def type(self, command):
        """Any command, in the reader's shell."""
        variables = "touch ~/.variables; . ~/.variables"
        if STAYS.match(command):
            self.running.append(start(f'bash -c "{variables}; exec $TYPED"', env={**os.environ, "TYPED": command}))
            return ""
        strict = 'curl() { command curl -fsS "$@"; }'
        return sh(f"{variables}; {strict}; set -a\n{command}\n(exit $?); export -p > ~/.variables", self.within)

    def wait(self, command):
        """Until a command succeeds, as a reader waits for a server."""
        eventually(lambda: self.ended() or self.type(command))
        assert not self.ended(), "what should still run has ended"

    def ended(self):
        return any(process.poll() is not None for process in self.running)

    def interrupt(self):
        """Ends what stayed."""
        assert not self.ended(), "what should still run has ended"
        stop(*self.running)
        self.running = []

    def skip(self, words, why, count=1):
        for command in self.take(words, count):
            print(f"note: not run: {command[:60]} ({why})")

    def finish(self):
        """Fails if a command was neither run nor skipped. Builds are left to the tasks that they name."""
        assert not self.ended(), "what should still run has ended"
        left = [command for block in self.left for command in block]
        forgotten = [command for command in left if not re.match(r"(\w+=\S+ )?cargo ", command)]
        assert not forgotten, f"no case in interop/operator runs {forgotten}"
        print(f"note: {self.count} commands" + (f"; not run: {len(left)} of cargo" if left else ""))
