package dnscheck

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"blitiri.com.ar/go/spf"

	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/dnscheck/dnsprovider"
	"authd/keys"
	"authd/state"
	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

// This file runs one DNS check, which finds out whether a customer has published a domain's
// records. The result is a list of findings: good, partial or bad, for each record, for the name
// servers, and for each other name that the domain uses in From. From these, package health decides
// whether mail is approved, that is, whether authd tells the application to send it.
//
// A check has 300 queries ([dnsprobe.MaxQueriesPerCheck]), and any further ones look unanswered. So
// [Check] does the important work first. Its steps share one [checker]:
//
//  1. It finds c.zone, and classifies the required records in c.records, which later steps read.
//  2. It marks the records that fail DNSSEC validation. Without answers, they pass.
//  3. It derives c.signingScope from the records. Without answers, the scope can only narrow.
//  4. It tests whether DMARC accepts the domain's signature for each From name. Without answers,
//     the finding is bad, which package health tolerates for a day if mail was flowing. It also
//     looks for a DMARC policy, whose stored finding remains if there is no answer.
//  5. It adds advice on how to repair each record, and tips, which never stop mail.
//
// Not seeing a record can be the customer's decision, an outage or our own fault. Suppose that
// shop.example is verified, and that the check does not get the CNAME of its active key:
//
//   - The record is missing if the servers deny it. Its finding is bad. That takes effect when a
//     check confirms it five minutes later, or at once if a user requested the check.
//   - The servers are silent if none answers for it. The only finding is a bad one about the
//     servers. The records keep their stored findings, and mail stays approved for a day.
//   - The check is blind if the silence seems to affect only the leader, which runs the checks.
//     Either the top-level domain is unreachable too, or a resolver still finds the key. The
//     records keep their findings, and a blind check does not start that day's countdown.
//
// faults_test.go and TestCheckStartsAtTLD test such faults. testdata/customers tests the advice.

// A Prober queries customers' DNS. It is implemented by [dnsprobe.Prober].
type Prober interface {
	StartAtTLD(ctx context.Context, requester dnsprobe.Requester, domain dnsdata.Name) (context.Context, error)
	Trace(ctx context.Context, r dnsprobe.TraceRequest) ([]dnsprobe.Trace, error)
	ZoneCuts(ctx context.Context, requester dnsprobe.Requester, name, ancestor dnsdata.Name) ([]dnsdata.Name, error)
	IsBogus(ctx context.Context, q zone.Question) (bool, error)
	ResolveTXT(ctx context.Context, name dnsdata.Name) []dnsprobe.RR
	NSECDenialTTL(ctx context.Context, requester dnsprobe.Requester, apex, name dnsdata.Name) (time.Duration, error)
}

type checker struct {
	prober        Prober
	st            state.State
	domain        *state.Domain
	platformZones []dnsdata.Name
	traces        map[zone.Question]dnsprobe.Trace // the answers so far
	// serversPerZone is how many servers are asked for required and DMARC records. It is 1 in a
	// quick check, and 0, which means all, in a full one.
	serversPerZone int
	// viewIndex selects the server whose answer lookup returns, modulo the number of answers.
	viewIndex int
	// registryAnswered is set if a zone above the registered domain answered for it.
	registryAnswered bool

	zone         dnsdata.Name // in which the customer adds records, or "" if unknown
	signingScope dnsdata.Name // the highest name that the domain may sign for, or "" if unknown
	records      []record
	tips         []health.Advice
	conflicts    []conflict
	bounceSPF    spf.Result // for a bounce host that has MX records instead of an alias
}

// A record is a record that the customer must publish, with what the check saw of it.
type record struct {
	state.CustomerRecord
	classification
	advice     health.Advice
	whereToAdd recordLocation // set if the record is missing or wrong
}

func newChecker(prober Prober, st state.State, d *state.Domain) *checker {
	c := &checker{prober: prober, st: st, domain: d, traces: map[zone.Question]dnsprobe.Trace{}}
	for p := range st.PlatformConfig().AllZones() {
		c.platformZones = append(c.platformZones, p.Apex)
	}
	return c
}

// assumedNSECTTL is a typical negative TTL, for a zone whose NSEC records could not be queried.
const assumedNSECTTL = time.Hour

var errNoResponse = errors.New("none of the customer's name servers answered")

// Check runs a full check of d: it queries all of the customer's name servers, and returns what it
// saw. It is not an error if those servers do not answer, or if authd's own network keeps it from
// seeing them. The result says so. An error means that a query could not be sent.
//
// successor is a domain that has just been verified for one of the names of d, or zero. If the key
// records of d now point to that domain, the result needs no second check to confirm it, because no
// passing fault could produce such records.
func Check(
	ctx context.Context, prober Prober, st state.State, d *state.Domain, successor state.ID,
) (health.Check, error) {
	c := newChecker(prober, st, d)
	// If the top-level domain is unreachable, the check goes on with servers that a resolver finds.
	ctx, tldErr := prober.StartAtTLD(ctx, c.requester(), d.RegisteredDomain)
	if err := c.findZone(ctx); err != nil {
		return health.Check{}, err
	}
	switch err := c.checkRecords(ctx); {
	case errors.Is(err, errNoResponse) && tldErr != nil:
		// The cause is almost certainly the leader's own firewall or resolvers. We have learned
		// nothing about the customer's servers, so there is no finding, and a stored silence stays.
		return health.Check{Blind: true}, nil
	case errors.Is(err, errNoResponse):
		silent := health.Finding{Subject: health.Servers, Result: health.Bad, Advice: c.adviseSilentServers(ctx)}
		c.findHighestSignableName(ctx) // silence must not preserve too wide a scope
		// adviseSilentServers has one other code, for an unverified customer who entered our NS at
		// the registrar.
		isBlocked := silent.Advice.Code == "nameservers-unreachable" && c.keyResolves(ctx)
		if isBlocked {
			// The provider blocks only authd, so the servers are good for receivers. That finding
			// ends any stored silence, which would otherwise stop working mail after a day.
			silent = health.Finding{Subject: health.Servers, Result: health.Good}
		}
		return health.Check{
			Findings:               []health.Finding{silent},
			Blind:                  isBlocked,
			SigningScopeLabelCount: uint8(c.signingScope.NumLabels()),
		}, nil
	case err != nil:
		return health.Check{}, err
	}
	c.checkDNSSEC(ctx)
	nsecTTL, err := c.findNSECDenialTTL(ctx)
	switch {
	case err != nil && d.State != state.DomainVerified:
		return health.Check{}, err
	case err != nil:
		// An error would discard the whole check. The owner of a zone could then keep a verified
		// domain's signing scope by making this query fail every time.
		nsecTTL = assumedNSECTTL
	}
	c.findHighestSignableName(ctx)
	fromFindings := c.checkFromNames(ctx)
	policyFindings, lacksPolicy := c.checkPolicy(ctx)

	// Advice comes last in case the queries run out, and a new tip goes here. It also mostly asks
	// only one server, and later steps would reuse that answer.
	//
	// checkMailRecords does more than advise: it can mark the DMARC record as found, so
	// recordFindings must follow it. It also reads the signing scope.
	exists := c.diagnoseRegistration(ctx)
	if exists {
		// These two come first, because the state drops the last tips if there are too many.
		c.noteAcceptedOffer(ctx)
		c.noteCopiedHosts()
		c.diagnose(ctx)
		isUnproven := d.VerifiedAt == 0 && !c.hasOwnershipProof()
		if isUnproven {
			c.preflight(ctx, fromFindings)
		}
		c.noteTestingKeys()
		c.noteLostWildcard(ctx)
		c.checkMailRecords(ctx)
		if pool, ok := c.pool(); ok && !isUnproven && len(pool.Tracking()) > 0 {
			c.noteCAA(ctx)
		}
	}
	if lacksPolicy != "" {
		policyFindings = nil
		if exists {
			policyFindings = c.explainPolicy(ctx, lacksPolicy)
		}
	}

	check := health.Check{
		Findings:               slices.Concat(c.recordFindings(), fromFindings, policyFindings),
		Tips:                   c.tips,
		CountsAtOnce:           c.pointsTo(func(other *state.Domain) bool { return other.ID == successor }),
		PointsToOtherTenant:    c.pointsTo(func(other *state.Domain) bool { return other.Tenant != d.Tenant }),
		NSECTTL:                uint32(nsecTTL / time.Second),
		SigningScopeLabelCount: uint8(c.signingScope.NumLabels()),
		ZoneApexLabelCount:     uint8(c.zone.NumLabels()),
	}
	if p := dnsprovider.Detect(c.zoneServers()); p != nil && exists {
		check.Provider = p.Name
	}
	return check, nil
}

// keyResolves is called when the customer's name servers do not answer authd. It reports whether
// they probably still answer receivers. To find out, it asks a resolver for the key with which the
// domain signs, or for the next key if an emergency has stopped the signing. It returns false
// unless the domain is verified.
func (c *checker) keyResolves(ctx context.Context) bool {
	d := c.domain
	slots := d.SigningKeys()
	for s := range d.Slots() {
		if s.Stage == keys.NextKey {
			slots = append(slots, s)
		}
	}
	if d.State != state.DomainVerified || len(slots) == 0 {
		return false
	}
	// While the platform zone is down, no resolver can find the key, whatever the customer's
	// servers do. They get the benefit of the doubt, unless they were already silent.
	isOutage := func(p health.Problem) bool { return p.Code == health.CodePlatformZoneDown }
	problems := d.Problems()
	if _, wasSilent := problems.About(health.Servers); !wasSilent && slices.ContainsFunc(problems, isOutage) {
		return true
	}
	name, err := dnsdata.ParseName(slots[0].Selector + "._domainkey." + d.Name.String())
	if err != nil {
		return false
	}
	texts := joinTXTRecords(c.prober.ResolveTXT(ctx, name))
	if len(texts) != 1 { // the result for several is undefined (RFC 6376, section 3.6.2.2)
		return false
	}
	key := publicKeyTag(texts[0])
	return key != "" && key == publicKeyTag(slots[0].Key.Payload)
}

// CheckQuick reports whether the customer's DNS looks unchanged, so that the leader can skip a full
// [Check]. It asks one server for each record and From name, and compares the results with the
// stored ones. For a domain that is not verified, it ignores the From names and their policy. It
// returns false if it finds a key or NS record of such a domain, because only a full check can
// verify it.
func CheckQuick(ctx context.Context, prober Prober, st state.State, d *state.Domain) bool {
	c := newChecker(prober, st, d)
	c.serversPerZone = 1
	if c.checkRecords(ctx) != nil || c.zone != d.CustomerZoneApex() {
		return false
	}
	c.checkDNSSEC(ctx)
	if d.State != state.DomainVerified {
		isFound := func(r record) bool { return r.status == statusFound && r.Subject.IsKeyOrNSRecord() }
		return !slices.ContainsFunc(c.records, isFound) && !slices.ContainsFunc(c.recordFindings(), d.Health().Differs)
	}
	policyFindings, _ := c.checkPolicy(ctx)
	findings := slices.Concat(c.recordFindings(), c.checkFromNames(ctx), policyFindings)
	return !slices.ContainsFunc(findings, d.Health().Differs)
}

// recordFindings returns the findings about the name servers, which have answered, and the records.
func (c *checker) recordFindings() []health.Finding {
	findings := []health.Finding{{Subject: health.Servers, Result: health.Good}}
	for _, r := range c.records {
		f := health.Finding{Subject: r.Subject, Result: health.Bad, Advice: r.advice, CopyOf: r.copyOf, TTL: r.ttl}
		f.Advice.Observed = r.answer
		switch {
		case r.isInconclusive:
			continue // without a finding, the stored one remains
		case r.status == statusUnknown:
			// The finding is bad. If the customer had a pasted key here, we must not forget it:
			// that key may be stolen, and may still be published.
			f.CopyOf = c.domain.Health().CopyAt(r.Subject)
		case r.isGood():
			f.Result = health.Good
			f.Advice = health.Advice{}
		case r.works():
			f.Result = health.Partial
		}
		findings = append(findings, f)
	}
	return findings
}

// IsInSubzone reports whether the records of d belong in a zone below its registered domain. It
// asks at most one question, and returns false without an answer.
func IsInSubzone(ctx context.Context, prober Prober, st state.State, d *state.Domain) bool {
	c := newChecker(prober, st, d)
	return c.findZone(ctx) == nil && c.zone != "" && c.zone != d.RegisteredDomain
}

// findZone looks for a zone of the customer's below the registered domain, such as eu.shop.example,
// and stores it in c.zone. It asks for the SOA record at the domain's name, or at its parent for a
// delegated domain. That takes a query of its own, because if the same servers host both zones, the
// answers for the records do not reveal the lower one. If findZone finds none, or is skipped as in
// a quick check, [checker.addTrace] sets c.zone later.
func (c *checker) findZone(ctx context.Context) error {
	q := zone.Question{Name: c.domain.Name, Type: dnsdata.TypeSOA}
	if c.domain.Mode == zone.ModeDelegated {
		q.Name = q.Name.Parent()
	}
	if c.domain.RegisteredDomain.In(q.Name) {
		return nil
	}
	err := c.trace(ctx, 1, q)
	if v, _ := c.firstServerAnswer(q.Name, q.Type); len(v.Records) > 0 && len(v.Aliases) == 0 {
		c.zone = q.Name
	}
	return err
}

// checkRecords queries and classifies the required records. It returns errNoResponse if the servers
// count as silent: they answered no question, or not the one for an active key, or not one that is
// needed to confirm a delegation. Any other unanswered record just gets a bad finding.
func (c *checker) checkRecords(ctx context.Context) error {
	required := c.st.CheckedRecords(c.domain)
	questions := questionsFor(required)
	if c.domain.Mode == zone.ModeDelegated {
		questions = append(questions, zone.Question{Name: c.domain.Name, Type: dnsdata.TypeDS})
	}
	if err := c.trace(ctx, c.serversPerZone, questions...); err != nil {
		return err
	}
	if err := c.queryTrackingHost(ctx, required); err != nil {
		return err
	}
	if err := c.queryBounceSPF(ctx, required); err != nil {
		return err
	}
	for _, r := range required {
		c.records = append(c.records, c.classifyRecord(r))
	}
	c.markCopiedEmptySlots()
	if !slices.ContainsFunc(questions, func(q zone.Question) bool { return len(c.traces[q].Views) > 0 }) {
		return errNoResponse
	}
	if slices.ContainsFunc(c.records, c.isActiveKeyUnanswered) {
		return errNoResponse
	}
	return c.confirmDelegation(ctx)
}

// isActiveKeyUnanswered reports whether r leads to a key with which a verified domain signs, and no
// server answered the query for r. The check then reports silent servers, and not a missing record.
// The difference matters: applications are told to stop sending after a day of silence, but within
// minutes for a missing record.
func (c *checker) isActiveKeyUnanswered(r record) bool {
	trace := c.traces[r.question()]
	if c.domain.State != state.DomainVerified || len(trace.Views) > 0 {
		return false
	}
	// The servers of shop.example may refer _domainkey.shop.example to servers that do not answer.
	// They have then answered themselves, so the record is bad (TestLameDomainKeyZoneStopsMail).
	if trace.Zone != c.domain.Name && trace.Zone.In(c.domain.Name) {
		return false
	}
	slot, _ := c.domain.SlotOf(r.CustomerRecord)
	return r.Purpose == state.PurposeDelegation || slot.Stage == keys.Active
}

// queryBounceSPF evaluates the SPF record of the bounce host if the customer published MX records
// there instead of an alias. With an alias, receivers get the pool's SPF record.
func (c *checker) queryBounceSPF(ctx context.Context, required []state.CustomerRecord) error {
	for _, r := range required {
		if r.Purpose == state.PurposeBounce && c.hasOutcome(questionFor(r), dnsprobe.OutcomeRecords) {
			if err := c.trace(ctx, c.serversPerZone, zone.Question{Name: r.Owner, Type: dnsdata.TypeTXT}); err != nil {
				return err
			}
			c.bounceSPF = c.evaluatePoolSPF(ctx, r.Owner)
		}
	}
	return nil
}

func (c *checker) hasSPF(n dnsdata.Name) bool {
	return slices.ContainsFunc(c.views(n, dnsdata.TypeTXT), func(v dnsprobe.ServerView) bool {
		return slices.ContainsFunc(joinTXTRecords(v.Records), dnsdata.IsSPF)
	})
}

// queryTrackingHost queries the addresses of the pool's external tracking host, such as a CDN, if
// the customer published addresses instead of an alias.
func (c *checker) queryTrackingHost(ctx context.Context, required []state.CustomerRecord) error {
	pool, ok := c.pool()
	if !ok || pool.TrackingCNAME == "" {
		return nil
	}
	for _, r := range required {
		isCopy := c.hasOutcome(questionFor(r), dnsprobe.OutcomeRecords)
		if r.Purpose == state.PurposeTracking && isCopy {
			return c.trace(ctx, 1, zone.Question{Name: pool.TrackingCNAME, Type: dnsdata.TypeA})
		}
	}
	return nil
}

func (r *record) question() zone.Question { return questionFor(r.CustomerRecord) }

// questionsFor returns the distinct questions for records.
func questionsFor(records []state.CustomerRecord) (questions []zone.Question) {
	for _, r := range records {
		if q := questionFor(r); !slices.Contains(questions, q) {
			questions = append(questions, q)
		}
	}
	return questions
}

// questionFor returns the question that a mail receiver would ask at the record's name.
func questionFor(r state.CustomerRecord) zone.Question {
	q := zone.Question{Name: r.Owner, Type: dnsdata.TypeTXT}
	switch r.Purpose {
	case state.PurposeDelegation:
		q.Type = dnsdata.TypeNS
	case state.PurposeBounce:
		q.Type = dnsdata.TypeMX
	case state.PurposeTracking:
		q.Type = dnsdata.TypeA
	}
	return q
}

func (c *checker) hasOwnershipProof() bool {
	return slices.ContainsFunc(c.records, c.showsOwnership)
}

// showsOwnership reports whether r shows that the customer authorized the domain. A good DKIM CNAME
// or NS record does, because its target belongs to this domain alone. A pasted key is weaker,
// because domains may share a key. It counts only if the domain is verified already, and still has
// that key at the record's selector.
func (c *checker) showsOwnership(r record) bool {
	if r.copyOf != 0 {
		isCurrent := r.copyOf == health.HashKey(c.keyInSlot(r.CustomerRecord))
		return r.isGood() && isCurrent && c.domain.State == state.DomainVerified
	}
	return r.isGood() && r.Subject.IsKeyOrNSRecord()
}

// sanitizeText replaces non-printable characters in untrusted text, so that it cannot control a
// terminal or page.
func sanitizeText(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return utf8.RuneError
	}, text)
}

// childName returns the name label.n, or "" if that is not a valid name.
func childName(n dnsdata.Name, label string) dnsdata.Name {
	c, err := n.Child(label)
	if err != nil {
		return ""
	}
	return c
}
