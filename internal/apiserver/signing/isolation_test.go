package signing

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"os"
	"reflect"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/internal/dnscheck"
	"authd/internal/testenv"
	"authd/keys"
	"authd/state"
	"authd/state/accounts"
	"authd/state/health"
	"authd/state/platform"
	"authd/test/fakedns"
	"authd/zone"
	"authd/zone/dnsdata"
)

var noiseKinds = [...]string{"claims", "many accounts", "many names", "own zones", "suspensions"}

// TestIsolation runs each random history twice: with and without the noise of other tenants. The
// honest tenants must observe the same in both. The noise is:
//
//   - everything that strangers do. They claim the honest tenants' names, but never get a key record
//     there. They choose the same names for their hosts, at once or later, and checks find the
//     pool's records there. They do verify and lose names of their own, one of which is a zone
//     below corp.test.
//   - the suspensions of a relative, who verifies the same names as the honest tenants.
//
// Meanwhile the operator moves domains between pools, starts emergencies and changes a cosigning
// domain, and DNS providers block the checks.
//
// After each step, it also checks the rules in checkMail and checkDelegations, and that the feed's
// followers know what a new client is told. Seeds count up from AUTHD_SEED.
func TestIsolation(t *testing.T) {
	runs, oldest := uint64(5), state.MinStorageVersion.Number
	if !testenv.Integration {
		runs, oldest = 1, state.MaxStorageVersion
	}
	runs = testenv.Size(runs, 600)
	first, approved := testenv.Get(t, 0), 0
	for seed := first; seed < first+runs; seed++ {
		for version := oldest; version <= state.MaxStorageVersion; version++ {
			seen := map[string]bool{}
			approved += runHistory(t, seed, version, func(class, format string, args ...any) {
				if !seen[class] {
					seen[class] = true
					t.Errorf("AUTHD_SEED=%d, version %d: %s: %.600s", seed, version, class, fmt.Sprintf(format, args...))
				}
			})
		}
	}
	if approved == 0 {
		t.Error("no mail was approved, so the histories show nothing")
	}
	t.Logf("%d approvals were checked", approved)
}

const (
	relative      = "relative"
	outsider      = "outsider" // has no domain
	strangerCount = 510        // claims of two names exceed what one command reassesses
	historyLength = 84
)

var (
	honestTenants = []string{"acme", "zeta", "platform"}
	pools         = []string{"default", "bulk"}
	honestNames   = names("corp.test", "send.corp.test", "news.corp.test", "lab.corp.test", "send.lab.corp.test",
		"x.lab.corp.test", "a.b.x.lab.corp.test", "shop.test", "send.shop.test")
	fallbackName  = name("notify.platform.test")
	observedNames = append(names("notify.platform.test", "platform.test", "other.corp.test", "old.test"), honestNames...)
	unnamedNames  = append(names("student.corp.test", "x.student.corp.test"), observedNames...) // asked without a tenant
	strangerZones = names("student.corp.test", "stranger.test")
	// hostLabels are chosen for hosts. Some are those of other domains, and of a delegated zone's hosts.
	hostLabels = []string{"", "go", "rp", "bounce", "click", "news", "x"}
)

func name(text string) dnsdata.Name {
	n, err := dnsdata.ParseName(text)
	if err != nil {
		panic(err)
	}
	return n
}

func names(texts ...string) (list []dnsdata.Name) {
	for _, text := range texts {
		list = append(list, name(text))
	}
	return list
}

// A step is one action in a history. It must derive its commands only from its world.
type step struct {
	kind    string
	isNoise bool
	wait    int64
	do      func(*world) []state.Command
}

func pick[T any](r *rand.Rand, list ...T) T { return list[r.IntN(len(list))] }

func fixed(list ...state.Command) func(*world) []state.Command {
	return func(*world) []state.Command { return list }
}

func newClaim(r *rand.Rand, tenant string, n dnsdata.Name) state.AddDomain {
	sum := sha256.Sum256(fmt.Append(nil, r.Uint64()))
	c := state.AddDomain{ID: state.ID(sum[:16]), Name: n, Mode: zone.ModeCNAME, Tenant: tenant, Pool: "default",
		RegisteredDomain: n.Suffix(2)}
	if n != c.RegisteredDomain && r.IntN(4) == 0 {
		c.Mode = zone.ModeDelegated
	}
	if c.Mode == zone.ModeCNAME && sum[16]%2 == 0 {
		c.CustomerNames.Bounce = hostLabels[int(sum[17])%len(hostLabels)]
		c.CustomerNames.Tracking = hostLabels[int(sum[18])%len(hostLabels)]
	}
	if c.CustomerNames.Bounce == c.CustomerNames.Tracking {
		c.CustomerNames.Tracking = ""
	}
	return c
}

// check returns a check of a domain whose records are in the zone apex.
func check(id state.ID, apex dnsdata.Name, result health.Result, isTakenOver bool) func(*world) []state.Command {
	return func(w *world) []state.Command {
		d, ok := w.st.Domain(id)
		if !ok {
			return nil
		}
		labels := uint8(apex.NumLabels())
		c := health.Check{CountsAtOnce: true, SigningScopeLabelCount: labels, ZoneApexLabelCount: labels,
			PointsToOtherTenant: isTakenOver, Findings: []health.Finding{{Subject: health.Servers, Result: health.Good}}}
		for _, record := range w.st.CheckedRecords(d) {
			f := health.Finding{Subject: record.Subject, Result: result}
			if result != health.Good {
				f.Advice.Code = health.CodeRecordMissing
			}
			c.Findings = append(c.Findings, f)
		}
		for i := range d.FromNames {
			c.Findings = append(c.Findings, health.Finding{Subject: health.FromName(i), Result: health.Good})
		}
		return []state.Command{state.NewDNSCheck(d, c)}
	}
}

// findHosts returns a check that finds only the bounce and tracking records of a claim, as if it had
// chosen hosts at which the name's owner has copies of the pool's records.
func findHosts(id state.ID, apex dnsdata.Name) func(*world) []state.Command {
	return func(w *world) []state.Command {
		list := check(id, apex, health.Bad, false)(w)
		if list == nil {
			return nil
		}
		findings := list[0].(state.RecordDNSCheck).Check.Findings
		for i, f := range findings {
			if f.Subject == health.Bounce || f.Subject == health.Tracking {
				findings[i] = health.Finding{Subject: f.Subject, Result: health.Good}
			}
		}
		return list
	}
}

// chooseHosts returns a check that finds all records of a domain but its hosts, and then renames those.
// If apex is empty, there is no check.
func chooseHosts(r *rand.Rand, id state.ID, apex dnsdata.Name) func(*world) []state.Command {
	rename := state.ChooseHosts{ID: id, Bounce: pick(r, hostLabels...), Tracking: pick(r, hostLabels...)}
	return func(w *world) []state.Command {
		list := check(id, apex, health.Good, false)(w)
		if list == nil || apex == "" {
			return []state.Command{rename}
		}
		findings := list[0].(state.RecordDNSCheck).Check.Findings
		for i, f := range findings {
			if f.Subject == health.Bounce || f.Subject == health.Tracking {
				findings[i].Result = health.Bad
				findings[i].Advice.Code = health.CodeRecordMissing
			}
		}
		return append(list, rename)
	}
}

// block returns a check that the domain's DNS provider does not answer. Resolvers may still find its key.
func block(id state.ID, resolves bool) func(*world) []state.Command {
	return func(w *world) []state.Command {
		d, ok := w.st.Domain(id)
		if !ok {
			return nil
		}
		silent := health.Finding{Subject: health.Servers, Result: health.Bad, Advice: health.Advice{Code: "silent"}}
		c := health.Check{CountsAtOnce: true, Findings: []health.Finding{silent}}
		if resolves {
			c.Blind, c.Findings = true, []health.Finding{{Subject: health.Servers, Result: health.Good}}
		}
		return []state.Command{state.NewDNSCheck(d, c)}
	}
}

// emergency returns an emergency for a domain, for a pool, or for a stolen token.
func emergency(r *rand.Rand, id state.ID) func(*world) []state.Command {
	scope := pick(r, state.RotationScope{Domains: []state.ID{id}}, state.RotationScope{Pool: "bulk"})
	spec := state.RotationSpec{Scope: scope, StolenKeys: pick(r, state.StolenSigned, state.StolenAll), StopSigning: r.IntN(2) == 0}
	if r.IntN(3) == 0 {
		spec = state.EmergencyForTheft(pick(r, "", "acme"))
	}
	sum := sha256.Sum256(fmt.Append(nil, r.Uint64()))
	return fixed(state.StartRotation{ID: state.ID(sum[:16]), RotationSpec: spec})
}

// toggleCosigning returns the command that sets or clears the cosigning domain of a pool.
func toggleCosigning(pool string) func(*world) []state.Command {
	return func(w *world) []state.Command {
		p, _ := w.st.PlatformConfig().Pool(pool)
		spec := p.PoolSpec
		spec.CosigningDomain, spec.CosigningTenant = "", ""
		if p.CosigningDomain == "" {
			spec.CosigningDomain, spec.CosigningTenant = fallbackName, "platform"
		}
		return []state.Command{platform.PutPool{ID: pool, Spec: spec}}
	}
}

// newHistory returns random steps. It has one kind of noise, so that a failure names its cause.
func newHistory(r *rand.Rand, noise string) (steps []step) {
	add := func(kind string, do func(*world) []state.Command) { steps = append(steps, step{kind: kind, do: do}) }
	addNoise := func(do func(*world) []state.Command) { steps = append(steps, step{kind: noise, isNoise: true, do: do}) }
	stranger := func(i int) string { return fmt.Sprint("stranger", i) }
	var accountsOfStrangers []state.Command
	for i := range strangerCount {
		accountsOfStrangers = append(accountsOfStrangers, accounts.AddTenant{ID: stranger(i)})
	}
	if noise != "many accounts" {
		accountsOfStrangers = accountsOfStrangers[:12]
	}
	addNoise(fixed(accountsOfStrangers...))

	var honest, claims []state.AddDomain
	if noise == "claims" { // The owner of old.test has a bounce host from before authd, and no domain.
		c := newClaim(r, stranger(0), name("old.test"))
		c.CustomerNames = state.CustomerNames{Bounce: "bounce"}
		claims = append(claims, c)
		addNoise(fixed(c))
		addNoise(findHosts(c.ID, c.Name))
	}
	floods := 0
	makeNoise := func() {
		tenant, n := stranger(r.IntN(3)), pick(r, observedNames...)
		var flood []state.Command
		switch noise {
		case "claims":
			claims = append(claims, newClaim(r, tenant, pick(r, n, pick(r, honest...).Name)))
			old := pick(r, claims...)
			addNoise(fixed(claims[len(claims)-1]))
			addNoise(chooseHosts(r, old.ID, ""))
			addNoise(findHosts(old.ID, old.RegisteredDomain))
			addNoise(pick(r, check(old.ID, old.RegisteredDomain, health.Bad, false),
				fixed(state.DeleteDomain{ID: old.ID, Immediate: r.IntN(2) == 0}), fixed(state.RestoreDomain{ID: old.ID}),
				fixed(state.SetFromNames{ID: old.ID, Names: []dnsdata.Name{old.RegisteredDomain}}),
				fixed(accounts.PatchTenant{ID: tenant, Suspended: new(r.IntN(2) == 0)}),
				fixed(accounts.DeleteTenant{ID: stranger(3 + r.IntN(9))})))
		case "many accounts":
			n = pick(r, honest...).Name
			for n := range n.SuffixesBelow(n.Suffix(max(1, n.NumLabels()-2))) {
				for i := range strangerCount {
					flood = append(flood, newClaim(r, stranger(i), n))
				}
			}
			addNoise(fixed(flood...))
			late := newClaim(r, pick(r, "acme", "zeta"), n)
			honest = append(honest, late)
			add("add", fixed(late))
			add("verify", check(late.ID, late.RegisteredDomain, health.Good, false))
		case "many names":
			for i := range 250 {
				flood = append(flood, newClaim(r, tenant, name(fmt.Sprintf("a%d.%s", i, n.Host()))))
			}
			addNoise(fixed(flood...))
		case "own zones":
			c := newClaim(r, tenant, pick(r, strangerZones...))
			c.FromNames = []dnsdata.Name{c.RegisteredDomain} // outside its scope
			c.Mode = zone.ModeCNAME
			addNoise(fixed(c))
			addNoise(chooseHosts(r, c.ID, c.Name))
			addNoise(check(c.ID, c.Name, health.Good, false))
			for range 2 {
				addNoise(pick(r, check(c.ID, c.Name, health.Bad, true), fixed(state.DeleteDomain{ID: c.ID}),
					fixed(accounts.PatchTenant{ID: tenant, Suspended: new(r.IntN(2) == 0)})))
			}
		case "suspensions":
			addNoise(fixed(accounts.PatchTenant{ID: relative, Suspended: new(r.IntN(3) > 0)}))
		}
	}
	apexOf := func(c state.AddDomain) dnsdata.Name {
		if lab := name("lab.corp.test"); c.Name.In(lab) && c.Name != lab {
			return lab
		}
		return c.RegisteredDomain
	}
	for len(steps) < historyLength {
		// The relative cannot add or restore domains while it is suspended, so it adds them first.
		isEarly := len(honest) < 3
		choice := r.IntN(22)
		if isEarly || choice < 3 {
			tenant := pick(r, "acme", "zeta")
			if isEarly && noise == "suspensions" {
				tenant = relative
			}
			n := pick(r, honestNames...)
			if !isEarly && r.IntN(2) == 0 { // give a domain a parent that can stand in for it
				if child := pick(r, honest...); child.Tenant != relative && child.Name != child.RegisteredDomain {
					tenant, n = child.Tenant, child.Name.Parent()
					add("break", check(child.ID, apexOf(child), health.Bad, false))
				}
			}
			c := newClaim(r, tenant, n)
			c.FromNames = []dnsdata.Name{pick(r, c.Name, apexOf(c), c.RegisteredDomain)}
			if below := pick(r, honestNames...); below.In(c.Name) && below != c.FromNames[0] {
				c.FromNames = append(c.FromNames, below)
			}
			add("add", fixed(c))
			if tenant != relative && r.IntN(3) == 0 {
				add("choose hosts", chooseHosts(r, c.ID, apexOf(c)))
			}
			if honest = append(honest, c); r.IntN(3) > 0 {
				add("verify", check(c.ID, apexOf(c), health.Good, false))
			}
			continue
		}
		switch c := pick(r, honest...); {
		case choice < 5:
			add("verify", check(c.ID, apexOf(c), health.Good, false))
		case choice < 7:
			add("break", check(c.ID, apexOf(c), health.Bad, r.IntN(3) > 0))
			if r.IntN(2) == 0 {
				add("delete", fixed(state.DeleteDomain{ID: c.ID}))
			}
		case choice < 8:
			add("delete", fixed(state.DeleteDomain{ID: c.ID, Immediate: r.IntN(4) == 0}))
		case choice < 9 && c.Tenant != relative:
			add("change", pick(r, fixed(state.RestoreDomain{ID: c.ID}), fixed(state.RequestRotation{Domain: c.ID}),
				fixed(state.SetFromNames{ID: c.ID, Names: []dnsdata.Name{apexOf(c)}}), chooseHosts(r, c.ID, ""),
				fixed(state.SetFromNames{ID: c.ID, Names: []dnsdata.Name{c.Name}})))
		case choice < 11:
			steps = append(steps, step{kind: "wait", wait: pick[int64](r, 60, 4000, 4000, 4*24*3600), do: fixed()})
		case choice < 13:
			add("move", fixed(state.PatchDomain{ID: c.ID, Pool: new(pick(r, "default", "bulk", "bulk"))}))
		case choice < 15:
			add("emergency", emergency(r, c.ID))
		case choice < 16:
			add("block", block(c.ID, true))
			again := block(c.ID, len(steps)%4 > 0)
			steps = append(steps, step{kind: "block", wait: pick[int64](r, 4000, 25*3600), do: again})
		case choice < 17:
			add("cosign", toggleCosigning(pick(r, pools...)))
		case !strings.HasPrefix(noise, "many"):
			makeNoise()
		case floods < 2:
			floods++
			makeNoise()
		}
	}
	return steps
}

type reportFunc func(class, format string, args ...any)

func runHistory(t *testing.T, seed uint64, version uint16, reportAny reportFunc) (approved int) {
	noise := noiseKinds[seed%uint64(len(noiseKinds))]
	quiet, noisy := newWorldAt(t, version), newWorldAt(t, version)
	steps := newHistory(rand.New(rand.NewPCG(seed, 1)), noise)
	for i, s := range steps {
		report := func(class, format string, args ...any) {
			reportAny(class, "step %d (%s): %s", i, s.kind, fmt.Sprintf(format, args...))
		}
		want, got := quiet.run(s, !s.isNoise), noisy.run(s, true)
		for _, o := range slices.SortedFunc(maps.Keys(want), observation.compare) {
			isExcused := func(l interference) bool { return l.excuses != nil && l.excuses(o, got[o], noisy) }
			if want[o] != got[o] && !slices.ContainsFunc(legitimateInterference, isExcused) {
				report(noise+" change "+o.kind, "%s %s is %q, want %q", o.tenant, o.name, got[o], want[o])
			}
		}
		for _, n := range unnamedNames {
			approved += checkMail(quiet, noisy, n, report)
		}
		if isFlooded := noisy.st.DomainCount() > 200; !isFlooded || i == len(steps)-1 {
			noisy.checkFollowers(report)
			noisy.checkDelegations(report)
		}
	}
	return approved
}

// checkMail checks the rules for mail from n in the world w, and returns the number of approvals.
func checkMail(quiet, w *world, n dnsdata.Name, report reportFunc) (approved int) {
	isShared := false
	for _, tenant := range honestTenants {
		d := w.st.Sending().Decide(state.SendQuery{Tenant: tenant, From: n}, w.now)
		isShared = isShared || d.OwnsDomain
		if d.Action != state.ActionSend && d.Action != state.ActionFallback {
			continue
		}
		approved++
		from := n
		if d.Action == state.ActionFallback {
			from = fallbackName
		}
		for _, named := range []string{d.Route.Signer.Tenant, ""} {
			signer := w.st.Sending().ChooseDomain(from, filterFor(named)).Signer
			if signer == nil || len(signer.SigningKeys()) == 0 || named != "" && signer.ID != d.Route.Signer.ID {
				report("approved mail has no key", "%s from %s, naming %q", tenant, from, named)
			}
			if signer := w.feedSigner(named, from); signer == nil || !signer.SignaturesVerifiable() {
				report("approved mail has no good key in the feed", "%s from %s, naming %q", tenant, from, named)
			}
		}
	}

	c, item := w.st.Sending().ChooseDomain(n, state.AllDomainsFilter()), w.feedItem("", n)
	wouldSend := quiet.st.Sending().Decide(state.SendQuery{Tenant: relative, From: n}, quiet.now).Action == state.ActionSend
	// isShared is the exception for suspended co-owners.
	if w.isSuspended(relative) && wouldSend && !isShared && (c.Signer != nil || len(item.Selectors) > 0) {
		report("suspended mail is signed", "from %s, by %s and in the feed by %q", n, describe(c.Signer), item.SigningDomain)
	}
	if d := w.feedSigner("", n); d != nil && !n.In(d.Name) && !d.Name.In(n) {
		report("a sibling signs in the feed", "from %s, by %s", n, d.Name)
	}
	for _, tenant := range []string{"", "acme", "zeta"} {
		c := w.st.Sending().ChooseDomain(n, filterFor(tenant))
		if c.Signer != nil && !covers(c.Signer, n) {
			report("an unlisted name is signed", "from %s, by %s", n, describe(c.Signer))
		}
		if c.Signer != nil && len(c.Signer.SigningKeys()) == 0 {
			c.Signer = nil
		}
		rejects := w.feedItem(tenant, n).NoKeyAction == api.NoKeyRejectMail
		d := w.feedSigner(tenant, n)
		// The feed has items only for verified domains, so it defers a departed customer's mail.
		shouldReject := c.Reason == state.UnsignedSuspended && !w.hasDeparted(n)
		if describe(d) != describe(c.Signer) || rejects != shouldReject {
			report("the feed and the key request disagree",
				"%q from %s: %s, %s", tenant, n, describe(d), describe(c.Signer))
		}
		result := w.st.Sending().CheckAlignment(tenant, state.DMARCIdentifiers{From: n, FromOrgDomain: n.Suffix(2)})
		if result == state.AlignmentUnknownFrom &&
			w.anyProven(func(d *state.Domain) bool { return n.In(d.RegisteredDomain) }) {
			report("a login may rely on SPF alone", "%q from %s", tenant, n)
		}
		if d := w.st.Sending().Decide(state.SendQuery{Tenant: tenant, From: n}, w.now); d.Action == state.ActionSend {
			mail := state.DMARCIdentifiers{From: n, FromOrgDomain: n.Suffix(2)}
			if d.Route.ReturnPathDomain != "" {
				mail.MailFrom = name(d.Route.ReturnPathDomain)
			}
			if got := w.st.Sending().CheckAlignment(tenant, mail); got != state.AlignmentOwnFrom {
				report("a login's approved mail is refused", "%s %+v: %d", tenant, mail, got)
			}
		}
	}
	isKnown := w.anyProven(func(d *state.Domain) bool { return reaches(d, n) })
	if isUnsigned := c.Signer == nil && c.Reason == state.UnsignedNoDomain; isUnsigned == isKnown {
		report("the wrong mail has no domain", "from %s: reason %d", n, c.Reason)
	}
	if w.anyProven(func(d *state.Domain) bool { return n.In(d.RegisteredDomain) }) {
		mail := state.DMARCIdentifiers{From: n, FromOrgDomain: n.Suffix(2)}
		if got := w.st.Sending().CheckAlignment(outsider, mail); got != state.AlignmentForeignFrom {
			report("a login may use another tenant's SPF record", "from %s: %d", n, got)
		}
	}
	return approved
}

// checkDelegations runs real DNS checks for each zone that authd serves, as if its customer had
// delegated the parent name instead. That may count only if the NS record has an ID of its tenant.
func (w *world) checkDelegations(report reportFunc) {
	var served []*state.Domain
	tenantOf := map[dnsdata.Name]string{name("ns1.p-dns.test"): ""}
	for id := range w.proven {
		server := name(id.String() + ".ns1.p-dns.test")
		tenantOf[server] = "" // if the domain was purged
		if d, ok := w.st.Domain(id); ok {
			tenantOf[server] = d.Tenant
			if d.Answers.Zone() == d.Name && d.State != state.DomainDeleting {
				served = append(served, d)
			}
		}
	}
	if len(served) == 0 {
		return
	}
	authd := zone.NewResponder(w.st.BuildDNSIndex(), "")
	isProof := func(f health.Finding) bool { return f.Subject.IsKeyOrNSRecord() && f.Result != health.Bad }
	for _, d := range served {
		for server, tenant := range tenantOf {
			prober := fakedns.Delegation{Apex: d.Name.Parent(), Server: server, Authd: authd}
			seen, err := dnscheck.Check(w.t.Context(), prober, w.st, d, state.ID{})
			if got := slices.ContainsFunc(seen.Findings, isProof); err != nil || got != (tenant == d.Tenant) {
				report("a delegation is misjudged", "%s of %s, through an ID of %q: proof = %t, error = %v",
					d.Name, d.Tenant, tenant, got, err)
			}
		}
	}
}

// covers reports whether d is verified for the name n.
func covers(d *state.Domain, n dnsdata.Name) bool {
	return d.State == state.DomainVerified && (n == d.Name || slices.Contains(d.FromNames, n)) && n.In(d.SigningScope())
}

// reaches reports whether d, which has been verified, signs for n, did so, or could.
func reaches(d *state.Domain, n dnsdata.Name) bool {
	hasLostScope := d.State == state.DomainLost || d.VerifiedAt == 0 // a deletion alone keeps it
	return n.In(d.Name) || d.Name.In(n) && n.In(d.SigningScope()) ||
		hasLostScope && slices.Contains(d.FromNames, n) && n.In(d.CustomerZoneApex())
}

// hasDeparted reports whether n was listed by a suspended tenant's domain that is now lost or
// deleted, and neither a verified domain signs for n nor an honest tenant's domain lists it.
func (w *world) hasDeparted(n dnsdata.Name) bool {
	lists := func(d *state.Domain) bool { return n == d.Name || slices.Contains(d.FromNames, n) }
	for _, tenant := range honestTenants {
		for d := range w.st.DomainsOfTenant(tenant, state.ID{}) {
			if lists(d) {
				return false
			}
		}
	}
	isFormerLister := func(d *state.Domain) bool { return lists(d) && w.isSuspended(d.Tenant) }
	return w.anyProven(isFormerLister) && !w.anyProven(func(d *state.Domain) bool { return covers(d, n) })
}

// An interference is a way in which one tenant may affect another.
type interference struct {
	title string // in docs/reference/threat-model.md
	// excuses reports whether it explains that o has the value got in the world with noise. It is
	// nil if it may change no observation.
	excuses func(o observation, got string, w *world) bool
}

var legitimateInterference = []interference{
	{"Shared names", func(o observation, _ string, w *world) bool {
		return o.namesNoTenant() &&
			w.anyOfNoise(func(d *state.Domain) bool { return covers(d, o.name) })
	}},
	{"Suspended co-owners", nil}, // see checkMail
	{"Deferred instead of rejected", func(o observation, got string, w *world) bool {
		return o.namesNoTenant() && o.kind == "key" && strings.HasPrefix(got, api.NoKeyDeferMail) &&
			w.anyOfNoise(func(d *state.Domain) bool { return reaches(d, o.name) })
	}},
	{"Rejected instead of deferred", func(o observation, got string, w *world) bool {
		return o.namesNoTenant() && o.kind == "key" && strings.HasPrefix(got, api.NoKeyRejectMail) && w.hasDeparted(o.name)
	}},
	{"Neighbors' SPF records", func(o observation, _ string, w *world) bool {
		q := state.SendQuery{Tenant: o.tenant, From: o.name}
		isNeighbor := func(d *state.Domain) bool { return isStranger(d.Tenant) && o.name.In(d.RegisteredDomain) }
		return o.kind == "alignment" && !w.st.Sending().Decide(q, w.now).OwnsDomain && w.anyProven(isNeighbor)
	}},
	{"Similar tenant IDs", nil},
	{"Names below a wildcard", nil}, // see TestWildcardsAgreeEverywhere in package keystore
	{"Chosen host names", nil},      // no stranger verifies one of hostLabels
	{"Certificate quotas", nil},
	{"Names in the application's requests", func(o observation, got string, _ *world) bool {
		return o.kind == "lookup by the application" && strings.Contains(got, api.CodeAmbiguousDomain)
	}},
	{"New platform zones", nil},
	{"Capacity", nil},
}

func TestThreatModelListsLegitimateInterference(t *testing.T) {
	text, err := os.ReadFile("../../../docs/reference/threat-model.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(text), "\n## Isolation between tenants\n")
	section, _, _ = strings.Cut(section, "\n## ")
	var got, want []string
	for _, m := range regexp.MustCompile(`(?m)^- (?:\*\*(.*?)\.\*\*)?`).FindAllStringSubmatch(section, -1) {
		got = append(got, m[1])
	}
	for _, l := range legitimateInterference {
		want = append(want, l.title)
	}
	if !slices.Equal(got, want) {
		t.Errorf("the threat model lists %q, but TestIsolation excuses %q", got, want)
	}
}

// A parent stands in for its tenant's broken domain, even if another tenant has a name in between.
func TestFeedSkipsOtherTenantBetweenDomainAndParent(t *testing.T) {
	w, r := newWorld(t), rand.New(rand.NewPCG(1, 1))
	from := name("x.lab.corp.test")
	add := func(tenant string, n dnsdata.Name, fromNames ...dnsdata.Name) state.ID {
		c := newClaim(r, tenant, n)
		c.Mode, c.FromNames, c.CustomerNames = zone.ModeCNAME, fromNames, state.CustomerNames{}
		w.apply(c)
		w.apply(check(c.ID, n, health.Good, false)(w)...)
		return c.ID
	}
	parent, child := add("acme", name("corp.test"), from), add("acme", from)
	add("zeta", name("lab.corp.test"))
	w.settle()
	w.apply(check(child, from, health.Bad, false)(w)...)
	for _, isSuspended := range []bool{false, true} {
		w.apply(accounts.PatchTenant{ID: "zeta", Suspended: &isSuspended})
		w.now += 24 * 3600
		w.settle()
		w.checkFollowers(func(class, format string, args ...any) { t.Errorf(class+": "+format, args...) })
		if d := w.st.Sending().Decide(state.SendQuery{Tenant: "acme", From: from}, w.now); d.Action != state.ActionSend {
			t.Fatalf("sender request = %v, want send", d.Action)
		}
		if d := w.feedSigner("", from); d == nil || d.ID != parent {
			t.Errorf("with zeta suspended = %t, %s signs in the feed, want corp.test", isSuspended, describe(d))
		}
	}
}

// A suspended tenant stops being the only owner of a shared name when its records disappear.
func TestFeedFollowsRecordsOfSuspendedTenant(t *testing.T) {
	w, r, n := newWorld(t), rand.New(rand.NewPCG(1, 1)), name("send.corp.test")
	var ids []state.ID
	for _, tenant := range []string{"acme", relative} {
		c := newClaim(r, tenant, n)
		c.Mode = zone.ModeCNAME
		w.apply(c)
		w.apply(check(c.ID, n, health.Good, false)(w)...)
		ids = append(ids, c.ID)
	}
	w.settle()
	w.apply(accounts.PatchTenant{ID: relative, Suspended: new(true)})
	for i, want := range []string{api.NoKeyRejectMail, ""} {
		w.apply(check(ids[i], n, health.Bad, false)(w)...)
		w.settle()
		if got := w.feedItem("", n).NoKeyAction; got != want {
			t.Errorf("action after %d domains lost their records = %q, want %q", i+1, got, want)
		}
	}
}

// Two tenants share a name, and their provider stops answering authd. Whatever happens next, the
// owners are the same as without a suspension. Random histories are seldom this dense.
func TestSuspensionChangesNoOwnerDuringSilence(t *testing.T) {
	n, first := name("corp.test"), testenv.Get(t, 0)
	for seed := first; seed < first+testenv.Size[uint64](30, 1000); seed++ {
		r := rand.New(rand.NewPCG(seed, 1))
		quiet, noisy := newWorld(t), newWorld(t)
		run := func(wait int64, do func(*world) []state.Command) {
			for _, w := range []*world{quiet, noisy} {
				w.now += wait
				w.apply(do(w)...)
				w.settle()
			}
		}
		var ids []state.ID
		for _, tenant := range []string{"acme", relative} {
			c := newClaim(r, tenant, n)
			c.CustomerNames = state.CustomerNames{}
			run(0, fixed(c))
			run(0, check(c.ID, n, health.Good, false))
			ids = append(ids, c.ID)
		}
		noisy.apply(accounts.PatchTenant{ID: relative, Suspended: new(true)})
		for i := range 30 {
			id := pick(r, ids...)
			run(pick[int64](r, 0, 4000, 13*3600), pick(r, block(id, true), block(id, true), block(id, false), fixed(),
				check(id, n, pick(r, health.Good, health.Good, health.Bad), false)))
			owners := func(w *world) []string { return w.st.Sending().ChooseDomain(n, state.AllDomainsFilter()).Owners }
			if got, want := owners(noisy), owners(quiet); !slices.Equal(got, want) {
				t.Fatalf("AUTHD_SEED=%d, step %d: owners = %q, want %q", seed, i, got, want)
			}
			for _, w := range []*world{quiet, noisy} {
				w.checkFollowers(func(class, format string, args ...any) {
					t.Fatalf("AUTHD_SEED=%d, step %d: %s: %s", seed, i, class, fmt.Sprintf(format, args...))
				})
			}
		}
	}
}

// A change to the parent of many broken domains yields only the parent's items, so another tenant's
// later change is in the same page.
func TestParentOfManyDomainsDoesNotDelayFeed(t *testing.T) {
	w, r := newWorld(t), rand.New(rand.NewPCG(1, 1))
	add := func(tenant, text string) state.ID {
		c := newClaim(r, tenant, name(text))
		c.Mode, c.CustomerNames = zone.ModeCNAME, state.CustomerNames{}
		w.apply(c)
		w.apply(check(c.ID, c.RegisteredDomain, health.Good, false)(w)...)
		return c.ID
	}
	parent, bystander := add("acme", "corp.test"), add("zeta", "shop.test")
	for i := range 200 {
		child := add("acme", fmt.Sprintf("d%d.corp.test", i))
		w.apply(check(child, name("corp.test"), health.Bad, false)(w)...)
	}
	w.settle()
	for _, c := range []state.Command{
		state.SetFromNames{ID: parent, Names: names("d1.corp.test")},
		state.DeleteDomain{ID: parent},
		state.RestoreDomain{ID: parent},
	} {
		w.apply(c, state.DeleteDomain{ID: bystander}, state.RestoreDomain{ID: bystander})
		items, _ := w.followers[0].read(w)
		var got []string
		for _, item := range items {
			got = append(got, item.From)
		}
		slices.Sort(got)
		if want := []string{"corp.test", "d1.corp.test", "shop.test"}; !slices.Equal(got, want) {
			t.Errorf("page after %T has items for %q, want %q", c, got, want)
		}
		w.settle()
		w.checkFollowers(func(class, format string, args ...any) { t.Fatalf(class+": "+format, args...) })
	}
}

// Anyone can claim a name any number of times, so no request, command or check may read all claims.
func TestCostIndependentOfClaims(t *testing.T) {
	many := 100_000
	if !testenv.Integration {
		many = 3000
	}
	w, r, n := newWorld(t), rand.New(rand.NewPCG(1, 1)), name("send.corp.test")
	own := newClaim(r, "acme", n)
	own.Mode = zone.ModeDelegated
	w.apply(own)
	verify := check(own.ID, own.RegisteredDomain, health.Good, false)(w)[0]
	below, _ := n.Child("x")
	try := func(st state.State, c state.Command) state.State {
		next, _, _ := st.Apply(st.Index()+1, []state.Entry{{At: w.now, Actor: "admin", Reason: "test", Command: c}})
		return next
	}
	another := newClaim(r, "zeta", n)
	operations := map[string]func(st state.State){
		"add":           func(st state.State) { try(st, another) },
		"verify":        func(st state.State) { try(w.st, verify) },
		"delete":        func(st state.State) { try(st, state.DeleteDomain{ID: own.ID}) },
		"platform zone": func(st state.State) { try(st, platform.PutZone{Apex: below, Contact: below}) },
		"key":           func(st state.State) { st.Sending().ChooseDomain(below, state.AllDomainsFilter()) },
		"sender":        func(st state.State) { st.Sending().Decide(state.SendQuery{Tenant: "zeta", From: n.Parent()}, w.now) },
		"alignment": func(st state.State) {
			st.Sending().CheckAlignment("zeta", state.DMARCIdentifiers{From: n, MailFrom: below})
		},
		"lookup": func(st state.State) { lookUp(st, accounts.RoleAdmin, n); lookUp(st, accounts.RoleApp, n) },
		"search": func(st state.State) { st.Lists().DomainsAtOrBelow(n, 20) },
		"zone":   func(st state.State) { st.Transfers().DelegatedZone(n); st.Sending().DomainOfTrackingHost(below) },
	}
	claims := 0
	measure := func(count int) map[string]uint64 {
		var flood []state.Command
		for ; claims < count; claims++ {
			tenant := fmt.Sprint("stranger", claims)
			flood = append(flood, accounts.AddTenant{ID: tenant}, newClaim(r, tenant, n))
		}
		if rejections := w.apply(flood...); len(rejections) > 0 {
			t.Fatal(rejections[0])
		}
		st, bytes := try(w.st, verify), map[string]uint64{}
		if found, _ := st.Lists().DomainsAtOrBelow(n, 1); found[0].ID != own.ID || found[0].State != state.DomainVerified {
			t.Fatalf("search finds %s, want the verified domain", describe(found[0]))
		}
		for what, do := range operations {
			var before, after runtime.MemStats
			bytes[what] = 1 << 62
			for range 5 { // other goroutines may allocate too
				runtime.ReadMemStats(&before)
				do(st)
				runtime.ReadMemStats(&after)
				bytes[what] = min(bytes[what], after.TotalAlloc-before.TotalAlloc)
			}
		}
		return bytes
	}
	small := measure(strangerCount)
	for what, large := range measure(many) {
		if large > 2*small[what] {
			t.Errorf("%s allocates %d bytes with %d claims, and %d with %d", what, large, many, small[what], strangerCount)
		}
	}
}

// A world is a cluster's state, with mail servers that follow the feed.
type world struct {
	t         *testing.T
	st        state.State
	now       int64
	lastSeq   uint64
	followers []*follower       // the first names no tenant, and the second does
	proven    map[state.ID]bool // the domains that have been seen verified
}

// anyProven reports whether a domain that has been verified, and still exists, matches.
func (w *world) anyProven(matches func(*state.Domain) bool) bool {
	for id := range w.proven {
		if d, ok := w.st.Domain(id); ok && matches(d) {
			return true
		}
	}
	return false
}

// anyOfNoise is like anyProven for the domains of strangers and suspended tenants.
func (w *world) anyOfNoise(matches func(*state.Domain) bool) bool {
	return w.anyProven(func(d *state.Domain) bool { return (isStranger(d.Tenant) || w.isSuspended(d.Tenant)) && matches(d) })
}

func isStranger(tenant string) bool { return strings.HasPrefix(tenant, "stranger") }

func (w *world) isSuspended(tenant string) bool {
	account, _ := w.st.Accounts().Tenant(tenant)
	return account.Suspended
}

// A follower is a client of the feed.
type follower struct {
	token  accounts.AccessToken
	cursor feedCursor
	items  map[[2]string]api.FromDomainKeys // by tenant, which may be "", and name
}

func newFollower(w *world, token accounts.AccessToken) *follower {
	token.Role = accounts.RoleSigner
	f := &follower{token: token, items: map[[2]string]api.FromDomainKeys{}}
	head, _ := w.st.AuditLog().Head()
	f.cursor, _ = cursorAfterEvent(w.st, head)
	f.cursor.scanKind = scanKindAllSigningDomains
	f.catchUp(w)
	return f
}

// read applies one page, and reports whether there may be another.
func (f *follower) read(w *world) (items []api.FromDomainKeys, more bool) {
	caller := request.Identity{Role: f.token.Role, Token: &f.token, ActsFor: state.TokenDomainFilter(&f.token)}
	page := newFeedPageBuilder(w.st, caller, 1000)
	next, err := page.fillFromCursor(f.cursor)
	parsed, ok := parseFeedCursor(next.String())
	if err != nil || !ok {
		w.t.Fatalf("page after %s has the cursor %s: %v", f.cursor, next, err)
	}
	for _, item := range page.items {
		key := [2]string{item.Tenant, item.From}
		f.items[key] = item
		if len(item.Selectors) == 0 && item.NoKeyAction == "" && item.SigningDomain == "" {
			delete(f.items, key)
		}
	}
	more, f.cursor = page.hasMore || parsed != f.cursor, parsed
	return page.items, more
}

func (f *follower) catchUp(w *world) {
	for more := true; more; {
		_, more = f.read(w)
	}
}

func (w *world) checkFollowers(report reportFunc) {
	// An emergency for many domains has no event for a domain whose active key stays.
	hasBulkEmergency := slices.ContainsFunc(w.st.Rotations(), func(r *state.Rotation) bool {
		return r.IsEmergency() && len(r.Scope.Domains) != 1
	})
	for i, f := range w.followers {
		fresh := newFollower(w, f.token)
		for _, items := range []map[[2]string]api.FromDomainKeys{f.items, fresh.items} {
			for key := range items {
				got, want := f.items[key], fresh.items[key]
				// The protocol announces the start of an emergency, but not its end.
				got.Emergency = (got.Emergency || hasBulkEmergency) && want.Emergency
				if !reflect.DeepEqual(got, want) {
					report("a follower differs from a fresh listing", "follower %d has %+v, want %+v", i, got, want)
				}
			}
		}
	}
}

func newWorld(t *testing.T) *world { return newWorldAt(t, state.MaxStorageVersion) }

func newWorldAt(t *testing.T, storageVersion uint16) *world {
	w := &world{t: t, st: state.Empty(), now: 1767225600, proven: map[state.ID]bool{}}
	spec := platform.PoolSpec{SPF: []string{"ip4:192.0.2.0/24"}, SPFAll: "~all", RotationPolicy: keys.DefaultPolicy(),
		MX:                []zone.MX{{Preference: 10, Host: name("mx.p-dns.test")}},
		TrackingAddresses: []netip.Addr{netip.MustParseAddr("192.0.2.80")}}
	own := newClaim(rand.New(rand.NewPCG(0, 0)), "platform", fallbackName)
	must := func(list ...state.Command) {
		if rejections := w.apply(list...); len(rejections) > 0 {
			t.Fatal(rejections)
		}
	}
	must(state.SetSettings{Settings: state.Settings{ClusterID: "test", Brand: "acme"}},
		platform.PutZone{Apex: name("p-dns.test"), Contact: name("hostmaster.p-dns.test")},
		platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.53")}},
		platform.PutNameServer{Label: "ns2", Addresses: []netip.Addr{netip.MustParseAddr("198.51.100.53")}},
		platform.PutPool{ID: "default", Spec: spec}, accounts.AddTenant{ID: "acme"}, accounts.AddTenant{ID: "zeta"},
		accounts.AddTenant{ID: "platform"}, accounts.AddTenant{ID: relative}, accounts.AddTenant{ID: outsider}, own)
	must(state.SetStorageVersion{StorageVersion: state.StorageVersion{Number: storageVersion}})
	must(check(own.ID, own.RegisteredDomain, health.Good, false)(w)...)
	spec.Fallback = platform.Fallback{LocalPart: "via-{tenant}", Domain: fallbackName, Owner: "platform"}
	must(platform.PutPool{ID: "default", Spec: spec})
	for _, token := range []accounts.AccessToken{{SignerEnforcesFromDomains: true}, {}, {Tenant: "acme"}} {
		w.followers = append(w.followers, newFollower(w, token))
	}
	spec.Open, spec.SPF = true, []string{"ip4:198.51.100.0/24"}
	must(platform.PutPool{ID: "bulk", Spec: spec})
	return w
}

func (w *world) apply(list ...state.Command) (rejections []string) {
	for batch := range slices.Chunk(list, state.MaxBatchCommands) {
		var entries []state.Entry
		for _, c := range batch {
			entries = append(entries, state.Entry{At: w.now, Actor: "admin", Reason: "test", Command: c})
		}
		next, results, _ := w.st.Apply(w.st.Index()+1, entries)
		w.st = next
		for _, r := range results {
			if r.Rejection != nil {
				rejections = append(rejections, r.Rejection.Message)
			} else if d, ok := next.Domain(r.ID); ok && d.State == state.DomainVerified {
				w.proven[d.ID] = true
			}
		}
	}
	return rejections
}

// settle does the leader's work. It takes the same time in every world.
func (w *world) settle() {
	for range 3 {
		w.now++
		w.apply(state.RecordWatermarks{Servers: keys.Never, FastestServer: keys.Never})
		w.now++
		for w.st.IsRescheduling() {
			w.apply(state.Reschedule{})
		}
		for w.st.RotationsNeedAdvance() {
			w.apply(state.AdvanceRotations{})
		}
		for q := range state.NumQueues {
			var list []state.Command
			for task := range w.st.Tasks(q, state.Task{}, w.now) {
				c := state.AdvanceDomain{ID: task.Domain.ID, Rotate: task.Rotate}
				for _, a := range task.Algorithms {
					payload := fmt.Sprintf("v=DKIM1; k=%s; p=%s%d%d", a, c.ID, w.now, q)
					c.Keys = append(c.Keys, keys.Key{Payload: payload, SealedPrivateKey: []byte("sealed key")})
				}
				list = append(list, c)
			}
			w.apply(list...)
		}
	}
	for _, f := range w.followers {
		f.catchUp(w)
	}
}

func filterFor(tenant string) state.DomainFilter {
	if tenant == "" {
		return state.AllDomainsFilter()
	}
	return state.TenantDomainFilter(tenant)
}

// feedItem returns the item that applies to n, as docs/reference/signer-protocol.md describes.
func (w *world) feedItem(tenant string, n dnsdata.Name) api.FromDomainKeys {
	return w.followers[min(len(tenant), 1)].items[[2]string{tenant, n.Host()}]
}

// feedSigner returns the domain whose key the feed lists for n, or nil.
func (w *world) feedSigner(tenant string, n dnsdata.Name) *state.Domain {
	return w.signerOf(w.feedItem(tenant, n))
}

// signerOf returns the domain whose active key item lists, or nil. It ignores cosigning keys.
func (w *world) signerOf(item api.FromDomainKeys) (signer *state.Domain) {
	for _, s := range item.Selectors {
		if s.Domain != item.SigningDomain {
			continue
		}
		w.anyProven(func(d *state.Domain) bool {
			if k, _ := d.SlotBySelector(s.Selector); k.Stage == keys.Active && k.Key.Fingerprint() == s.Fingerprint {
				signer = d
			}
			return signer != nil
		})
	}
	return signer
}

// lookUp describes the domain that a caller with the given role finds by name, or the error.
func lookUp(st state.State, role accounts.Role, n dnsdata.Name) string {
	req := request.Request{State: st, Caller: request.Identity{Role: role}}
	d, err := req.FindDomain(n.Host())
	if p, ok := errors.AsType[*request.Error](err); ok {
		return p.Code
	}
	return describe(d)
}

type observation struct {
	kind, tenant string
	name         dnsdata.Name
}

// namesNoTenant reports whether o is what a mail server learns if it names no tenant.
func (o observation) namesNoTenant() bool {
	return o.tenant == "" && (o.kind == "key" || o.kind == "feed")
}

func (a observation) compare(b observation) int {
	return cmp.Or(cmp.Compare(a.kind, b.kind), cmp.Compare(a.tenant, b.tenant), cmp.Compare(a.name, b.name))
}

func describe(d *state.Domain) string {
	if d == nil {
		return "none"
	}
	text := fmt.Sprintf("%s of %s", d.Name, d.Tenant)
	for _, s := range d.SigningKeys() {
		text += " " + s.Key.Payload
	}
	return text
}

// run lets the time of s pass, applies its commands if isActive, and returns what the honest
// tenants observe.
func (w *world) run(s step, isActive bool) map[observation]string {
	seen := map[observation]string{}
	note := func(kind, tenant string, n dnsdata.Name, values ...any) {
		seen[observation{kind, tenant, n}] += fmt.Sprintln(values...)
	}
	w.now += s.wait
	if isActive {
		if rejections := w.apply(s.do(w)...); !s.isNoise {
			note("result", "", "", rejections)
			note("sweep of all domains", "", "", w.st.IsRescheduling())
		}
	}
	w.settle()
	st := w.st
	for _, tenant := range honestTenants {
		note("events", tenant, "")
		for d := range st.DomainsOfTenant(tenant, state.ID{}) {
			note("domain", tenant, d.Name, d.ID, d.State, d.ShownProblems())
			note("DNS", tenant, d.Name, st.ServedRRsets(d))
			if w.proven[d.ID] {
				certified, _ := st.Sending().DomainOfTrackingHost(d.TrackingDomain())
				note("certificate", tenant, d.Name, describe(certified))
				note("rival", tenant, d.Name, describe(st.RivalAtHost(d, d.ReturnPathDomain())))
				for _, sender := range honestTenants {
					mail := state.DMARCIdentifiers{From: d.Name, FromOrgDomain: d.RegisteredDomain, MailFrom: d.ReturnPathDomain()}
					// A host that does not work has no owner, so "Neighbors' SPF records" applies to it.
					if _, works := d.WorkingHostFor(state.PurposeBounce); works && d.State == state.DomainVerified {
						note("alignment", sender, d.Name, st.Sending().CheckAlignment(sender, mail))
					}
				}
				note("lookup by an admin", tenant, d.Name, lookUp(st, accounts.RoleAdmin, d.Name))
				note("lookup by the application", tenant, d.Name, lookUp(st, accounts.RoleApp, d.Name))
			}
		}
		for _, n := range observedNames {
			d := st.Sending().Decide(state.SendQuery{Tenant: tenant, From: n}, w.now)
			note("sender", tenant, n, d.Action, d.Problem.Code, describe(d.Domain), d.OwnsDomain, d.FallbackAddress,
				describe(d.Route.Signer), d.Route.ReturnPathDomain, d.Route.TrackingDomain)
			note("alignment", tenant, n,
				st.Sending().CheckAlignment(tenant, state.DMARCIdentifiers{From: n, FromOrgDomain: n.Suffix(2), MailFrom: n}))
		}
	}
	actions := map[state.UnsignedReason]string{
		state.UnsignedAwaitingRecords: api.NoKeyDeferMail,
		state.UnsignedNotListed:       api.NoKeyDeferMail,
		state.UnsignedSuspended:       api.NoKeyRejectMail,
	}
	noteKeys := func(tenant string, n dnsdata.Name) {
		c, item := st.Sending().ChooseDomain(n, filterFor(tenant)), w.feedItem(tenant, n)
		note("key", tenant, n, actions[c.Reason], describe(c.Signer))
		note("feed", tenant, n, item.NoKeyAction, item.Selectors)
	}
	for _, n := range unnamedNames {
		noteKeys("", n)
	}
	for _, n := range observedNames {
		soa, records, _ := st.Transfers().DelegatedZone(n)
		note("DNS", "", n, soa, records)
		for _, tenant := range honestTenants {
			noteKeys(tenant, n)
		}
	}
	for e := range st.AuditLog().EventsAfter(w.lastSeq) {
		if w.lastSeq = e.Seq; slices.Contains(honestTenants, e.Tenant) {
			note("events", e.Tenant, "", e.Type, e.DomainID, e.Time, e.Actor, string(e.Data))
		}
	}
	return seen
}

// Tenants share a name that both list, and a claim of it has no SPF record until it is verified.
func TestListedNamesAreShared(t *testing.T) {
	w, r, corp := newWorld(t), rand.New(rand.NewPCG(1, 1)), name("corp.test")
	add := func(tenant string, n dnsdata.Name) state.ID {
		c := newClaim(r, tenant, n)
		c.Mode, c.FromNames, c.CustomerNames = zone.ModeCNAME, []dnsdata.Name{corp}, state.CustomerNames{}
		w.apply(c)
		return c.ID
	}
	w.apply(check(add("acme", name("send.corp.test")), corp, health.Good, false)(w)...)
	w.apply(check(add("zeta", corp), corp, health.Good, false)(w)...)
	claim := add(relative, corp)
	expect := func(action state.SendAction, login state.AlignmentResult, hasSPF bool) {
		t.Helper()
		w.settle()
		w.checkFollowers(func(class, format string, args ...any) { t.Errorf(class+": "+format, args...) })
		d, _ := w.st.Domain(claim)
		got := fmt.Sprintln(w.st.Sending().Decide(state.SendQuery{Tenant: "acme", From: corp}, w.now).Action,
			w.st.Sending().CheckAlignment("acme", state.DMARCIdentifiers{From: corp, FromOrgDomain: corp}),
			!strings.Contains(string(d.Answers), "v=spf1 ?all"))
		if want := fmt.Sprintln(action, login, hasSPF); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
	expect(state.ActionSend, state.AlignmentOwnFrom, false)
	w.apply(check(claim, corp, health.Good, false)(w)...)
	expect(state.ActionSend, state.AlignmentOwnFrom, true)
}
