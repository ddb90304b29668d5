package state

import (
	"bytes"
	"encoding/binary"
	"flag"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"authd/cluster/state/accounts"
	"authd/cluster/state/audit"
	"authd/cluster/state/nodes"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

var update = flag.Bool("update", false, "write the snapshot and logs of the next release into testdata/history")

const history = "../../testdata/history"

// TestOldSnapshotsAndLogsOpen: what a released version wrote is read by this one,
// and a log replayed by this one gives the machine that the old one had. A
// release adds a pair of files; none is ever changed.
func TestOldSnapshotsAndLogsOpen(t *testing.T) {
	if *update {
		released, err := filepath.Glob(history + "/../releases/v*")
		if err != nil {
			t.Fatal(err)
		}
		next := strconv.Itoa(len(released) + 1)
		writeHistory(t, filepath.Join(history, "state-"+next))
		writeDrawn(t, filepath.Join(history, "state-"+next+".log"), filepath.Join(history, "drawn-"+next+".gz"))
	}
	snapshots, err := filepath.Glob(filepath.Join(history, "state-*.snapshot"))
	if err != nil || len(snapshots) == 0 {
		t.Fatalf("no snapshots in %s: %v", history, err)
	}
	for _, path := range snapshots {
		t.Run(filepath.Base(path), func(t *testing.T) {
			old, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			read, err := ReadSnapshot(bytes.NewReader(old))
			if err != nil {
				t.Fatal(err)
			}
			replayed := replay(t, strings.TrimSuffix(path, ".snapshot")+".log")
			if !bytes.Equal(snapshot(t, read), snapshot(t, replayed)) {
				t.Error("the log now gives another machine than the release that wrote it had: nodes of two releases would diverge")
			}
			checkMachine(t, read)
			if d, _ := read.SigningDomainFor(name("brought.test"), AnySender()); d == nil || d.ID != tok(5) {
				t.Errorf("%s signs for brought.test", idOfAny(d))
			}
			d, ok := read.Domain(tok(1))
			if !ok || len(read.ServedRRsets(d)) == 0 || !read.IsTombstoned(tok(4)) {
				t.Error("domains are missing")
			}
		})
	}
}

// replay applies a log file: lengths of four bytes, each with a batch.
func replay(t *testing.T, path string) State {
	t.Helper()
	m := Empty()
	for i, entries := range logged(t, path) {
		m, _, _ = m.Apply(uint64(i)+1, entries)
	}
	return m
}

func logged(t *testing.T, path string) (batches [][]Entry) {
	t.Helper()
	log, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for len(log) > 0 {
		size := binary.BigEndian.Uint32(log)
		entries, err := DecodeBatch(log[4 : 4+size])
		if err != nil {
			t.Fatalf("entry %d: %v", len(batches)+1, err)
		}
		batches, log = append(batches, entries), log[4+size:]
	}
	return batches
}

// rarer is one of each command that neither founding nor variety has.
func rarer(w *world) []Command {
	half := w.domain(tok(1)).Ring().Keys[0]
	asked := w.seen(tok(3), StatusFound, StatusMissing, StatusWrong)
	asked.Servers = []string{"ns.bound.test./192.0.2.7"}
	brought := material(3, "k2", "BBBB")
	brought.Imported = true
	signed := dedicated("acme").Spec
	signed.CosigningDomain = name("send.customer.test")
	invited := func(id string, n byte) Command { return nodes.InviteNode{Invitation: invitation(id, n, w.at+3600)} }
	return []Command{
		PatchDomain{ID: tok(1), Labels: &map[string]string{"plan": "gold"}},
		Reschedule{},
		ImportKey{tok(2), brought},
		accounts.SetAppearance{Appearance: accounts.Appearance{Name: "Acme", Color: "#1d56c9", Address: "https://setup.acme.example", Logo: "data:x"}, Tenant: ""},
		AddSetupLink{tok(2), w.at + day}, RevokeSetupLinks{tok(2)}, RequestSetupLink{tok(2)},
		DeleteDomain{ID: tok(2)},
		RestoreDomain{ID: tok(2)},
		asked,
		TransferDomain{tok(3), "zeta"},
		SetRecords{Domain: tok(1), Sets: []zone.RRset{rrset("www.send.customer.test", zone.TypeA, 300, "192.0.2.3")}},
		SetRecords{Apex: name("p-dns.test"), Replace: ReplaceListedValues, Sets: []zone.RRset{rrset("proof.p-dns.test", zone.TypeTXT, 300, "a", "b")}, Remove: [][]byte{{1, 'b'}}},
		SetRecords{Domain: tok(1), Replace: ReplaceAllTypes, Sets: []zone.RRset{rrset("www.send.customer.test", zone.TypeCNAME, 300, "cdn.example.")}},
		RecordClusterEvent{Event: "node.added", Node: "node-3", Address: "192.0.2.13:7301", Voter: true},
		nodes.SetCookieSecret{Secret: secretOf(1)},
		nodes.RecordKeyAccessHead{Node: "node-1", Seq: 5, Head: audit.Hash{5}, Repeats: 9},
		nodes.PutSecret{Secret: nodes.Secret{Name: nodes.RootSecretName, Sealed: bytes.Repeat([]byte{1}, keys.SealedOverhead+32)}},
		accounts.AddWebhook{Webhook: accounts.Webhook{ID: "h1", URL: "https://hooks.example/authd?key=abc", Tenant: "acme", Types: []string{"domain.*"}, Note: "help desk", After: 1}},
		accounts.AddWebhook{Webhook: accounts.Webhook{ID: "h2", URL: "https://hooks.example/all"}},
		accounts.RotateWebhookSecret{ID: "h1", FromGeneration: 1},
		accounts.RecordDeliveries{Cursors: []accounts.WebhookCursor{{ID: "h1", After: 2, FailingSince: 5}}},
		accounts.SetWebhook{ID: "h1", DisableReason: "the receiver says that it is gone (410)"},
		accounts.SetWebhook{ID: "h1", After: new(uint64(1))},
		accounts.RemoveWebhook{ID: "h2"},
		SetKEK{2},
		SetStorageVersion{Pin: new(true)}, SetStorageVersion{Pin: new(false)},
		Reseal{[]ResealedKey{{Domain: tok(1), Key: half.ID, OldPrefix: half.Sealed[:14], Sealed: under(2, half.Sealed)}}},
		RevokeKey{Domain: tok(3), Selector: "k2", Force: true},
		RotateKeys{Domain: tok(1), To: RotateEmergency, OldKeyAction: keys.ActionRevokeWhenSwitched, StoreCompromised: true},
		StartRotation{tok(90), RotationSpec{Scope: RotationScope{Tenant: "acme"}, Emergency: true, OldKeyAction: keys.ActionRevoke, CanaryStages: []uint8{50, 100}, Total: 3}},
		AdvanceRotation{tok(90)},
		ControlRotation{tok(90), VerbPause},
		nodes.SetCA{CA: nodes.CA{Certificate: []byte("certificate"), SealedKey: []byte("sealed")}},
		invited("node-4", 1), invited("node-5", 2),
		nodes.AdmitNode{ID: "node-4", Hash: [32]byte{1}},
		nodes.CloseInvitation{ID: "node-4"},
		nodes.MarkDown{Node: "node-3", Down: true},
		accounts.PatchTenant{ID: "acme", MaxDomains: new(uint32(500)), MaxBytes: new(uint32(1 << 20)), MaxChanges: new(uint32(7200)), FrameAncestors: new("https://app.acme.example"), Language: new("pt-BR")},
		accounts.SetAppearance{Appearance: accounts.Appearance{Name: "Initech", Help: "help@initech.example"}, Tenant: "acme"},
		accounts.RevokeAccessToken{ID: "a1"},
		accounts.EndSession{Session: accounts.EndedSession{Hash: [32]byte{1}, ExpiresAt: start + 1_000_000}},
		platform.PutNameServer{Label: "ns3", Addresses: []netip.Addr{netip.MustParseAddr("203.0.113.53")}},
		platform.RemoveNameServer{Label: "ns3"},
		platform.PutSecondary{Name: "backup", Addresses: []netip.Addr{netip.MustParseAddr("203.0.113.54")}, Secret: secondaryKey("backup", 1), ServesDelegated: false, SignsZones: false, Notify: nil},
		platform.PutSecondary{Name: "away", Addresses: []netip.Addr{netip.MustParseAddr("203.0.113.55")}, Secret: secondaryKey("away", 1), ServesDelegated: false, SignsZones: false, Notify: nil},
		platform.PutSecondary{Name: "backup", Addresses: []netip.Addr{netip.MustParseAddr("203.0.113.53")}},
		platform.RecordSecondaryStatus{Name: "backup", Listed: new(true)},
		platform.PutSecondary{Name: "backup", Addresses: []netip.Addr{netip.MustParseAddr("203.0.113.56")}},
		platform.RecordSecondaryStatus{Name: "backup", VerifiedAddresses: []netip.Addr{netip.MustParseAddr("203.0.113.56")}},
		platform.PutSecondary{Name: "backup", Addresses: []netip.Addr{netip.MustParseAddr("203.0.113.57")}},
		platform.RemoveSecondary{Name: "away"},
		RaiseSerial{name("p-dns.test"), uint32(w.at) + 1000},
		platform.PutPool{ID: "third", Spec: dedicated("acme").Spec}, platform.SetPoolTenant{Pool: "third", Tenant: "zeta"}, platform.SetPoolTenant{Pool: "third", Tenant: "zeta", Remove: true},
		platform.PutPool{ID: "third", Spec: signed}, platform.RemovePool{ID: "third"},
		platform.RecordZoneStatus{Apex: name("p-dns.example"), Unresolvable: true}, platform.RecordZoneStatus{Apex: name("p-dns.example"), Unresolvable: false}, Reschedule{},
		platform.RecordParentStatus{Apex: name("p-dns.test"), HasDS: true, FullySigned: true}, platform.RecordParentStatus{Apex: name("p-dns.test"), HasDS: false, FullySigned: true},
		platform.PutZone{Apex: name("third.example"), Contact: name("hostmaster.p-dns.test")},
		platform.RemoveZone{Apex: name("third.example")},
		CheckConsistency{},
	}
}

// rest is what tells the events that neither of the others tells.
func rest() []Command {
	all := func(s ObservedRecord) []ObservedRecord { return slices.Repeat([]ObservedRecord{s}, 5) } // of the domain in mode cname
	return []Command{
		RecordVendorStatus{Name: "ses-us", Account: &VendorAccount{"ses", "access_key", "the key is expired"}},
		RecordDNSCheck{ID: tok(3), Records: all(ObservedRecord{Status: StatusMissing})},
		RecordDNSCheck{ID: tok(3), Records: all(ObservedRecord{Status: StatusMissing}), PointsToOtherTenant: true},
		RecordDNSCheck{ID: tok(3), Records: all(ObservedRecord{Status: StatusFound, ProvesOwnership: true})},
		RecordDNSCheck{ID: tok(3), Records: append([]ObservedRecord{pasted(1)}, all(ObservedRecord{Status: StatusMissing})[1:]...)},
		ControlRotation{tok(90), VerbResume},
		ControlRotation{tok(90), VerbAbort},
		accounts.PatchTenant{ID: "zeta", Suspended: new(false)},
		StartRotation{tok(91), RotationSpec{Scope: RotationScope{Tenant: "zeta"}, OldKeyAction: keys.ActionRetire, CanaryStages: []uint8{100}, Total: 1}},
		AdvanceRotation{tok(91)},
		ControlRotation{tok(91), VerbRollback},
		AdvanceRotation{tok(91)},
		nodes.MarkDown{Node: "node-3", Down: true}, nodes.MarkDown{Node: "node-3", Down: false},
		platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.99")}},
		platform.PutZone{Apex: name("p-dns.test"), Contact: name("dns.p-dns.test"), Internal: false},
		RecordClusterEvent{Event: "node.removed", Node: "node-3"}, RecordClusterEvent{Event: "cluster.leader_changed", Node: "node-2"},
		SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme"}}, // a domain waits for its customer's records
		domainOf(tok(92), "send.waits.test", zone.ModeDelegated, "zeta"), ChangeMode{tok(92), zone.ModeCNAME},
		SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme", VerificationDisabled: true}},
		RecordClusterEvent{Event: "cluster.restored"}, RecordClusterEvent{Event: "cluster.recovered", Node: "node-1", LostNodes: []string{"node-2"}},
	}
}

// TestHistoryHasEveryCommand: the log of the newest release, so that no kind of
// entry is ever read for the first time by a cluster.
func TestHistoryHasEveryCommand(t *testing.T) {
	logs, err := filepath.Glob(filepath.Join(history, "state-*.log"))
	if err != nil || len(logs) == 0 {
		t.Fatalf("no logs in %s: %v", history, err)
	}
	missing := maps.Clone(pinned)
	for _, entries := range logged(t, logs[len(logs)-1]) {
		for _, e := range entries {
			delete(missing, e.Command.Code())
		}
	}
	if len(missing) > 0 {
		t.Errorf("no entry of %v: add them to rarer, and write the files anew (go test ./cluster/state -run OldSnapshots -update) before the release", missing)
	}
}

func writeHistory(t *testing.T, path string) {
	t.Helper()
	w := newWorld(t)
	var log []byte
	w.logged = func(data []byte) {
		log = append(binary.BigEndian.AppendUint32(log, uint32(len(data))), data...)
	}
	w.m, w.index = Empty(), 0
	for _, c := range founding() {
		w.must(c)
	}
	for _, c := range variety() {
		w.who.Reason = "history"
		w.must(c)
	}
	w.later(10 * day)
	w.runDue()
	for _, c := range rarer(w) {
		w.must(c)
	}
	for _, c := range rest() {
		w.must(c)
	}
	signs, _ := w.domain(tok(5)).Ring().ActiveKey(keys.RSA2048)
	w.must(w.reportOf(tok(5), "large.test", signs.ID, 90, 0))
	w.later(21 * day)
	w.must(w.reportOf(tok(5), "large.test", signs.ID, 0, 90))
	w.edges()
	w.must(ExpireDomain{tok(6)})
	w.who.Idempotency, w.who.If = NewIdempotency("admin-1", "key-1", []byte("request")), Condition{Absent: true}
	w.must(SetRecords{Domain: tok(1), Sets: []zone.RRset{rrset("sub.send.customer.test", zone.TypeNS, 300, "ns.other.test.")}})
	for suffix, data := range map[string][]byte{".snapshot": snapshot(t, w.m), ".log": log} {
		if err := os.WriteFile(path+suffix, data, 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

func invitation(id string, secret byte, expires int64) nodes.Invitation {
	return nodes.Invitation{ID: id, Address: "192.0.2.14:7301", Voter: true, Hash: [32]byte{secret}, ExpiresAt: expires}
}
