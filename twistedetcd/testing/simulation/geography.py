"""Where the machines of a simulation stand, and the links between their sites."""

from collections.abc import Mapping
from typing import NamedTuple

from twistedetcd.testing.network import SiteLink
from twistedetcd.testing.simulation.process import MemberProcess
from twistedetcd.testing.simulation.world import World


class Geography(NamedTuple):
    """
    A layout of sites.

    Attributes:
        sites: The sites of the machines, in the order in which they first start. The sequence repeats.
        links: The link between each two sites.
    """

    sites: str
    links: Mapping[tuple[str, str], SiteLink]


GEOGRAPHIES: Mapping[str, Geography] = {
    "one site": Geography("a", {}),
    "two near, one far": Geography("aab", {("a", "b"): SiteLink(0.05, 4e6)}),
    "three regions": Geography(
        "abc",
        {
            ("a", "b"): SiteLink(0.01, 12e6),
            ("a", "c"): SiteLink(0.03, 12e6),
            ("b", "c"): SiteLink(0.04, 12e6),
        },
    ),
}
"""Each seed picks one."""


def place_machines(world: World, geography: Geography) -> None:
    """Assign each machine to a site when it first starts. It stays there if its member ID changes."""
    site_by_name: dict[str, str] = {}

    def place(process: MemberProcess) -> None:
        next_site = geography.sites[len(site_by_name) % len(geography.sites)]
        site = site_by_name.setdefault(process.machine.name, next_site)
        world.network.site_by_member[process.peer_transport.member] = site

    for (site, other), link in geography.links.items():
        world.network.connect_sites(site, other, link)
    world.on_assembled.append(place)
