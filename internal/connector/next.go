package connector

import (
	"time"

	"authd/api"
)

// vendorAction is what to do next for a domain at a vendor.
type vendorAction string

const (
	doNothing  vendorAction = "nothing"
	doCreate   vendorAction = "create the domain"
	doRead     vendorAction = "ask the vendor what it has"
	doRefuse   vendorAction = "refuse: somebody else made the domain there"
	doInstall  vendorAction = "install the key"
	doFinish   vendorAction = "note that the vendor signs"
	doGiveBack vendorAction = "give the old key back"
	doRestart  vendorAction = "have the vendor look for the record again"
	doWait     vendorAction = "wait until the vendor finds the record"
	doFail     vendorAction = "ask people for help"
)

// vendorFacts are what the connector knows of a domain when it decides what to do next.
type vendorFacts struct {
	domain   *vendorDomain
	key      api.SigningKey // that the vendor should have
	replaced []string       // older keys whose signatures receivers still accept
	exists   bool           // the vendor may have the domain, although this connector did not make it there
	adopt    bool           // the connector may change the domain whoever made it there
	have     *atVendor      // what the vendor says now; nil: the connector has not asked yet
	now      time.Time
}

// next decides what to do next. It depends on nothing but the facts, and changes none.
func (f *vendorFacts) next() vendorAction {
	d := f.domain
	hasKey := d.Current.is(f.key.PublicKey) && d.Current.Accepted
	if f.have != nil {
		return f.compare(hasKey)
	}
	knewLately := f.now.Sub(d.NextCheck) < readyCheck // a day or two ago, the domain was still authd's
	switch {
	case !d.Managed && !f.exists:
		return doCreate
	case hasKey && d.ready() && d.NextCheck.After(f.now):
		return doNothing
	case !hasKey && d.Current.Accepted && knewLately:
		return doInstall
	}
	return doRead
}

// compare is next after the vendor has said what it has.
func (f *vendorFacts) compare(hasKey bool) vendorAction {
	d, have := f.domain, f.have
	late := have.failed || f.now.Sub(d.Current.DeliveredAt) > confirmTime
	switch {
	case !have.ours && !f.adopt:
		return doRefuse
	case !hasKey || have.own || have.selector != "" && have.selector != f.key.Selector:
		return doInstall
	case have.signs:
		return doFinish
	case have.off:
		return doFail
	case late && d.wayBack(f.replaced) != nil:
		return doGiveBack
	case have.failed && f.now.Sub(d.RestartedAt) >= refusedCheck:
		return doRestart
	case late:
		return doFail
	}
	return doWait
}
