// @ts-check
// Calls the service "words", publishes an order, and prints all orders. Needs Node.js 26 or later, and no packages.
// Usage: [P2P_TOKEN=TOKEN] node client.mjs http://127.0.0.1:8080
const [peer = "http://127.0.0.1:8080"] = process.argv.slice(2);
const headers = { "Content-Type": "application/json", "P2P-Token": process.env.P2P_TOKEN ?? "" };

/** Sends a POST request if there is a body, and otherwise a GET. @param {string} route @param {object} [body] */
async function request(route, body) {
  const method = body ? "POST" : "GET";
  const response = await fetch(new URL(`/api/${route}`, peer), { method, headers, body: JSON.stringify(body) });
  if (!response.ok) throw new Error((await response.json()).error);
  return response;
}

const [{ answer }] = await (await request("questions", { topic: "words", value: "one two three", any: true })).json();
console.log(answer);

const { body } = await request("events?pattern=orders.*&own=1");
if (!body) throw new Error("The response has no body.");
await (await request("messages", { topic: "orders.eu", value: { item: "tea" } })).json();

let pending = "";
for await (const chunk of body.pipeThrough(new TextDecoderStream())) {
  const lines = (pending + chunk).split("\n");
  pending = lines.pop() ?? "";
  for (const line of lines.filter((each) => each.startsWith("data: "))) {
    const event = JSON.parse(line.slice("data: ".length));
    if (event.event === "message") console.log(event.topic, event.message);
  }
}
