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
	parentCheckInterval = time.Minute
	// parentFirst is within what time a new leader begins.
	maxParentStartDelay = 30 * time.Second
	// parentTick is how often the leader goes through what is due.
	parentPollInterval = 5 * time.Second
	// parentSilent is after how long somebody is told that nobody answers there.
	parentUnreachableTimeout = 24 * time.Hour
	// parentTime bounds one check.
	parentCheckTimeout = 30 * time.Second
)

// What a check of a platform zone's parent came to.
const (
	// parentSame: the parent has what authd has.
	parentStatusSame = "same"
	// parentDiffers: it does not; Differences say in what.
	parentStatusDiffers = "differs"
	// parentUnknown: nobody gave an answer that counts.
	parentStatusUnknown = "unknown"
	// parentNone: there is nothing to compare; Detail says why.
	parentStatusNone = "none"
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
	UnreachableServers []unreachableServer
	// DS are the data of the DS records that belong into the parent zone; none: it is not signed, or should not be yet.
	DS []string
	// DSUntil is until when resolvers may remember a DS record that is gone; zero: they remember none.
	DSCachedUntil time.Time
	// Down is why resolvers cannot find the zone, and up that they can. Neither: that is not known.
	DownReason string
	resolvable bool
	// unreached: the only reason for Down is that no address answered this node.
	onlyUnreachable bool
	// elsewhere: another node finds the zone, so it may be only this node that does not.
	resolvableElsewhere bool
}

// silentServer is a name server at an address that gave no answer.
type unreachableServer struct {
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
	differenceDS          = "ds"          // a DS record that fits no key of the zone, or no signature beside it
	differenceUndelegated = "undelegated" // no delegation
	differenceLame        = "lame"        // what answers at an address is not authd
	differenceGlue        = "glue"        // other addresses of a name server
	differenceMissing     = "missing"     // a name server that is not listed
	differenceExtra       = "extra"       // one that is, and is none of ours
)

// compareParent says in what a parent differs from the machine.
func compareParent(st state.State, apex zone.Name, view zone.ParentView, now time.Time) ParentCheck {
	c := ParentCheck{Zone: apex, Parent: view.Parent, Status: parentStatusSame, Servers: view.Servers, DSCachedUntil: dsCachedUntil(st, apex, now)}
	var servers []zone.ParentServer
	var unreachable []string
	servesChild := false
	for _, s := range view.Servers {
		switch {
		case s.QueryProblem != "":
			unreachable = append(unreachable, s.Server+": "+oneLine(s.QueryProblem))
		case s.ServesChildZone:
			servesChild = true
		default:
			servers = append(servers, s)
		}
	}
	switch {
	case len(servers) == 0 && servesChild:
		c.Status, c.Detail = parentStatusNone, "the servers of its parent "+view.Parent.Host()+" answer for the zone themselves: what they delegate cannot be seen"
		return c
	case len(servers) == 0:
		c.Status, c.Detail = parentStatusUnknown, "no server of "+view.Parent.Host()+" gave an answer that counts: "+strings.Join(unreachable, "; ")
		return c
	}
	c.Notes = unreachable
	c.compareDelegation(st, servers, &view, now)
	c.findLameServers(st, view.Hosts)
	c.checkResolvable(st, servers, &view, now)
	if len(c.Differences) > 0 {
		c.Status = parentStatusDiffers
	}
	return c
}

// oneLine is an error of several causes for a list.
func oneLine(text string) string { return strings.ReplaceAll(text, "\n", ", ") }

// differ goes through what the parent's servers said, each kind of difference once.
func (c *ParentCheck) compareDelegation(st state.State, servers []zone.ParentServer, view *zone.ParentView, now time.Time) {
	count := func(match func(zone.ParentServer) bool) (n int) {
		for _, s := range servers {
			if match(s) {
				n++
			}
		}
		return n
	}
	addDifference := func(kind string, name zone.Name, n int, text, remedy string) {
		if n == 0 {
			return
		}
		if n < len(servers) {
			text += fmt.Sprintf(" (so say %d of the %d servers of %s that answer: a change may be on its way)", n, len(servers), c.Parent.Host())
		}
		c.Differences = append(c.Differences, ParentDifference{kind, name, text, remedy})
	}
	delegates := func(s zone.ParentServer) bool { return len(s.NS) > 0 }
	c.compareDS(st, servers, view, now, addDifference)
	addDifference(differenceUndelegated, c.Zone, len(servers)-count(delegates), "the parent does not delegate the zone: nobody finds it", "enter the records that authd zone show shows at the registrar")
	hosts := expectedNameServers(st, c.Zone)
	for _, s := range hosts {
		name, want := s.name, formatAddresses(s.addresses)
		if s.required {
			addDifference(differenceMissing, name, count(func(s zone.ParentServer) bool { return delegates(s) && !slices.Contains(s.NS, name) }),
				"this name server is not listed", c.addressRemedy(st, view, s, nil, "add it, with "+want))
		}
		var parentGlue []netip.Addr
		n := count(func(p zone.ParentServer) bool {
			if glue := glueAddresses(p, name); slices.Contains(p.NS, name) && formatAddresses(glue) != want {
				parentGlue = glue
				return true
			}
			return false
		})
		addDifference(differenceGlue, name, n, "the parent gives "+formatAddresses(parentGlue)+", authd has "+want, c.addressRemedy(st, view, s, parentGlue, "change its addresses to "+want))
	}
	var listed []zone.Name
	for _, s := range servers {
		listed = append(listed, s.NS...)
	}
	slices.Sort(listed)
	for _, name := range slices.Compact(listed) {
		if !slices.ContainsFunc(hosts, func(s expectedNameServer) bool { return s.name == name }) {
			text := "this name server is listed, and is none of authd's"
			if s, ok := st.PlatformConfig().Secondary(name.FirstLabel()); ok && name.Parent() == c.Zone {
				text = "the secondary " + s.Name + " is listed, and it is leaving"
			}
			if _, ok := st.PlatformConfig().NameServer(name.FirstLabel()); ok && name.Parent() == c.Zone {
				text = "this name server is listed, and the nodes are hidden"
			}
			addDifference(differenceExtra, name, count(func(s zone.ParentServer) bool { return slices.Contains(s.NS, name) }), text, "remove it")
		}
	}
}

// delegatedHost is a name server that the parent of a platform zone may list.
type expectedNameServer struct {
	name        zone.Name
	addresses   []netip.Addr
	required    bool   // it must
	moveCommand string // how to give it another address
}

// delegatedTo are authd's own name servers, and the secondaries that stay. A secondary belongs into the parent
// once it answers all platform zones.
func expectedNameServers(st state.State, apex zone.Name) (servers []expectedNameServer) {
	add := func(label string, addresses []netip.Addr, required bool, moveCommand string) {
		if name, err := apex.Child(label); err == nil { // such a name is not served either
			servers = append(servers, expectedNameServer{name, addresses, required, moveCommand})
		}
	}
	for s := range st.PlatformConfig().PublicServers() {
		add(s.Label, s.Addresses, true, "authd server set")
	}
	for s := range st.PlatformConfig().Secondaries() {
		if s.DeletingSince == 0 {
			add(s.Name, s.Addresses, st.PlatformConfig().IsInNSRRset(s, apex), "authd server set")
		}
	}
	return servers
}

func glueAddresses(s zone.ParentServer, name zone.Name) (addrs []netip.Addr) {
	for _, g := range s.Glue {
		if g.Name == name {
			addrs = append(addrs, g.Address)
		}
	}
	return addrs
}

// addressList is a set of addresses for people, always in one order.
func formatAddresses(addrs []netip.Addr) string {
	if len(addrs) == 0 {
		return "no address"
	}
	sorted := slices.SortedFunc(slices.Values(addrs), netip.Addr.Compare)
	texts := make([]string, len(sorted))
	for i, a := range sorted {
		texts[i] = a.String()
	}
	return strings.Join(texts, " ")
}

// lame finds addresses that authd has and at which something else answers.
func (c *ParentCheck) findLameServers(st state.State, hosts []zone.ParentHost) {
	for _, s := range expectedNameServers(st, c.Zone) {
		name := s.name
		for _, h := range hosts {
			if !s.required || !slices.Contains(s.addresses, h.Address) {
				continue
			}
			if h.QueryProblem != "" {
				c.UnreachableServers = append(c.UnreachableServers, unreachableServer{name, h.Address})
				c.Notes = append(c.Notes, fmt.Sprintf("%s (%s) gave no answer to this node, but may still answer others: %s", h.Address, name.Host(), oneLine(h.QueryProblem)))
			} else if problem := foreignServerProblem(st, c.Zone, h); problem != "" {
				c.Differences = append(c.Differences, ParentDifference{differenceLame, name, problem, "nothing at the registrar: see what answers there, or move the name with " + s.moveCommand})
			}
		}
	}
}

// CheckParent compares a platform zone with its parent now. There is one check of a zone at a
// time: whoever asks meanwhile gets what that one finds, READ-ONLY. So nobody can make this
// node send more queries by asking more often.
func (l *Leader) CheckParent(ctx context.Context, apex zone.Name) ParentCheck {
	check := l.parentFlights.DoChan(string(apex), func() (any, error) {
		// It goes on where the one who asked first has gone away: others wait for it.
		c := l.runParentCheck(apex)
		if t := l.term.Load(); t != nil && c.resolvable {
			t.parents.resolvedZones.Store(apex, true)
		}
		return c, nil
	})
	select {
	case res := <-check:
		return res.Val.(ParentCheck)
	case <-ctx.Done():
		return ParentCheck{Zone: apex, Status: parentStatusUnknown, Detail: "the check of the parent has not ended yet: " + ctx.Err().Error()}
	}
}

func (l *Leader) runParentCheck(apex zone.Name) ParentCheck {
	c := ParentCheck{Zone: apex, Status: parentStatusNone}
	switch {
	case l.cfg.Node.State().Settings().VerificationDisabled:
		c.Detail = "this is a cluster to try things with (authd dev): nothing is delegated to it"
		return c
	case l.cfg.QueryParent == nil:
		c.Detail = "this node does not ask"
		return c
	}
	ctx, cancel := context.WithTimeout(context.Background(), parentCheckTimeout)
	defer cancel()
	view, err := l.cfg.QueryParent(ctx, apex)
	if err != nil {
		c.Status, c.Detail = parentStatusUnknown, oneLine(err.Error())
		return c
	}
	st := l.cfg.Node.State()
	l.queryUnlistedAddresses(ctx, st, apex, &view)
	l.querySigningSecondary(ctx, st, apex, &view)
	return compareParent(st, apex, view, l.cfg.Now())
}

// parentChecks are the leader's checks of parents. Another leader begins anew, within half a minute.
type parentChecker struct {
	term *term
	// reached has the zones that some check found, also one that somebody asked for, as "authd start" does.
	resolvedZones sync.Map

	mu    sync.Mutex // guards zones
	zones map[zone.Name]*parentHistory
}

// checkedParent is one platform zone.
type parentHistory struct {
	nextCheckAt time.Time
	// last is the last check that got an answer. A difference counts only if the check before found
	// it, too, because a change at the parent zone reaches its servers one after the other.
	last          ParentCheck
	confirmed     []ParentDifference
	unknownReason string    // why nobody answered last time; empty: somebody did
	unknownSince  time.Time // since when that is so
	health        zoneHealth
}

func (pc *parentChecker) run() {
	for {
		if pc.term.Node.State().Settings().VerificationDisabled {
			pc.mu.Lock()
			pc.zones = nil
			pc.mu.Unlock()
		} else {
			for _, apex := range pc.dueZones(pc.term.Now()) {
				c := pc.term.leader.CheckParent(pc.term.ctx, apex)
				c.resolvableElsewhere = c.DownReason != "" && pc.resolvesOnHelper(apex)
				pc.recordCheck(c, pc.term.Now())
			}
			pc.commitZoneStatus(pc.term.Now())
		}
		select {
		case <-time.After(parentPollInterval):
		case <-pc.term.ctx.Done():
			return
		}
	}
}

// due are the zones whose turn it is; it takes new ones in and forgets those that are gone.
func (pc *parentChecker) dueZones(now time.Time) (list []zone.Name) {
	pc.mu.Lock()
	defer pc.mu.Unlock()
	old := pc.zones
	pc.zones = make(map[zone.Name]*parentHistory)
	for p := range pc.term.Node.State().PlatformConfig().AllZones() {
		z := old[p.Apex]
		if z == nil {
			z = &parentHistory{nextCheckAt: now.Add(pc.randomFraction(maxParentStartDelay))}
		}
		pc.zones[p.Apex] = z
		if !now.Before(z.nextCheckAt) {
			list = append(list, p.Apex)
		}
	}
	return list
}

// part is a part of a time by chance, so that clusters do not ask in step.
func (pc *parentChecker) randomFraction(d time.Duration) time.Duration {
	var b [1]byte
	_, _ = pc.term.Random.Read(b[:]) // without it they ask in step
	return d * time.Duration(b[0]) / 256
}

// note keeps what a check found.
func (pc *parentChecker) recordCheck(c ParentCheck, now time.Time) {
	pc.mu.Lock()
	defer pc.mu.Unlock()
	z := pc.zones[c.Zone]
	if z == nil {
		return // removed meanwhile
	}
	z.nextCheckAt = now.Add(parentCheckInterval - parentCheckInterval/5 + pc.randomFraction(2*parentCheckInterval/5))
	z.health.recordCheck(c, now)
	if c.Status == parentStatusUnknown {
		if z.unknownReason == "" {
			z.unknownSince = now
		}
		z.unknownReason = c.Detail
		return
	}
	z.unknownReason, z.confirmed = "", nil
	for _, d := range c.Differences {
		if slices.ContainsFunc(z.last.Differences, func(b ParentDifference) bool { return b.Kind == d.Kind && b.Name == d.Name }) {
			z.confirmed = append(z.confirmed, d)
		}
	}
	z.last = c
}

// foundElsewhere says whether another node finds a zone that this one does not.
func (pc *parentChecker) resolvesOnHelper(apex zone.Name) bool {
	ctx, cancel := context.WithTimeout(pc.term.ctx, parentCheckTimeout)
	defer cancel()
	var r helperReply
	return pc.term.Node.CallHelper(ctx, 0, helperRequest{Zone: apex}, &r) && r.ZoneResolves
}

// names says who names a name server of a platform zone to resolvers, as far as the zone's parent goes; empty: the
// parent does not. If nobody answered yet, it counts as named.
func (pc *parentChecker) delegationReference(apex, server zone.Name) string {
	if pc.term.QueryParent == nil || pc.term.Node.State().Settings().VerificationDisabled {
		return ""
	}
	pc.mu.Lock()
	defer pc.mu.Unlock()
	z := pc.zones[apex]
	if z == nil || z.last.Status == "" {
		return parentNotCheckedMessage
	}
	for _, s := range z.last.Servers {
		if slices.Contains(s.NS, server) {
			return "the parent zone " + z.last.Parent.Host() + " lists it: remove it at the registrar"
		}
	}
	return ""
}

// wrong is what is wrong with how the world finds the platform zones.
func (pc *parentChecker) issues(now time.Time) (list []cluster.Issue) {
	pc.mu.Lock()
	defer pc.mu.Unlock()
	st := pc.term.Node.State()
	for p := range st.PlatformConfig().AllZones() {
		z := pc.zones[p.Apex]
		if z == nil {
			continue
		}
		apex := p.Apex.Host()
		list = append(list, pc.deadAddressIssues(st, p.Apex, z.last.UnreachableServers)...)
		// A node behind NAT may never reach its own public addresses. So silence counts only if some node once did.
		down := z.health.numDown >= zoneDownThreshold && now.Sub(z.health.checkedAt) < zoneHealthTTL
		if down && (p.HasResolved || !z.last.onlyUnreachable) {
			list = append(list, cluster.Issue{Code: "zone_not_found", Subject: apex, BreaksMail: p.HasResolved && !z.last.resolvableElsewhere, Message: "receivers do not find " + apex + ": " + z.last.DownReason})
		} else if z.unknownReason != "" && now.Sub(z.unknownSince) >= parentUnreachableTimeout {
			list = append(list, cluster.Issue{Code: "parents", Subject: apex, Since: z.unknownSince.Unix(), Message: fmt.Sprintf("no server of the parent zone of %s has answered for a day: %s", apex, z.unknownReason)})
		} else if len(z.confirmed) > 0 {
			d := z.confirmed[0]
			list = append(list, cluster.Issue{Code: "parents", Subject: apex, Message: fmt.Sprintf("the parent zone of %s differs: %s: %s", apex, d.Name.Host(), d.Message)})
		} else if down && !z.last.resolvableElsewhere {
			list = append(list, cluster.Issue{Code: "zone_unknown", Subject: apex, Message: "nobody knows whether receivers find " + apex + ": no node has ever reached its public addresses. Behind NAT, that is normal"})
		}
	}
	return list
}

// addressless are the nodes' names at addresses of machines that are lost: nothing answers there, and it is no node's address. Where no name
// has the address of a node, as behind NAT, nobody can tell.
func (pc *parentChecker) deadAddressIssues(st state.State, apex zone.Name, unreachable []unreachableServer) (list []cluster.Issue) {
	isNodeAddr := map[netip.Addr]bool{}
	for _, n := range pc.term.Serving.List() {
		if addrPort, err := netip.ParseAddrPort(n.Address); err == nil {
			isNodeAddr[addrPort.Addr()] = true
		}
	}
	anyNodeAddr := false
	for s := range st.PlatformConfig().PublicServers() {
		anyNodeAddr = anyNodeAddr || slices.ContainsFunc(s.Addresses, func(a netip.Addr) bool { return isNodeAddr[a] })
		isAlive := func(a netip.Addr) bool {
			return isNodeAddr[a] || !slices.ContainsFunc(unreachable, func(s unreachableServer) bool { return s.Address == a })
		}
		if !slices.ContainsFunc(s.Addresses, isAlive) {
			list = append(list, cluster.Issue{Code: "server_address", Subject: s.Label,
				Message: fmt.Sprintf("%s.%s has the address %s, where nothing answers, so many look-ups are slow or fail", s.Label, apex.Host(), s.Addresses[0])})
		}
	}
	if !anyNodeAddr {
		return nil
	}
	return list
}
