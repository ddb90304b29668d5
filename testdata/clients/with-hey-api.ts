// Example use of the client that Hey API generates.
import { addDomain, addWebhook, rotateKey } from "./hey-api";
import { client } from "./hey-api/client.gen";

client.setConfig({ baseUrl: process.env.AUTHD_ADDR, auth: () => process.env.AUTHD_TOKEN });

async function main() {
  const hook = await addWebhook({ body: { url: `${process.env.RECEIVER}/hey`, event_types: ["domain.*", "key.*"] } });
  if (hook.error) throw new Error(hook.error.detail);

  const added = await addDomain({ body: { tenant: "hey", from: "hey.example", mode: "delegated" } });
  if (added.error) throw new Error(added.error.detail);
  for (const record of added.data.records) console.log(record.type, record.name, record.value);

  const rotated = await rotateKey({ path: { domain: added.data.id } });
  if (rotated.error) throw new Error(rotated.error.detail);
  console.log("rotated", rotated.data.name);
}

void main();
