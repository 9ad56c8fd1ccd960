"""The name that a server on a Unix socket must have in its certificate."""


def socket_server_name(path: str) -> str:
    """Return the socket's file name without a port, as etcd does: ``m1`` for ``m1:2380`` and ``/run/m1``."""
    name = path.rpartition("/")[2]
    return name[1:].partition("]")[0] if name.startswith("[") else name.partition(":")[0]
