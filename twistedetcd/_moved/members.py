"""Aliases of the attributes, methods and parameters of a class."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import wraps
from inspect import getattr_static, signature
from typing import Any


class _MemberAlias:
    """Forwards reads and writes of an old name.  Code that uses the current name never reaches it."""

    def __init__(self, cls: type, old: str, new: str) -> None:
        self._class = cls
        self._old = old
        self._new = new

    def __get__(self, instance: object, owner: type) -> Any:
        if getattr_static(owner, self._old) is not self:
            # An override calls super(), and the current name leads back to that override.
            return getattr_static(self._class, self._new).__get__(instance, owner)
        return getattr(owner if instance is None else instance, self._new)

    def __set__(self, instance: object, value: object) -> None:
        setattr(instance, self._new, value)

    def __delete__(self, instance: object) -> None:
        delattr(instance, self._new)


def alias_members(cls: Any, renames: Mapping[str, str]) -> None:
    """Make each old name an alias of a member, which a subclass can also override under the old name."""
    for old, new in renames.items():
        setattr(cls, old, _MemberAlias(cls, old, new))

    def adopt_overrides(subclass: Any, /, **options: Any) -> None:
        super(cls, subclass).__init_subclass__(**options)
        for old, new in renames.items():
            nearest = next(vars(base) for base in subclass.__mro__ if vars(base).keys() & {old, new})
            if new in nearest or isinstance(nearest[old], _MemberAlias):
                continue
            setattr(subclass, new, nearest[old])
            if not hasattr(nearest[old], "__get__"):  # a default value, which must not hide the alias
                setattr(subclass, old, _MemberAlias(cls, old, new))

    assert "__init_subclass__" not in vars(cls), f"{cls} would lose its own __init_subclass__"
    cls.__init_subclass__ = classmethod(adopt_overrides)


def accept_former_parameters(
    function: Callable[..., Any],
    former_names: Mapping[str, str],
    convert: Callable[[dict[str, Any]], object] | None = None,
) -> Callable[..., Any]:
    """
    Wrap a function so that it also accepts its former parameters.  Do not use this on a hot path.

    Args:
        function: A function without ``*`` and ``**`` parameters.
        former_names: For each changed parameter, the names that stood in its place, separated by spaces.
        convert: Computes a changed parameter from a former call's arguments.  By default it was only renamed.

    Returns:
        The wrapper.  Its ``former_signature`` is for the compatibility check.
    """
    current = signature(function)
    former = current.replace(
        parameters=[
            parameter.replace(name=old)
            for name, parameter in current.parameters.items()
            for old in former_names.get(name, name).split()
        ]
    )
    old_keywords = former.parameters.keys() - current.parameters.keys()
    positional_count = function.__code__.co_argcount

    @wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        if len(args) <= positional_count and old_keywords.isdisjoint(kwargs):
            return function(*args, **kwargs)
        bound = former.bind(*args, **kwargs)
        bound.apply_defaults()
        given = bound.arguments
        changed = {new: convert(given) if convert else given[old] for new, old in former_names.items()}
        return function(**{name: given[name] for name in given.keys() - old_keywords}, **changed)

    vars(wrapper)["former_signature"] = former
    return wrapper
