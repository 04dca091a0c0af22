"""Per-node snapshot directories, which simulate a repository path that is not shared between hosts."""

from pathlib import Path

from ruamel.yaml import YAML


def add_private_directory(config_file: Path, directory: Path) -> None:
    """Create the directory and list it first in `path.repo`. The node resolves relative locations against it."""
    directory.mkdir()
    directory.chmod(0o777)
    yaml = YAML()
    yaml.preserve_quotes = True  # Elasticsearch 6.8 cannot parse an unquoted address in a list
    settings = yaml.load(config_file)
    settings["path.repo"] = [str(directory), *settings["path.repo"]]
    yaml.dump(settings, config_file)
