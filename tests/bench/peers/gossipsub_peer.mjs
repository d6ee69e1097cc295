// One GossipSub host of tests.bench.blocks: js-libp2p with TCP, Noise and Yamux. block_peer.py documents the commands.
//
//     node tests/bench/peers/gossipsub_peer.mjs ADDRESS FOLDER
//
// FOLDER has the node_modules.
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";

const [address, folder] = process.argv.slice(2);
const TOPIC = "blocks";
const INDEX_DIGITS = 8;
const DIALLED = 8;

function importPackage(name) {
  const root = `${folder}/node_modules/${name}`;
  const main = JSON.parse(readFileSync(`${root}/package.json`, "utf8")).exports["."];
  return import(`${root}/${main.import ?? main}`);
}

const monotonic = () => Number(process.hrtime.bigint()) / 1e9;
const arrivals = [];
let pubsub;

const commands = {
  async open({ earlier }) {
    const { createLibp2p } = await importPackage("libp2p");
    const { multiaddr } = await importPackage("@multiformats/multiaddr");
    const node = await createLibp2p({
      addresses: { listen: [`/ip4/${address}/tcp/5050`] },
      transports: [(await importPackage("@libp2p/tcp")).tcp()],
      connectionEncrypters: [(await importPackage("@libp2p/noise")).noise()],
      streamMuxers: [(await importPackage("@libp2p/yamux")).yamux()],
      // The monitor would close the connections whose pings are queued behind a block.
      connectionMonitor: { enabled: false },
      services: {
        identify: (await importPackage("@libp2p/identify")).identify(),
        pubsub: (await importPackage("@libp2p/gossipsub")).gossipsub(),
      },
    });
    pubsub = node.services.pubsub;
    pubsub.topicValidators.set(TOPIC, () => "accept");
    pubsub.addEventListener("message", ({ detail }) => {
      arrivals.push([Number(new TextDecoder().decode(detail.data.subarray(0, INDEX_DIGITS))), monotonic()]);
    });
    pubsub.subscribe(TOPIC);
    for (const other of earlier.slice(-DIALLED)) await node.dial(multiaddr(other));
    return String(node.getMultiaddrs()[0]);
  },

  play({ sends }) {
    for (const [index, at, size] of sends) {
      const data = new TextEncoder().encode(String(index).padStart(INDEX_DIGITS, "0").padEnd(size, "."));
      setTimeout(() => pubsub.publish(TOPIC, data).catch(console.error), (at - monotonic()) * 1000);
    }
  },

  arrivals: () => arrivals,
};

for await (const line of createInterface({ input: process.stdin })) {
  const command = JSON.parse(line);
  console.log(JSON.stringify({ [command.do]: (await commands[command.do](command)) ?? null }));
}
process.exit(0);
