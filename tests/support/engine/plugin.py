"""A minimal OpenSearch plugin: a descriptor and a JAR with one class, generated without a compiler."""

import struct
import zipfile
from pathlib import Path

_CLASS = "tiny/TinyPlugin"
_BASE = "org/opensearch/plugins/Plugin"
_JAVA_8 = 52


def install_minimal_plugin(engine: Path, *, name: str, version: str) -> Path:
    """Install the plugin as `opensearch-plugin install` would, and return its directory."""
    directory = engine / "plugins" / name
    directory.mkdir(parents=True)
    (directory / "plugin-descriptor.properties").write_text(
        f"description=does nothing\nversion={version}\nname={name}\nclassname={_CLASS.replace('/', '.')}\n"
        f"java.version=1.8\nopensearch.version={version}\n"
    )
    with zipfile.ZipFile(directory / f"{name}-{version}.jar", "w") as jar:
        jar.writestr(f"{_CLASS}.class", _build_class_file())
    for path in (directory, *directory.iterdir()):
        path.chmod(0o755 if path.is_dir() else 0o644)
    return directory


def _build_class_file() -> bytes:
    """Return the Java class file of an empty plugin (JVM specification, chapter 4).

    The equivalent source is `public class TinyPlugin extends Plugin { public TinyPlugin() { super(); } }`.
    """
    pool = [
        _encode_utf8_constant(_CLASS),  # 1
        struct.pack(">BH", 7, 1),  # 2: this class
        _encode_utf8_constant(_BASE),  # 3
        struct.pack(">BH", 7, 3),  # 4: its superclass
        _encode_utf8_constant("<init>"),  # 5
        _encode_utf8_constant("()V"),  # 6
        _encode_utf8_constant("Code"),  # 7
        struct.pack(">BHH", 12, 5, 6),  # 8: the constructor's name and type
        struct.pack(">BHH", 10, 4, 8),  # 9: the superclass's constructor
    ]
    code = bytes([0x2A, 0xB7, 0, 9, 0xB1])  # aload_0, invokespecial #9, return
    attribute = struct.pack(">HHI", 1, 1, len(code)) + code + struct.pack(">HH", 0, 0)
    public, super_flag = 0x0001, 0x0020
    constructor = struct.pack(">HHHH", public, 5, 6, 1) + struct.pack(">HI", 7, len(attribute)) + attribute
    return (
        struct.pack(">IHHH", 0xCAFEBABE, 0, _JAVA_8, len(pool) + 1)
        + b"".join(pool)
        + struct.pack(">HHHHH", public | super_flag, 2, 4, 0, 0)  # no interfaces, no fields
        + struct.pack(">H", 1)
        + constructor
        + struct.pack(">H", 0)
    )


def _encode_utf8_constant(text: str) -> bytes:
    return struct.pack(">BH", 1, len(text)) + text.encode()
