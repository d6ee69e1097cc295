"""Simulated peers that run the checkout or a pinned release, on the checkout's lines and shell."""

from importlib import import_module
from typing import Any

import attrs

from tests.released import HERE
from tests.released.peers import old_core_class, released
from tests.sim.piece_hosts import PieceHost, PieceWorld
from twisted_p2p.sim.groups import GroupWorld
from twisted_p2p.sim.node_shell import SimProcess
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.world import World

CHECKOUT = "checkout"
GROUP = "room"


def module_of(version: str, module: str) -> Any:
    """Import a module of a version, such as `core.config`. `version` may also be the path of a pinned folder."""
    if version == CHECKOUT:
        return import_module(f"twisted_p2p.{module}")
    old_core_class(HERE / version)
    return released(HERE / version, module, "sharing_actions")


class VersionedPeer(SimPeer):
    """A host or a group's member, with the core and the settings of the host's version."""

    def __init__(self, world: Any, name: str, address: Any, config: Any, signer: Any) -> None:
        self.version = world.versions[name.partition("/")[0]]
        self.own_config = config
        # The shell may need settings that a release lacks.
        super().__init__(world, name, address, attrs.evolve(world.config_of(CHECKOUT), **attrs.asdict(config)), signer)

    def _make_core(self) -> Any:
        if self.version == CHECKOUT:
            return super()._make_core()
        return super()._make_core(old_core_class(HERE / self.version))


class VersionedGroup(GroupWorld):
    """The world of a group whose members have the versions of their hosts."""

    peer_class = VersionedPeer

    def __init__(self, main: VersionedWorld) -> None:
        super().__init__(main, GROUP)
        self.versions = main.versions
        self.config_of = main.config_of


class VersionedWorld(World):
    """A world in which each host has its own version. Its id and its random choices do not depend on that version."""

    peer_class = VersionedPeer

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.versions: dict[str, str] = {}
        """The version of each host, by name."""

    def config_of(self, version: str) -> Any:
        """Return a version's defaults. Only `compresses` enables compression, which shrinks even random messages."""
        config = module_of(version, "core.config").LAN
        return attrs.evolve(config, compression=0) if hasattr(config, "compression") and not self.compresses else config

    def start_core(self, version: str) -> SimPeer:
        """Add a host that runs only a core, and let it join."""
        options = self._register(version)
        return self.newcomer(**options) if self.peers else self.genesis(**options)

    def start_node(self, version: str) -> tuple[SimPeer, Any]:
        """Add a host that runs a node, as a group needs, and let it join. Return the host and the node."""
        if GROUP not in self.groups:
            self.groups[GROUP] = VersionedGroup(self)
        seeds = [first.address for first in self.peers[:1]]
        host = self.add(**self._register(version))
        process = SimProcess(host)
        node = module_of(version, "nodes.node").Node(
            process.clock,
            config=self.config_of(version),
            shell=lambda clock, settings: process,
            genesis=not seeds,
            join=seeds,
        )
        node.startService()
        return host, node

    def _register(self, version: str, **settings: Any) -> dict[str, Any]:
        """Record the version of the next host, and return its arguments for `add`."""
        name = f"peer{len(self.peers)}"
        self.versions[name] = version
        return {"name": name, "config": attrs.evolve(self.config_of(version), **settings)}


class VersionedPieceHost(VersionedPeer, PieceHost):
    """A host whose node, piece links and file storage are also those of its version."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        links = "net.piece_links" if self.version.startswith("1.") else "net.files.piece_links"
        self.links_class = module_of(self.version, links).PieceLinks
        self.offers = module_of(self.version, "store.shared_files_db").SharedFilesDatabase(None)

    def _make_node(self, clock: Any, **settings: Any) -> Any:
        return module_of(self.version, "nodes.node").Node(clock, config=self.own_config, **settings)


class VersionedPieceWorld(VersionedWorld, PieceWorld):
    """A world of `VersionedPieceHost` peers."""

    peer_class = VersionedPieceHost

    def config_of(self, version: str) -> Any:
        """Return a version's defaults. Random files do not shrink, so compression shows only its cost."""
        return module_of(version, "core.config").LAN

    def add_host(self, version: str, **settings: Any) -> Any:
        """Add a host with these fields of `Config`. It is idle until `launch`."""
        return self.add(**self._register(version, **settings))
