package state

import (
	"slices"

	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

// This file has the tips that need no DNS check. Package health only adds them to the problems.

// operatorTips returns the tips for the operator of d at the Unix time now.
func (st State) operatorTips(d *Domain, now int64) (tips []health.Problem) {
	addTip := func(code string, args health.Args, until int64) {
		advice := health.Advice{Code: code, Args: args}
		tips = append(tips, health.Problem{Advice: advice, Responsible: health.Operator, Until: until})
	}
	needed := d.neededRing()
	if i := needed.Active(); i >= 0 && needed.Slots[i].Key.Imported && needed.Slots[i].Key.IsShort() {
		addTip(health.CodeKeyShort, "", 0)
	}
	failingUntil := d.DMARCTotals.LastFailingDay + mailFailureTTL + secondsPerDay
	if _, ok := d.keyWithFailingMail(); ok && now < failingUntil {
		addTip(health.CodeDKIMFailing, "", failingUntil)
	}
	if !st.Settings().RequiresVerification(d) {
		addTip(health.CodeVerificationDisabled, "", 0)
	}
	for _, from := range d.FromNames {
		if d.State == DomainVerified && st.lacksReplyHost(d, from) {
			// A subject would make the tip look like the result of checking that name.
			addTip(health.CodeRepliesUnrouted, health.NewArgs(map[string]string{"name": from.Host()}), 0)
		}
	}
	return tips
}

// uncheckedTips returns the codes of the tips that the customer of a pending subdomain gets until
// the first DNS check. The new records could break names that the customer already uses, for
// example by hiding a wildcard. A check looks for such conflicts, but the customer may add the
// records before it has run, so these tips warn of them in general.
func (d *Domain) uncheckedTips() []string {
	switch {
	case d.State != DomainPending || d.Name == d.RegisteredDomain:
		return nil
	case d.Mode == zone.ModeDelegated:
		return []string{health.CodeWildcardUnchecked, health.CodeSubdomainsUnknown}
	}
	return []string{health.CodeWildcardUnchecked}
}

// lacksReplyHost reports whether from is in the delegated zone of d, and the operator has chosen no
// mail host that receives replies to that name. The pool's bounce hosts do not count, because they
// usually refuse replies. The result is false for a wildcard, because each name that is in use
// below it may have a mail host of its own.
func (st State) lacksReplyHost(d *Domain, from dnsdata.Name) bool {
	if d.Mode != zone.ModeDelegated || !from.In(d.Name) || from.IsWildcard() || d.HasOwnMX(from) {
		return false
	}
	pool, _ := st.platformConfig.Pool(d.Pool)
	return from != d.Name || pool.ReplyHost == ""
}

// HasOwnMX reports whether an extra record of d names the mail hosts of name. At the apex, such a
// record replaces the pool's.
func (d *Domain) HasOwnMX(name dnsdata.Name) bool {
	return slices.ContainsFunc(d.Records, func(s dnsdata.RRset) bool {
		return s.Owner == name && s.Type == dnsdata.TypeMX
	})
}
