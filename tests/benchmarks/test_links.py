"""The hosts and links that benchmarks and long tests use."""

import os
import socket

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from benchmarks.harness.link_carrier import Direction
from benchmarks.harness.links import Link, LinksUnavailableError, Network, address
from tests.tiers import extended, if_long


@if_long
class DirectionTests(SynchronousTestCase):
    def test_packets_wait_for_each_other_and_then_for_the_delay(self):
        direction = Direction(delay_seconds=1.0, bytes_per_second=1600)
        self.assertEqual([1.0625, 1.125], [direction.admit(100, now=0.0) for _ in range(2)])

    def test_packet_that_finds_the_queue_full_is_dropped_and_not_counted(self):
        direction = Direction(bytes_per_second=1000)
        direction.admit(1000, now=0.0)
        self.assertIsNone(direction.admit(1, now=0.0))
        self.assertEqual(1000, direction.carried_bytes)


@if_long
@extended
class NetworkTests(SynchronousTestCase):
    def setUp(self):
        try:
            self.network = Network(3)
        except LinksUnavailableError as error:
            raise SkipTest(str(error)) from error
        self.addCleanup(self.network.close)

    def bind(self, host):
        with self.network.inside(host):
            endpoint = socket.socket(type=socket.SOCK_DGRAM)
        self.addCleanup(endpoint.close)
        endpoint.bind((address(host), 1000))
        endpoint.settimeout(30)
        return endpoint

    def test_cut_link_carries_nothing_while_the_others_work(self):
        sender, receiver = self.bind(1), self.bind(2)
        self.network.set_links([1], [3], Link(is_cut=True))
        for host in (3, 2):
            sender.sendto(b"data", (address(host), 1000))
        self.assertEqual(b"data", receiver.recv(100))
        self.assertGreater(self.network.received_bytes(2), 0)
        self.assertEqual(0, self.network.received_bytes(3))

    def test_round_trip_is_measured_across_the_link_in_both_directions(self):
        self.network.measure_round_trip(1, 2, seconds=0)
        self.assertEqual([True, True, False], [self.network.received_bytes(host) > 0 for host in (1, 2, 3)])

    def test_carrier_is_outside_the_process_group_that_ctrl_c_interrupts(self):
        self.assertNotEqual(os.getpgrp(), os.getpgid(self.network._carrier.pid))

    def test_thread_returns_to_its_own_namespace_after_an_error(self):
        before = os.readlink("/proc/thread-self/ns/net")
        with self.assertRaises(KeyError), self.network.inside(1):
            self.assertNotEqual(before, os.readlink("/proc/thread-self/ns/net"))
            raise KeyError
        self.assertEqual(before, os.readlink("/proc/thread-self/ns/net"))
