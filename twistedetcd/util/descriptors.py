"""Access to protobuf descriptors that works with protobuf 5, 6 and 7."""

from typing import Any


def is_repeated(field: Any) -> bool:
    """Return whether a field descriptor describes a repeated field."""
    # Protobuf 5 has only ``label``, and protobuf 7 has only ``is_repeated``.
    return bool(field.is_repeated if hasattr(field, "is_repeated") else field.label == field.LABEL_REPEATED)
