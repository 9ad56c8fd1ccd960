"""A limit on bytes in use, with the queue of those that wait for it."""

from collections import OrderedDict
from collections.abc import Callable, Hashable


class Budget[Holder: Hashable]:
    """
    Counts the bytes that each holder uses, and keeps the waiters in order of arrival.

    Its owner admits anything until it is full, so the last holder may exceed the limit by its own size. Thus
    nothing is too large ever to be admitted, and small holders cannot starve a large one.

    Attributes:
        limit_bytes: The budget is full from this count on. The owner may change it.
        used_bytes: The sum of `held`.
        held: The bytes of each holder. Only the methods change it.
        waiting: The bytes that each waiter needs, oldest first. Only the methods change it.
    """

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self.used_bytes = 0
        self.held: dict[Holder, int] = {}
        # A plain dict takes quadratic time when it is emptied from the front.
        self.waiting: OrderedDict[Holder, int] = OrderedDict()

    @property
    def is_full(self) -> bool:
        """Whether the holders have reached the limit."""
        return self.used_bytes >= self.limit_bytes

    def hold(self, holder: Holder, size: int) -> None:
        """Set what a holder uses, even if the budget is full. It no longer waits."""
        self.waiting.pop(holder, None)
        self.used_bytes += size - self.held.get(holder, 0)
        self.held[holder] = size

    def wait(self, holder: Holder, size: int) -> None:
        """Queue a holder for `take_next`. One that already waits keeps its place."""
        self.waiting[holder] = size

    def release(self, holder: Holder) -> None:
        """Forget a holder, whether it holds bytes, waits or is unknown. Call `take_next` afterwards."""
        self.waiting.pop(holder, None)
        self.used_bytes -= self.held.pop(holder, 0)

    def move_to_front(self, may_overtake: Callable[[Holder, int], bool]) -> None:
        """Put the waiters for which ``may_overtake(holder, size)`` is true first, in their present order."""
        for holder in reversed(
            [holder for holder, size in self.waiting.items() if may_overtake(holder, size)]
        ):
            self.waiting.move_to_end(holder, last=False)

    def take_next(self, fits: Callable[[Holder, int], bool]) -> tuple[Holder, int] | None:
        """Remove and return the oldest waiter with its size, if ``fits(holder, size)`` is true of it."""
        oldest = next(iter(self.waiting.items()), None)
        if oldest is None or not fits(*oldest):
            return None
        self.release(oldest[0])
        return oldest
