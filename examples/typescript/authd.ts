// This file connects a Node.js application to authd. Copy it into your application.
// docs/how-to/application.md explains the requests.
//
// It reads the nodes and a token with the role app from the environment. For "authd dev", they are:
//
//   export AUTHD_NODES=http://127.0.0.1:8301,http://127.0.0.1:8302,http://127.0.0.1:8303
//   export AUTHD_APP_TOKEN=$(cat app.token)
//
// Generate the types first, with the URL of any node in AUTHD_ADDR:
//
//   npx openapi-typescript $AUTHD_ADDR/openapi.json --output openapi.d.ts
//
// If your mail servers sign, delete the last part, "Signing in the application".

import type { components } from "./openapi";

type Schemas = components["schemas"];
const nodes = process.env.AUTHD_NODES!.split(",").map((url) => ({ url, failedAt: 0 }));
const domainOf = (address: string) => encodeURIComponent(address.split("@").pop()!);

// Yields the reply of one node after another. Nodes that failed recently come last.
async function* askNodes(method: string, path: string, body?: object, token = process.env.AUTHD_APP_TOKEN) {
  const headers = { Authorization: `Bearer ${token}`, "Content-Type": "application/json" };
  for (const node of [...nodes].sort((a, b) => a.failedAt - b.failedAt)) {
    try {
      const signal = AbortSignal.timeout(method === "GET" ? 2_000 : 30_000);
      const reply = await fetch(node.url + path, { method, headers, body: JSON.stringify(body), signal });
      const json: any = reply.status === 204 ? undefined : await reply.json();
      if (!reply.ok) console.warn(node.url, json);
      yield { reply, json };
    } catch (error) {
      console.warn(node.url, String(error));
    }
    node.failedAt = performance.now(); // no reply, or the caller wants a better one
  }
}

// Asks how a tenant may send from an address. Call it before each message, and do what the answer's
// action says. If it returns nothing, defer the message.
//
// A node that is cut off from the others misses changes, even a suspension or its end. Its Age
// header then exceeds max-age, so such an answer counts only if no node has a fresher one.
export async function getSender(tenant: string, address: string): Promise<Schemas["Sender"] | undefined> {
  const path = `/v1/tenants/${encodeURIComponent(tenant)}/senders/${domainOf(address)}`;
  let newest;
  for await (const { reply, json } of askNodes("GET", path)) {
    if (!reply.ok) continue;
    const age = Number(reply.headers.get("Age"));
    if (age <= Number(/max-age=(\d+)/.exec(reply.headers.get("Cache-Control")!)![1])) return json;
    if (!newest || age < newest.age) newest = { age, json };
  }
  return newest?.json.action === "reject" ? undefined : newest?.json; // a stale rejection would lose mail
}

// Makes a change at the first node that can. If authd refuses it, the error has the response's fields.
export async function change(method: string, path: string, body?: object) {
  for await (const { reply, json } of askNodes(method, path, body)) {
    if (reply.ok) return json;
    if (reply.status < 500 && ![401, 429].includes(reply.status)) throw Object.assign(new Error(json.detail), json);
  }
  throw new Error("no node accepted the request");
}

// Adds a tenant, and the domain that the customer typed. It is safe to repeat. In its result,
// setup_url is for the customer, and id is for your database.
export async function addCustomer(tenant: string, name: string, typed: string): Promise<Schemas["AddDomainResult"]> {
  await change("POST", "/v1/tenants", { id: tenant, name }).catch((error) => {
    if (error.code !== "conflict") throw error;
    // The company has a new name. If there is no such tenant, the first error says why the ID cannot be used.
    return change("PATCH", `/v1/tenants/${encodeURIComponent(tenant)}`, { name }).catch((renameError) => {
      throw renameError.code === "not_found" ? error : renameError;
    });
  });
  return change("POST", "/v1/domains", { tenant, from: typed });
}

// Signing in the application
//
// This part follows docs/reference/signer-protocol.md. It keeps no keys, so the first message after
// a rotation has the new one. Replace Mailer with the name of your platform, and
// your-platform.example with your own bounce host. Then run:
//
//   npm install nodemailer@latest @types/nodemailer
//   npx openapi-typescript "$AUTHD_ADDR/openapi.json?for=signers" --output signers.d.ts
//   export AUTHD_SIGNER_TOKEN=$(cat signer.token)
//   export SMTP_URL=smtp://127.0.0.1:2525   # your relay; authd dev has none

import { createTransport } from "nodemailer";
import type { components as signers } from "./signers";

const relay = createTransport(process.env.SMTP_URL);

// Bulk mail needs the last three fields, which nodemailer does not all sign by default.
const signedFields =
  "From:Sender:Reply-To:To:Cc:Subject:Date:Message-ID:In-Reply-To:References:MIME-Version:Content-Type:" +
  "Content-Transfer-Encoding:List-ID:List-Unsubscribe:List-Unsubscribe-Post:Feedback-ID";
// These are listed a second time, so that nobody can add one and resend the message. That needs
// nodemailer 11.4 or later. Older versions may silently ignore a repeated name.
const oversignedFields = "From:Reply-To:Subject:To:Cc:Content-Type";

// Returns the keys for the address in From. It prefers a node whose keys are less than a minute old,
// and never returns keys whose lease has ended.
async function getKeys(tenant: string, address: string) {
  const path = `/v1/dkim/${domainOf(address)}?tenant=${encodeURIComponent(tenant)}`;
  const start = Date.now();
  let newest: signers["schemas"]["SigningDocument"] | undefined;
  for await (const { reply, json } of askNodes("GET", path, undefined, process.env.AUTHD_SIGNER_TOKEN)) {
    if (/^(token_revoked|no_signing_domain)/.test(json.errors?.[0])) return; // even if a lagging node has keys
    if (!reply.ok) continue;
    if (!newest || json.data.lease.age_seconds < newest.lease!.age_seconds) newest = json.data;
    if (json.data.lease.age_seconds < 60) break;
  }
  const lease = newest?.lease;
  if (lease && Date.now() < start + (lease.max_age_seconds - lease.age_seconds) * 1000) return newest;
}

// Signs a message and passes it to the relay. It returns "sent", "deferred" or "rejected", and never
// sends unsigned mail. Keep a deferred message queued, and handle an exception as you handle any
// error of your relay.
export async function sendMail(
  tenant: string, name: string, address: string, to: string, subject: string, text: string, headers = {},
) {
  const sender = await getSender(tenant, address);
  if (sender?.action === "reject") return "rejected";
  if (sender?.action !== "send" && sender?.action !== "fallback") return "deferred";
  const isFallback = sender.action === "fallback";
  const from = isFallback ? { name: `${name} via Mailer`, address: sender.fallback_address! } : { name, address };

  // A fallback address is in a domain of the platform, so signing_tenant is then not the customer.
  const signing = await getKeys(sender.signing_tenant!, from.address);
  // nodemailer skips an Ed25519 key without an error, and would then send the message unsigned.
  const keys = signing?.selectors.filter((key) => key.alg === "rsa") ?? [];
  if (!keys.some((key) => key.domain === signing?.domain)) return "deferred";

  await relay.sendMail({
    from, to, subject, text, headers,
    replyTo: isFallback && sender.owns_domain ? { name, address } : undefined,
    envelope: { from: `mailer-b@${sender.return_path_domain ?? "your-platform.example"}`, to },
    dkim: {
      headerFieldNames: `${signedFields}:${oversignedFields}`,
      keys: keys.map((key) => ({ domainName: key.domain, keySelector: key.selector, privateKey: key.key! })),
    },
  });
  return "sent";
}
