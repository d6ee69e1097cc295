"""A web page that shows the messages of the network as they arrive, and can send some.

    pip install fastapi uvicorn
    python docs/examples/web.py PORT --lan            the page's port; join your local network
    python docs/examples/web.py PORT [HOST:PORT]      the page's port, and a peer to join; then open
    http://127.0.0.1:PORT

Without HOST:PORT it joins the network "web" on this machine, such as `p2p run --network web` in another terminal.

This is an ordinary FastAPI program with an `AsyncNetwork`.
"""

import contextlib
import json
import sys

import uvicorn
from fastapi import FastAPI
from fastapi.responses import HTMLResponse, StreamingResponse
from pydantic import BaseModel

from twisted_p2p import AsyncNetwork, Gap

PAGE = """<!doctype html><meta charset="utf-8"><title>Messages</title>
<form><input autofocus maxlength="1000"> <button>Say</button></form><ul></ul>
<script>
const input = document.querySelector("input"), list = document.querySelector("ul")
function show(text) { const item = document.createElement("li"); item.textContent = text; list.prepend(item) }
function receive(event) {
    const value = JSON.parse(event.data)  // what was sent: a text, a number, an object, ...
    show(typeof value === "string" ? value : JSON.stringify(value))
}
// EventSource does not reconnect after an error status, such as a proxy's 502 while this program restarts.
function follow() {
    const source = new EventSource("messages")
    source.onmessage = receive
    source.onerror = () => source.readyState === EventSource.CLOSED && setTimeout(follow, 2000)
}
follow()
document.querySelector("form").onsubmit = async event => {
    event.preventDefault()
    const text = input.value
    input.value = ""
    const headers = {"Content-Type": "application/json"}
    const said = await fetch("say", {method: "POST", body: JSON.stringify({text}), headers})
    show(`${text} (${(await said.json()).receipt})`)
}
</script>"""

options = sys.argv[2:] if __name__ == "__main__" else []  # the command `uvicorn` has options of its own
is_lan = options == ["--lan"]
peer = AsyncNetwork(network="web", lan=is_lan)


@contextlib.asynccontextmanager
async def lifespan(app):
    async with peer:
        await peer.join_network(*([] if is_lan else options))
        yield


app = FastAPI(lifespan=lifespan)


class Said(BaseModel):
    text: str


@app.get("/", response_class=HTMLResponse)
async def page():
    return PAGE


@app.post("/say")
async def say(said: Said):
    return {"receipt": str(await peer.who_has(await peer.broadcast(said.text), timeout=3))}


@app.get("/messages")
async def messages():
    items = peer.messages()  # from now on

    async def lines():
        async for item in items:
            if not isinstance(item, Gap):
                yield f"data: {json.dumps(item.value)}\n\n"

    # Without this header, nginx keeps the messages until it has many.
    return StreamingResponse(lines(), media_type="text/event-stream", headers={"X-Accel-Buffering": "no"})


class Server(uvicorn.Server):
    """Ends at Ctrl-C, also while pages are open.

    uvicorn waits until all answers are complete, and `/messages` never is while the peer runs. The command `uvicorn`
    needs `--timeout-graceful-shutdown 1` for this.
    """

    async def shutdown(self, sockets=None):
        await peer.stop()
        await super().shutdown(sockets)


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    with contextlib.suppress(KeyboardInterrupt):
        Server(uvicorn.Config(app, host="127.0.0.1", port=int(sys.argv[1]))).run()
