package nameservers

import (
	"context"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/internal/leader/leadertest"
	"authd/state"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

const (
	currentDSRecord, otherDS = "1 13 2 AA", "2 13 2 BB"
	signatureDaysUnsigned    = -1
)

// A signedZoneCase describes the DNSSEC situation of p-dns.test, which the secondary face1 signs
// and the secondary face2 transfers.
type signedZoneCase struct {
	parentDS, matchingDS []string
	dnskeyQueryProblem   string
	requestedDS          string        // the DS record that face1 requests
	nodesPublic          bool          // the nodes are not hidden
	extraNS              string        // name servers that the parent lists besides the secondaries
	fullySignedFor       time.Duration // how long only the secondaries have been listed; 0 means three days
	signatureDaysLeft    int           // remaining validity of face2's signatures; 0 means ten days
	queryProblem         string        // why face2 does not answer
	validationProblem    string        // describes a secondary that lacks the key
}

func (z signedZoneCase) compareWithParent(t *testing.T) ParentCheck {
	t.Helper()
	n := leadertest.NewNode(t, state.MaxStorageVersion)
	apex := parseName(t, "p-dns.test.")
	delegation := "face1=203.0.113.1 face2=203.0.113.2 " + z.extraNS
	for i, label := range []string{"face1", "face2"} {
		add := leadertest.PutSecondary().(platform.PutSecondary)
		add.Name = label
		add.Addresses = []netip.Addr{netip.AddrFrom4([4]byte{203, 0, 113, byte(i + 1)})}
		add.ServesDelegatedZones = true
		add.SignsZones = i == 0
		add.Secret.Name = platform.SecondarySecretName(label)
		n.Apply(add, platform.RecordSecondaryStatus{Name: label, ListedInNS: new(true)})
	}
	if z.nodesPublic {
		delegation += leadertest.DefaultDelegation
	} else {
		settings := n.State().Settings()
		settings.HideNodesBehindSecondaries = true
		n.Apply(state.SetSettings{Settings: settings}, platform.RecordParentStatus{Apex: apex, AllServersSign: true})
	}
	if z.fullySignedFor == 0 {
		z.fullySignedFor = 72 * time.Hour
	}
	now := time.Unix(n.State().Time(), 0).Add(z.fullySignedFor)
	host := func(address string, days int) zone.ParentHost {
		h := zone.ParentHost{Address: netip.MustParseAddr(address), Primary: parseName(t, "face1.p-dns.test.")}
		if days != signatureDaysUnsigned {
			h.SignedUntil = now.AddDate(0, 0, days).Unix()
		}
		return h
	}
	if z.signatureDaysLeft == 0 {
		z.signatureDaysLeft = 10
	}
	parent := leadertest.ParentServerWith(t, delegation)
	parent.DS = z.parentDS
	face2 := host("203.0.113.2", z.signatureDaysLeft)
	if z.queryProblem != "" {
		face2 = zone.ParentHost{Address: face2.Address, QueryProblem: z.queryProblem}
	}
	return compareParentWithConfig(n.State(), apex, zone.ParentView{
		ValidationProblem: z.validationProblem,
		Parent:            parseName(t, "test."),
		Servers:           []zone.ParentServer{parent},
		MatchingDS:        z.matchingDS,
		KeysProblem:       z.dnskeyQueryProblem,
		RequestedDS:       z.requestedDS,
		Hosts:             []zone.ParentHost{host("203.0.113.1", 10)},
		OperatorHosts:     []zone.ParentHost{face2},
	}, now)
}

// A DS record that matches a key of the signing secondary is correct. Any other can make resolvers
// reject all answers, and must be reported.
func TestParentDSIsComparedWithSigningKeys(t *testing.T) {
	current := []string{currentDSRecord}
	other := []string{otherDS}
	for name, c := range map[string]struct {
		zone     signedZoneCase
		status   ParentStatus
		down     bool
		wantText string
	}{
		"matching DS": {
			zone:   signedZoneCase{parentDS: current, matchingDS: current},
			status: ParentStatusSame,
		},
		"no DS yet": {
			zone:     signedZoneCase{matchingDS: current},
			status:   ParentStatusSame,
			wantText: "add DS " + currentDSRecord,
		},
		"no DS, public nodes": {
			zone:     signedZoneCase{matchingDS: current, nodesPublic: true},
			status:   ParentStatusSame,
			wantText: "hidden primaries before",
		},
		"matching DS, public nodes": {
			zone:     signedZoneCase{parentDS: current, matchingDS: current, nodesPublic: true},
			status:   ParentStatusDiffers,
			wantText: "hide the nodes with",
		},
		"matching and obsolete DS": {
			zone:     signedZoneCase{parentDS: []string{currentDSRecord, otherDS}, matchingDS: current},
			status:   ParentStatusDiffers,
			wantText: otherDS + " no longer matches a key of the zone",
		},
		"only obsolete DS": {
			zone:     signedZoneCase{parentDS: other, matchingDS: current},
			status:   ParentStatusDiffers,
			down:     true,
			wantText: "replace it with DS " + currentDSRecord,
		},
		"rollover, new key not yet propagated": {
			zone: signedZoneCase{
				parentDS:    current,
				matchingDS:  []string{otherDS, currentDSRecord},
				requestedDS: currentDSRecord,
			},
			status: ParentStatusSame,
		},
		"rollover, new key propagated": {
			zone: signedZoneCase{
				parentDS:    current,
				matchingDS:  []string{currentDSRecord, otherDS},
				requestedDS: otherDS,
			},
			status:   ParentStatusSame,
			wantText: "replace the old DS record with DS " + otherDS,
		},
		"rollover, new DS published": {
			zone: signedZoneCase{
				parentDS:    other,
				matchingDS:  []string{currentDSRecord, otherDS},
				requestedDS: otherDS,
			},
			status: ParentStatusSame,
		},
		"DS with another digest type": {
			zone: signedZoneCase{
				parentDS:    []string{"1 13 4 CC"},
				matchingDS:  []string{currentDSRecord, "1 13 4 CC"},
				requestedDS: currentDSRecord,
			},
			status: ParentStatusSame,
		},
		"signing secondary does not answer": {
			zone:     signedZoneCase{parentDS: other, dnskeyQueryProblem: "no reply"},
			status:   ParentStatusSame,
			wantText: "no reply",
		},
		"obsolete DS, too early for a new one": {
			zone:     signedZoneCase{parentDS: other, matchingDS: current, fullySignedFor: time.Hour},
			status:   ParentStatusDiffers,
			down:     true,
			wantText: "reject every answer: delete it",
		},
		"secondary without signatures": {
			zone:     signedZoneCase{parentDS: current, matchingDS: current, signatureDaysLeft: signatureDaysUnsigned},
			status:   ParentStatusDiffers,
			wantText: "203.0.113.2 returns unsigned answers",
		},
		"expiring signatures, signing secondary down": {
			zone:     signedZoneCase{parentDS: current, dnskeyQueryProblem: "no reply", signatureDaysLeft: 5},
			status:   ParentStatusDiffers,
			wantText: "the signatures at 203.0.113.2 are not being refreshed",
		},
	} {
		got := c.zone.compareWithParent(t)
		text := got.Detail + strings.Join(got.Notes, "; ")
		for _, d := range got.Differences {
			text += d.Message + ": " + d.Remedy
		}
		if c.wantText == "" && text != "" {
			t.Errorf("%s: got messages %s, want none", name, text)
		}
		if got.Status != c.status || got.downReason != "" != c.down || !strings.Contains(text, c.wantText) {
			t.Errorf("%s: status %s, down reason %q, messages %q; want status %s, down = %t, messages containing %q",
				name, got.Status, got.downReason, text, c.status, c.down, c.wantText)
		}
	}
}

// If the DS record were published while resolvers can still get unsigned answers, they would reject
// those answers.
func TestDSIsOfferedOnlyWhenFullySigned(t *testing.T) {
	for name, c := range map[string]struct {
		zone     signedZoneCase
		wantText string // empty if the DS record is offered
	}{
		"ready": {},
		"nodes hidden an hour ago": {signedZoneCase{fullySignedFor: time.Hour},
			"resolvers may cache unsigned answers until 20"},
		"nodes hidden two days ago": {signedZoneCase{fullySignedFor: assumedDelegationTTL}, ""},
		"parent lists a node": {signedZoneCase{extraNS: "ns1=192.0.2.53"},
			"the delegation includes ns1.p-dns.test, which serves the zone unsigned"},
		"parent lists a foreign server": {signedZoneCase{extraNS: "ns.old.example."},
			"the delegation includes ns.old.example"},
		"secondary has an unsigned copy": {signedZoneCase{signatureDaysLeft: signatureDaysUnsigned},
			"secondary face2 returns no valid signature at 203.0.113.2"},
		"secondary does not answer": {signedZoneCase{queryProblem: "i/o timeout"},
			"secondary face2 is unreachable at 203.0.113.2: i/o timeout"},
		"secondary lacks the key": {signedZoneCase{validationProblem: "face2 lacks it"}, "face2 lacks it"},
		"secondary has expired signatures": {signedZoneCase{signatureDaysLeft: -2},
			"secondary face2 returns no valid signature at 203.0.113.2"},
	} {
		c.zone.matchingDS = []string{currentDSRecord}
		got := c.zone.compareWithParent(t)
		shown := len(got.DS) > 0
		if shown != (c.wantText == "") || strings.Contains(got.Detail, currentDSRecord) != shown ||
			!strings.Contains(got.Detail, c.wantText) {
			t.Errorf("%s: DS = %q, Detail = %q; want DS offered = %t and Detail containing %q",
				name, got.DS, got.Detail, c.wantText == "", c.wantText)
		}
	}
}

// If a secondary has an old copy of the zone, the DS record of a new key would make resolvers
// reject its answers.
func TestNewDSWaitsForAllSecondaries(t *testing.T) {
	keys := map[string][]string{"203.0.113.1": {currentDSRecord, otherDS}}
	requestedDS := otherDS
	l, n := newJobsAndNode(t, func(c *testConfig) {
		c.QueryDS = func(_ context.Context, addr netip.Addr, _ dnsdata.Name) ([]string, string, error) {
			return keys[addr.String()], requestedDS, nil
		}
	})
	for i, label := range []string{"face1", "face2"} {
		add := leadertest.PutSecondary().(platform.PutSecondary)
		add.Name = label
		add.Addresses = []netip.Addr{netip.AddrFrom4([4]byte{203, 0, 113, byte(i + 1)})}
		add.SignsZones = i == 0
		add.Secret.Name = platform.SecondarySecretName(label)
		n.Apply(add, platform.RecordSecondaryStatus{Name: label, ListedInNS: new(true)})
	}
	for _, c := range []struct {
		face2Keys               []string // DS records that match face2's keys
		requested, want, reason string
	}{
		{[]string{currentDSRecord}, otherDS, "", ""},
		{[]string{currentDSRecord, otherDS}, otherDS, otherDS, ""},
		{[]string{otherDS}, "", "", "face2 serves an outdated copy at 203.0.113.2"}, // Knot requests no DS record once the parent has it
		{nil, otherDS, "", "face2 serves an outdated copy at 203.0.113.2"},
	} {
		keys["203.0.113.2"] = c.face2Keys
		requestedDS = c.requested
		var view zone.ParentView
		l.querySigningSecondary(t.Context(), n.State(), parseName(t, "p-dns.test."), &view)
		if view.RequestedDS != c.want || len(view.MatchingDS) != 2 {
			t.Errorf("%+v: RequestedDS = %q with %d matching, want %q with 2",
				c, view.RequestedDS, len(view.MatchingDS), c.want)
		}
		if got := view.ValidationProblem; !strings.Contains(got, c.reason) || c.reason == "" && got != "" {
			t.Errorf("%+v: ValidationProblem = %q, want %q", c, got, c.reason)
		}
	}
}

// Expired signatures make a zone as unresolvable as a server that is down.
func TestZoneWithExpiredSignaturesIsDown(t *testing.T) {
	n := leadertest.NewNode(t, state.MaxStorageVersion)
	now := time.Now()
	parent := leadertest.ParentServerWith(t, leadertest.DefaultDelegation)
	for _, c := range []struct {
		ds       []string
		validity time.Duration
		down     bool
	}{
		{nil, -time.Hour, false},
		{[]string{currentDSRecord}, time.Hour, false},
		{[]string{currentDSRecord}, -time.Hour, true},
	} {
		parent.DS = c.ds
		view := zone.ParentView{
			MatchingDS: []string{currentDSRecord},
			Servers:    []zone.ParentServer{parent},
			Hosts: []zone.ParentHost{
				{
					Address:     netip.MustParseAddr("192.0.2.53"),
					Primary:     parseName(t, "ns1.p-dns.test."),
					SignedUntil: now.Add(c.validity).Unix(),
				}},
		}
		got := compareParentWithConfig(n.State(), parseName(t, "p-dns.test."), view, now)
		if got.downReason != "" != c.down || got.resolvable == c.down {
			t.Errorf("DS %q, signatures expiring in %s: downReason = %q, want down = %t",
				c.ds, c.validity, got.downReason, c.down)
		}
	}
}

// A platform whose nodes were already hidden has served unsigned answers until signing starts, so
// the two-day wait must start then.
func TestFullySignedPeriodStartsWithSigning(t *testing.T) {
	l, n := newJobsAndNode(t, func(*testConfig) {})
	first := leadertest.PutSecondary().(platform.PutSecondary)
	first.ServesDelegatedZones = true
	n.Apply(first, platform.RecordSecondaryStatus{Name: first.Name, ListedInNS: new(true)})
	other := leadertest.PutSecondary().(platform.PutSecondary)
	other.Name = "backup2"
	other.Addresses = []netip.Addr{netip.MustParseAddr("203.0.113.54")}
	other.ServesDelegatedZones = true
	other.Secret.Name = platform.SecondarySecretName("backup2")
	n.Apply(other, platform.RecordSecondaryStatus{Name: other.Name, ListedInNS: new(true)})
	settings := n.State().Settings()
	settings.HideNodesBehindSecondaries = true
	n.Apply(state.SetSettings{Settings: settings})
	checker := l.parents
	checker.dueZones(time.Now())
	checker.recordCheck(ParentCheck{
		Zone:    parseName(t, "p-dns.test."),
		Status:  ParentStatusSame,
		Servers: []zone.ParentServer{leadertest.ParentServerWith(t, "backup1=203.0.113.53")},
	}, time.Now())
	if changes := checker.parentStatusChanges(n.State()); len(changes) != 0 {
		t.Errorf("parentStatusChanges() without a signing secondary = %+v, want none", changes)
	}
	first.SignsZones, first.Secret = true, nil
	n.Apply(first)
	if changes := checker.parentStatusChanges(n.State()); len(changes) != 1 || !changes[0].AllServersSign {
		t.Errorf("parentStatusChanges() with a signing secondary = %+v, want one with AllServersSign", changes)
	}
}

// That the parent had a DS record is stored in the replicated state, because the next leader must
// know it too.
func TestRemovedDSIsRememberedForTwoDays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, n := newJobsAndNode(t, func(c *testConfig) { c.Now = time.Now })
		apex := parseName(t, "p-dns.test.")
		checker := l.parents
		signing := leadertest.PutSecondary().(platform.PutSecondary)
		signing.SignsZones = true
		n.Apply(signing)
		checker.dueZones(time.Now())
		check := func(ds ...string) time.Time {
			parent := leadertest.ParentServerWith(t, leadertest.DefaultDelegation)
			parent.DS = ds
			checker.recordCheck(ParentCheck{Zone: apex, Status: ParentStatusSame, Servers: []zone.ParentServer{parent}},
				time.Now())
			checker.commitZoneStatus(time.Now())
			return dsCachedUntil(n.State(), apex, time.Now())
		}
		if until := check(); !until.IsZero() {
			t.Errorf("dsCachedUntil() without any DS record = %s, want the zero time", until)
		}
		if check(currentDSRecord).IsZero() {
			t.Error("dsCachedUntil() with a DS record is the zero time, want a future time")
		}
		time.Sleep(time.Hour)
		removedAt := time.Now()
		for _, c := range []struct {
			after time.Duration
			until time.Time
		}{
			{0, removedAt.Add(assumedDelegationTTL)},
			{47 * time.Hour, removedAt.Add(assumedDelegationTTL)},
			{time.Hour, time.Time{}},
		} {
			time.Sleep(c.after)
			if until := check(); !until.Equal(c.until) {
				t.Errorf("dsCachedUntil() %s after the removal = %s, want %s", time.Since(removedAt), until, c.until)
			}
		}
		if n.ProposedCommandCount() != 2 {
			t.Errorf("got %d log entries, want 2", n.ProposedCommandCount())
		}
	})
}
