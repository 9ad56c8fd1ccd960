"""The table of platforms.  Usage: ``python -m tests.platforms [--tests=NAME] [PLATFORM...]``."""

import sys
from functools import partial

from tests.platforms import arm64, cluster, file_systems, macos, pythons
from tests.platforms.runner import Platform, main

PLATFORMS = (
    # First, because it is quick, and a new release of any library can break it.
    Platform("unpinned", "real", pythons.check_newest_libraries),
    Platform("python3.14", "real", partial(pythons.check_readme, version="3.14", is_unprivileged=True)),
    Platform("python3.15", "real", partial(pythons.check_readme, version="3.15")),
    Platform("btrfs", "real", partial(file_systems.check_purges, kind="btrfs")),
    Platform("xfs", "real", partial(file_systems.check_purges, kind="xfs")),
    Platform("macos", "imitated", macos.check_readme),
    Platform("arm64", "emulated", arm64.check_conformance),
    Platform("cluster", "mixed", cluster.check_three_platforms),
)

if __name__ == "__main__":
    sys.exit(main(PLATFORMS, sys.argv[1:]))
