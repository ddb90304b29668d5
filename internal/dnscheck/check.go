package dnscheck

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"authd/cluster/state"
	"authd/internal/dnsprobe"
	"authd/internal/i18n"
	"authd/zone"
)

// Prober asks customers' DNS; *dnsprobe.Prober does.
type Prober interface {
	Trace(ctx context.Context, r dnsprobe.Request) ([]dnsprobe.Trace, error)
	Cuts(ctx context.Context, by dnsprobe.Party, name, below zone.Name) ([]zone.Name, error)
	Bogus(ctx context.Context, q zone.Question) (bool, error)
	Denial(ctx context.Context, by dnsprobe.Party, apex, beside zone.Name) (time.Duration, error)
}

// Record is a record that the customer has to add, and what stands in its place.
type Record struct {
	state.Record
	// Seen is what a check adds to the domain. Since is not set.
	Seen state.SeenRecord
	// Answer is what the customer's DNS says now, for people; empty: nothing is there.
	Answer string
	// Advice is what the customer should do; no code and no text: nothing. Fix is which part of the record it is about.
	Advice i18n.Message
	Fix    Fix
	// Beside: the record is there, and another one with its name keeps it from counting. The advice is at that one.
	Beside bool

	found verdict
	place Place // of a record that is missing
}

// Status is what the record's customer sees.
func (r *Record) Status() state.RecordStatus {
	if r.Beside {
		return state.Found
	}
	return r.Seen.Status
}

// Fix is which part of a record the customer has to change. The API has the same words.
type Fix string

// The parts; empty: the customer can change nothing.
const (
	FixAdd   Fix = "add"  // the record is not there
	FixName  Fix = "name" // it stands at another name
	FixValue Fix = "value"
	FixType  Fix = "type"
	FixWait  Fix = "wait"  // it is there, and some name servers do not have it yet
	FixOther Fix = "other" // other records are in its way
)

// Report is what one DNS check found.
type Report struct {
	Domain *state.Domain
	// Zone is where the customer adds records; empty: that is not known.
	Zone    zone.Name
	Servers []string // that answered, "name/address"
	Silent  []string // that did not, and why; also questions that nobody answered
	Records []Record
	// Top is the highest name that the customer's DNS lets the domain sign for; empty: this check does
	// not say.
	Top zone.Name
	// Elsewhere: all records that can prove the domain point to another tenant's domain here.
	Elsewhere bool
	// Strict: the customer's DMARC policy wants a signature of exactly the From: domain.
	Strict bool
	// Notes are about other records in the customer's DNS that cause trouble.
	Notes []i18n.Message

	mistake state.Mistake
	// denied is for how long caches may deny the records that this check found first; 0: they don't.
	denied time.Duration
}

// ErrUnasked is why nothing is known: no name server of the customer's answered.
var ErrUnasked = errors.New("no name server of the customer's answered")

// Command is what the machine takes of a report.
func (r *Report) Command() state.NoteDNSCheck {
	c := state.NoteDNSCheck{ID: r.Domain.ID, Records: make([]state.SeenRecord, r.Domain.SeenCount()), Servers: r.Servers, Elsewhere: r.Elsewhere}
	for _, one := range r.Records {
		// A delegation has several records and one place: it works if one of them does.
		if at := one.Record.Seen; at >= 0 && at < len(c.Records) && c.Records[at].Status != state.Found {
			c.Records[at] = one.Seen
		}
	}
	if r.Domain.Mode == zone.Delegated && c.Records[0].Status == state.Found && !r.Complete() {
		c.Records[0].Partly = true
	}
	if r.Top != "" {
		c.Reach = uint8(r.Top.Labels())
	}
	if r.Zone != r.Domain.Zone() {
		c.Zone = uint8(r.Zone.Labels())
	}
	c.Mistake, c.Denied = r.mistake, uint32(r.denied/time.Second)
	return c
}

// mistaken says whether the customer has to change something that they did.
func (r *Report) mistaken() state.Mistake {
	for i := range r.Records {
		switch r.Records[i].Fix {
		case FixName, FixValue, FixType, FixOther:
			return state.MistakeMade
		}
	}
	return state.MistakeNone
}

// Complete says whether each record that the customer has to add is found.
func (r *Report) Complete() bool {
	return !slices.ContainsFunc(r.Records, func(one Record) bool { return one.Seen.Status != state.Found })
}

// checker is one DNS check under way.
type checker struct {
	ask    Prober
	m      state.Machine
	d      *state.Domain
	ours   []zone.Name
	traces map[zone.Question]dnsprobe.Trace
	report *Report
}

func newChecker(ask Prober, m state.Machine, d *state.Domain) *checker {
	l := &checker{ask: ask, m: m, d: d, traces: map[zone.Question]dnsprobe.Trace{}, report: &Report{Domain: d}}
	for p := range m.Zones().Platforms() {
		l.ours = append(l.ours, p.Apex)
	}
	return l
}

// Quick asks one server of the customer's, and says whether all is as the machine has it. Most checks
// end here, so that a million domains cost little. An error: nobody answered.
func Quick(ctx context.Context, ask Prober, m state.Machine, d *state.Domain) (same bool, err error) {
	if d.Unseen() { // its state needs proof
		return false, nil
	}
	l := newChecker(ask, m, d)
	if err := l.records(ctx, 1); err != nil {
		return false, err
	}
	if err := l.veto(ctx); err != nil {
		return false, err
	}
	news := l.report.Command()
	for i, r := range news.Records {
		if i >= len(d.Seen) || d.Seen[i].Partly || r.Status == state.Unknown || r.Status != d.Seen[i].Status || r.Key != d.Seen[i].Key || r.Proves != d.Seen[i].Proves {
			return false, nil
		}
	}
	return news.Zone == 0, nil
}

// Full checks all of a domain's records, at all name servers of the customer's, and finds out what is
// wrong. An error wraps ErrUnasked: nothing is known.
func Full(ctx context.Context, ask Prober, m state.Machine, d *state.Domain) (*Report, error) {
	return newChecker(ask, m, d).check(ctx)
}

// check does one DNS check.
func (c *checker) check(ctx context.Context) (*Report, error) {
	if err := c.records(ctx, 0); err != nil {
		c.replaced(ctx)
		for i := range c.report.Records {
			r := &c.report.Records[i]
			r.Fix, r.Advice = c.advice(r)
		}
		return c.report, err
	}
	if err := c.veto(ctx); err != nil {
		c.report.Silent = append(c.report.Silent, "the resolvers of this node do not say whether the zone's DNSSEC signatures are right")
	}
	if err := c.denial(ctx); err != nil {
		return c.report, err
	}
	if c.proven() {
		c.reach(ctx)
	}
	c.advise(ctx)
	c.report.mistake = c.report.mistaken()
	c.mail(ctx)
	return c.report, nil
}

// records asks for the records that the customer has to add, and judges them. servers is how many of
// each zone's servers are asked; 0: all.
func (c *checker) records(ctx context.Context, servers int) error {
	wanted := c.d.CustomerRecords()
	var questions []zone.Question
	for _, r := range wanted {
		if q := questionFor(r); !slices.Contains(questions, q) {
			questions = append(questions, q)
		}
	}
	if c.d.Mode == zone.Delegated {
		questions = append(questions, zone.Question{Name: c.d.Name, Type: zone.TypeDS})
	}
	if err := c.trace(ctx, servers, questions...); err != nil {
		return err
	}
	if err := c.linkHost(ctx, wanted); err != nil {
		return err
	}
	if err := c.bounceSPF(ctx, servers, wanted); err != nil {
		return err
	}
	for _, r := range wanted {
		c.report.Records = append(c.report.Records, c.judge(r))
	}
	c.report.Elsewhere = c.elsewhere()
	if len(c.report.Servers) == 0 {
		return fmt.Errorf("%w: %s", ErrUnasked, strings.Join(c.report.Silent, "; "))
	}
	return nil
}

// bounceSPF asks for the SPF record of the bounce host, if the customer's DNS has mail hosts in place of an
// alias. With an alias, receivers get ours.
func (c *checker) bounceSPF(ctx context.Context, servers int, wanted []state.Record) error {
	for _, r := range wanted {
		copied := func(v dnsprobe.View) bool { return v.Outcome == dnsprobe.Records }
		if r.Purpose == state.PurposeBounce && slices.ContainsFunc(c.traces[questionFor(r)].Views, copied) {
			return c.trace(ctx, servers, zone.Question{Name: r.Owner, Type: zone.TypeTXT})
		}
	}
	return nil
}

// includesOurs says whether the SPF record at a name includes that of the domain's pool. With several SPF records, receivers take none
// (RFC 7208 section 4.5).
func (c *checker) includesOurs(n zone.Name) bool {
	ours, ok := c.m.Zones().SPFInclude(c.d.Pool)
	return ok && slices.ContainsFunc(c.traces[zone.Question{Name: n, Type: zone.TypeTXT}].Views, func(v dnsprobe.View) bool {
		all := spfTerms(v.Records)
		return len(all) == 1 && slices.Contains(all[0], "include:"+ours.Host())
	})
}

func (c *checker) hasSPF(n zone.Name) bool {
	return slices.ContainsFunc(c.traces[zone.Question{Name: n, Type: zone.TypeTXT}].Views, func(v dnsprobe.View) bool { return len(spfTerms(v.Records)) > 0 })
}

// spfTerms are the terms of each SPF record among TXT records.
func spfTerms(records []dnsprobe.RR) (all [][]string) {
	for _, one := range records {
		if terms := strings.Fields(strings.ToLower(strings.Join(one.Strings, ""))); len(terms) > 0 && terms[0] == "v=spf1" {
			all = append(all, terms)
		}
	}
	return all
}

// linkHost asks for the addresses of the pool's link host, if that is somebody else's, such as a CDN's, and
// the customer's DNS has addresses in place of an alias.
func (c *checker) linkHost(ctx context.Context, wanted []state.Record) error {
	pool, ok := c.m.Zones().Pool(c.d.Pool)
	if !ok || pool.ClickCNAME == "" {
		return nil
	}
	for _, r := range wanted {
		flat := slices.ContainsFunc(c.traces[questionFor(r)].Views, func(v dnsprobe.View) bool { return v.Outcome == dnsprobe.Records })
		if r.Purpose == state.PurposeClick && flat {
			return c.trace(ctx, 1, zone.Question{Name: pool.ClickCNAME, Type: zone.TypeA})
		}
	}
	return nil
}

// trace asks questions. servers is how many of a zone's servers are asked; 0: all, and for wildcards too.
func (c *checker) trace(ctx context.Context, servers int, questions ...zone.Question) error {
	return c.request(ctx, dnsprobe.Request{Questions: questions, Servers: servers, Wildcards: servers == 0})
}

// request asks questions that were not asked before, and keeps the answers.
func (c *checker) request(ctx context.Context, r dnsprobe.Request) error {
	r.Ours, r.Party = c.ours, c.party()
	questions := slices.DeleteFunc(r.Questions, func(q zone.Question) bool {
		_, asked := c.traces[q]
		return asked || q.Name == ""
	})
	for len(questions) > 0 {
		r.Questions = questions[:min(len(questions), maxQuestions)]
		questions = questions[len(r.Questions):]
		traces, err := c.ask.Trace(ctx, r)
		if err != nil {
			return err
		}
		for _, t := range traces {
			c.traces[t.Question] = t
			c.noteTrace(t)
		}
	}
	return nil
}

// party is for whom questions are asked. What a claim says of its name counts for nothing: a stranger could take the
// turns of the customer who has it.
func (c *checker) party() dnsprobe.Party {
	p := dnsprobe.Party{Tenant: c.d.Tenant}
	if t, ok := c.m.Accounts().Tenant(c.d.Tenant); ok {
		p.Share = t.Share()
	}
	if c.d.ProvenAt != 0 {
		p.Paid = c.d.Paid
	}
	return p
}

// maxQuestions is how many questions one request to internal/dnsprobe has at most.
const maxQuestions = 32

// noteTrace notes who answered.
func (c *checker) noteTrace(t dnsprobe.Trace) {
	above := t.Zone != "" && c.d.Name.In(t.Zone)
	if !above && !t.Question.Name.In(c.d.Name) {
		return // somebody else's
	}
	if above && c.report.Zone == "" {
		c.report.Zone = t.Zone
	}
	for _, v := range t.Views {
		if !slices.Contains(c.report.Servers, v.Server) && len(c.report.Servers) < maxServers {
			c.report.Servers = append(c.report.Servers, v.Server)
		}
	}
	for _, s := range t.Silent {
		if !slices.Contains(c.report.Silent, s) && len(c.report.Silent) < maxServers {
			c.report.Silent = append(c.report.Silent, s)
		}
	}
}

const maxServers = 8

// questionFor is what a receiver asks at a record's name.
func questionFor(r state.Record) zone.Question {
	q := zone.Question{Name: r.Owner, Type: zone.TypeTXT}
	switch r.Purpose {
	case state.PurposeDelegation:
		q.Type = zone.TypeNS
	case state.PurposeBounce:
		q.Type = zone.TypeMX
	case state.PurposeClick:
		q.Type = zone.TypeA
	}
	return q
}

// proven says whether the customer's DNS shows that the domain's tenant may use the name.
func (c *checker) proven() bool {
	return slices.ContainsFunc(c.report.Records, func(r Record) bool { return r.Seen.Status == state.Found && r.Seen.Proves })
}

// denial asks for how long receivers may not see a key's record that was not there before.
func (c *checker) denial(ctx context.Context) (err error) {
	for _, r := range c.report.Records {
		key := r.Purpose == state.PurposeDelegation || r.Purpose == state.PurposeDKIM
		if !key || r.Seen.Status != state.Found || c.d.Status(r.Record).Status == state.Found {
			continue
		}
		apex := c.traces[questionFor(r.Record)].Zone
		if c.report.denied, err = c.ask.Denial(ctx, c.party(), apex, r.Owner); err != nil {
			return fmt.Errorf("asking whether caches deny new names of %s: %w", apex.Host(), err)
		}
		return nil
	}
	return nil
}

// veto asks a validating resolver about one record that was found. Where the zone's DS record is
// stale, receivers that validate see none of its records, although the customer's servers answer well.
func (c *checker) veto(ctx context.Context) error {
	at := slices.IndexFunc(c.report.Records, func(r Record) bool {
		return r.Seen.Status == state.Found && (r.Purpose == state.PurposeDKIM || r.Purpose == state.PurposeDelegation)
	})
	if at < 0 {
		return nil
	}
	r := &c.report.Records[at]
	q := questionFor(r.Record)
	switch { // what lies behind the record is ours, and no fault of the customer's
	case r.Purpose == state.PurposeDelegation:
		q.Type = zone.TypeDS
	case r.Seen.Key == 0:
		q.Type = zone.TypeCNAME
	}
	bogus, err := c.ask.Bogus(ctx, q)
	if err != nil && r.Purpose == state.PurposeDelegation {
		return nil // no resolver is needed to see that it is there
	}
	if err != nil || !bogus {
		return err
	}
	for i := range c.report.Records {
		if r := &c.report.Records[i]; r.Seen.Status == state.Found {
			r.Seen.Status, r.found.mistake = state.Wrong, mistakeBogus
		}
	}
	return nil
}
