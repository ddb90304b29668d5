package state

// A view groups the questions about one subject. No command uses a view, or anything else in the
// query files, so a release can change their answers without a new storage version.

// Sending is the view of a [State] that says who may send from a name, with which keys and hosts.
type Sending struct {
	st      State
	decoded *Domain // a domain of st that need not be decoded again, or nil
}

// WithDecoded returns a view that gives the same answers as v, but may return d itself instead of
// decoding that domain again. That halves the decoding for a caller that lists all domains, and asks
// who signs for each. d must be an unmodified domain of the same state.
func (v Sending) WithDecoded(d *Domain) Sending { return Sending{v.st, d} }

// KeyStatus is the view of a [State] that reports on rotations and stolen keys, and predicts their
// steps.
type KeyStatus struct{ st State }

// Lists is the view of a [State] that counts, lists and searches domains.
type Lists struct{ st State }

// Transfers is the view of a [State] that gives secondaries the zones and their changes.
type Transfers struct{ st State }

// Sending returns the view for questions about mail.
func (st State) Sending() Sending { return Sending{st: st} }

// KeyStatus returns the view for questions about rotations and stolen keys.
func (st State) KeyStatus() KeyStatus { return KeyStatus{st} }

// Lists returns the view for lists of domains.
func (st State) Lists() Lists { return Lists{st} }

// Transfers returns the view for zone transfers.
func (st State) Transfers() Transfers { return Transfers{st} }
