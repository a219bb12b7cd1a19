"""The commands of a page of the documentation, run as a reader would type them."""

import os
import re
import shlex
import subprocess

from sandbox import ROOT, eventually, sh, start, stop

# What a reader gives a terminal of its own.
STAYS = re.compile(r"(quorate (server|etcd2|eventstore|dev)|\./(etcd|colonies server|server\d|startn\d)|kube-apiserver|cargo run .*-- dev"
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
        self.left += [[f"psql -c {shlex.quote(query)}"] for query in blocks(path, "sql")]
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

    def parse(self, words, why, wants):
        """A task that can't be run here: it takes its arguments, and is stopped where it `wants` that of cargo."""
        [command] = self.take(words, 1)
        sh(f"export UNBUILT=~/wanted CARGO_TARGET_DIR=~/unbuilt; rm -f ~/wanted; ! {command}\ngrep -e '{wants}' ~/wanted")
        print(f"note: only parsed: {command.split('#')[0].strip()} ({why})")

    def finish(self):
        """Fails if a command is left."""
        assert not self.ended(), "what should still run has ended"
        left = [command for block in self.left for command in block]
        assert not left, f"no case in interop/operator runs {left}"
        print(f"note: {self.count} commands")
