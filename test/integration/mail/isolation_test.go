package mail

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"authd/api"
	"authd/internal/testenv"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

const (
	defaultArrangements = 5
	// Signers follow the changes of each round through the feed, with the keys of the earlier rounds
	// in their caches and files.
	arrangementRounds = 3
	changesPerRound   = 6
	// Two more rounds follow. Customers remove their records in the first, and three days pass before
	// the second.
	removalRound, lossRound = arrangementRounds, arrangementRounds + 1

	maxConcurrentChecks = 10
	// authd limits its queries to each address, so each zone's name server has its own.
	// They begin at this host number in 192.0.2.0/24, and are reused only in very long runs.
	firstNameServerHost, numNameServerHosts = 101, 100
)

// TestApprovedMailIsSigned builds random arrangements of related tenants, with claims, deletions and
// suspensions. Every message that the sender request approves must pass through Postfix at the first
// attempt, and arrive with an aligned signature that dkimpy verifies. Each is sent in three ways: to
// the milter with and without the tenant's login, and to OpenDKIM, which reads key files. Mail
// from a name that only deleted or lost domains list must leave in none of them. Until a domain without
// records is lost, its mail must be signed.
//
// The arrangement with seed N is the zone corpN.test. To begin with that one:
//
//	AUTHD_SEED=N go test -tags integration ./test/integration/mail -run ApprovedMailIsSigned -v
func TestApprovedMailIsSigned(t *testing.T) {
	testbed.RequireMailServers(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	count := testenv.Size(defaultArrangements, 100)
	firstSeed := testenv.Get(t, 1)
	m := &isolationLab{mailLab: startEmptyMailLab(l, nil, func(m *mailLab) []*testbed.MailHost {
		opendkim := testbed.StartMailHost(m.Cluster, "opendkim", "127.0.0.52")
		return append(m.startPostfixWithAgent(), opendkim)
	})}
	m.inbox.Verify = nil // dkimpy does that
	m.dkimpy = testbed.NewVerifier(l, testbed.DKIMPy, nil)
	m.enableLogins(m.senders[0])
	for i := range uint64(count) {
		m.arrangements = append(m.arrangements, m.newArrangement(firstSeed+i))
	}
	m.delegateZones()
	m.publishZones()

	// The arrangements advance together, because the mail servers take as long to load the keys of
	// all of them as those of one.
	situations := map[string]int{}
	for round := range lossRound + 1 {
		for _, a := range m.arrangements {
			switch round {
			case removalRound:
				a.stopDomains()
			case lossRound:
				a.restoreRecords(a.returning)
			default:
				a.change(round)
			}
		}
		m.publishZones()
		m.checkDNS()
		if round == lossRound {
			m.loseDomains()
		}
		var approved []approvedMail
		for _, a := range m.arrangements {
			a.waitUntilSettled()
			if round == 0 {
				a.setFallbackAddress()
			}
			approved = append(approved, a.askSenderRequests(situations)...)
		}
		m.waitForSignersToReachFeed()
		m.checkMailIsSigned(round, approved)
		for _, a := range m.arrangements {
			a.checkUnapprovedMail(round, situations)
		}
		if t.Failed() {
			return
		}
	}
	t.Logf("senders by situation: %v", situations)
	for _, s := range requiredSituations {
		if situations[s] == 0 {
			t.Errorf("no mail was sent in the situation %q, want some", s)
		}
	}
}

// requiredSituations keeps the test from passing because little mail was approved.
var requiredSituations = []string{
	"fallback",
	"send, cname", "send, delegated",
	"send from above the domain", "send from below the domain",
	"send, another tenant has the same name", "send, another tenant has a parent", "send, another tenant has a child",
	"send, another tenant has a sibling",
	"send beside a claim", "send beside a deleted domain", "send beside a suspended tenant",
	"send after the records returned, cname", "send after the records returned, delegated",
	"deleted, cname", "deleted, delegated",
	"no records, cname", "no records, delegated",
	"lost, cname", "lost, delegated",
}

// An isolationLab is a mailLab whose first sender uses the milter, and whose second uses OpenDKIM.
type isolationLab struct {
	*mailLab
	arrangements []*arrangement
	dkimpy       *testbed.Verifier
	nameServer   *testnet.Process // serves the customers' zones
	skipped      time.Duration    // by which the nodes' clocks are ahead
}

// An arrangement is a customer's zone, and the tenants that have domains in it. The tenants share a
// pool, whose fallback domain is in that zone too.
type arrangement struct {
	*mailLab
	rand      *rand.Rand
	label     string // names the pool, and begins the names of the zone and the tenants
	apex      string
	tenants   []string
	suspended map[string]bool
	domains   []*arrangedDomain
	records   []api.Record // published in the zone
	history   []string     // for failure messages

	delegation string // the zone's NS record and its glue

	// These domains stop in the removal round, whatever the random changes were.
	deleted, lost, returning *arrangedDomain
	stoppingMode             api.DomainMode // their mode
}

// An arrangedDomain is what the test has done with a domain.
type arrangedDomain struct {
	api.Domain
	isPublished, isDeleted            bool // a domain without published records is a claim
	needsCheck                        bool
	wasVerified, lacksRecords, isLost bool
	// outer is the tenant's delegated domain whose records lead to this one too, if any.
	outer *arrangedDomain
}

// These names are relative to an arrangement's apex. Domains have the first ones, and mail uses all.
var (
	arrangedDomainNames = []string{"", "", "a.", "a.", "b.", "x.a.", "y.a."}
	arrangedFromNames   = []string{"", "a.", "b.", "x.a.", "y.a.", "send.", "news.", "news.a.", "news.x.a."}
)

const arrangedFallbackName = "notify."

func (m *isolationLab) newArrangement(seed uint64) *arrangement {
	m.Helper()
	label := fmt.Sprint("corp", seed)
	a := &arrangement{
		mailLab:   m.mailLab,
		rand:      rand.New(rand.NewPCG(seed, 0)),
		label:     label,
		apex:      label + ".test",
		tenants:   []string{label + "-a", label + "-a-b", label + "-c"},
		suspended: map[string]bool{},

		stoppingMode: []api.DomainMode{api.ModeCNAME, api.ModeDelegated}[seed%2],
	}
	m.Request(1, "PATCH", "/v1/pools/"+label,
		map[string]any{"spf": []string{"ip4:" + poolSPFAddress}, "mx": []string{"10 mx1.p-dns.test."}}, nil)
	for _, id := range append([]string{label + "-platform", label + "-d"}, a.tenants...) {
		m.Request(1, "POST", "/v1/tenants", api.AddTenantRequest{ID: id, Pool: label}, nil)
	}
	return a
}

func randomElement[T any](r *rand.Rand, list []T) T { return list[r.IntN(len(list))] }

// isAtOrBelow reports whether name is parent or one of its subdomains.
func isAtOrBelow(name, parent string) bool { return strings.HasSuffix("."+name, "."+parent) }

// change makes the random changes of one round. The first round only adds domains.
func (a *arrangement) change(round int) {
	a.Helper()
	if round == 0 {
		a.addDomain(a.label+"-platform", arrangedFallbackName, true)
	}
	for range changesPerRound {
		tenant := randomElement(a.rand, a.tenants)
		d := randomElement(a.rand, a.domains)
		canChange := slices.Contains(a.tenants, d.Tenant) && !d.isDeleted && !a.suspended[d.Tenant]
		switch n := a.rand.IntN(10); {
		case a.suspended[tenant] && n < 3, round > 0 && n < 2:
			a.suspended[tenant] = !a.suspended[tenant]
			a.record("set %s suspended=%t", tenant, a.suspended[tenant])
			a.Request(1, "PATCH", "/v1/tenants/"+tenant, map[string]any{"suspended": a.suspended[tenant]}, nil)
		case round > 0 && n == 3 && canChange:
			a.deleteDomain(d)
		case round > 0 && n == 4 && canChange:
			a.setFromDomains(d)
		case a.suspended[tenant]: // it cannot add a domain
		case n < 8:
			a.addDomain(tenant, randomElement(a.rand, arrangedDomainNames), true)
		default:
			a.addDomain(tenant, randomElement(a.rand, append([]string{arrangedFallbackName}, arrangedFromNames...)), false)
		}
	}
	if round == removalRound-1 {
		a.deleted = a.addStoppingDomain("deleted.")
		a.lost = a.addStoppingDomain("lost.")
		a.returning = a.addStoppingDomain("returning.")
	}
}

func (a *arrangement) deleteDomain(d *arrangedDomain) {
	a.Helper()
	d.isDeleted, d.needsCheck = true, false
	a.record("delete %s of %s", d.Name, d.Tenant)
	a.Request(1, "DELETE", "/v1/domains/"+d.ID, nil, nil)
}

// addStoppingDomain adds and publishes the domain send.NAME, which also lists NAME.
func (a *arrangement) addStoppingDomain(relativeName string) *arrangedDomain {
	a.Helper()
	name := relativeName + a.apex
	d := &arrangedDomain{isPublished: true, needsCheck: true}
	a.Request(1, "POST", "/v1/domains",
		api.NewDomain{Tenant: a.label + "-d", FromAddress: "send." + name, Mode: a.stoppingMode}, &d.Domain)
	d.FromDomains = []string{d.Name, name}
	a.Request(1, "PUT", "/v1/domains/"+d.ID+"/from-domains", api.FromDomains{FromDomains: d.FromDomains}, nil)
	a.record("add %s to %s, %s, for %v", d.Name, d.Tenant, d.Mode, d.FromDomains)
	a.records = append(a.records, d.Records...)
	a.domains = append(a.domains, d)
	return d
}

// stopDomains deletes a domain, and removes the records of others. Their DMARC records stay,
// because domains share them.
func (a *arrangement) stopDomains() {
	a.Helper()
	a.deleteDomain(a.deleted)
	for _, d := range a.domains {
		canStop := d.works() && slices.Contains(a.tenants, d.Tenant)
		if d.outer != nil {
			canStop = canStop && d.outer.lacksRecords
		} else {
			canStop = canStop && a.rand.IntN(3) == 0
		}
		if d != a.lost && d != a.returning && !canStop {
			continue
		}
		d.lacksRecords, d.needsCheck = true, true
		a.record("remove the records of %s of %s", d.Name, d.Tenant)
		a.records = slices.DeleteFunc(a.records, func(r api.Record) bool {
			return r.Purpose != "dmarc" && slices.Contains(d.Records, r)
		})
	}
}

func (a *arrangement) restoreRecords(d *arrangedDomain) {
	d.lacksRecords, d.needsCheck = false, true
	a.record("restore the records of %s of %s", d.Name, d.Tenant)
	a.records = append(a.records, d.Records...)
}

// loseDomains skips the time after which the domains without records are lost.
func (m *isolationLab) loseDomains() {
	m.Helper()
	m.skipped = 73 * time.Hour
	skipTimeAndWait(m.Cluster, m.skipped)
	for _, a := range m.arrangements {
		for _, d := range a.domains {
			if d.lacksRecords {
				m.VerifyDomain(d.ID, api.DomainLost)
				d.isLost = true
			}
		}
	}
}

// works reports whether the customer's DNS leads to the keys of d.
func (d *arrangedDomain) works() bool { return d.isPublished && !d.isDeleted && !d.lacksRecords }

// checkUnapprovedMail sends mail from each name that was verified, and that no working domain
// lists. It counts those names in situations.
func (a *arrangement) checkUnapprovedMail(round int, situations map[string]int) {
	a.Helper()
	for _, d := range a.domains {
		for _, name := range d.FromDomains {
			hasSigner, isSuspended := false, false
			owners := map[string]bool{}
			for _, other := range a.domains {
				if other.wasVerified && slices.Contains(other.FromDomains, name) {
					hasSigner = hasSigner || other.works()
					isSuspended = isSuspended || a.suspended[other.Tenant]
					if !other.isDeleted && !other.isLost {
						owners[other.Tenant] = true
					}
				}
			}
			if !d.wasVerified || hasSigner {
				continue
			}
			situation := "no records"
			if d.isDeleted {
				situation = "deleted"
			} else if d.isLost {
				situation = "lost"
			}
			situations[situation+", "+string(d.Mode)]++
			send := func(s *mailSender, login string) {
				id := fmt.Sprintf("<%d.%s.%s.%s.%s@app.test>", round, d.ID, name, s.Address, login)
				text := "From: news@" + name + "\r\nTo: " + testbed.Recipient + "\r\nMessage-ID: " + id + "\r\n" +
					"DKIM-Signature: v=1; a=rsa-sha256; d=" + name + "; s=x; h=from; bh=AAAA; b=AAAA\r\n\r\nHello\r\n"
				err := testbed.Submit(testbed.RemoteClient, s.SubmissionAddress(), login, "", []byte(text))
				maySend := func(owner string) bool { return !a.suspended[owner] && (login == "" || login == owner) }
				if slices.ContainsFunc(slices.Collect(maps.Keys(owners)), maySend) {
					if err == nil {
						err = a.inbox.WaitFor(id)
					}
					if r, ok := a.inbox.Lookup(id); !ok || len(r.KeyNames) < 2 {
						a.Errorf("round %d: %s, login %q, From %s (%s) = %v, want a signature\nhistory:\n%s",
							round, s.Software, login, name, situation, err, strings.Join(a.history, "\n"))
					}
					return
				}
				// A login is rejected if only other tenants' verified domains list the name.
				mayReject := isSuspended || login != "" && len(owners) > 0 && !owners[login]
				if !testbed.IsDeferral(err) && !(mayReject && testbed.IsRejection(err)) {
					a.Errorf("round %d: %s, login %q, From %s (%s) = %v, want a deferral\nhistory:\n%s",
						round, s.Software, login, name, situation, err, strings.Join(a.history, "\n"))
				}
			}
			send(a.senders[0], "")
			send(a.senders[0], d.Tenant)
			send(a.senders[1], "")
		}
	}
}

func (a *arrangement) record(format string, args ...any) {
	a.history = append(a.history, fmt.Sprintf(format, args...))
}

// addDomain adds a domain in a random mode, unless authd refuses it because of another domain. If
// publish is set, the customer adds its records, unless they would hide or be hidden by others.
// Receivers could otherwise miss a key before authd has confirmed that it is gone.
func (a *arrangement) addDomain(tenant, relativeName string, publish bool) {
	a.Helper()
	request := api.NewDomain{
		Tenant:      tenant,
		FromAddress: relativeName + a.apex,
		Mode:        randomElement(a.rand, []api.DomainMode{api.ModeCNAME, api.ModeCNAME, api.ModeDelegated}),
	}
	if r, err := a.TryRequest(1, "POST", "/v1/domains", request); err == nil && r.Status == http.StatusConflict {
		return
	}
	d := &arrangedDomain{}
	a.Request(1, "POST", "/v1/domains", request, &d.Domain) // a repeated request returns the same domain
	if slices.ContainsFunc(a.domains, func(old *arrangedDomain) bool { return old.ID == d.ID && !old.isDeleted }) {
		return
	}
	overlaps := func(old api.Record) bool {
		return old.Type == "NS" && isAtOrBelow(d.Name, strings.TrimSuffix(old.Name, ".")) ||
			d.Mode == api.ModeDelegated && isAtOrBelow(strings.TrimSuffix(old.Name, "."), d.Name)
	}
	d.isPublished = publish && !slices.ContainsFunc(a.records, overlaps)
	d.needsCheck = d.isPublished
	for _, r := range d.Records {
		hasCNAME := func(old api.Record) bool { return old.Type == "CNAME" && old.Name == r.Name }
		switch i := slices.IndexFunc(a.records, hasCNAME); {
		case !d.isPublished:
		case i < 0:
			a.records = append(a.records, r)
		case r.Purpose != "dmarc": // domains of one name share _dmarc
			a.records[i] = r // the tenant deleted an earlier domain before its records were found
		}
	}
	if slices.ContainsFunc(a.domains, func(old *arrangedDomain) bool { return old.ID == d.ID && old.isPublished }) {
		d.isPublished, d.needsCheck = true, true // the records of a restored claim are still there
	}
	if i := slices.IndexFunc(a.domains, d.isVerifiedThrough); i >= 0 {
		d.outer, d.isPublished = a.domains[i], true
	}
	a.domains = append(a.domains, d)
	a.record("add %s to %s, %s, published=%t", d.Name, tenant, d.Mode, d.isPublished)
	if slices.Contains(a.tenants, tenant) {
		a.setFromDomains(d)
	}
}

// isVerifiedThrough reports whether the new domain d needs no records, because authd already serves
// its name for outer.
func (d *arrangedDomain) isVerifiedThrough(outer *arrangedDomain) bool {
	return d.Mode == api.ModeDelegated && outer.Mode == api.ModeDelegated && d.Tenant == outer.Tenant &&
		outer.wasVerified && outer.works() && isAtOrBelow(d.Name, outer.Name)
}

// setFromDomains lists the name of d, and a random choice of the names above and below it.
func (a *arrangement) setFromDomains(d *arrangedDomain) {
	a.Helper()
	names := []string{d.Name}
	for _, relative := range arrangedFromNames {
		name := relative + a.apex
		if name != d.Name && (isAtOrBelow(name, d.Name) || isAtOrBelow(d.Name, name)) && a.rand.IntN(2) == 0 {
			names = append(names, name)
		}
	}
	d.FromDomains, d.needsCheck = names, d.isPublished
	a.record("list %v in %s of %s", names, d.Name, d.Tenant)
	a.Request(1, "PUT", "/v1/domains/"+d.ID+"/from-domains", api.FromDomains{FromDomains: names}, nil)
}

// delegateZones gives each arrangement's name server an address, and replaces the zone test with one
// that delegates to them.
func (m *isolationLab) delegateZones() {
	m.Helper()
	tld := testbed.SOA + "@ NS a.nic\n" + testbed.AddressRecords("a.nic", 11) +
		testbed.NSRecords("p-dns", []string{"ns1.p-dns", "ns2.p-dns"}) +
		testbed.AddressRecords("ns1.p-dns", 31) + testbed.AddressRecords("ns2.p-dns", 32)
	for i, a := range m.arrangements {
		address := fmt.Sprint("192.0.2.", firstNameServerHost+i%numNameServerHosts)
		if i < numNameServerHosts {
			testbed.StartRelay(m.Lab, "127.0.0.21:5353", address)
		}
		a.delegation = fmt.Sprintf("%[1]s. NS ns1.%[1]s.\nns1.%[1]s. A %[2]s\n", a.apex, address)
		tld += a.delegation
	}
	testbed.StartNameServer(m.Lab, "tld-arrangements", "127.0.0.11:5354", map[string]string{"test.": tld})
	m.TLDs[0].Forward("127.0.0.11:5354")
}

// publishZones restarts the customers' name server with the current records.
func (m *isolationLab) publishZones() {
	m.Helper()
	zones := map[string]string{}
	for _, a := range m.arrangements {
		// Negative answers expire at once, or authd would wait for receivers' caches.
		text := "@ SOA ns1 hostmaster 1 3600 600 86400 1\n" + a.delegation
		for _, r := range a.records {
			text += fmt.Sprintf("%s. %s %s.\n", strings.TrimSuffix(r.Name, "."), r.Type, strings.TrimSuffix(r.Value, "."))
		}
		zones[a.apex+"."] = text
	}
	if m.nameServer != nil {
		m.nameServer.SignalAndWait(syscall.SIGTERM)
	}
	m.nameServer = testbed.StartNameServer(m.Lab, "customers", "127.0.0.21:5353", zones)
}

// checkDNS has authd check the published domains that have changed. A check mostly waits for authd's
// limit on queries to one server, so the arrangements are first tried concurrently.
func (m *isolationLab) checkDNS() {
	m.Helper()
	// authd does not check a suspended tenant's claims, so a suspension in the round in which a domain
	// was added begins after this check.
	for _, a := range m.arrangements {
		for _, d := range a.domains {
			if d.needsCheck && !d.wasVerified && a.suspended[d.Tenant] {
				path := "/v1/tenants/" + d.Tenant
				m.Request(1, "PATCH", path, map[string]any{"suspended": false}, nil)
				defer m.Request(1, "PATCH", path, map[string]any{"suspended": true}, nil)
			}
		}
	}
	var g errgroup.Group
	g.SetLimit(maxConcurrentChecks)
	for _, a := range m.arrangements {
		g.Go(func() error {
			for _, d := range a.domains {
				if !d.needsCheck {
					continue
				}
				var got api.Domain
				r, err := m.TryRequest(1, "POST", "/v1/domains/"+d.ID+"/verify", nil)
				if err == nil && r.Status == http.StatusOK && json.Unmarshal(r.Body, &got) == nil {
					d.needsCheck = got.State != api.DomainVerified || got.HasProblem("nameservers_unreachable") ||
						got.HasProblem("outbound_dns_blocked")
				}
			}
			return nil
		})
	}
	_ = g.Wait() // failed checks are repeated below
	for _, a := range m.arrangements {
		for _, d := range a.domains {
			if d.needsCheck {
				m.VerifyDomain(d.ID, api.DomainVerified)
				d.needsCheck = false
			}
			d.wasVerified = d.wasVerified || d.works()
		}
	}
}

// waitUntilSettled waits until no published domain has a problem that ends by itself, and until then
// stops mail or may hide its key.
func (a *arrangement) waitUntilSettled() {
	a.Helper()
	for _, d := range a.domains {
		if !d.works() {
			continue
		}
		a.Eventually(testbed.Timeout, d.Name+" to stop waiting", func() error {
			var got api.Domain
			a.Request(1, "GET", "/v1/domains/"+d.ID, nil, &got)
			for _, p := range got.Problems {
				if (p.Severity == api.SeverityBlocking || p.Code == "old_answer_cached") && p.Responsible == api.ResponsibleNone {
					return fmt.Errorf("problem = %+v", p)
				}
			}
			return nil
		})
	}
}

func (a *arrangement) setFallbackAddress() {
	a.Helper()
	a.Request(1, "PATCH", "/v1/pools/"+a.label+"?wait=propagated",
		map[string]any{"fallback_address": "via-{tenant}@" + arrangedFallbackName + a.apex}, nil)
}

// An approvedMail has the addresses with which the sender request has told a tenant to send.
type approvedMail struct {
	arrangement            *arrangement
	tenant, from, mailFrom string
}

// askSenderRequests asks about each name for each tenant, and returns the distinct approvals. It
// counts them in situations.
func (a *arrangement) askSenderRequests(situations map[string]int) (approved []approvedMail) {
	a.Helper()
	for _, tenant := range append(slices.Clone(a.tenants), a.label+"-d") {
		names := arrangedFromNames
		if tenant == a.label+"-d" {
			names = []string{"deleted.", "lost.", "returning."}
		}
		for _, relative := range names {
			name := relative + a.apex
			var sender api.Sender
			a.Request(1, "GET", "/v1/tenants/"+tenant+"/senders/"+name, nil, &sender)
			mail := approvedMail{arrangement: a, tenant: tenant, from: "news@" + name}
			if sender.ReturnPathDomain != nil {
				mail.mailFrom = "bounces@" + *sender.ReturnPathDomain
			}
			switch sender.Action {
			case api.ActionSend:
				approved = append(approved, mail)
				if relative == "returning." && a.lost.isLost {
					situations["send after the records returned, "+string(a.stoppingMode)]++
				}
				if !slices.Contains(a.tenants, tenant) {
					continue // only random domains count toward the other situations
				}
				for s := range a.situationsOf(tenant, name) {
					situations[s]++
				}
			case api.ActionFallback:
				mail.from = *sender.FallbackAddress
				if !slices.Contains(approved, mail) {
					approved = append(approved, mail)
					situations["fallback"]++
				}
			}
		}
	}
	return approved
}

// situationsOf returns the set of [requiredSituations] that describe a tenant's mail from name.
func (a *arrangement) situationsOf(tenant, name string) map[string]bool {
	set := map[string]bool{}
	for _, d := range a.domains {
		isSame, isParent, isChild := d.Name == name, isAtOrBelow(name, d.Name), isAtOrBelow(d.Name, name)
		isRelated := isParent || isChild
		switch {
		case d.Tenant == tenant:
			if d.works() && slices.Contains(d.FromDomains, name) {
				set["send, "+string(d.Mode)] = true
				set["send from above the domain"] = set["send from above the domain"] || !isParent
				set["send from below the domain"] = set["send from below the domain"] || !isChild
			}
		case !slices.Contains(a.tenants, d.Tenant): // the fallback domain is beside everything
		case !isRelated:
			set["send, another tenant has a sibling"] = set["send, another tenant has a sibling"] || d.isPublished
		case !d.isPublished:
			set["send beside a claim"] = true
		case d.isDeleted:
			set["send beside a deleted domain"] = true
		case a.suspended[d.Tenant]:
			set["send beside a suspended tenant"] = true
		case isSame:
			set["send, another tenant has the same name"] = true
		case isParent:
			set["send, another tenant has a parent"] = true
		default:
			set["send, another tenant has a child"] = true
		}
	}
	maps.DeleteFunc(set, func(_ string, applies bool) bool { return !applies })
	return set
}

// waitForSignersToReachFeed waits until each agent has applied the feed up to its current end. Each
// reports that with its next request, which examples/keyfiles sends after OpenDKIM has reloaded.
func (m *isolationLab) waitForSignersToReachFeed() {
	m.Helper()
	var page api.AuditPage
	m.Request(1, "GET", "/v1/audit?newest_first=true&limit=1", nil, &page)
	// Nodes report a signer's position as a time, in whole seconds. One that lacks an event has a
	// time up to that of the event, or of its last request.
	end := max(page.Items[0].Time.Unix(), time.Now().Add(m.skipped).Unix())
	timeout := testbed.Timeout + time.Duration(len(m.arrangements))*10*time.Second
	m.Eventually(timeout, fmt.Sprint("the signers to reach event ", page.NewestSeq), func() error {
		var status api.Status
		m.Request(1, "GET", "/v1/status", nil, &status)
		for _, sender := range m.senders {
			if !slices.ContainsFunc(status.Signers, func(s api.Signer) bool {
				return s.TokenID == sender.TokenID && s.SyncedAt != nil && s.SyncedAt.Unix() > end
			}) {
				return fmt.Errorf("%s is behind: %+v", sender.Software, status.Signers)
			}
		}
		return nil
	})
}

// checkMailIsSigned submits each message once in each way, and checks what arrives.
func (m *isolationLab) checkMailIsSigned(round int, approved []approvedMail) {
	m.Helper()
	type delivery struct {
		approvedMail
		server    *mailSender
		login, id string
		err       error
	}
	var deliveries []*delivery
	var sending sync.WaitGroup
	for _, way := range []struct {
		server   *mailSender
		hasLogin bool
	}{{m.senders[0], false}, {m.senders[0], true}, {m.senders[1], false}} {
		first := len(deliveries)
		for _, mail := range approved {
			d := &delivery{approvedMail: mail, server: way.server, id: fmt.Sprintf("<%d.%d@app.test>", round, len(deliveries))}
			if way.hasLogin {
				d.login = mail.tenant
			}
			deliveries = append(deliveries, d)
		}
		batch := deliveries[first:]
		sending.Go(func() {
			for _, d := range batch {
				text := "From: " + d.from + "\r\nTo: " + testbed.Recipient + "\r\nMessage-ID: " + d.id +
					"\r\nDate: " + time.Now().Format(time.RFC1123Z) + "\r\nSubject: Your order\r\n\r\nThank you.\r\n"
				d.err = testbed.Submit(testbed.RemoteClient, d.server.SubmissionAddress(), d.login, d.mailFrom, []byte(text))
			}
		})
	}
	sending.Wait()

	texts := map[string]string{} // by message ID
	for _, d := range deliveries {
		if d.err == nil {
			d.err = m.inbox.WaitFor(d.id)
		}
		if r, ok := m.inbox.Lookup(d.id); ok {
			texts[d.id] = string(r.Text)
			texts["tampered"] = strings.Replace(string(r.Text), "Thank you.", "Pay here.", 1)
		}
	}
	signers := map[string][]string{}
	for id, text := range texts {
		signers[id], _ = m.dkimpy.Verify([]byte(text)) // only the valid signatures count
	}
	if got := signers["tampered"]; len(got) > 0 {
		m.Errorf("dkimpy verified signatures by %v on a tampered message, want none", got)
	}
	failures := map[*arrangement]error{}
	for _, d := range deliveries {
		// The apex is the organizational domain of all From addresses (RFC 7489, section 3.1.1).
		isAligned := func(signer string) bool { return isAtOrBelow(signer, d.arrangement.apex) }
		if d.err == nil && !slices.ContainsFunc(signers[d.id], isAligned) {
			d.err = fmt.Errorf("dkimpy verified signatures by %v", signers[d.id])
		}
		if d.err != nil {
			failures[d.arrangement] = errors.Join(failures[d.arrangement], fmt.Errorf(
				"%s, login %q, tenant %s, From %s, MAIL FROM <%s>: %w", d.server.Software, d.login, d.tenant,
				d.from, d.mailFrom, d.err))
		}
	}
	for a, err := range failures {
		m.Errorf("%s, round %d: want an aligned signature on all approved mail, got:\n%v\nhistory:\n%s",
			a.apex, round, err, strings.Join(a.history, "\n"))
	}
	m.Logf("round %d: %d messages", round, len(deliveries))
}
