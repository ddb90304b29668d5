package connector

import (
	"time"

	"authd/api"
)

// A reconcileAction is the next step for a domain at a vendor.
type reconcileAction string

const (
	actionNone                reconcileAction = "nothing"
	actionCreateDomain        reconcileAction = "create the domain"
	actionReadVendorState     reconcileAction = "read the domain"
	actionRejectForeignDomain reconcileAction = "reject a domain that authd did not create"
	actionInstallKey          reconcileAction = "install the key"
	actionMarkReady           reconcileAction = "mark the domain ready"
	actionRollBackKey         reconcileAction = "roll back to the old key"
	actionRestartVerification reconcileAction = "restart verification"
	actionWait                reconcileAction = "wait until the vendor finds the record"
	actionFail                reconcileAction = "mark the domain failed"
)

// A decisionInput is everything that the connector knows about a domain when it chooses the next
// [reconcileAction].
type decisionInput struct {
	domain               *storedDomain
	desiredKey           api.SigningKey  // the key that the vendor should have
	validOldKeyChecksums []string        // checksums of older keys that receivers still accept
	mayExistAtVendor     bool            // the vendor may have the domain, although this connector did not create it
	mayAdopt             bool            // the connector may change the domain even if authd did not create it
	vendorState          *domainAtVendor // the vendor's current state, or nil if it has not been read
	now                  time.Time
}

// nextAction chooses the next step for the domain. It has no side effects.
func (in *decisionInput) nextAction() reconcileAction {
	d := in.domain
	hasKey := d.CurrentKey.matches(in.desiredKey.PublicKey) && d.CurrentKey.Accepted
	if in.vendorState != nil {
		return in.nextActionAfterRead(hasKey)
	}
	checkedRecently := in.now.Sub(d.NextCheckAt) < maxReadyRecheckInterval // the domain was still authd's a day or two ago
	switch {
	case !d.Managed && !in.mayExistAtVendor:
		return actionCreateDomain
	case hasKey && d.isReady() && d.NextCheckAt.After(in.now):
		return actionNone
	case !hasKey && d.CurrentKey.Accepted && checkedRecently:
		return actionInstallKey
	}
	return actionReadVendorState
}

// nextActionAfterRead chooses the next step once the vendor's state has been read.
func (in *decisionInput) nextActionAfterRead(hasKey bool) reconcileAction {
	d, remote := in.domain, in.vendorState
	overdue := remote.gaveUpVerification || in.now.Sub(d.CurrentKey.DeliveredAt) > keyVerificationTimeout
	switch {
	case !remote.createdByAuthd && !in.mayAdopt:
		return actionRejectForeignDomain
	case !hasKey || remote.usesVendorKey || remote.selector != "" && remote.selector != in.desiredKey.Selector:
		return actionInstallKey
	case remote.isSigning:
		return actionMarkReady
	case remote.dkimDisabled:
		return actionFail
	case overdue && d.keyToRollBackTo(in.validOldKeyChecksums) != nil:
		return actionRollBackKey
	case remote.gaveUpVerification && in.now.Sub(d.VerificationRestartedAt) >= rejectedCallRetryInterval:
		return actionRestartVerification
	case overdue:
		return actionFail
	}
	return actionWait
}
