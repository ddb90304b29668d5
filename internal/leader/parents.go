package leader

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"authd/cluster"
	"authd/cluster/state"
	"authd/zone"
)

// Each platform zone is found through its parent zone, which a registrar fills in. Where
// the addresses there are old, resolvers wait for servers that are gone; where a DS record
// fits no key of the zone, they refuse every answer. Nothing in the cluster shows that. So the leader
// compares.
//
// A difference counts once two checks in a row found it. No answer, or SERVFAIL, changes nothing.
// What was found is in the leader's memory alone: it decides nothing on which nodes must agree.

const (
	// parentEvery is the time between two checks of a zone's parent, a fifth more or less.
	parentEvery = time.Minute
	// parentFirst is within what time a new leader begins.
	parentFirst = 30 * time.Second
	// parentTick is how often the leader goes through what is due.
	parentTick = 5 * time.Second
	// parentSilent is after how long somebody is told that nobody answers there.
	parentSilent = 24 * time.Hour
	// parentTime bounds one check.
	parentTime = 30 * time.Second
)

// What a check of a platform zone's parent came to.
const (
	// parentSame: the parent has what authd has.
	parentSame = "same"
	// parentDiffers: it does not; Differences say in what.
	parentDiffers = "differs"
	// parentUnknown: nobody gave an answer that counts.
	parentUnknown = "unknown"
	// parentNone: there is nothing to compare; Detail says why.
	parentNone = "none"
)

// ParentCheck is how a platform zone's parent compares with the machine.
type ParentCheck struct {
	Zone        zone.Name
	Parent      zone.Name // empty: not found
	Status      string    // same, differs, unknown or none
	Detail      string    // why it is unknown, or nothing to compare; otherwise what is next for DNSSEC
	Servers     []zone.ParentServer
	Differences []ParentDifference // the worst first
	// Notes are what could not be seen from here, which is no difference.
	Notes []string
	// Silent are addresses of authd's name servers that gave no answer to this node.
	UnreachableServers []silentServer
	// DS are the data of the DS records that belong into the parent zone; none: it is not signed, or should not be yet.
	DS []string
	// DSUntil is until when resolvers may remember a DS record that is gone; zero: they remember none.
	DSCachedUntil time.Time
	// Down is why resolvers cannot find the zone, and up that they can. Neither: that is not known.
	DownReason string
	up         bool
	// unreached: the only reason for Down is that no address answered this node.
	unreached bool
	// elsewhere: another node finds the zone, so it may be only this node that does not.
	elsewhere bool
}

// silentServer is a name server at an address that gave no answer.
type silentServer struct {
	Name    zone.Name
	Address netip.Addr
}

// ParentDifference is one thing that a registrar must be told.
type ParentDifference struct {
	Kind    string    // ds, undelegated, lame, glue, missing or extra
	Name    zone.Name // of the name server; the zone itself otherwise
	Message string    // what the parent has, and what authd has
	Remedy  string    // what to enter at the registrar
}

// Kinds of differences.
const (
	faultDS          = "ds"          // a DS record that fits no key of the zone, or no signature beside it
	faultUndelegated = "undelegated" // no delegation
	faultLame        = "lame"        // what answers at an address is not authd
	faultGlue        = "glue"        // other addresses of a name server
	faultMissing     = "missing"     // a name server that is not listed
	faultExtra       = "extra"       // one that is, and is none of ours
)

// compareParent says in what a parent differs from the machine.
func compareParent(m state.State, apex zone.Name, view zone.ParentView, now time.Time) ParentCheck {
	c := ParentCheck{Zone: apex, Parent: view.Parent, Status: parentSame, Servers: view.Servers, DSCachedUntil: rememberedDS(m, apex, now)}
	var servers []zone.ParentServer
	var silent []string
	same := false
	for _, s := range view.Servers {
		switch {
		case s.QueryProblem != "":
			silent = append(silent, s.Server+": "+oneLine(s.QueryProblem))
		case s.ServesChildZone:
			same = true
		default:
			servers = append(servers, s)
		}
	}
	switch {
	case len(servers) == 0 && same:
		c.Status, c.Detail = parentNone, "the servers of its parent "+view.Parent.Host()+" answer for the zone themselves: what they delegate cannot be seen"
		return c
	case len(servers) == 0:
		c.Status, c.Detail = parentUnknown, "no server of "+view.Parent.Host()+" gave an answer that counts: "+strings.Join(silent, "; ")
		return c
	}
	c.Notes = silent
	c.differ(m, servers, &view, now)
	c.lame(m, view.Hosts)
	c.resolves(m, servers, &view, now)
	if len(c.Differences) > 0 {
		c.Status = parentDiffers
	}
	return c
}

// oneLine is an error of several causes for a list.
func oneLine(text string) string { return strings.ReplaceAll(text, "\n", ", ") }

// differ goes through what the parent's servers said, each kind of difference once.
func (c *ParentCheck) differ(m state.State, servers []zone.ParentServer, view *zone.ParentView, now time.Time) {
	count := func(is func(zone.ParentServer) bool) (n int) {
		for _, s := range servers {
			if is(s) {
				n++
			}
		}
		return n
	}
	find := func(kind string, name zone.Name, n int, text, do string) {
		if n == 0 {
			return
		}
		if n < len(servers) {
			text += fmt.Sprintf(" (so say %d of the %d servers of %s that answer: a change may be on its way)", n, len(servers), c.Parent.Host())
		}
		c.Differences = append(c.Differences, ParentDifference{kind, name, text, do})
	}
	delegates := func(s zone.ParentServer) bool { return len(s.NS) > 0 }
	c.signed(m, servers, view, now, find)
	find(faultUndelegated, c.Zone, len(servers)-count(delegates), "the parent does not delegate the zone: nobody finds it", "enter the records that authd zone show shows at the registrar")
	hosts := delegatedTo(m, c.Zone)
	for _, s := range hosts {
		name, want := s.name, addressList(s.addresses)
		if s.listed {
			find(faultMissing, name, count(func(s zone.ParentServer) bool { return delegates(s) && !slices.Contains(s.NS, name) }),
				"this name server is not listed", c.side(m, view, s, nil, "add it, with "+want))
		}
		var has []netip.Addr
		n := count(func(p zone.ParentServer) bool {
			if glue := glueOf(p, name); slices.Contains(p.NS, name) && addressList(glue) != want {
				has = glue
				return true
			}
			return false
		})
		find(faultGlue, name, n, "the parent gives "+addressList(has)+", authd has "+want, c.side(m, view, s, has, "change its addresses to "+want))
	}
	var listed []zone.Name
	for _, s := range servers {
		listed = append(listed, s.NS...)
	}
	slices.Sort(listed)
	for _, name := range slices.Compact(listed) {
		if !slices.ContainsFunc(hosts, func(s delegatedHost) bool { return s.name == name }) {
			text := "this name server is listed, and is none of authd's"
			if s, ok := m.PlatformConfig().Secondary(name.FirstLabel()); ok && name.Parent() == c.Zone {
				text = "the secondary " + s.Name + " is listed, and it is leaving"
			}
			if _, ok := m.PlatformConfig().NameServer(name.FirstLabel()); ok && name.Parent() == c.Zone {
				text = "this name server is listed, and the nodes are hidden"
			}
			find(faultExtra, name, count(func(s zone.ParentServer) bool { return slices.Contains(s.NS, name) }), text, "remove it")
		}
	}
}

// delegatedHost is a name server that the parent of a platform zone may list.
type delegatedHost struct {
	name      zone.Name
	addresses []netip.Addr
	listed    bool   // it must
	move      string // how to give it another address
}

// delegatedTo are authd's own name servers, and the secondaries that stay. A secondary belongs into the parent
// once it answers all platform zones.
func delegatedTo(m state.State, apex zone.Name) (all []delegatedHost) {
	add := func(label string, addresses []netip.Addr, listed bool, move string) {
		if name, err := apex.Child(label); err == nil { // such a name is not served either
			all = append(all, delegatedHost{name, addresses, listed, move})
		}
	}
	for s := range m.PlatformConfig().PublicServers() {
		add(s.Label, s.Addresses, true, "authd server set")
	}
	for s := range m.PlatformConfig().Secondaries() {
		if s.DeletingSince == 0 {
			add(s.Name, s.Addresses, m.PlatformConfig().IsInNSRRset(s, apex), "authd server set")
		}
	}
	return all
}

func glueOf(s zone.ParentServer, name zone.Name) (all []netip.Addr) {
	for _, g := range s.Glue {
		if g.Name == name {
			all = append(all, g.Address)
		}
	}
	return all
}

// addressList is a set of addresses for people, always in one order.
func addressList(all []netip.Addr) string {
	if len(all) == 0 {
		return "no address"
	}
	sorted := slices.SortedFunc(slices.Values(all), netip.Addr.Compare)
	texts := make([]string, len(sorted))
	for i, a := range sorted {
		texts[i] = a.String()
	}
	return strings.Join(texts, " ")
}

// lame finds addresses that authd has and at which something else answers.
func (c *ParentCheck) lame(m state.State, hosts []zone.ParentHost) {
	for _, s := range delegatedTo(m, c.Zone) {
		name := s.name
		for _, h := range hosts {
			if !s.listed || !slices.Contains(s.addresses, h.Address) {
				continue
			}
			if h.QueryProblem != "" {
				c.UnreachableServers = append(c.UnreachableServers, silentServer{name, h.Address})
				c.Notes = append(c.Notes, fmt.Sprintf("%s (%s) gave no answer to this node, but may still answer others: %s", h.Address, name.Host(), oneLine(h.QueryProblem)))
			} else if problem := stranger(m, c.Zone, h); problem != "" {
				c.Differences = append(c.Differences, ParentDifference{faultLame, name, problem, "nothing at the registrar: see what answers there, or move the name with " + s.move})
			}
		}
	}
}

// CheckParent compares a platform zone with its parent now. There is one check of a zone at a
// time: whoever asks meanwhile gets what that one finds, READ-ONLY. So nobody can make this
// node send more queries by asking more often.
func (l *Leader) CheckParent(ctx context.Context, apex zone.Name) ParentCheck {
	check := l.checks.DoChan(string(apex), func() (any, error) {
		// It goes on where the one who asked first has gone away: others wait for it.
		c := l.askParent(apex)
		if t := l.term.Load(); t != nil && c.up {
			t.parents.reached.Store(apex, true)
		}
		return c, nil
	})
	select {
	case found := <-check:
		return found.Val.(ParentCheck)
	case <-ctx.Done():
		return ParentCheck{Zone: apex, Status: parentUnknown, Detail: "the check of the parent has not ended yet: " + ctx.Err().Error()}
	}
}

func (l *Leader) askParent(apex zone.Name) ParentCheck {
	c := ParentCheck{Zone: apex, Status: parentNone}
	switch {
	case l.c.Node.State().Settings().VerificationDisabled:
		c.Detail = "this is a cluster to try things with (authd dev): nothing is delegated to it"
		return c
	case l.c.QueryParent == nil:
		c.Detail = "this node does not ask"
		return c
	}
	ctx, cancel := context.WithTimeout(context.Background(), parentTime)
	defer cancel()
	view, err := l.c.QueryParent(ctx, apex)
	if err != nil {
		c.Status, c.Detail = parentUnknown, oneLine(err.Error())
		return c
	}
	m := l.c.Node.State()
	l.askOurs(ctx, m, apex, &view)
	l.askSigner(ctx, m, apex, &view)
	return compareParent(m, apex, view, l.c.Now())
}

// parentChecks are the leader's checks of parents. Another leader begins anew, within half a minute.
type parentChecks struct {
	term *term
	// reached has the zones that some check found, also one that somebody asked for, as "authd start" does.
	reached sync.Map

	mu    sync.Mutex // guards zones
	zones map[zone.Name]*checkedParent
}

// checkedParent is one platform zone.
type checkedParent struct {
	next time.Time
	// last is the last check that got an answer. A difference counts only if the check before found
	// it, too, because a change at the parent zone reaches its servers one after the other.
	last     ParentCheck
	believed []ParentDifference
	unknown  string    // why nobody answered last time; empty: somebody did
	silent   time.Time // since when that is so
	health   zoneHealth
}

func (w *parentChecks) run() {
	for {
		if w.term.Node.State().Settings().VerificationDisabled {
			w.mu.Lock()
			w.zones = nil
			w.mu.Unlock()
		} else {
			for _, apex := range w.due(w.term.Now()) {
				c := w.term.leader.CheckParent(w.term.ctx, apex)
				c.elsewhere = c.DownReason != "" && w.foundElsewhere(apex)
				w.note(c, w.term.Now())
			}
			w.tellMachine(w.term.Now())
		}
		select {
		case <-time.After(parentTick):
		case <-w.term.ctx.Done():
			return
		}
	}
}

// due are the zones whose turn it is; it takes new ones in and forgets those that are gone.
func (w *parentChecks) due(now time.Time) (list []zone.Name) {
	w.mu.Lock()
	defer w.mu.Unlock()
	before := w.zones
	w.zones = make(map[zone.Name]*checkedParent)
	for p := range w.term.Node.State().PlatformConfig().AllZones() {
		z := before[p.Apex]
		if z == nil {
			z = &checkedParent{next: now.Add(w.part(parentFirst))}
		}
		w.zones[p.Apex] = z
		if !now.Before(z.next) {
			list = append(list, p.Apex)
		}
	}
	return list
}

// part is a part of a time by chance, so that clusters do not ask in step.
func (w *parentChecks) part(of time.Duration) time.Duration {
	var b [1]byte
	_, _ = w.term.Random.Read(b[:]) // without it they ask in step
	return of * time.Duration(b[0]) / 256
}

// note keeps what a check found.
func (w *parentChecks) note(c ParentCheck, now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	z := w.zones[c.Zone]
	if z == nil {
		return // removed meanwhile
	}
	z.next = now.Add(parentEvery - parentEvery/5 + w.part(2*parentEvery/5))
	z.health.note(c, now)
	if c.Status == parentUnknown {
		if z.unknown == "" {
			z.silent = now
		}
		z.unknown = c.Detail
		return
	}
	z.unknown, z.believed = "", nil
	for _, d := range c.Differences {
		if slices.ContainsFunc(z.last.Differences, func(b ParentDifference) bool { return b.Kind == d.Kind && b.Name == d.Name }) {
			z.believed = append(z.believed, d)
		}
	}
	z.last = c
}

// foundElsewhere says whether another node finds a zone that this one does not.
func (w *parentChecks) foundElsewhere(apex zone.Name) bool {
	ctx, cancel := context.WithTimeout(w.term.ctx, parentTime)
	defer cancel()
	var r helpReply
	return w.term.Node.CallHelper(ctx, 0, helpRequest{Zone: apex}, &r) && r.ZoneResolves
}

// names says who names a name server of a platform zone to resolvers, as far as the zone's parent goes; empty: the
// parent does not. If nobody answered yet, it counts as named.
func (w *parentChecks) names(apex, server zone.Name) string {
	if w.term.QueryParent == nil || w.term.Node.State().Settings().VerificationDisabled {
		return ""
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	z := w.zones[apex]
	if z == nil || z.last.Status == "" {
		return notAsked
	}
	for _, s := range z.last.Servers {
		if slices.Contains(s.NS, server) {
			return "the parent zone " + z.last.Parent.Host() + " lists it: remove it at the registrar"
		}
	}
	return ""
}

// wrong is what is wrong with how the world finds the platform zones.
func (w *parentChecks) wrong(now time.Time) (list []cluster.Issue) {
	w.mu.Lock()
	defer w.mu.Unlock()
	m := w.term.Node.State()
	for p := range m.PlatformConfig().AllZones() {
		z := w.zones[p.Apex]
		if z == nil {
			continue
		}
		apex := p.Apex.Host()
		list = append(list, w.addressless(m, p.Apex, z.last.UnreachableServers)...)
		// A node behind NAT may never reach its own public addresses. So silence counts only if some node once did.
		down := z.health.downs >= downAfter && now.Sub(z.health.last) < healthKnown
		if down && (p.HasResolved || !z.last.unreached) {
			list = append(list, cluster.Issue{Code: "zone_not_found", Subject: apex, BreaksMail: p.HasResolved && !z.last.elsewhere, Message: "receivers do not find " + apex + ": " + z.last.DownReason})
		} else if z.unknown != "" && now.Sub(z.silent) >= parentSilent {
			list = append(list, cluster.Issue{Code: "parents", Subject: apex, Since: z.silent.Unix(), Message: fmt.Sprintf("no server of the parent zone of %s has answered for a day: %s", apex, z.unknown)})
		} else if len(z.believed) > 0 {
			d := z.believed[0]
			list = append(list, cluster.Issue{Code: "parents", Subject: apex, Message: fmt.Sprintf("the parent zone of %s differs: %s: %s", apex, d.Name.Host(), d.Message)})
		} else if down && !z.last.elsewhere {
			list = append(list, cluster.Issue{Code: "zone_unknown", Subject: apex, Message: "nobody knows whether receivers find " + apex + ": no node has ever reached its public addresses. Behind NAT, that is normal"})
		}
	}
	return list
}

// addressless are the nodes' names at addresses of machines that are lost: nothing answers there, and it is no node's address. Where no name
// has the address of a node, as behind NAT, nobody can tell.
func (w *parentChecks) addressless(m state.State, apex zone.Name, silent []silentServer) (list []cluster.Issue) {
	ofNode := map[netip.Addr]bool{}
	for _, n := range w.term.Serving.List() {
		if at, err := netip.ParseAddrPort(n.Address); err == nil {
			ofNode[at.Addr()] = true
		}
	}
	known := false
	for s := range m.PlatformConfig().PublicServers() {
		known = known || slices.ContainsFunc(s.Addresses, func(a netip.Addr) bool { return ofNode[a] })
		answers := func(a netip.Addr) bool {
			return ofNode[a] || !slices.ContainsFunc(silent, func(s silentServer) bool { return s.Address == a })
		}
		if !slices.ContainsFunc(s.Addresses, answers) {
			list = append(list, cluster.Issue{Code: "server_address", Subject: s.Label,
				Message: fmt.Sprintf("%s.%s has the address %s, where nothing answers, so many look-ups are slow or fail", s.Label, apex.Host(), s.Addresses[0])})
		}
	}
	if !known {
		return nil
	}
	return list
}
