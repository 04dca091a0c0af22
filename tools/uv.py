"""Run uv with this machine's pip configuration: `.venv/bin/python tools/uv.py pip install ...`.

uv is much faster than pip, but ignores pip's configuration. The first run installs it into .cache/uv.
"""

import ast
import os
import shutil
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
_INSTALL_DIR = ROOT / ".cache" / "uv"
_PINNED = ROOT / "requirements" / "uv.txt"
_PIP = (sys.executable, "-m", "pip", "--disable-pip-version-check", "--no-input")

# Maps each pip option to uv's environment variable and its value separator.
_VARIABLES = {
    "index-url": ("UV_DEFAULT_INDEX", " "),
    "extra-index-url": ("UV_EXTRA_INDEX_URL", " "),
    "find-links": ("UV_FIND_LINKS", ","),
    "trusted-host": ("UV_INSECURE_HOST", " "),
    "cert": ("SSL_CERT_FILE", " "),
    "client-cert": ("SSL_CLIENT_CERT", " "),
    "proxy": ("HTTPS_PROXY", " "),
    "timeout": ("UV_HTTP_TIMEOUT", " "),
    "default-timeout": ("UV_HTTP_TIMEOUT", " "),
    "keyring-provider": ("UV_KEYRING_PROVIDER", " "),
}


def parse_pip_config(listing: str) -> dict[str, str]:
    """Parse the output of `pip config list`. Options for `pip install` override global ones."""
    sections: dict[str, dict[str, str]] = {"global": {}, "install": {}, ":env:": {}}
    for line in listing.splitlines():
        name, _, value = line.partition("=")
        section, _, option = name.rpartition(".")
        if section in sections:
            sections[section][option] = str(ast.literal_eval(value))
    return sections["global"] | sections["install"] | sections[":env:"]


def build_uv_environment(settings: Mapping[str, str], environment: Mapping[str, str]) -> dict[str, str]:
    """Translate pip's settings into environment variables for uv. Existing `UV_*` variables take precedence."""
    # Like pip, take each package from any index and trust the system's CAs.
    translated = {"UV_INDEX_STRATEGY": "unsafe-best-match", "UV_SYSTEM_CERTS": "true"}
    for option, (variable, separator) in _VARIABLES.items():
        values = settings.get(option, "").split()
        if option == "find-links":  # pip ignores a missing directory, but uv fails
            values = [value for value in values if "://" in value or Path(value).exists()]
        if values:
            translated[variable] = separator.join(values)
    overrides = {name: value for name, value in environment.items() if name.startswith("UV_")}
    return {**environment, **translated, **overrides}


def install_uv() -> Path:
    """Install the pinned version of uv if necessary, and return the path of its executable."""
    program = _INSTALL_DIR / "bin" / "uv"
    stamp = _INSTALL_DIR / _PINNED.name
    if not stamp.exists() or stamp.read_bytes() != _PINNED.read_bytes():
        shutil.rmtree(_INSTALL_DIR, ignore_errors=True)
        args = ("--quiet", "--require-hashes", "--only-binary", ":all:", "--ignore-installed", "--no-compile")
        subprocess.run([*_PIP, "install", *args, "--prefix", str(_INSTALL_DIR), "-r", str(_PINNED)], check=True)
        shutil.copyfile(_PINNED, stamp)
    return program


def main(words: list[str]) -> int:
    try:
        program = install_uv()
    except subprocess.CalledProcessError:
        print("pip could not install uv", file=sys.stderr)
        return 1
    listing = subprocess.run([*_PIP, "config", "list"], capture_output=True, text=True, check=True).stdout
    settings = parse_pip_config(listing)
    if settings.get("no-index", "").lower() in {"1", "true", "yes", "on"}:
        words = [*words, "--no-index"]
    return subprocess.run([program, *words], env=build_uv_environment(settings, os.environ), check=False).returncode


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
