// Watches a prefix with npm's etcd3, and prints the keys of each response as a line of JSON.
// After each line it blocks until it reads a byte, or until its input is closed, so the test decides how far it lags.
const { readSync, writeSync } = require("node:fs");
const { Etcd3 } = require("etcd3");

const [hosts, prefix] = process.argv.slice(2);

function report(keys) {
  writeSync(1, `${JSON.stringify(keys)}\n`);
  readSync(0, Buffer.alloc(1));
}

const client = new Etcd3({ hosts, grpcOptions: { "grpc.enable_http_proxy": 0 } });
const watcher = client.watch().prefix(prefix).watcher();
watcher.once("connected", () => report([]));
watcher.on("data", (response) => report(response.events.map((event) => event.kv.key.toString())));
