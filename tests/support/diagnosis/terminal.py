"""Copying steps from the terminal output of a diagnosis, and pasting them into an interactive shell on a host."""

import os
import re
import subprocess
from contextlib import contextmanager
from dataclasses import dataclass

_STEP = re.compile(r"(?m)^(?=[ \d]\d\. )")
_COMMAND = re.compile(r"(?m)^    (?:sudo|bash|shardlift) ")
_PROMPT = re.compile(rb"<status (\d+) of shell (\d+)>")


@dataclass(frozen=True)
class PrintedStep:
    """`lines`: the commands exactly as displayed, with their indentation."""

    text: str
    lines: str


def list_host_steps(screen):
    """Return the displayed steps that have commands for a host."""
    return [
        PrintedStep(" ".join(block[: match.start()].split()), block[match.start() :].rstrip())
        for block in _STEP.split(screen)[1:]
        if block[4:].startswith("On ") and (match := _COMMAND.search(block))
    ]


def find_step(steps, words):
    (position,) = (position for position, step in enumerate(steps) if words in step.text)
    return position


class InteractiveShell:
    def __init__(self, process):
        self._process = process
        self._pid = None

    def paste(self, lines):
        """Paste one command, and return its exit code and output. The same shell must prompt again."""
        self._process.stdin.write(f"{lines}\n".replace("\n", "\r").encode())
        output = b""
        while not (prompt := _PROMPT.search(output)):
            part = os.read(self._process.stdout.fileno(), 4096)
            assert part, f"the shell has exited: {output.decode()}"
            output += part
        self._pid = self._pid or prompt[2]
        assert prompt[2] == self._pid
        print(output.decode())
        return int(prompt[1]), output.decode()

    def follow(self, steps):
        for step in steps:
            code, output = self.paste(step.lines)
            assert code == 0, output


@contextmanager
def open_interactive_shell(rack, host):
    """Log in to a bash that has a terminal, line editing and history expansion."""
    argv = ("ssh", "-tt", "-F", rack.home / "ssh_config", host, "stty cols 80 rows 24; TERM=xterm exec bash -i")
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:
        try:
            shell = InteractiveShell(process)
            assert shell.paste("PS1='<status $? of shell $$>'; [[ -t 0 && -o histexpand && -o emacs ]]")[0] == 0
            yield shell
        finally:
            process.kill()
