"""
Decides which acquisition of a shared lock or semaphore a ``release()`` or the end of a block refers to.

Neither names its acquisition, and several may be outstanding: a holder that lost the lock is still in its
block when the next one enters.  A block is identified by the frame that runs it, because it may end in
another thread or context.  The caller of ``release()`` is identified by its context.
"""

import contextlib
import sys
from contextvars import ContextVar, Token
from dataclasses import dataclass
from threading import RLock
from traceback import walk_stack
from types import FrameType
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary

from twistedetcd.util.logger import Logger

if TYPE_CHECKING:
    from twistedetcd.client.lock import HeldLock

AMBIGUOUS_OWNER_MESSAGE = (
    "cannot tell which acquisition of the lock {name!r} to release, because an earlier one was lost or its "
    "block is still open; nothing was released: use run(), or the HeldLock that acquire() returns"
)
_log = Logger()
_CONTEXT_MANAGER_METHODS = ("__enter__", "__exit__", "__aenter__", "__aexit__")


@dataclass(eq=False)
class _Block:
    """An open ``with`` block: its frame or exit stack, its acquisition, and the instruction that began it."""

    runner: object
    held: HeldLock
    entry_instruction: int | None


@dataclass(eq=False)
class AcquireAttempt:
    """
    One attempt to acquire a lock.

    Attributes:
        caller: Identifies the task or thread that made the attempt.
        token: A ``ContextVar`` token, which shows whether a later attempt has the same context or a copy.
        held: The acquisition; ``None`` while the attempt is pending, and if it failed.
        block: The block that the attempt has opened, or the caller's block that was open when the attempt
            began.  If that block has released its own acquisition, its end releases ``held`` instead.
        is_inside_block: Whether the body of ``block`` made the attempt.  The block's end then releases
            ``held`` even if the block's own acquisition was lost and never released.
        lease_id: The lease of the attempt's key in the wait queue; ``None`` until that lease is granted.
    """

    caller: object
    token: Token[None]
    held: HeldLock | None = None
    block: _Block | None = None
    is_inside_block: bool = False
    lease_id: int | None = None


_context_probe: ContextVar[None] = ContextVar("probe")
_latest_attempts: ContextVar[WeakKeyDictionary[LockOwnership, AcquireAttempt]] = ContextVar("attempts")
"""The running task's latest attempt on each lock.  Child tasks inherit the mapping, so it is copied."""


def _was_made_in_this_context(attempt: AcquireAttempt) -> bool:
    """Return whether this context made the attempt, and did not inherit it.  Works only once per attempt."""
    try:
        _context_probe.reset(attempt.token)
    except ValueError, RuntimeError:  # the token belongs to another context, which may have used it
        return False
    return True


def _block_runner(frame: FrameType) -> tuple[object, int | None]:
    """Return what identifies a block and, if that is a frame, its current instruction."""
    # Exit stacks, and context managers that delegate to a lock, enter and leave in two different methods.
    while frame.f_globals is not vars(contextlib):
        if frame.f_code.co_name not in _CONTEXT_MANAGER_METHODS or frame.f_back is None:
            return frame, frame.f_lasti
        frame = frame.f_back
    stack = frame.f_locals.get("self", frame)
    return getattr(stack, "_exit_callbacks", stack), None  # pop_all() moves this object to the new stack


class LockOwnership:
    """The attempts and open blocks of one `Lock`.  Call its methods in the application's task or thread."""

    def __init__(self, name: bytes) -> None:
        self._lock_name = name
        self._mutex = RLock()  # reentrant, because the garbage collector may end a block at any point
        self._blocks: list[_Block] = []
        self._acquisitions: list[tuple[object, HeldLock]] = []
        """Pairs of caller and acquisition: first any that were lost but never released, then the latest."""

    def _own_attempt(self) -> AcquireAttempt | None:
        attempts = _latest_attempts.get(None)
        return attempts.get(self) if attempts else None

    def begin_attempt(self) -> AcquireAttempt:
        """Record that the calling task tries to acquire the lock."""
        previous, caller, block = self._own_attempt(), object(), None
        if previous is not None and _was_made_in_this_context(previous):
            caller = previous.caller
            if previous.block in self._blocks:
                block = previous.block
        attempts = WeakKeyDictionary(_latest_attempts.get(None) or {})
        attempt = attempts[self] = AcquireAttempt(caller, _context_probe.set(None), block=block)
        if block is not None:
            attempt.is_inside_block = any(frame is block.runner for frame, _ in walk_stack(sys._getframe()))
        _latest_attempts.set(attempts)
        return attempt

    def record_acquisition(self, attempt: AcquireAttempt, held: HeldLock) -> None:
        """Record that an attempt succeeded.  Any thread may call this."""
        with self._mutex:
            self._acquisitions = [
                (caller, earlier)
                for caller, earlier in self._acquisitions
                if not earlier.is_released and caller is not attempt.caller
            ]
            self._acquisitions.append((attempt.caller, held))
            attempt.held = held

    def _own_acquisition(self) -> tuple[bool, HeldLock | None]:
        """Return whether the caller's own attempts settle what it holds, and its acquisition, if any."""
        attempt = self._own_attempt()
        if attempt is None:
            return False, None
        if attempt.held is None:  # the caller may still hold the lock from an earlier attempt
            return True, next((held for caller, held in self._acquisitions if caller is attempt.caller), None)
        if attempt.held.is_lost or not attempt.held.is_released:
            return True, attempt.held
        # A second release must not end the block that another task has entered since.
        return bool(self._blocks), None

    def current(self) -> HeldLock | None:
        """Return the caller's unreleased acquisition, or the latest one if the caller made no attempt."""
        with self._mutex:
            is_known, held = self._own_acquisition()
            if not is_known and self._acquisitions:
                held = self._acquisitions[-1][1]
        return None if held is None or held.is_released else held

    def choose_for_release(self) -> HeldLock | None:
        """Return the acquisition that ``release()`` refers to, or raise `RuntimeError` if that is unknown."""
        with self._mutex:
            if not self._own_acquisition()[0]:
                outstanding = [entry for entry in self._acquisitions if not entry[1].is_released]
                if len(outstanding) > 1:
                    # Count this call against a lost acquisition, so that the last release frees the lock.
                    self._acquisitions.remove(outstanding[0])
                    raise RuntimeError(AMBIGUOUS_OWNER_MESSAGE.format(name=self._lock_name))
            held = self.current()
        self.warn_if_lock_stays_held(held)
        return held

    def warn_if_lock_stays_held(self, chosen: HeldLock | None) -> None:
        """Log a warning if a ``release()`` that refers to ``chosen`` leaves this object holding the lock."""
        with self._mutex:
            latest = self._acquisitions[-1][1] if self._acquisitions else None
        if latest is not None and latest is not chosen and not (latest.is_released or latest.is_lost):
            _log.warn(
                "release() left the lock {name!r} held, because another task, thread or helper acquired it; "
                "to release a specific acquisition, keep the result of lock.acquire() as `held`, and call "
                "held.release()",
                name=self._lock_name,
            )

    def enter_block(self, frame: FrameType, held: HeldLock) -> None:
        """Record that ``frame`` entered a block that acquired ``held``."""
        runner, instruction = _block_runner(frame)
        block, attempt = _Block(runner, held, instruction), self._own_attempt()
        if attempt is not None and attempt.held is held:  # tasks that share a context overwrite attempts
            attempt.block = block
        with self._mutex:
            self._blocks.append(block)

    def leave_block(self, frame: FrameType, has_error: bool) -> HeldLock | None:
        """
        Return the acquisition of the block that ``frame`` leaves.

        Raises:
            RuntimeError: The block cannot be identified, and has no error of its own to propagate.
        """
        (runner, instruction), attempt = _block_runner(frame), self._own_attempt()
        with self._mutex:
            block = next((block for block in reversed(self._blocks) if block.runner is runner), None)
            # A `with` statement enters and leaves at different instructions.  The same instruction means a
            # worker's loop that runs the calls of any block, so its frame identifies no block.
            if block is not None and instruction is not None and instruction == block.entry_instruction:
                block = None
            if block is None:
                is_exit_stack = instruction is None
                if (
                    attempt
                    and attempt.held
                    and attempt.block is None
                    and (is_exit_stack or not attempt.held.is_released)
                ):
                    return attempt.held  # acquire(), then ExitStack.push(lock)
                if not self._blocks:
                    return self.current()
                if len(self._blocks) > 1:
                    self._discard_block_that_holds_nothing()
                    if has_error:
                        return None
                    raise RuntimeError(AMBIGUOUS_OWNER_MESSAGE.format(name=self._lock_name))
                block = self._blocks[0]
            held = block.held
            if attempt and attempt.block is block and (held.is_released or attempt.is_inside_block):
                held = self._own_acquisition()[1] or held  # the block took the lock again
            self._close_block(block)
            return held

    def _close_block(self, block: _Block) -> None:
        self._blocks.remove(block)
        block.runner = None  # the context keeps the block, and a frame would keep all its local variables

    def _discard_block_that_holds_nothing(self) -> None:
        """On an unidentified exit, forget a lost or released block, so that the last exit frees the lock."""
        block = min(self._blocks, key=lambda block: not (block.held.is_lost or block.held.is_released))
        self._close_block(block)
        self._acquisitions = [entry for entry in self._acquisitions if entry[1] is not block.held]


class SemaphoreBlocks[SlotT]:
    """The open blocks of one semaphore.  Unlike a lock's, any number of them hold a valid slot at once."""

    def __init__(self, name: str | bytes) -> None:
        self._semaphore_name = name
        self._mutex = RLock()  # reentrant, because the garbage collector may end a block at any point
        self._blocks: list[tuple[object, int | None, SlotT]] = []
        self._unidentified_exit_count = 0

    def enter(self, frame: FrameType, slot: SlotT) -> None:
        """Record that ``frame`` entered a block that acquired ``slot``."""
        with self._mutex:
            self._blocks.append((*_block_runner(frame), slot))

    def leave(self, frame: FrameType, has_error: bool) -> list[SlotT]:
        """
        Return the slots to release, starting with the slot of the block that ``frame`` leaves.

        An exit that matches no block is only counted.  Once there are as many such exits as open blocks, all
        those blocks must have ended, so their slots are returned too.

        Raises:
            RuntimeError: The block cannot be identified, and has no error of its own to propagate.
        """
        runner, instruction = _block_runner(frame)
        with self._mutex:
            block = next((block for block in reversed(self._blocks) if block[0] is runner), None)
            # The same instruction means a worker's loop; see `LockOwnership.leave_block`.
            if block is None or (instruction is not None and instruction == block[1]):
                self._unidentified_exit_count += 1
                ended = []
            else:
                self._blocks.remove(block)
                ended = [block]
            if self._unidentified_exit_count >= len(self._blocks):
                ended += self._blocks
                self._blocks, self._unidentified_exit_count = [], 0
            elif not (ended or has_error):
                raise RuntimeError(
                    f"cannot tell which slot of the semaphore {self._semaphore_name!r} to release, so it "
                    "stays held until all blocks have ended: use the slot that acquire() returns"
                )
        return [slot for _, _, slot in ended]
