// Example use of the client that Hey API generates.
import { setTimeout } from "node:timers/promises";
import { addDomain, addTenant, getDomain, rotateKey } from "./hey-api";
import { client } from "./hey-api/client.gen";

client.setConfig({ baseUrl: process.env.AUTHD_ADDR, auth: () => process.env.AUTHD_TOKEN });

async function main() {
  const tenant = await addTenant({ body: { id: "hey" } });
  if (tenant.error) throw new Error(tenant.error.detail);

  const added = await addDomain({ body: { tenant: "hey", from: "hey.example", mode: "delegated" } });
  if (added.error) throw new Error(added.error.detail);
  for (const record of added.data.records) console.log(record.type, record.name, record.value);

  const path = { domain: added.data.id };
  while (!(await getDomain({ path, throwOnError: true })).data.can_send) await setTimeout(100);

  const rotated = await rotateKey({ path });
  if (rotated.error) throw new Error(rotated.error.detail);
  console.log("rotated", rotated.data.name);
}

void main();
