"""A shopping list for a family: everybody has it on a web page of their own, which also works offline.

    pip install fastapi uvicorn
    python docs/examples/shopping.py PORT --lan           the page's port; share with your local network
    python docs/examples/shopping.py PORT [HOST:PORT]     the page's port, and a peer to join; then open
    http://127.0.0.1:PORT

Without HOST:PORT it joins whoever is on this machine.
What you write while your laptop is away reaches the others once it is back. The folder shopping-PORT keeps the list.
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
<title>Shopping</title><form><input autofocus> <button>Add</button></form>Click on what is bought:<ul></ul>
<script>
const input = document.querySelector("input"), headers = {"Content-Type": "application/json"}
const set = (thing, there) => fetch("set", {method: "POST", headers, body: JSON.stringify({thing, there})})
document.querySelector("form").onsubmit = event => {
    event.preventDefault()
    if (input.value.trim()) set(input.value.trim(), true)
    input.value = ""
}
const show = event => document.querySelector("ul").replaceChildren(
    ...JSON.parse(event.data).map(thing => {
        const item = document.createElement("li")
        item.textContent = thing
        item.onclick = () => set(thing, false)
        return item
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
        app.things = await peer.dictionary("shopping")
        with contextlib.suppress(JoinError):  # the others are away: the list works all the same
            await peer.join_network(*([] if is_lan else sys.argv[2:]), timeout=5)
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/", response_class=HTMLResponse)
async def page():
    return PAGE


@app.post("/set")
async def change(thing: str = Body(), there: bool = Body()):
    app.things.update({thing: True}) if there else app.things.pop(thing, None)


@app.get("/list")
async def things():
    async def lists():
        shown = None
        while True:
            if shown != [*app.things]:
                shown = [*app.things]
                yield f"data: {json.dumps(shown)}\n\n"
            await asyncio.sleep(0.2)

    # Without this header, nginx keeps the lists until it has many.
    return StreamingResponse(lists(), media_type="text/event-stream", headers={"X-Accel-Buffering": "no"})


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    uvicorn.run(app, host="127.0.0.1", port=int(sys.argv[1]), timeout_graceful_shutdown=1)
