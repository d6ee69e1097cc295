// @ts-check
// Answers requests on the topic "words". Needs Node.js 26 or later, and no packages.
// Usage: [P2P_TOKEN=TOKEN] node worker.mjs http://127.0.0.1:8080
const [peer = "http://127.0.0.1:8080"] = process.argv.slice(2);
const headers = { "Content-Type": "application/json", "P2P-Token": process.env.P2P_TOKEN ?? "" };

/** @param {unknown} text */
async function work(text) {
  if (typeof text !== "string") throw new Error("Send a string.");
  return { words: text.split(/\s+/).filter(Boolean).length };
}

/** @param {string} route @param {object} body */
async function post(route, body) {
  const response = await fetch(new URL(`/api/${route}`, peer), { method: "POST", headers, body: JSON.stringify(body) });
  if (!response.ok) throw new Error((await response.json()).error);
  return response;
}

/** @param {{id: string, message: unknown}} request */
async function answer({ id, message }) {
  const result = await work(message).then((value) => ({ value }), (error) => ({ error: String(error) }));
  await (await post("answers", { id, ...result })).json();
}

const stream = await post("workers", { topics: ["words"], concurrency: 8 });
if (!stream.body) throw new Error("The response has no body.");
let pending = "";
for await (const chunk of stream.body.pipeThrough(new TextDecoderStream())) {
  const lines = (pending + chunk).split("\n");
  pending = lines.pop() ?? "";
  for (const line of lines.filter((each) => each.startsWith("data: "))) {
    const event = JSON.parse(line.slice("data: ".length));
    if (event.event === "ready") console.log(`Answering ${event.topics}.`);
    if (event.event === "request") answer(event).catch((error) => console.error(error.message));
  }
}
console.error("The peer has stopped.");
process.exitCode = 1;
