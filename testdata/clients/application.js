// Runs examples/typescript/authd.ts, whose text is the argument. The type docApplication in
// test/e2e describes the protocol.
const example = {};
const source = require("typescript").transpile(process.argv[2], { target: "ES2022", module: "CommonJS" });
new Function("exports", "require", source)(example, require);

async function main() {
  const realFetch = fetch;
  for await (const line of require("node:readline").createInterface({ input: process.stdin })) {
    const call = JSON.parse(line);
    const isHung = (url) => call.HungNode && url.startsWith(call.HungNode);
    globalThis.fetch = (url, options) => realFetch(url, isHung(url) ? options : { ...options, signal: null });
    const result = await example[call.Function](...call.Args).catch((error) => "error: " + error.message);
    console.log(JSON.stringify(result?.setup_url ? result.id : result ?? null));
  }
}

main();
