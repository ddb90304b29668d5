package domains

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/platform"
	"authd/internal/apiserver/reports"
	"authd/internal/apiserver/request"
	"authd/internal/dnscheck"
	"authd/internal/leader"
	"authd/keys"
	"authd/zone"
)

// maxNear bounds the domains around a name that are searched to say why none of them signs for it.
const maxNear = 200

// near lists the domains of the senders whose names are above or below the From: domain, the closest first.
func (w *way) near() (list []*state.Domain) {
	take := func(d *state.Domain) {
		if w.sender.Allows(d) {
			list = append(list, d)
		}
	}
	for n := w.from; n != zone.Root; n = n.Parent() {
		for _, d := range w.m.DomainsNamed(n) {
			take(d)
		}
	}
	walked := 0
	for d := range w.m.DomainsByName(w.from, state.ID{}) {
		if walked++; walked > maxNear || !d.Name.In(w.from) {
			break
		}
		if d.Name != w.from {
			take(d)
		}
	}
	return list
}

// signer finds the domain that signs the message, or that will when its records are there.
func (h *explainer) signer(_ context.Context, w *way) (string, *api.Diagnosis) {
	best, why := w.m.SigningDomainFor(w.from, w.sender)
	if best != nil {
		w.d, w.ring = best, best.Ring()
		for _, d := range w.m.DomainsNamed(w.from) {
			if d != best && w.sender.Allows(d) && d.Tenant == best.Tenant && best.Name != w.from && (d.State == state.DomainPending || d.State == state.DomainLost) {
				return fmt.Sprintf("%s signs for %s, because the customer's DNS lacks records of %s itself: authd check %s names them.",
					best.Name.Host(), w.from.Host(), w.from.Host(), w.from.Host()), nil
			}
		}
		return fmt.Sprintf("%s of the tenant %s signs for %s.", best.Name.Host(), best.Tenant, w.from.Host()), nil
	}
	near := w.near()
	if why == state.UnsignedAwaitingRecords {
		for _, d := range near {
			waits := d.State == state.DomainPending || d.State == state.DomainLost
			if of, ok := w.m.Accounts().Tenant(d.Tenant); waits && ok && !of.Suspended && (w.from.In(d.Name) || w.from.In(d.ExpectedSigningScope(d.RegisteredDomain))) {
				w.d, w.ring = d, d.Ring()
				return fmt.Sprintf("%s of the tenant %s will sign for %s.", d.Name.Host(), d.Tenant, w.from.Host()), nil
			}
		}
	}
	return "", w.nobody(near)
}

// nobody says why no domain may sign. near are the domains around the name.
func (w *way) nobody(near []*state.Domain) *api.Diagnosis {
	host := w.from.Host()
	for _, d := range near {
		of, ok := w.m.Accounts().Tenant(d.Tenant)
		covers := w.from.In(d.Name)
		switch {
		case ok && of.Suspended && (covers || w.from.In(d.SigningScope())), d.State == state.DomainDeleting && covers:
			w.d = d
			return w.mayNot(d)
		}
	}
	if w.sender.Tenant != "" && w.req.Caller.Tenant == "" {
		if other, _ := w.m.SigningDomainFor(w.from, state.AnySender()); other != nil {
			return request.Diagnosisf("other_tenant", api.ResponsibleOperator, "Find out which tenant sends this mail, and why the mail server names another one.",
				"%s belongs to the tenant %s, and this mail comes from the tenant %s.", other.Name.Host(), other.Tenant, w.sender.Tenant)
		}
	}
	for _, d := range near {
		if top := d.SigningScope(); d.VerifiedAt != 0 && d.Name.In(w.from) && d.Name != w.from {
			why := "the customer's DNS lets it sign no higher"
			if int(d.ScopeLimitLabels) == top.NumLabels() {
				why = "signs_up_to of the domain says so"
			}
			return request.Diagnosisf("name_not_covered", api.ResponsibleOperator, fmt.Sprintf("Add a domain for %s itself: authd add %s --tenant %s", host, host, d.Tenant),
				"%s signs for %s and the names below it, and not for %s: %s.", d.Name.Host(), top.Host(), host, why)
		}
	}
	return request.Diagnosisf("no_domain", api.ResponsibleOperator, fmt.Sprintf("If a customer sends from there: authd add %s --tenant TENANT", host),
		"No domain here signs for %s.", host)
}

// askCustomer asks the customer's name servers now. The judge goes by what they say. If nobody can ask, the last DNS check counts.
func (h *explainer) askCustomer(ctx context.Context, w *way) (string, *api.Diagnosis) {
	w.seen, _ = h.dnsChecks.leader.LastDNSCheck(ctx, w.d.ID)
	if h.dnsChecks.customers == nil || !w.m.Settings().RequiresVerification(w.d) && w.m.CanSign(w.d) {
		return "", nil
	}
	bounded, cancel := context.WithTimeout(ctx, DNSCheckTimeout)
	defer cancel()
	asking, asked, err := h.dnsChecks.AcquireBudget(bounded, w.m, w.d.Tenant, w.d.VerifiedAt != 0)
	if err != nil {
		return "", nil // the tenant has had its DNS checks for now, which says nothing of its DNS
	}
	defer asked.Done()
	report, err := dnscheck.CheckFull(asking, h.dnsChecks.customers, w.m, w.d)
	now := request.ClusterTime(w.m, h.now())
	switch {
	case asked.ServerBusy():
	case err == nil:
		w.report, w.seen = report, *leader.NewDNSCheckStatus(report, nil, now)
		h.askForeign(asking, w)
		h.dnsChecks.leader.ShareDNSCheck(ctx, report, now) // so that all who are shown the domain read the same
		if w.d.IsVerifiedByImportOnly() {
			h.dnsChecks.leader.CheckDNSSoon(ctx, w.d.ID)
		}
		if w.d.VerifiedAt == 0 && w.d.Mode == zone.ModeDelegated && !report.Complete() {
			if before, err := h.dnsChecks.Preflight(asking, w.m, w.d.Tenant, w.d.Name, w.d.Mode); err == nil {
				w.before = &before
			}
		}
	case errors.Is(err, dnscheck.ErrNoResponse):
		w.seen = *leader.NewDNSCheckStatus(report, err, now)
		w.seen.UnreachableServers, w.seen.UnreachableSince = []string{strings.TrimPrefix(err.Error(), dnscheck.ErrNoResponse.Error()+": ")}, now
		h.dnsChecks.leader.CheckDNSSoon(ctx, w.d.ID)
	}
	return "", nil
}

// answers asks all nodes and secondaries whether they answer the key.
func (h *explainer) answers(ctx context.Context, w *way) (string, *api.Diagnosis) {
	k := w.ring.SigningKeys()[0]
	name, err := w.d.KeyName(k)
	if err != nil {
		return "", nil
	}
	bounded, cancel := context.WithTimeout(ctx, explainServed)
	defer cancel()
	message := "All nodes answer the key's record."
	if err := h.served(bounded, w.m.Index(), zone.Question{Name: name, Type: zone.TypeTXT}); err != nil {
		// No key signs before all nodes had its record, and resolvers ask another node if one is silent.
		message = fmt.Sprintf("Not every node has confirmed that it answers the key's record%s. Resolvers ask the others.", w.req.Caller.RedactDetail(" (authd status says what is wrong)"))
	}
	view := slices.DeleteFunc(viewKeys(w.m, w.d, w.ring), func(v api.Key) bool { return v.ID != k.ID })
	h.judge.rings.waitingSecondaries(ctx, w.m, w.d, view)
	if len(view) > 0 && len(view[0].WaitingFor) > 0 {
		one := view[0].WaitingFor[0]
		return "", request.Diagnosisf("secondary_behind", api.ResponsibleOperator, "authd server list says what is wrong with it.", "The %s does not have the key's record: %s.", one.Node, one.Reason)
	}
	return message, nil
}

// delegation asks whether receivers reach name servers with the key: those of a platform zone to which the customer's records point.
func (h *explainer) delegation(ctx context.Context, w *way) (string, *api.Diagnosis) {
	var names []zone.Name
	if name, err := w.d.KeyName(w.ring.SigningKeys()[0]); err == nil && w.d.Mode == zone.ModeCNAME {
		names = append(names, name)
	}
	if w.d.Mode == zone.ModeDelegated {
		for _, s := range w.d.Servers {
			names = append(names, s.Name)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, explainParent)
	defer cancel()
	var first *api.Diagnosis
	for p := range w.m.PlatformConfig().AllZones() {
		if !slices.ContainsFunc(names, func(n zone.Name) bool { return n.In(p.Apex) }) {
			continue
		}
		message, wrong := h.reached(ctx, w, p)
		if wrong == nil {
			return message, nil
		}
		first = cmp.Or(first, wrong)
	}
	return "", first
}

// reached says whether receivers reach the name servers of a platform zone.
func (h *explainer) reached(ctx context.Context, w *way, p *platform.Zone) (string, *api.Diagnosis) {
	apex := p.Apex.Host()
	if w.req.Caller.Tenant != "" { // this asks the servers of the zone above, and a stranger could have that done all day
		if p.UnresolvableSince != 0 {
			return "", request.Diagnosisf("zone_not_found", api.ResponsibleOperator, "The platform has to fix it.", "Resolvers do not find the platform zone %s.", apex)
		}
		return "", nil
	}
	check := h.parent(ctx, p.Apex)
	switch {
	case check.Status == "none":
		return "", nil
	case check.Status == "unknown", check.DownReason != "" && len(check.Differences) == 0: // behind NAT, nodes may not reach their own addresses
		return "", request.Diagnosisf("zone_unknown", api.ResponsibleOperator, "Find out on a machine elsewhere: authd check --outside "+apex,
			"Nobody knows whether receivers reach the name servers of %s: %s.", apex, cmp.Or(check.DownReason, check.Detail))
	case check.DownReason != "":
		return "", request.Diagnosisf("zone_not_found", api.ResponsibleOperator, check.Differences[0].Remedy, "Resolvers do not find the platform zone %s: %s.", apex, check.DownReason)
	}
	return fmt.Sprintf("Resolvers find the platform zone %s.", apex), nil
}

// policy checks whether the customer's DMARC record lets our signature count.
func (h *explainer) policy(_ context.Context, w *way) (string, *api.Diagnosis) {
	if w.report == nil {
		return "", nil
	}
	if w.report.StrictAlignment && w.from != w.d.Name {
		return "", request.Diagnosisf("policy_strict", api.ResponsibleCustomer, "Change adkim=s to adkim=r in the TXT record _dmarc."+cmp.Or(w.d.RegisteredDomain, w.from).Host(),
			"The customer's DMARC record has adkim=s, so a signature of %s does not count for mail from %s.", w.d.Name.Host(), w.from.Host())
	}
	return "DMARC accepts this signature.", nil
}

// bounces looks for hosts that take bounces and answers. Many receivers refuse mail from a sender to whom they could send none.
func (h *explainer) bounces(_ context.Context, w *way) (string, *api.Diagnosis) {
	if repliesLost(w.m, w.d) && w.from.In(w.d.Name) {
		return fmt.Sprintf("Replies to %s are lost, and many receivers refuse mail to which nobody can reply: the pool %s has no mail host for replies. To name one: authd pool set %s --replies HOST",
			w.from.Host(), w.d.Pool, w.d.Pool), nil
	}
	if p, ok := w.m.PlatformConfig().Pool(w.d.Pool); ok && len(p.MX) == 0 {
		return fmt.Sprintf("Many receivers refuse the mail, because the pool %s has no mail hosts, so nothing takes bounces. To name them: authd pool set %s --mx '10 HOST'", p.ID, p.ID), nil
	}
	return "", nil
}

// receivers says how much mail with the key passed. Anybody can send reports, so they prove nothing wrong.
func (h *explainer) receivers(_ context.Context, w *way) (string, *api.Diagnosis) {
	signs := w.ring.SigningKeys()[0].ID
	for _, k := range viewKeys(w.m, w.d, w.ring) {
		if k.ID == signs && k.DMARCResults != nil {
			message := fmt.Sprintf("Receivers sent reports about the key %s. %s", k.Selector, k.DMARCSummary())
			return strings.TrimSpace(message + " " + reports.ViewDMARCResults(w.m, w.d).FailureMessage()), nil
		}
	}
	return "", nil
}

// message compares the signatures of a message that was sent with the keys. One that receivers can verify is enough.
func (h *explainer) message(_ context.Context, w *way) (string, *api.Diagnosis) {
	if !w.in.HasMessage {
		return "", nil
	}
	var first *api.Diagnosis
	for _, selector := range w.signedWith() {
		message, wrong := w.messageKey(selector)
		if wrong == nil {
			return message, nil
		}
		first = cmp.Or(first, wrong)
	}
	return "", cmp.Or(first, request.Diagnosisf("not_signed", api.ResponsibleMailAdmin, checkAgent, "The message has no signature of %s, so the mail server that sent it did not sign it.", w.d.Name.Host()))
}

const checkAgent = "authd agent check says what is wrong there. docs/signing.md lists the ways that mail can leave unsigned."

// messageKey says whether receivers find a key that the message names.
func (w *way) messageKey(selector string) (string, *api.Diagnosis) {
	k, own := w.ownKey(selector)
	if !own {
		return w.foreignKey(selector)
	}
	if k.Stage == keys.Revoked {
		return "", request.Diagnosisf("key_revoked", api.ResponsibleMailAdmin, checkAgent, "The message is signed with the key %s, which was revoked on %s.", selector, request.UnixTime(k.RevokedAt).Format(time.RFC3339))
	}
	if r := w.lostRecord(k); r != nil {
		return "", request.Diagnosisf("key_record_missing", api.ResponsibleCustomer, w.adding(r.CustomerRecord), "The message is signed with the key %s, and the customer's DNS has no record of it any more.", selector)
	}
	return fmt.Sprintf("The message names the key %s, and its record is there.", selector), nil
}

// lostRecord is the customer's record of a key if their DNS does not have it.
func (w *way) lostRecord(k keys.Key) *checkedRecord {
	for _, r := range w.checkedRecords() {
		other := r.Status == state.StatusWrong && !w.d.UsesTXTKeys() // a pasted record may have the text of another key of the domain
		if r.Purpose == state.PurposeDKIM && w.d.SlotLabel(r.CustomerRecord) == k.Selector && (r.Status == state.StatusMissing || other) {
			return &r
		}
	}
	return nil
}

// keyRecords are the records that receivers find of the keys that the message names.
func (w *way) keyRecords() map[string]string {
	found := map[string]string{}
	for _, selector := range w.signedWith() {
		text := w.foreign[selector]
		if k, own := w.ownKey(selector); own && w.lostRecord(k) == nil {
			text = k.Payload
		}
		if text != "" {
			found[selector+"._domainkey."+w.d.Name.Host()] = text
		}
	}
	return found
}

// signedWith are the selectors of the domain's keys with which the message is signed.
func (w *way) signedWith() (selectors []string) {
	for _, key := range w.in.Keys {
		if selector, domain, ok := strings.Cut(strings.ToLower(key), "._domainkey."); ok && strings.TrimSuffix(domain, ".") == w.d.Name.Host() {
			selectors = append(selectors, selector)
		}
	}
	return selectors
}

// ownKey is the key of authd's that has signed with a selector. A standby has signed nothing yet, so somebody else's key had its selector.
func (w *way) ownKey(selector string) (k keys.Key, ok bool) {
	k, ok = w.d.KeyBySelector(w.ring, selector)
	return k, ok && k.Stage != keys.Standby
}

// askForeign asks the customer's DNS for the keys of the message that are not authd's.
func (h *explainer) askForeign(ctx context.Context, w *way) {
	w.foreign = map[string]string{}
	for _, selector := range w.signedWith() {
		if _, own := w.ownKey(selector); own {
			continue
		}
		if record, err := dnscheck.LookupKeyRecord(ctx, h.dnsChecks.customers, w.m, w.d, selector); err == nil {
			w.foreign[selector] = record
		}
	}
}

// foreignKey is about a message that none of authd's keys signed. Mail from before an import is such a message, and receivers can verify it
// as long as the customer's DNS has the old key.
func (w *way) foreignKey(selector string) (string, *api.Diagnosis) {
	message := fmt.Sprintf("The message is signed with the key %s. authd does not have this key", selector)
	record, asked := w.foreign[selector]
	_, err := keys.ParseRecord(record)
	switch {
	case !asked:
		return "", request.Diagnosisf("key_unknown", api.ResponsibleMailAdmin, checkAgent, "%s.", message)
	case record == "":
		return "", request.Diagnosisf("key_unknown", api.ResponsibleMailAdmin, checkAgent, "%s, and DNS does not have it either, so receivers cannot verify the message.", message)
	case err != nil:
		return "", request.Diagnosisf("key_unknown", api.ResponsibleMailAdmin, checkAgent, "%s, and receivers cannot use its record in DNS: %s.", message, err)
	}
	return message + ", but DNS has it. If the message is new, its mail server does not use authd's keys yet.", nil
}
