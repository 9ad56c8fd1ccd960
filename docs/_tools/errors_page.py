"""Print docs/errors.md, the reference of client-visible errors.  Run by ``make errors``."""

import inspect
from collections.abc import Iterator

from twistedetcd import errors

HEAD = """\
# Errors

[The Twisted client](client.md) raises the exception classes below; other clients receive the gRPC code and
message. Messages that start with `etcdserver:` are identical to etcd's. For causes and recovery, see
[Troubleshooting](monitoring.md#troubleshooting). `make errors` generates this page from
`twistedetcd/errors.py`.

| Class | gRPC code | Message | Meaning |
| --- | --- | --- | --- |
"""


def rows() -> Iterator[str]:
    """Yield a table row for each error class, in definition order."""
    for kind in vars(errors).values():
        if inspect.isclass(kind) and issubclass(kind, errors.EtcdError) and kind is not errors.EtcdError:
            when = " ".join(inspect.getdoc(kind).split()).replace("``", "`")
            text = f"`{kind.message}`" if kind.message else "(varies)"
            is_local = issubclass(kind, errors.UnsentError | errors.UnansweredError)
            received = type(errors.EtcdError.told(kind.code, kind.message))
            if not is_local and received is not kind:
                when += f" The Twisted client raises a plain `{received.__name__}`."
            yield f"| `{kind.__name__}` | `{kind.code.name}` | {text} | {when} |\n"


def errors_page() -> str:
    """Return the error reference as Markdown."""
    return HEAD + "".join(rows())


if __name__ == "__main__":
    print(errors_page(), end="")
