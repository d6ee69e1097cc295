"""A shopping list in a shared dictionary (CRDT). Each user runs a peer with a local web page, which works offline.

    pip install fastapi uvicorn
    python docs/examples/shopping.py PORT --lan           discover peers on the LAN
    python docs/examples/shopping.py PORT [HOST:PORT]     join through the peer at HOST:PORT

Then open http://127.0.0.1:PORT. Without HOST:PORT, the program looks for peers on this machine. Offline changes are
merged when the peer reconnects. The list is stored in the folder shopping-PORT.
"""

import asyncio
import contextlib
import json
import sys

import uvicorn
from fastapi import Body, FastAPI
from fastapi.responses import HTMLResponse, StreamingResponse

from twisted_p2p import AsyncNetwork, JoinError

PAGE = """<!doctype html><meta charset="utf-8"><meta name="viewport" content="width=device-width">
<title>Shopping</title><form><input autofocus> <button>Add</button></form>Click an item to remove it:<ul></ul>
<script>
const input = document.querySelector("input"), headers = {"Content-Type": "application/json"}
const set = (item, needed) => fetch("set", {method: "POST", headers, body: JSON.stringify({item, needed})})
document.querySelector("form").onsubmit = event => {
    event.preventDefault()
    if (input.value.trim()) set(input.value.trim(), true)
    input.value = ""
}
const show = event => document.querySelector("ul").replaceChildren(
    ...JSON.parse(event.data).map(item => {
        const row = document.createElement("li")
        row.textContent = item
        row.onclick = () => set(item, false)
        return row
    }))
// EventSource does not reconnect after an error status, such as a proxy's 502 while this program restarts.
function follow() {
    const source = new EventSource("list")
    source.onmessage = show
    source.onerror = () => source.readyState === EventSource.CLOSED && setTimeout(follow, 2000)
}
follow()
</script>"""


@contextlib.asynccontextmanager
async def lifespan(app):
    is_lan = sys.argv[2:] == ["--lan"]
    async with AsyncNetwork(network="shopping", lan=is_lan, data_dir=f"shopping-{sys.argv[1]}") as peer:
        app.shopping_list = await peer.dictionary("shopping")
        with contextlib.suppress(JoinError):  # the list also works while the other peers are offline
            await peer.join_network(*([] if is_lan else sys.argv[2:]), timeout=5)
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/", response_class=HTMLResponse)
async def page():
    return PAGE


@app.post("/set")
async def change(item: str = Body(), needed: bool = Body()):
    app.shopping_list.update({item: True}) if needed else app.shopping_list.pop(item, None)


@app.get("/list")
async def stream_list():
    async def snapshots():
        shown = None
        while True:
            if shown != [*app.shopping_list]:
                shown = [*app.shopping_list]
                yield f"data: {json.dumps(shown)}\n\n"
            await asyncio.sleep(0.2)

    # Without this header, nginx buffers the stream.
    return StreamingResponse(snapshots(), media_type="text/event-stream", headers={"X-Accel-Buffering": "no"})


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    uvicorn.run(app, host="127.0.0.1", port=int(sys.argv[1]), timeout_graceful_shutdown=1)
