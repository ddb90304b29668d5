// Package request has what every request of the API shares: who asks, the input, limits, writes and refusals.
//
// A subject adds its operations to [Routes] with [Add]. Their functions get the [Request] with [From], change the cluster's data with a
// [Writer], and return a [Failure] if they refuse something. An [Identity] says whose things the sender may see and change: functions ask
// nobody else.
//
// # Where things are
//
//   - routes.go has the operations, and describes them for openapi.json. serve.go has the way of a request to its operation.
//   - identity.go says who asks, and whose.go whose things a token may see and change.
//   - rooms.go and limits.go limit how much one client may ask for.
//   - strict.go, condition.go, idempotency.go, name.go and page.go read the input. find_domain.go finds the domain that is meant.
//   - write.go changes the cluster's data. many.go asks first if a change concerns many domains. undo.go finds the request that undoes it.
//   - problem.go has refusals, and view.go what all subjects show alike.
//
// The package knows no subject. Read internal/apiserver next.
package request
