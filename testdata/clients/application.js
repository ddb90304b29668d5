// Runs the TypeScript code of docs/how-to/application.md, which is the argument. The type docApplication in
// internal/e2e describes the protocol.
const page = {};
const source = process.argv[2] + 'export const settle = () => Promise.all(renewals.values()).then(() => "");';
new Function("exports", require("typescript").transpile(source, { target: "ES2022", module: "CommonJS" }))(page);

const lines = require("node:readline").createInterface({ input: process.stdin })[Symbol.asyncIterator]();
const read = async () => JSON.parse((await lines.next()).value ?? "null");
const write = (message) => console.log(JSON.stringify(message));

function deliver(From, Sender) {
  write({ From, Sender });
  return read();
}

async function main() {
  const timeout = AbortSignal.timeout;
  for (let call; (call = await read()); ) {
    Date.now = () => call.Now * 1000;
    AbortSignal.timeout = (delay) => timeout(delay * call.TimeoutFactor);
    try {
      const result = await page[call.Function](...call.Args, deliver);
      write({ Result: result.id ?? result });
    } catch (error) {
      write({ Result: "error: " + error.message });
    }
  }
}

main();
