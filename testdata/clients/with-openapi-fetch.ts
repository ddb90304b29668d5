// Adds, reads and deletes a domain with openapi-fetch.
import { setTimeout } from "node:timers/promises";
import createClient from "openapi-fetch";
import type { paths } from "./openapi";

const authd = createClient<paths>({
  baseUrl: process.env.AUTHD_ADDR,
  headers: { Authorization: `Bearer ${process.env.AUTHD_TOKEN}` },
});

async function main() {
  const tenant = await authd.POST("/v1/tenants", { body: { id: "fetch", name: "Fetch Ltd" } });
  if (tenant.error) throw new Error(tenant.error.detail);
  const added = await authd.POST("/v1/domains", { body: { tenant: "fetch", from: "fetch.example" } });
  if (added.error) throw new Error(added.error.detail);
  for (const record of added.data.records) console.log(record.type, record.name, record.value);
  const params = { path: { domain: added.data.id } };
  let shown;
  do {
    await setTimeout(100); // the first key follows shortly
    shown = await authd.GET("/v1/domains/{domain}", { params });
  } while (shown.data && shown.data.status !== "ready");
  console.log("link", added.data.setup_url, "ready", shown.data?.status === "ready");
  const sender = await authd.GET("/v1/tenants/{tenant}/senders/{domain}", {
    params: { path: { tenant: "fetch", domain: "fetch.example" } },
  });
  if (sender.error) throw new Error(sender.error.detail);
  const noProblem: typeof sender.data.problem = null; // compiles only if the schema allows null
  console.log(sender.data.action, sender.data.problem?.code ?? noProblem);
  const { error } = await authd.DELETE("/v1/domains/{domain}", { params });
  if (error) throw new Error(error.detail);
  console.log("removed");
}

void main();
