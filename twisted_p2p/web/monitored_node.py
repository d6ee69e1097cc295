"""`MonitoredNode`: runs a `Node` with the control socket, web page and metrics that `twistd p2p` provides."""

from collections.abc import Iterable
from pathlib import Path
from typing import Any

from twisted.application.service import Service
from twisted.internet.defer import Deferred

from twisted_p2p.core.address_parsing import read_host, read_port
from twisted_p2p.net.clocks import wall_clock_of
from twisted_p2p.nodes.node import Node, internals_of
from twisted_p2p.store.datadir import folder_name
from twisted_p2p.store.path_validation import AnyPath, full_path
from twisted_p2p.web.access_control import read_origins
from twisted_p2p.web.admin import AdminHandlers
from twisted_p2p.web.control_socket import ControlSocket
from twisted_p2p.web.monitor.overview import NodeOverview
from twisted_p2p.web.page_server import HOST, WebPage, read_token
from twisted_p2p.web.routing_table import make_root
from twisted_p2p.web.user_pages import read_folder


class MonitoredNode(Service):
    """A service that runs a `Node`, lets the `p2p` command control it, and serves its web page and metrics.

    It starts and stops the node, so add only this service to your application. `p2p leave` stops the reactor.
    """

    def __init__(
        self,
        reactor: Any,
        node: Node,
        *,
        web_port: int | str | None = None,
        web_host: str = HOST,
        web_token_file: AnyPath | None = None,
        web_folder: AnyPath | None = None,
        web_origins: Iterable[str] = (),
    ) -> None:
        """The constructor does not start the service.

        Args:
            reactor: the reactor on which the node runs.
            node: a node that has not been started.
            web_port: the TCP port of the page, the HTTP API and `/metrics`; 0 picks a free port. None disables them.
            web_host: the local address on which to serve them.
            web_token_file: a file with the access token. Without it, a token is generated if other machines can reach
                `web_host`.
            web_folder: a folder with your own pages, which are served at `/own/`.
            web_origins: the origins, such as "http://localhost:3000", whose pages may use the API (CORS).

        Raises:
            AccessError: the token file cannot be used.
            BadAddress, TypeError, ValueError: another argument is invalid.
        """
        self.node = node
        data_dir = None if node.data_dir is None else Path(node.data_dir)
        self._overview = overview = NodeOverview(node, wall_clock_of(reactor), data_dir)
        self._control = ControlSocket(reactor, AdminHandlers(overview, node.reload, lambda: reactor.stop()))
        self._page: WebPage | None = None
        if web_port is not None:
            self._page = page = WebPage(
                reactor,
                make_root(overview),
                read_host(web_host),
                read_port(web_port, least=0),
                "" if web_token_file is None else read_token(web_token_file),
                lambda: node.address[0],
                read_origins(web_origins),
                None if web_folder is None else read_folder(web_folder),
                body_max=overview.body_max,
                node=node,
            )
            if web_token_file is not None:
                internals_of(node).secret_files.add(full_path(web_token_file))
            overview.set_page_url(lambda: page.address + page.token_fragment)
        elif web_token_file is not None or web_folder is not None or web_origins or web_host != HOST:
            raise ValueError("The other web_ arguments require web_port.")

    @property
    def url(self) -> str:
        """The URL of the web page, including any token, once the service has started; "" without `web_port`."""
        return self._overview.page()

    def privilegedStartService(self) -> None:
        """Open the ports of the node and the page. Raises the exceptions of `Node.privilegedStartService`."""
        self.node.privilegedStartService()
        if self._page is not None:
            self._page.start()

    def startService(self) -> None:
        """Open the ports unless they are open already, start the node, and open the control socket."""
        self.privilegedStartService()
        super().startService()
        self.node.startService()
        self._control.start(folder_name(self.node.network, self.node.port))

    def stopService(self) -> Deferred[None]:
        """Stop the node, and then close the control socket and the page."""
        super().stopService()
        return Deferred.fromCoroutine(self._stop())

    async def _stop(self) -> None:
        try:
            await self.node.stopService()
        finally:
            await self._control.stop()
            if self._page is not None:
                await self._page.stop()
