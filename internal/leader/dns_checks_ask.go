package leader

import (
	"context"
	"time"

	"authd/cluster/state"
	"authd/internal/dnscheck"
)

// What others ask about DNS checks, on any node.

// LastDNSCheck asks the leader for its last check of a domain. It returns false if there is no leader to ask.
func (l *Leader) LastDNSCheck(ctx context.Context, id state.ID) (s DNSCheckStatus, ok bool) {
	return askLeader[DNSCheckStatus](ctx, l, question{Domain: id, Kind: subjectDNSCheck})
}

// CheckDNSSoon has the leader check a domain now, and then every minute, for five minutes. Whoever waits
// for longer asks again. If there is no leader, nothing happens.
func (l *Leader) CheckDNSSoon(ctx context.Context, id state.ID) {
	askLeader[struct{}](ctx, l, question{Domain: id, Kind: subjectSoon})
}

// TellDNSCheck tells the leader what this node found in a customer's DNS a moment ago. So all nodes show that, until the leader
// has checked itself. If there is no leader, nothing happens.
func (l *Leader) ShareDNSCheck(ctx context.Context, report *dnscheck.Report, at int64) {
	askLeader[struct{}](ctx, l, question{Domain: report.Domain.ID, Kind: subjectCheckResult, Result: NewDNSCheckStatus(report, nil, at)})
}

// ConfirmDNSChecks tells the leader that an operator believes the bad news that waits because too many
// domains had some at once. It returns how many domains that concerns, and false if there is no leader
// to tell.
func (l *Leader) ConfirmMissingRecords(ctx context.Context) (domains int, ok bool) {
	return askLeader[int](ctx, l, question{Kind: subjectConfirm})
}

// DNSCheckCounts counts the DNS checks since this node started.
func (l *Leader) DNSCheckCounts() DNSCheckCounts {
	l.mu.Lock()
	defer l.mu.Unlock()
	before := l.counts
	if t := l.term.Load(); t != nil {
		now := before.plus(t.dnsChecks.counted())
		now.Lag = t.dnsChecks.lateness()
		return now
	}
	before.preserved = 0
	return before
}

// plus adds the counts of a later term.
func (c DNSCheckCounts) plus(o DNSCheckCounts) DNSCheckCounts {
	return DNSCheckCounts{c.Unchanged + o.Unchanged, c.Improved + o.Improved, c.Regressed + o.Regressed, c.Refuted + o.Refuted, c.Unknown + o.Unknown, c.Busy + o.Busy, o.preserved, 0}
}

func (c *dnsChecks) counted() DNSCheckCounts {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.counts
}

func (c *dnsChecks) lateness() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.late(c.term.Now().Unix())
}

// last is what is known of one domain.
func (c *dnsChecks) last(id state.ID) (s DNSCheckStatus) {
	now, m := c.term.Now(), c.term.Node.State()
	c.mu.Lock()
	defer c.mu.Unlock()
	if last := c.results[id]; last != nil {
		s = *last
	}
	d, ok := m.Domain(id)
	if ok && waits(d) && c.known[id] == nil && !m.Settings().VerificationDisabled { // it was added since the last round
		c.takeIn(m, now)
	}
	if ok && !m.Settings().RequiresVerification(d) {
		s.NextCheckAt = 0 // nobody checks
	} else if ok && m.Settings().VerificationDisabled {
		s.NextCheckAt = now.Add(demoRounds * checkTick).Unix()
		if s.CheckedAt != 0 && len(s.Records) == 0 {
			s.UnreachableSince = s.CheckedAt
		}
	} else if w := c.known[id]; w != nil {
		s.NextCheckAt = w.next
		if s.CheckedAt != 0 && len(s.Records) == 0 { // otherwise another node has got an answer since
			s.UnreachableSince = w.silent
		}
		if ok && s.UnreachableSince != 0 && d.UnreachableSince != 0 { // a leader before this one knew it
			s.UnreachableSince = min(s.UnreachableSince, d.UnreachableSince)
		}
	} else {
		s.NextCheckAt = nextVisit(id, now).Unix()
	}
	return s
}

// receive keeps what another node saw at a domain.
func (c *dnsChecks) receive(id state.ID, found *DNSCheckStatus) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if was := c.results[id]; was == nil || found != nil && was.CheckedAt <= found.CheckedAt {
		c.record(id, found)
	}
}

// soon has a domain checked now and for a while, unless it was checked a moment ago.
func (c *dnsChecks) soon(id state.ID) {
	d, ok := c.term.Node.State().Domain(id)
	if !ok || d.State == state.DomainDeleting || c.term.Prober == nil {
		return
	}
	now := c.term.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	w := c.known[id]
	if w != nil && w.open > now.Unix() || !c.mayOpen(d, now.Unix()) { // it has its minutes already, or gets none
		return
	}
	if w == nil {
		if w = c.add(id, d.Tenant); w == nil {
			return
		}
		c.queue.put(w, now.Unix())
	}
	w.open = now.Add(openFor).Unix()
	if w.place >= 0 && w.bad == nil {
		c.queue.put(w, min(w.next, now.Unix()))
	}
}

// believe lets the bad news pass that waits.
func (c *dnsChecks) believe() (domains int) {
	now := c.term.Now().Unix()
	c.selfPreservation.confirm(now)
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, w := range c.known {
		if w.bad != nil && w.bad.preserved {
			domains++
			if w.place >= 0 {
				c.queue.put(w, now)
			}
		}
	}
	return domains
}

// problems are for the checks: of the customers' DNS, and of this node's resolvers.
func (c *dnsChecks) problems() (customers, resolvers string) {
	customers = c.selfPreservation.problem(c.counted().preserved)
	if problem := c.resolvers.Load(); problem != nil && !c.term.Node.State().Settings().VerificationDisabled {
		resolvers = *problem
	}
	return customers, resolvers
}

const (
	// validateEvery is the time between two checks whether the resolvers validate, and validateAgain if
	// they did not. validateTime bounds one.
	validateEvery = time.Hour
	validateAgain = time.Minute
	validateTime  = 20 * time.Second
)

// runValidate finds out, now and then, whether any resolver checks DNSSEC signatures.
func (c *dnsChecks) runValidate() {
	for {
		ctx, cancel := context.WithTimeout(c.term.ctx, validateTime)
		validates, err := c.term.ResolverValidatesDNSSEC(ctx)
		cancel()
		problem, pause := "", validateAgain
		switch {
		case err != nil:
			problem = "no resolver answers, so nobody finds the name servers of customers: " + oneLine(err.Error())
		case !validates:
			problem = "no resolver of this node checks DNSSEC signatures: a customer's records count as found although receivers that check them reject the whole zone; configure a resolver that validates"
		default:
			pause = validateEvery
		}
		c.resolvers.Store(&problem)
		if !c.term.sleep(pause) {
			return
		}
	}
}
