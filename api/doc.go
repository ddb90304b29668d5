// Package api provides a client for authd's HTTP API, and the JSON types that the API exchanges. It
// depends on no other module, so any Go program can import it.
//
// authd serves the DNS records that let a mail platform send for its customers' domains. A customer
// adds a few records that point to authd once, and authd then rotates the DKIM keys behind them.
//
// # Adding a domain
//
// Create a [Client] with [NewClient], from the addresses of one or more nodes and an access token.
// [Client.AddDomain] adds a customer's [Domain] to a [Tenant], which is an account at the platform.
// The result has each [Record] that the customer must add, and a link to a page that explains how.
// authd checks the customer's DNS by itself. [Client.GetDomain] returns the status and each
// [DomainProblem], and [Client.GetSender] tells how to send a message.
//
// To learn about changes without polling, read each [Event] from [Client.Events], or register a
// [Webhook] with [Client.AddWebhook].
//
// # Errors and retries
//
// If the server rejects a request, the error is a [*Problem]. Branch on its code with [HasCode],
// and show its detail to people. The client tries other nodes, and retries whenever that cannot
// apply a change twice. [ErrUnreachable] means that nothing was sent. After [CodeOutcomeUnknown],
// or any other error that is not a Problem, a write may or may not have happened.
//
// # Options and lists
//
// Most writes accept a [RequestOption]. [WithReason] records a reason in the audit log, and
// [IfUnchanged] guards against concurrent edits. Methods that list objects, such as
// [Client.ListDomains], return iterators that fetch pages as needed.
//
// # Other users
//
// Mail servers fetch private keys with [Client.GetSigningKeys], or have authd sign with
// [Client.SignDigest]. They learn about new keys from [Client.FollowSigningChanges].
//
// Operators configure each platform [Zone] and each [Pool] of settings that domains share. They
// replace keys with [Client.RotateKey] and [Client.StartRotation], and watch the cluster with
// [Client.GetStatus].
//
// The package does not serve the API; see [authd/internal/apiserver]. For clients in other
// languages, every node serves an OpenAPI document of the operations for applications at
// /openapi.json, and of those for mail servers at /openapi.json?for=signers.
package api
