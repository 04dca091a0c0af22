"""A fake engine and keystore tool that reproduce only what a start does to a node's files.

This program runs on a test host. Its commits, and its errors about the data and the keystore, are those of real
releases (tests/data/data_paths). A keystore has the real header, followed by unencrypted JSON.
"""

import json
import os
import re
import signal
import socket
import sys
import zlib
from pathlib import Path

DIGITS = "0123456789abcdefghijklmnopqrstuvwxyz"


class Release:
    def __init__(self, home):
        self.home = home
        self.recorded = json.loads((home / "lib/recorded.json").read_text())
        self.engine, self.version = self.recorded["release"].split(":")
        self.is_elasticsearch_8 = self.version.startswith("8.")
        self.config = Path("/etc", self.engine)
        self.keystore = self.config / f"{self.engine}.keystore"
        self.header = bytes.fromhex(self.recorded["keystore_header"])

    def read_secrets(self):
        content = self.keystore.read_bytes()
        if content[: len(self.header)] > self.header:
            sys.exit(self.recorded["newer_keystore"])
        return json.loads(content[len(self.header) :])

    def write_secrets(self, secrets):
        temporary = self.keystore.with_suffix(".keystore.tmp")
        temporary.write_bytes(self.header + json.dumps(secrets, sort_keys=True).encode())
        temporary.chmod(0o660)
        temporary.rename(self.keystore)

    def run_keystore_tool(self, *arguments):
        match [argument for argument in arguments if not argument.startswith("--")]:
            case ["create"]:
                self.write_secrets({"keystore.seed": os.urandom(10).hex()})
            case ["upgrade"]:
                self.write_secrets(self.read_secrets())
            case ["list"]:
                print(*self.read_secrets(), sep="\n")
            case ["show", name]:
                print(self.read_secrets()[name], end="")
            case ["add-file", name, file]:
                self.write_secrets(self.read_secrets() | {name: Path(file).read_text()})
            case _:  # also has-passwd
                sys.exit(1)

    def start(self):
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
        settings = dict(re.findall(r"(?m)^([\w.]+): (.*)", (self.config / f"{self.engine}.yml").read_text()))
        self.check_installation(settings)
        self.open_data(Path(settings["path.data"]))
        with socket.create_server(("127.0.0.1", 9200)):
            signal.pause()

    def check_installation(self, settings):
        if not self.keystore.exists():
            self.run_keystore_tool("create")
        self.read_secrets()
        for plugin in (self.home / "plugins").iterdir():
            built_for = (plugin / "plugin-descriptor.properties").read_text().rpartition("=")[2].strip()
            if built_for != self.version:
                sys.exit(
                    f"java.lang.IllegalArgumentException: Plugin [{plugin.name}] was built for OpenSearch version "
                    f"{built_for} but version {self.version} is running"
                )
        unknown = {"plugins.security.shardlift", *["node.max_local_storage_nodes"] * self.is_elasticsearch_8}
        for name in unknown & settings.keys():
            sys.exit(
                f"java.lang.IllegalArgumentException: unknown setting [{name}] please check that any required plugins "
                "are installed, or check the breaking changes documentation for removed settings"
            )

    def open_data(self, data):
        """Replace the commit. Like a real engine, this creates an empty node if it finds no data."""
        if self.is_elasticsearch_8 and (data / "nodes").is_dir():
            for entry in (data / "nodes/0").iterdir():
                entry.rename(data / entry.name)
            os.removedirs(data / "nodes/0")
            (data / "nodes").write_text(f"written by Elasticsearch {self.version} to prevent a downgrade")
        node = data if self.is_elasticsearch_8 else data / "nodes/0"
        (node / "_state").mkdir(parents=True, exist_ok=True)
        (node / "node.lock").touch()
        if self.is_elasticsearch_8 and (node / "indices" / self.recorded["rejected_index"]).exists():
            sys.exit(self.recorded["rejected_mapping"])
        commit = bytes.fromhex(self.recorded["commit"])
        generation = 1
        for file in node.glob("_state/segments_*"):
            content = file.read_bytes()
            if zlib.crc32(content[:-8]) != int.from_bytes(content[-8:]):
                sys.exit("org.apache.lucene.index.CorruptIndexException: checksum failed (hardware problem?)")
            if parse_version_id(content) > parse_version_id(commit):
                sys.exit(self.recorded["newer_data"])
            generation = DIGITS.index(file.name[-1]) + 1
            file.unlink()
        (node / f"_state/segments_{DIGITS[generation]}").write_bytes(commit)


def parse_version_id(commit):
    return int(re.search(rb"node_version.([0-9]+)", commit)[1])


if __name__ == "__main__":
    program = Path(sys.argv[0]).resolve()
    if program.name.endswith("-keystore"):
        Release(program.parents[1]).run_keystore_tool(*sys.argv[1:])
    else:
        Release(program.parents[1]).start()
