// Package request holds the code that all API operations share: authentication, input parsing,
// limits, replicated writes and error responses. It defines no operations of its own; those are in
// the other packages below [authd/internal/apiserver].
//
// Each of those packages adds its operations to [Routes] with [Register]. A handler gets the
// [Request] from [FromContext], changes the replicated state with a [Writer], and returns an
// [*Error] to reject the request. One route table says which roles may call each operation.
//
// # Path of a request
//
//   - [Authenticate] maps the token to an [Identity]. If [Routes.CatchesUp], the node then catches
//     up with the leader, and authenticates the token again.
//   - [Routes.Serve] checks the route table and [AdmissionControl], reads the preconditions
//     and the idempotency key, and calls the handler.
//   - The handler parses its input with functions such as [ParseHost], [FindDomain] and [Paginate].
//   - [Edit] calls the handler again if another request has changed the object that it read.
//   - [Writer.Write] requires confirmation if the change harms mail, charges the application's
//     change to its tenant, and proposes it to the cluster.
package request
