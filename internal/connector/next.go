package connector

import (
	"time"

	"authd/api"
)

// vendorAction is what to do next for a domain at a vendor.
type action string

const (
	actionNone                action = "nothing"
	actionCreate              action = "create the domain"
	actionRead                action = "ask the vendor what it has"
	actionRejectForeign       action = "refuse: somebody else made the domain there"
	actionInstall             action = "install the key"
	actionMarkReady           action = "note that the vendor signs"
	actionRollBack            action = "give the old key back"
	actionRestartVerification action = "have the vendor look for the record again"
	actionWait                action = "wait until the vendor finds the record"
	actionFail                action = "ask people for help"
)

// vendorFacts are what the connector knows of a domain when it decides what to do next.
type decisionInput struct {
	domain   *domainRecord
	key      api.SigningKey // that the vendor should have
	replaced []string       // older keys whose signatures receivers still accept
	mayExist bool           // the vendor may have the domain, although this connector did not make it there
	mayAdopt bool           // the connector may change the domain whoever made it there
	remote   *remoteDomain  // what the vendor says now; nil: the connector has not asked yet
	now      time.Time
}

// next decides what to do next. It depends on nothing but the facts, and changes none.
func (in *decisionInput) nextAction() action {
	d := in.domain
	hasKey := d.Current.matches(in.key.PublicKey) && d.Current.Accepted
	if in.remote != nil {
		return in.nextActionAfterRead(hasKey)
	}
	checkedRecently := in.now.Sub(d.NextCheck) < maxReadyInterval // a day or two ago, the domain was still authd's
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

// compare is next after the vendor has said what it has.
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
