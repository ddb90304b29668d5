package leader

import (
	"context"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/cluster/state"
	"authd/cluster/state/platform"
	"authd/zone"
)

const (
	rightDS, otherDS = "1 13 2 AA", "2 13 2 BB"
	unsigned         = -1
)

// signedZone is p-dns.test, which face1 signs and face2 copies.
type signedZone struct {
	ds, fitting []string
	noKeys      string
	wanted      string        // the DS record that face1 asks for
	public      bool          // the nodes are not hidden
	also        string        // what the parent lists beside the secondaries
	covered     time.Duration // how long resolvers have found secondaries alone; 0: three days
	left        int           // days that the signatures at face2 have left; 0: ten
	silent      string        // why face2 does not answer
	lacking     string        // who lacks the key
}

func (z signedZone) check(t *testing.T) ParentCheck {
	t.Helper()
	_, n := newLeader(t, func(*Config) {})
	apex, delegation := parseName(t, "p-dns.test."), "face1=203.0.113.1 face2=203.0.113.2 "+z.also
	for i, label := range []string{"face1", "face2"} {
		add := addBackup().(platform.PutSecondary)
		add.Name, add.Addresses, add.ServesDelegated, add.SignsZones = label, []netip.Addr{netip.AddrFrom4([4]byte{203, 0, 113, byte(i + 1)})}, true, i == 0
		add.Secret.Name = platform.SecondarySecretName(label)
		n.apply(add, platform.RecordSecondaryStatus{Name: label, Listed: new(true)})
	}
	if z.public {
		delegation += bothServers
	} else {
		settings := n.State().Settings()
		settings.HiddenNodes = true
		n.apply(state.SetSettings{Settings: settings}, platform.RecordParentStatus{Apex: apex, FullySigned: true})
	}
	if z.covered == 0 {
		z.covered = 72 * time.Hour
	}
	now := time.Unix(n.State().Time(), 0).Add(z.covered)
	host := func(address string, days int) zone.ParentHost {
		h := zone.ParentHost{Address: netip.MustParseAddr(address), Primary: parseName(t, "face1.p-dns.test.")}
		if days != unsigned {
			h.SignedUntil = now.AddDate(0, 0, days).Unix()
		}
		return h
	}
	if z.left == 0 {
		z.left = 10
	}
	said := parentSays(t, delegation)
	said.DS = z.ds
	face2 := host("203.0.113.2", z.left)
	if z.silent != "" {
		face2 = zone.ParentHost{Address: face2.Address, QueryProblem: z.silent}
	}
	return compareParent(n.State(), apex, zone.ParentView{
		ValidationProblem: z.lacking,
		Parent:            parseName(t, "test."), Servers: []zone.ParentServer{said}, MatchingDS: z.fitting, KeysProblem: z.noKeys, RequestedDS: z.wanted,
		Hosts: []zone.ParentHost{host("203.0.113.1", 10)}, OperatorHosts: []zone.ParentHost{face2},
	}, now)
}

// A DS record that fits a key of the server that signs is right. Any other makes resolvers refuse all answers, and is told.
func TestDSRecordsAreComparedWithTheKeysOfTheServerThatSigns(t *testing.T) {
	right, other := []string{rightDS}, []string{otherDS}
	for name, c := range map[string]struct {
		zone   signedZone
		status string
		down   bool
		says   string
	}{
		"it fits":                        {zone: signedZone{ds: right, fitting: right}, status: parentSame},
		"there is none yet":              {zone: signedZone{fitting: right}, status: parentSame, says: "enter DS " + rightDS},
		"none, and public nodes":         {zone: signedZone{fitting: right, public: true}, status: parentSame, says: "hide the nodes before"},
		"it fits, public nodes":          {zone: signedZone{ds: right, fitting: right, public: true}, status: parentDiffers, says: "hide the nodes with"},
		"an old one beside it":           {zone: signedZone{ds: []string{rightDS, otherDS}, fitting: right}, status: parentDiffers, says: otherDS + " fits no key of the zone any more"},
		"another one alone":              {zone: signedZone{ds: other, fitting: right}, status: parentDiffers, down: true, says: "enter DS " + rightDS + " in its place"},
		"two keys, the new one is young": {zone: signedZone{ds: right, fitting: []string{otherDS, rightDS}, wanted: rightDS}, status: parentSame},
		"two keys, all know both": {zone: signedZone{ds: right, fitting: []string{rightDS, otherDS}, wanted: otherDS}, status: parentSame,
			says: "enter DS " + otherDS + " in place of the old"},
		"two keys, and the new DS record": {zone: signedZone{ds: other, fitting: []string{rightDS, otherDS}, wanted: otherDS}, status: parentSame},
		"the parent has another digest":   {zone: signedZone{ds: []string{"1 13 4 CC"}, fitting: []string{rightDS, "1 13 4 CC"}, wanted: rightDS}, status: parentSame},
		"the signer does not tell":        {zone: signedZone{ds: other, noKeys: "no reply"}, status: parentSame, says: "no reply"},
		"another one, too early":          {zone: signedZone{ds: other, fitting: right, covered: time.Hour}, status: parentDiffers, down: true, says: "refuse every answer: remove it"},
		"a face without signatures": {zone: signedZone{ds: right, fitting: right, left: unsigned}, status: parentDiffers,
			says: "203.0.113.2 answers without signatures"},
		"old signatures, and the signer is silent": {zone: signedZone{ds: right, noKeys: "no reply", left: 5}, status: parentDiffers,
			says: "the signatures at 203.0.113.2 are old"},
	} {
		got := c.zone.check(t)
		text := got.Detail + strings.Join(got.Notes, "; ")
		for _, d := range got.Differences {
			text += d.Message + ": " + d.Remedy
		}
		if c.says == "" && text != "" {
			t.Errorf("%s: %s", name, text)
		}
		if got.Status != c.status || got.DownReason != "" != c.down || !strings.Contains(text, c.says) {
			t.Errorf("%s: %s, down %q: %s", name, got.Status, got.DownReason, text)
		}
	}
}

// If the DS record came while resolvers still get answers without signatures, they would refuse these.
func TestDSRecordIsShownWhenAllAnswersAreSigned(t *testing.T) {
	for name, c := range map[string]struct {
		zone signedZone
		says string // empty: the DS record is shown
	}{
		"all is done":                        {},
		"the nodes were hidden an hour ago":  {signedZone{covered: time.Hour}, "resolvers may know answers without signatures until 20"},
		"and two days ago":                   {signedZone{covered: secondaryForgotten}, ""},
		"the parent lists a node":            {signedZone{also: "ns1=192.0.2.53"}, "the parent lists ns1.p-dns.test, which does not sign"},
		"the parent lists somebody else":     {signedZone{also: "ns.old.example."}, "the parent lists ns.old.example"},
		"a secondary has an unsigned copy":   {signedZone{left: unsigned}, "the secondary face2 gives no valid signature at 203.0.113.2"},
		"a secondary does not answer":        {signedZone{silent: "i/o timeout"}, "the secondary face2 does not answer at 203.0.113.2: i/o timeout"},
		"a secondary lacks the key":          {signedZone{lacking: "face2 lacks it"}, "face2 lacks it"},
		"a secondary has a copy that is old": {signedZone{left: -2}, "the secondary face2 gives no valid signature at 203.0.113.2"},
	} {
		c.zone.fitting = []string{rightDS}
		got := c.zone.check(t)
		if shown := len(got.DS) > 0; shown != (c.says == "") || strings.Contains(got.Detail, rightDS) != shown || !strings.Contains(got.Detail, c.says) {
			t.Errorf("%s: DS %q: %s", name, got.DS, got.Detail)
		}
	}
}

// If a secondary has an old copy, resolvers would refuse its answers by the DS record of a new key.
func TestDSRecordOfANewKeyWaitsForEachSecondary(t *testing.T) {
	keys, wanted := map[string][]string{"203.0.113.1": {rightDS, otherDS}}, otherDS
	l, n := newLeader(t, func(c *Config) {
		c.QueryDS = func(_ context.Context, at netip.Addr, _ zone.Name) ([]string, string, error) {
			return keys[at.String()], wanted, nil
		}
	})
	for i, label := range []string{"face1", "face2"} {
		add := addBackup().(platform.PutSecondary)
		add.Name, add.Addresses, add.SignsZones = label, []netip.Addr{netip.AddrFrom4([4]byte{203, 0, 113, byte(i + 1)})}, i == 0
		add.Secret.Name = platform.SecondarySecretName(label)
		n.apply(add, platform.RecordSecondaryStatus{Name: label, Listed: new(true)})
	}
	for _, c := range []struct {
		copied             []string // the keys that face2 has
		asks, want, reason string
	}{
		{[]string{rightDS}, otherDS, "", ""},
		{[]string{rightDS, otherDS}, otherDS, otherDS, ""},
		{[]string{otherDS}, "", "", "face2 has an old copy at 203.0.113.2"}, // Knot asks for no DS record once it is there
		{nil, otherDS, "", "face2 has an old copy at 203.0.113.2"},
	} {
		keys["203.0.113.2"], wanted = c.copied, c.asks
		var view zone.ParentView
		l.askSigner(t.Context(), n.State(), parseName(t, "p-dns.test."), &view)
		if view.RequestedDS != c.want || len(view.MatchingDS) != 2 || !strings.Contains(view.ValidationProblem, c.reason) || c.reason == "" && view.ValidationProblem != "" {
			t.Errorf("%+v: wanted is %q, lacking %q", c, view.RequestedDS, view.ValidationProblem)
		}
	}
}

// Signatures that have ended take a zone away as surely as a server that is off.
func TestZoneWhoseSignaturesEndedIsDown(t *testing.T) {
	_, n := newLeader(t, func(*Config) {})
	now := time.Now()
	said := parentSays(t, bothServers)
	for _, c := range []struct {
		ds   []string
		left time.Duration
		down bool
	}{{nil, -time.Hour, false}, {[]string{rightDS}, time.Hour, false}, {[]string{rightDS}, -time.Hour, true}} {
		said.DS = c.ds
		view := zone.ParentView{MatchingDS: []string{rightDS}, Servers: []zone.ParentServer{said}, Hosts: []zone.ParentHost{
			{Address: netip.MustParseAddr("192.0.2.53"), Primary: parseName(t, "ns1.p-dns.test."), SignedUntil: now.Add(c.left).Unix()}}}
		if got := compareParent(n.State(), parseName(t, "p-dns.test."), view, now); got.DownReason != "" != c.down || got.up == c.down {
			t.Errorf("DS %q, signatures end in %s: down %q", c.ds, c.left, got.DownReason)
		}
	}
}

// Whoever had hidden nodes before has given answers without signatures until now.
func TestTwoDaysWithoutOtherNameServersBeginWithTheSignatures(t *testing.T) {
	l, n := newLeader(t, func(*Config) {})
	face := addBackup().(platform.PutSecondary)
	face.ServesDelegated = true
	n.apply(face, platform.RecordSecondaryStatus{Name: face.Name, Listed: new(true)})
	other := addBackup().(platform.PutSecondary)
	other.Name, other.Addresses, other.ServesDelegated, other.Secret.Name = "backup2", []netip.Addr{netip.MustParseAddr("203.0.113.54")}, true, platform.SecondarySecretName("backup2")
	n.apply(other, platform.RecordSecondaryStatus{Name: other.Name, Listed: new(true)})
	settings := n.State().Settings()
	settings.HiddenNodes = true
	n.apply(state.SetSettings{Settings: settings})
	w := l.term.Load().parents
	w.due(time.Now())
	w.note(ParentCheck{Zone: parseName(t, "p-dns.test."), Status: parentSame, Servers: []zone.ParentServer{parentSays(t, "backup1=203.0.113.53")}}, time.Now())
	if notes := w.above(n.State()); len(notes) != 0 {
		t.Errorf("nobody signs, and the two days begin: %+v", notes)
	}
	face.SignsZones, face.Secret = true, nil
	n.apply(face)
	if notes := w.above(n.State()); len(notes) != 1 || !notes[0].FullySigned {
		t.Errorf("backup1 signs, and the two days do not begin: %+v", notes)
	}
}

// The next leader has to know it, too.
func TestMachineRemembersADSRecordForTwoDays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, n := newLeader(t, func(c *Config) { c.Now = time.Now })
		apex, w := parseName(t, "p-dns.test."), l.term.Load().parents
		signer := addBackup().(platform.PutSecondary)
		signer.SignsZones = true
		n.apply(signer)
		w.due(time.Now())
		check := func(ds ...string) time.Time {
			said := parentSays(t, bothServers)
			said.DS = ds
			w.note(ParentCheck{Zone: apex, Status: parentSame, Servers: []zone.ParentServer{said}}, time.Now())
			w.tellMachine(time.Now())
			return rememberedDS(n.State(), apex, time.Now())
		}
		if until := check(); !until.IsZero() {
			t.Errorf("there was never one, and it is remembered until %s", until)
		}
		if check(rightDS).IsZero() {
			t.Error("there is one, and nobody remembers it")
		}
		time.Sleep(time.Hour)
		gone := time.Now()
		for _, c := range []struct {
			after time.Duration
			until time.Time
		}{{0, gone.Add(secondaryForgotten)}, {47 * time.Hour, gone.Add(secondaryForgotten)}, {time.Hour, time.Time{}}} {
			time.Sleep(c.after)
			if until := check(); !until.Equal(c.until) {
				t.Errorf("%s after it went, it is remembered until %s, want %s", time.Since(gone), until, c.until)
			}
		}
		if n.entryCount() != 2 {
			t.Errorf("%d log entries", n.entryCount())
		}
	})
}
