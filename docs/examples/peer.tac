"""A Twisted application with a peer that answers requests, and has a web page and metrics.

    twistd -ny docs/examples/peer.tac

The page is at http://127.0.0.1:8080/, and the metrics are at /metrics. `p2p status` and the other commands work too.
"""

from twisted.application.service import Application
from twisted.internet import reactor

from twisted_p2p import MonitoredNode, Node

node = Node(reactor, port=5050, genesis=True, network="echo", data_dir="echo.data")
node.on_direct(lambda request: request.value, topic="echo")

application = Application("echo")
MonitoredNode(reactor, node, web_port=8080).setServiceParent(application)
