"""Keys and decryption from the ``age`` program, which shares no code with our library."""

import shutil
import subprocess
from pathlib import Path
from typing import NamedTuple
from unittest import SkipTest


class Key(NamedTuple):
    path: Path
    public: str
    secret: str

    @property
    def id(self):
        return self.public[:16]

    @property
    def flag(self):
        return f"--key-file={self.path}"

    def decrypt(self, content):
        return subprocess.run(
            ["age", "-d", "-i", self.path], input=content, capture_output=True, check=True
        ).stdout


def generate_key(case):
    if not shutil.which("age-keygen"):
        raise SkipTest("needs Debian's age")
    path = Path(case.mktemp()).absolute()
    subprocess.run(["age-keygen", "-o", path], capture_output=True, check=True)
    return Key(path, *path.read_text().split()[-2:])


def join_keys(case, *keys):
    path = Path(case.mktemp()).absolute()
    path.write_text("".join(key.path.read_text() for key in keys))
    return keys[0]._replace(path=path)
