// This route calls authd from your server, so that the browser never gets the app token. First run:
//
//   npm install openapi-fetch
//   export NODE_EXTRA_CA_CERTS=ca.pem
//   npx openapi-typescript $AUTHD_ADDR/openapi.json -o authd.d.ts
//   npx openapi-typescript "$AUTHD_ADDR/openapi.json?for=setup-page" -o authd-page.d.ts
import createClient from "openapi-fetch";
import type { paths } from "../../authd";
import type { paths as setupPaths } from "../../authd-page";
import { domainOf } from "../../accounts"; // yours: the ID of the domain of whoever is signed in

const authd = createClient<paths & setupPaths>({ baseUrl: process.env.AUTHD_ADDR });
const links = new Map<string, string>(); // better in your database: a link is valid for 30 days

export async function GET(request: Request) {
  const domain = await domainOf(request);
  if (!links.has(domain)) {
    const { data, error } = await authd.POST("/v1/domains/{domain}/setup-links", {
      params: { path: { domain } }, body: {}, headers: { Authorization: `Bearer ${process.env.AUTHD_TOKEN}` },
    });
    if (error) return Response.json({ detail: error.detail }, { status: 502 });
    links.set(domain, data.secret);
  }
  const { data, error, response } = await authd.GET("/v1/setup", {
    headers: { Authorization: `Bearer ${links.get(domain)}`, "Accept-Language": request.headers.get("Accept-Language") ?? "en" },
  });
  if (response.status === 401) links.delete(domain); // the link has ended: the next request makes another
  return Response.json(data ?? { detail: error?.detail }, { status: response.status });
}
