package connector

import (
	"time"

	"authd/api"
)

// An action is the next step for a domain at a vendor.
type action string

const (
	actionNone                action = "nothing"
	actionCreate              action = "create the domain"
	actionRead                action = "read the domain"
	actionRejectForeign       action = "reject a domain that authd did not create"
	actionInstall             action = "install the key"
	actionMarkReady           action = "mark the domain ready"
	actionRollBack            action = "roll back to the old key"
	actionRestartVerification action = "restart verification"
	actionWait                action = "wait until the vendor finds the record"
	actionFail                action = "mark the domain failed"
)

// A decisionInput is everything that the connector knows about a domain when it chooses the next
// [action].
type decisionInput struct {
	domain   *domainRecord
	key      api.SigningKey // the key that the vendor should have
	replaced []string       // checksums of older keys that receivers still accept
	mayExist bool           // the vendor may have the domain, although this connector did not create it
	mayAdopt bool           // the connector may change the domain even if authd did not create it
	remote   *remoteDomain  // the vendor's current state, or nil if it has not been read
	now      time.Time
}

// nextAction chooses the next step for the domain. It has no side effects.
func (in *decisionInput) nextAction() action {
	d := in.domain
	hasKey := d.Current.matches(in.key.PublicKey) && d.Current.Accepted
	if in.remote != nil {
		return in.nextActionAfterRead(hasKey)
	}
	checkedRecently := in.now.Sub(d.NextCheck) < maxReadyInterval // the domain was still authd's a day or two ago
	switch {
	case !d.Managed && !in.mayExist:
		return actionCreate
	case hasKey && d.isReady() && d.NextCheck.After(in.now):
		return actionNone
	case !hasKey && d.Current.Accepted && checkedRecently:
		return actionInstall
	}
	return actionRead
}

// nextActionAfterRead chooses the next step once the vendor's state has been read.
func (in *decisionInput) nextActionAfterRead(hasKey bool) action {
	d, remote := in.domain, in.remote
	overdue := remote.gaveUp || in.now.Sub(d.Current.DeliveredAt) > verificationTimeout
	switch {
	case !remote.createdByAuthd && !in.mayAdopt:
		return actionRejectForeign
	case !hasKey || remote.usesVendorKey || remote.selector != "" && remote.selector != in.key.Selector:
		return actionInstall
	case remote.isSigning:
		return actionMarkReady
	case remote.dkimDisabled:
		return actionFail
	case overdue && d.rollbackKey(in.replaced) != nil:
		return actionRollBack
	case remote.gaveUp && in.now.Sub(d.RestartedAt) >= rejectedRetryInterval:
		return actionRestartVerification
	case overdue:
		return actionFail
	}
	return actionWait
}
