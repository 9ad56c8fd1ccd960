"""
Generates ``*_pb2.py`` and ``*_pb2.pyi`` from the ``.proto`` files in ``twistedetcd/pb``, for ``make proto``.

protoc (from grpcio-tools, a development dependency) parses the files and writes the stubs.  Its modules are
not used, because they register in the default descriptor pool and reject older protobuf runtimes.
"""

import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from google.protobuf.descriptor_pb2 import DescriptorProto, FileDescriptorProto, FileDescriptorSet

REPOSITORY_ROOT = Path(__file__).resolve().parents[1]
PB_DIRECTORY = REPOSITORY_ROOT / "twistedetcd" / "pb"
BYTES_LITERAL_WIDTH = 100

GENERATED_MODULE_HEADER = "# Made from {proto} by `make proto`: change that file, not this one.\n"
TYPE_STUB_HEADER = GENERATED_MODULE_HEADER + "# {protoc}\n"


def protoc(*arguments: str) -> str:
    """Run protoc in the repository root and return its output, or raise ``CalledProcessError``."""
    command = [sys.executable, "-m", "grpc_tools.protoc", *arguments]
    return subprocess.run(command, check=True, cwd=REPOSITORY_ROOT, stdout=subprocess.PIPE, text=True).stdout


def generate(version: str) -> dict[str, str]:
    """
    Return the source of the generated modules and stubs by file name.

    The stubs' headers record protoc's ``version``, because their content depends on it.
    """
    protos = sorted(str(path.relative_to(REPOSITORY_ROOT)) for path in PB_DIRECTORY.glob("*.proto"))
    texts = {}
    with tempfile.TemporaryDirectory() as scratch:
        descriptors = Path(scratch, "descriptors")
        protoc("-I.", f"--descriptor_set_out={descriptors}", f"--pyi_out={scratch}", *protos)
        files = FileDescriptorSet.FromString(descriptors.read_bytes()).file
        for file in files:
            stem = Path(file.name).stem
            proto = f"{stem}.proto"
            texts[f"{stem}_pb2.py"] = GENERATED_MODULE_HEADER.format(proto=proto) + build_module_source(file)
            stub = Path(scratch, file.name).with_name(f"{stem}_pb2.pyi").read_text()
            texts[f"{stem}_pb2.pyi"] = TYPE_STUB_HEADER.format(proto=proto, protoc=version) + stub
    return texts


def build_module_source(file: FileDescriptorProto) -> str:
    """Return the source of a module that imports a file's dependencies and defines its messages."""
    for message in file.message_type:
        _clear_json_names(message)
    imports = [f"{Path(name).stem}_pb2" for name in file.dependency]
    lines = ["from twistedetcd.pb import " + ", ".join(sorted(imports))] if imports else []
    lines += ["from twistedetcd.pb.pool import define", "", "define(", "    globals(),"]
    lines += [
        f"    {literal}" for literal in _split_into_bytes_literals(file.SerializeToString(deterministic=True))
    ]
    return "\n".join([*lines, ")", ""])


def _clear_json_names(message: DescriptorProto) -> None:
    """Remove the redundant JSON field names that protoc adds, which halves the descriptor's size."""
    for field in message.field:
        field.ClearField("json_name")
    for nested in message.nested_type:
        _clear_json_names(nested)


def _split_into_bytes_literals(data: bytes) -> Iterator[str]:
    start = 0
    while start < len(data):
        end = min(len(data), start + BYTES_LITERAL_WIDTH)
        while len(repr(data[start:end])) > BYTES_LITERAL_WIDTH:
            end -= 1
        yield repr(data[start:end])
        start = end


def main() -> None:
    """Regenerate the modules and stubs."""
    for name, text in generate(protoc("--version").strip()).items():
        (PB_DIRECTORY / name).write_text(text)


if __name__ == "__main__":
    main()
