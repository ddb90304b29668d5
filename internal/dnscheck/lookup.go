package dnscheck

import (
	"context"
	"errors"
	"slices"
	"strings"

	"authd/internal/dnscheck/dnsprobe"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// This file sends a check's queries and remembers the answers, because several phases need the same
// ones, and a check has a limited number of queries.
//
// A trace is the result of one question. It has at least one view for each server that answered,
// which is what a receiver would get through that server. Silence is a trace without views, and not
// an error. The first trace of a question is final: after one server was asked, a later call for
// all servers sends nothing.

// trace resolves questions at the given number of servers per zone. If servers is 0, it queries all
// of them and also detects wildcards.
func (c *checker) trace(ctx context.Context, servers int, questions ...zone.Question) error {
	return c.traceUnresolvedQuestions(ctx, dnsprobe.TraceRequest{
		Questions:       questions,
		ServersPerZone:  servers,
		DetectWildcards: servers == 0,
	})
}

// queryAdvice resolves questions at one server. Without their answers, advice is only less precise.
func (c *checker) queryAdvice(ctx context.Context, detectWildcards bool, questions []zone.Question) {
	r := dnsprobe.TraceRequest{Questions: questions, ServersPerZone: 1, DetectWildcards: detectWildcards}
	r.ZoneHint = c.zone
	_ = c.traceUnresolvedQuestions(ctx, r)
}

// traceUnresolvedQuestions resolves those questions in r that have no result yet, and stores the
// results in c.traces.
func (c *checker) traceUnresolvedQuestions(ctx context.Context, r dnsprobe.TraceRequest) error {
	r.UnqueriedZones, r.Requester = c.platformZones, c.requester()
	questions := slices.DeleteFunc(r.Questions, func(q zone.Question) bool {
		_, done := c.traces[q]
		return done || q.Name == ""
	})
	for r.Questions = range slices.Chunk(questions, dnsprobe.MaxQuestionsPerTrace) {
		traces, err := c.prober.Trace(ctx, r)
		if err != nil {
			return err
		}
		for _, t := range traces {
			c.addTrace(t)
		}
	}
	return nil
}

// requester returns the identity under which the check's queries are rate limited. The registered
// domain counts only after verification, because otherwise an attacker could add another's domain,
// and use up the real owner's quota.
func (c *checker) requester() dnsprobe.Requester {
	p := dnsprobe.Requester{Tenant: c.domain.Tenant}
	if c.domain.VerifiedAt != 0 {
		p.RegisteredDomain = c.domain.PurchasedDomain
	}
	return p
}

// addTrace stores t. Unless c.zone is known, the first trace in a zone that encloses the domain
// determines it. If the same servers host shop.example and the customer's zone eu.shop.example, a
// trace may name the former for a record in the latter. addTrace corrects that.
func (c *checker) addTrace(t dnsprobe.Trace) {
	switch {
	case t.Zone == "" || !c.domain.Name.In(t.Zone):
	case c.zone == "":
		c.zone = c.editableZone(t.Zone)
		c.registryAnswered = c.zone != t.Zone
	case t.Question.Name == c.zone && (t.Question.Type == dnsdata.TypeNS || t.Question.Type == dnsdata.TypeDS):
		// These records belong to the parent.
	case t.Question.Name.In(c.zone) && c.zone.In(t.Zone):
		t.Zone = c.zone // the parent's servers also host this zone
	}
	c.traces[t.Question] = t
}

// lookup returns the records that a receiver gets for q from one server. For names in the platform
// zones it returns only TXT records, which it reads from the state.
func (c *checker) lookup(ctx context.Context, q zone.Question) ([]dnsprobe.RR, error) {
	name := q.Name
	if !c.isPlatformName(name) {
		if err := c.trace(ctx, 1, q); err != nil {
			return nil, err
		}
		t := c.traces[q]
		t.Views = t.Views[c.viewIndex%max(1, len(t.Views)):]
		if len(t.Views) == 0 || t.Views[0].Outcome != dnsprobe.OutcomeUnqueriedZone {
			return recordsInTrace(q, t)
		}
		name = t.Views[0].FinalName(q.Name)
	}
	if q.Type != dnsdata.TypeTXT {
		return nil, nil
	}
	return c.platformTXTRecords(name), nil
}

// recordsInTrace returns the records in the first view of t, or an error if q was not resolved.
func recordsInTrace(q zone.Question, t dnsprobe.Trace) ([]dnsprobe.RR, error) {
	if len(t.Views) == 0 || t.Views[0].Outcome == dnsprobe.OutcomeUnknown {
		return nil, errors.New("no name server answered for " + q.Name.Host())
	}
	return t.Views[0].Records, nil
}

// platformTXTRecords returns the TXT records that authd serves at n in a platform zone. Of the
// pools' SPF records, it knows only those of the domain's pool.
func (c *checker) platformTXTRecords(n dnsdata.Name) []dnsprobe.RR {
	if records := c.operatorTXTRecords(n); len(records) > 0 {
		return records
	}
	if d, ok := c.st.DomainOfTarget(n); ok {
		if text, ok := d.Answers.LookupTXT(n); ok {
			return txtRRset(text)
		}
	}
	cfg := c.st.PlatformConfig()
	switch shared, _ := cfg.SharedDMARCPolicy(); {
	case n == shared:
		return txtRRset("v=DMARC1; p=none") // the generated policy, without its report address
	case shared != "" && n.Parent().FirstLabel() == platform.DMARCSubtreeLabel:
		return c.platformTXTRecords(shared)
	case n == c.domain.Targets.Bounce.Name:
		n, _ = cfg.SPFIncludeName(c.domain.Pool)
	}
	if pool, ok := c.pool(); ok {
		return txtRecordsAt(pool.Answers().Includes(), n)
	}
	return nil
}

// txtRRset returns a single TXT record with the given text.
func txtRRset(text string) []dnsprobe.RR {
	return []dnsprobe.RR{{Type: dnsdata.TypeTXT, TXTStrings: []string{text}}}
}

// joinTXTRecords returns the concatenated strings of each TXT record.
func joinTXTRecords(records []dnsprobe.RR) (texts []string) {
	for _, r := range records {
		texts = append(texts, strings.Join(r.TXTStrings, ""))
	}
	return texts
}

// views returns the servers' answers to an earlier query.
func (c *checker) views(n dnsdata.Name, t dnsdata.Type) []dnsprobe.ServerView {
	return c.traces[zone.Question{Name: n, Type: t}].Views
}

// hasOutcome reports whether any server's answer to an earlier query had the outcome o.
func (c *checker) hasOutcome(q zone.Question, o dnsprobe.Outcome) bool {
	return slices.ContainsFunc(c.traces[q].Views, func(v dnsprobe.ServerView) bool { return v.Outcome == o })
}

// answerAtOwner returns the first server's answer to an earlier query for n and t. If n is an
// alias, it omits everything after that first CNAME, which belongs to other names, and may differ
// with each query.
func (c *checker) answerAtOwner(n dnsdata.Name, t dnsdata.Type) (v dnsprobe.ServerView, ok bool) {
	v, ok = c.firstServerAnswer(n, t)
	return atOwner(v), ok
}

// atOwner returns v without what follows its first alias.
func atOwner(v dnsprobe.ServerView) dnsprobe.ServerView {
	if len(v.Aliases) > 0 {
		v.Aliases, v.Records, v.Outcome = v.Aliases[:1], nil, dnsprobe.OutcomeRecords
	}
	return v
}

// pool returns the pool of the domain.
func (c *checker) pool() (*platform.Pool, bool) { return c.st.PlatformConfig().Pool(c.domain.Pool) }
