"""
A member's configuration, read from flags, ``ETCD_*`` environment variables or a YAML file.

- ``parsing`` builds the frozen `Config`; ``file`` reads the configuration file, by ``file_keys``.
- ``flagtable`` defines the flags and their defaults; ``kinds`` defines the syntax of their values.
- ``checks``, ``tlschecks`` and ``ciphers`` validate combinations of flags.
- ``keywords`` turns keyword options into arguments; ``make flags`` writes their types to ``options``.
- ``plugins`` looks up plugins by name; ``manual`` generates ``--help``.

The caller passes in the arguments, the environment and a file reader; the package never reads the process's
own.  An error's class determines the exit status, which scripts depend on.
"""

from typing import TYPE_CHECKING

from twistedetcd.util.lazy_exports import export_lazily

if TYPE_CHECKING:
    from twistedetcd.config.manual import version_text
    from twistedetcd.config.parsing import (
        ETCD_VERSION,
        FILE_KEYS,
        Address,
        Config,
        EarlyExit,
        address,
        env_var_name,
        help_text,
        parse,
    )

__all__ = [
    "ETCD_VERSION",
    "FILE_KEYS",
    "Address",
    "Config",
    "EarlyExit",
    "address",
    "env_var_name",
    "help_text",
    "parse",
    "version_text",
]
export_lazily(__name__, "parsing")  # the tools use kinds and plugins alone
