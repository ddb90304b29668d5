// Runs the TypeScript examples from docs/api.md, which the test writes to page.ts.
import { addCustomer, isReady, removeCustomer } from "./page";

async function main() {
  const added = await addCustomer("fetch", "Fetch Ltd", "fetch.example");
  for (const record of added.records) console.log(record.type, record.name, record.value);
  console.log("link", added.setup_url, "ready", await isReady(added.id));
  await removeCustomer(added.id);
  console.log("removed");
}

void main();
