package state

// A view groups the questions about one subject. No command uses a view, or anything else in the
// query files, so a release can change their answers without a new storage version.

// Sending is the view of a [State] that says who may send from a name, with which keys and hosts.
type Sending struct{ st State }

// KeyStatus is the view of a [State] that reports on rotations and stolen keys, and predicts their
// steps.
type KeyStatus struct{ st State }

// Lists is the view of a [State] that counts, lists and searches domains.
type Lists struct{ st State }

// Transfers is the view of a [State] that gives secondaries the zones and their changes.
type Transfers struct{ st State }

// Sending returns the view for questions about mail.
func (st State) Sending() Sending { return Sending{st} }

// KeyStatus returns the view for questions about rotations and stolen keys.
func (st State) KeyStatus() KeyStatus { return KeyStatus{st} }

// Lists returns the view for lists of domains.
func (st State) Lists() Lists { return Lists{st} }

// Transfers returns the view for zone transfers.
func (st State) Transfers() Transfers { return Transfers{st} }
