// Package webhook delivers the events of the audit log to webhooks. It has two halves.
//
// A [Dispatcher] runs on the leader, and decides what to send and when. It follows the audit log for
// each webhook, retries the events that fail, and commits its progress, so that the next leader can
// resume. A receiver may thus get an event twice, and events in any order. If the Dispatcher gives up
// on events, it sends a notice that names their numbers.
//
// A [Sender] posts one signed message, as specified by Standard Webhooks 1.0.0, and does not retry.
// Package internal/apiserver joins the halves: it turns each [Delivery] into a [Message].
//
// API clients choose the receivers' URLs, and nodes run inside the platform's network. To prevent
// server-side request forgery, a Sender connects only to public addresses over HTTPS. It checks
// each address when it connects, because a name can resolve differently a moment later. It follows
// no redirects, uses no proxy, and reads only the start of a response.
package webhook
