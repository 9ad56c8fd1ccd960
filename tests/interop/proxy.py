"""
A TCP proxy between members that injects network faults.

Each member advertises a port of the proxy.  The dialing member is identified by the process that owns the
other end of the connection, so the proxy does not need to parse the traffic, which may be TLS.
"""

import asyncio
import os
from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from math import inf
from pathlib import Path
from threading import Thread
from typing import Any, NamedTuple

from tests.interop.servers import free_ports

CHUNK_BYTES = 64 * 1024
CHUNKS_MAX = 1024  # delayed in one direction
BULK_BYTES_MIN = 8 * 1024  # above any run of heartbeats, and below one full TLS record
CALL_SECONDS_MAX = 10.0
ESTABLISHED = "01"  # as /proc/net/tcp says it


class Direction(NamedTuple):
    source: str
    target: str


class ProxiedConnection:
    """A proxied connection."""

    def __init__(self, source: str, target: str, *writers: asyncio.StreamWriter) -> None:
        self.ends = {source, target}
        self.lost_data = False  # the stream is unusable once bytes were dropped
        self.writers = writers

    def reset(self) -> None:
        """Abort the connection at both ends."""
        for writer in self.writers:
            writer.transport.abort()


class Proxy:
    """
    The network between members, in a thread.

    Args:
        process_of: The process id of each member that runs now, by name.
    """

    def __init__(self, process_of: Callable[[], Mapping[str, int]]) -> None:
        self._process_of = process_of
        self._loop = asyncio.new_event_loop()
        self._dropped: set[Direction] = set()
        self._delay_seconds = 0.0
        self._bytes_per_second = inf
        self._bulk_target: str | None = None
        self._bulk_released = asyncio.Event()
        self._bulk_released.set()
        self._connections: set[ProxiedConnection] = set()
        self._tasks: set[asyncio.Task[Any]] = set()
        self._servers: list[asyncio.Server] = []
        self._thread = Thread(target=self._loop.run_forever)
        self._thread.start()

    def before(self, name: str, port: int) -> int:
        """Listen for a member whose real peer port is ``port``; return the proxy's port."""
        [proxy_port] = free_ports(1)

        async def listen() -> None:
            async def dialed(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
                await self._dialed(name, port, reader, writer)

            self._servers.append(await asyncio.start_server(dialed, "127.0.0.1", proxy_port))

        self._run(listen())
        return proxy_port

    def close(self) -> None:
        """Close all listeners and connections."""

        async def end() -> None:
            for server in self._servers:
                server.close()
            tasks = list(self._tasks)
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            for connection in self._connections:
                connection.reset()
            await self._loop.shutdown_default_executor()
            await asyncio.sleep(0)  # closed transports are released in the next iteration

        self._run(end())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    # Faults.

    def drop_traffic(self, source: str, *targets: str) -> None:
        """Silently drop everything that ``source`` sends to the targets, including EOF."""
        self._call_in_loop(lambda: self._dropped.update(Direction(source, target) for target in targets))

    def isolate(self, name: str, *others: str) -> None:
        """Drop traffic in both directions between one member and others."""
        self.drop_traffic(name, *others)
        for other in others:
            self.drop_traffic(other, name)

    def heal(self) -> None:
        """Stop dropping traffic, and reset the connections that lost data."""

        def heal() -> None:
            self._dropped.clear()
            for connection in self._connections:
                if connection.lost_data:
                    connection.reset()

        self._call_in_loop(heal)

    def delay(self, seconds: float) -> None:
        """Delay all traffic in each direction."""

        def delay() -> None:
            self._delay_seconds = seconds

        self._call_in_loop(delay)

    def limit_rate(self, bytes_per_second: float) -> None:
        """Limit each direction of each connection."""

        def limit() -> None:
            self._bytes_per_second = bytes_per_second

        self._call_in_loop(limit)

    def hold_bulk_traffic(self, target: str | None = None) -> None:
        """
        Stall each connection at its next large message, to ``target`` or to any member.

        A leader's heartbeats use another connection.
        """
        self._bulk_target = target
        self._call_in_loop(self._bulk_released.clear)

    def release_bulk_traffic(self) -> None:
        """Let the stalled connections continue."""
        self._call_in_loop(self._bulk_released.set)

    def reset(self, name: str) -> None:
        """Reset a member's inbound and outbound connections."""

        def reset() -> None:
            for connection in self._connections:
                if name in connection.ends:
                    connection.reset()

        self._call_in_loop(reset)

    def _call_in_loop(self, work: Callable[[], object]) -> None:
        async def call() -> None:
            work()

        self._run(call())

    def _run(self, work: Coroutine[Any, Any, None]) -> None:
        asyncio.run_coroutine_threadsafe(work, self._loop).result(CALL_SECONDS_MAX)

    # Forwarding.

    async def _dialed(
        self, target: str, port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        task = asyncio.current_task()
        assert task is not None, "that is what a server runs"
        self._tasks.add(task)
        connection = ProxiedConnection("", "", writer)
        try:
            # Finding the owner takes 10 ms or more, and etcd dials a dead member 50 times a second. So
            # connect first, and search in a thread, or the traffic between the other members would stall.
            upstream = await asyncio.open_connection("127.0.0.1", port)
            connection = ProxiedConnection("", target, writer, upstream[1])
            source = await asyncio.to_thread(owner, writer.get_extra_info("peername")[1], self._process_of())
            connection = ProxiedConnection(source, target, writer, upstream[1])
            self._connections.add(connection)
            async with asyncio.TaskGroup() as group:
                for direction, streams in (
                    (Direction(source, target), (reader, upstream[1])),
                    (Direction(target, source), (upstream[0], writer)),
                ):
                    chunks: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(CHUNKS_MAX)
                    group.create_task(self._read(chunks, streams[0]))
                    group.create_task(self._send(direction, connection, chunks, streams[1]))
        except* OSError:
            pass  # one end is gone; the other is reset below
        finally:
            connection.reset()
            self._connections.discard(connection)
            self._tasks.discard(task)

    async def _read(self, chunks: asyncio.Queue[tuple[float, bytes]], reader: asyncio.StreamReader) -> None:
        """Queue one direction of a connection until EOF."""
        data = b"-"
        while data:
            data = await reader.read(CHUNK_BYTES)
            await chunks.put((self._loop.time() + self._delay_seconds, data))

    async def _send(
        self,
        direction: Direction,
        connection: ProxiedConnection,
        chunks: asyncio.Queue[tuple[float, bytes]],
        writer: asyncio.StreamWriter,
    ) -> None:
        idle_at = 0.0
        while True:
            due, data = await chunks.get()
            is_held = len(data) >= BULK_BYTES_MIN and self._bulk_target in (None, direction.target)
            if is_held and not self._bulk_released.is_set():
                await self._bulk_released.wait()
                idle_at = self._loop.time()
            idle_at = max(idle_at, due) + len(data) / self._bytes_per_second
            await asyncio.sleep(idle_at - self._loop.time())
            if direction in self._dropped:
                connection.lost_data = True
                if not data:
                    await asyncio.Event().wait()  # drop the EOF too, until the connection is reset
            elif data:
                writer.write(data)
                await writer.drain()
            else:
                writer.write_eof()
                return


def owner(port: int, processes: Mapping[str, int]) -> str:
    """Return the name of the process that owns a loopback port, or an empty string."""
    address = f"0100007F:{port:04X}"
    for line in Path("/proc/net/tcp").read_text().splitlines()[1:]:
        fields = line.split()
        if fields[1] == address and fields[3] == ESTABLISHED:
            wanted = f"socket:[{fields[9]}]"
            for name, process in processes.items():
                with suppress(OSError):  # it has ended, or the file was closed meanwhile
                    for file in os.scandir(f"/proc/{process}/fd"):
                        with suppress(OSError):
                            if os.readlink(file.path) == wanted:
                                return name
    return ""
