package state

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/binary"
	"flag"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"authd/keys"
	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/health"
	"authd/state/nodes"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

var updateHistoryFlag = flag.Bool("update", false, "rewrite the golden files of the newest storage version")

const historyDir = "../testdata/history"

// TestOldSnapshotsAndLogsOpen checks that the recorded snapshot of each storage version can be read,
// and that replaying its log produces the same state. Until a version has been released, it may
// change, and "make record" rewrites its files.
func TestOldSnapshotsAndLogsOpen(t *testing.T) {
	if *updateHistoryFlag {
		if MaxStorageVersion <= pinnedStorageVersion {
			t.Fatal(changeAdvice(MaxStorageVersion))
		}
		version := strconv.Itoa(MaxStorageVersion)
		writeHistory(t, filepath.Join(historyDir, "state-"+version))
		writeRandomLogs(t, filepath.Join(historyDir, "state-"+version+".log"),
			filepath.Join(historyDir, "drawn-"+version+".gz"))
		writeGzipFile(t, filepath.Join(historyDir, "wide-"+version+".gz"), withStateHashes(t, wideLogsToRecord(t)))
	}
	for version := MinStorageVersion.Number; version <= MaxStorageVersion; version++ {
		name := fmt.Sprint("state-", version)
		t.Run(name, func(t *testing.T) {
			loaded, err := readRecordedSnapshot(t, name+".snapshot")
			if err != nil {
				t.Fatalf("%v; %s", err, changeAdvice(version))
			}
			if got := loaded.StorageVersion().Number; got != version {
				t.Errorf("snapshot has storage version %d, want %d", got, version)
			}
			replayed := replayLog(t, filepath.Join(historyDir, name+".log"))
			if !bytes.Equal(mustSnapshot(t, loaded), mustSnapshot(t, replayed)) {
				t.Errorf("replaying the log no longer produces the recorded snapshot; %s", changeAdvice(version))
			}
			checkStateInvariants(t, loaded)
		})
	}
}

// readRecordedSnapshot reads a snapshot that writeHistory wrote, and checks a sample of its data.
func readRecordedSnapshot(t *testing.T, name string) (State, error) {
	t.Helper()
	data, err := os.ReadFile(filepath.Join(historyDir, name))
	if err != nil {
		return State{}, err
	}
	loaded, err := ReadUntrustedSnapshot(bytes.NewReader(data))
	if err != nil {
		return State{}, err
	}
	// This import signs for its own name. Its scope includes the parent, which it has not listed.
	c := loaded.Sending().ChooseDomain(mustName("brought.test"), AllDomainsFilter())
	if c.Reason != UnsignedNotListed || c.Awaited.ID != testID(5) {
		t.Fatalf("ChooseDomain(brought.test) = %d, %s; want to wait for testID(5)", c.Reason, idOrNone(c.Awaited))
	}
	list := SetFromNames{testID(5), []dnsdata.Name{mustName("brought.test")}}
	listed, _, _ := loaded.Apply(loaded.Index()+1, []Entry{{Command: list}})
	if d := listed.Sending().ChooseDomain(list.Names[0], AllDomainsFilter()).Signer; d == nil || d.ID != testID(5) {
		t.Errorf("once it is listed, ChooseDomain(brought.test) = %s, want testID(5)", idOrNone(d))
	}
	d, ok := loaded.Domain(testID(1))
	if !ok || len(loaded.ServedRRsets(d)) == 0 || !loaded.IsTombstoned(testID(4)) {
		t.Error("snapshot is missing domain 1, its records, or the tombstone of domain 4")
	}
	return loaded, nil
}

// replayLog applies a log file to the empty state. The file is a sequence of batches, each preceded
// by a four-byte length.
func replayLog(t *testing.T, path string) State {
	t.Helper()
	st := Empty()
	for i, entries := range readLogFile(t, path) {
		st, _, _ = st.Apply(uint64(i)+1, entries)
	}
	return st
}

func readLogFile(t *testing.T, path string) (batches [][]Entry) {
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
		batches = append(batches, entries)
		log = log[4+size:]
	}
	return batches
}

// commandsOfRemainingTypes returns commands of the types that bootstrapCommands and
// commandsCreatingEverything do not include.
func commandsOfRemainingTypes(f *fixture) []Command {
	key := f.signingKey(testID(1)).Key
	dnsCheck := f.newDNSCheck(testID(3), health.Good, health.Partial, health.Bad)
	signer := accounts.AccessToken{ID: "mta", Hash: [32]byte{2}, Role: accounts.RoleSigner}
	cosigned := testPoolSpec()
	cosigned.CosigningDomain = mustName("send.customer.test")
	nodeAddresses := []netip.Addr{
		netip.MustParseAddr("192.0.2.53"), netip.MustParseAddr("192.0.2.54"), netip.MustParseAddr("192.0.2.55"),
	}
	withdrawing := func(count int) (c platform.RecordPublishedNodes) {
		for i, id := range []string{"node-1", "node-2", "node-3"} {
			c.Nodes = append(c.Nodes, platform.PublishedNode{ID: id, Addresses: nodeAddresses[i : i+1], Withdrawn: i < count})
		}
		return c
	}
	return []Command{
		PatchDomain{ID: testID(1), DMARC: new("v=DMARC1; p=none")},
		Reschedule{},
		SetFromNames{testID(2), []dnsdata.Name{mustName("news.customer.test"), mustName("*.customer.test")}},
		accounts.AddAccessToken{Token: signer},
		accounts.MarkTokenPolling{ID: "mta"},
		SetSettings{Settings: Settings{
			ClusterID: "test", Brand: "acme", VerificationDisabled: true, StorageVersionPinned: true,
			Appearance: Appearance{Name: "Acme", SetupBaseURL: "https://setup.acme.example", Logo: "data:x"},
		}},
		AddSetupLink{testID(2), f.now + day},
		accounts.AddTenant{ID: "gone"}, accounts.DeleteTenant{ID: "gone"},
		DeleteDomain{ID: testID(2)},
		RestoreDomain{ID: testID(2)},
		withPolicy(dnsCheck, health.Good),
		f.newSilentCheck(testID(5), true),
		accounts.PatchTenant{ID: "zeta", Suspended: new(false)},
		accounts.AddTenant{ID: "spammer"}, accounts.PatchTenant{ID: "spammer", Suspended: new(true), ByAdmin: true},
		SetRecords{
			Domain: testID(1),
			RRsets: []dnsdata.RRset{mustRRset("www.send.customer.test", dnsdata.TypeA, 300, "192.0.2.3")},
		},
		SetRecords{
			PlatformApex: mustName("p-dns.test"),
			Replace:      EditListedValues,
			RRsets:       []dnsdata.RRset{mustRRset("proof.p-dns.test", dnsdata.TypeTXT, 300, "a", "b")},
			RemoveValues: [][]byte{{1, 'b'}},
		},
		SetRecords{
			Domain:  testID(1),
			Replace: ReplaceAllTypes,
			RRsets:  []dnsdata.RRset{mustRRset("www.send.customer.test", dnsdata.TypeCNAME, 300, "cdn.example.")},
		},
		RecordClusterEvent{Action: NodeMoved, Node: "node-3", Address: "192.0.2.13:7301", Voter: true},
		nodes.SetCookieSecret{Secret: fakeCookieSecret(1)},
		nodes.PutSecret{
			Secret: nodes.Secret{Name: nodes.RootSecretName, Sealed: bytes.Repeat([]byte{1}, keys.SealedOverhead+32)},
		},
		accounts.AddWebhook{
			Webhook: accounts.Webhook{
				ID:               "h1",
				URL:              "https://hooks.example/authd?key=abc",
				Types:            []string{"domain.*"},
				Note:             "help desk",
				LastDeliveredSeq: 1,
			},
		},
		accounts.AddWebhook{Webhook: accounts.Webhook{ID: "h2", URL: "https://hooks.example/all"}},
		accounts.RecordDeliveries{ID: "h1", LastDeliveredSeq: 2, FailingSince: 5,
			Pending: []accounts.SeqRange{{First: 2, Last: 2}}},
		accounts.RecordDeliveries{ID: "h1", LastDeliveredSeq: 2, Gone: true},
		accounts.ReplayWebhook{ID: "h1", After: new(uint64(1))},
		accounts.RemoveWebhook{ID: "h2"},
		SetKEK{2},
		SetStorageVersion{MinStorageVersion},
		Reseal{
			[]ResealedKey{
				{
					Domain:              testID(1),
					OldCiphertextPrefix: key.SealedPrivateKey[:14],
					Sealed:              withKEKVersion(2, key.SealedPrivateKey),
				},
			},
		},
		RequestRotation{testID(1)},
		StartRotation{testID(89), emergencyFor(testID(1), StolenAll)},
		StartRotation{testID(90), rotationOfAll(StolenNone)},
		StartRotation{testID(91), RotationSpec{Scope: RotationScope{Key: health.HashKey(key.Payload)}, StolenKeys: StolenOne}},
		AdvanceRotations{},
		AdvanceRotations{},
		CancelRotation{testID(90)},
		ConfirmRevocation{testID(89)},
		StartRotation{testID(88), EmergencyForTheft("zeta")},
		AdvanceRotations{},
		nodes.SetCA{CA: nodes.CA{Certificate: []byte("certificate"), SealedKey: []byte("sealed")}},
		RecordClusterEvent{Action: NodeInvited, Address: "192.0.2.15:7301"},
		nodes.AdmitNode{ID: "node-5", Address: "192.0.2.15:7301"},
		nodes.AdmitNode{ID: "node-4", Address: "192.0.2.14:7301", Voter: true},
		nodes.EndJoin{ID: "node-4"},
		nodes.MarkDown{Node: "node-3", Down: true},
		accounts.PatchTenant{ID: "acme", Name: new("Acme Inc.")},
		accounts.RevokeAccessToken{ID: "a1", OtherIDs: []string{"gone"}, CreatedSince: 1 << 40, SparedID: "a2"},
		accounts.EndSession{Session: accounts.EndedSession{CookieHash: [32]byte{1}, ExpiresAt: startTime + 1_000_000}},
		platform.PutNameServer{Label: "ns3", Addresses: []netip.Addr{netip.MustParseAddr("203.0.113.53")}},
		platform.RemoveNameServer{Label: "ns3"},
		platform.PutSecondary{
			Name:                 "backup",
			Addresses:            []netip.Addr{netip.MustParseAddr("203.0.113.54")},
			Secret:               fakeTSIGSecret("backup", 1),
			ServesDelegatedZones: false,
			SignsZones:           false,
			NotifyTargets:        nil,
		},
		platform.PutSecondary{
			Name:                 "away",
			Addresses:            []netip.Addr{netip.MustParseAddr("203.0.113.55")},
			Secret:               fakeTSIGSecret("away", 1),
			ServesDelegatedZones: false,
			SignsZones:           false,
			NotifyTargets:        nil,
		},
		platform.PutSecondary{Name: "backup", Addresses: []netip.Addr{netip.MustParseAddr("203.0.113.53")}},
		platform.RecordSecondaryStatus{Name: "backup", ListedInNS: new(true)},
		platform.PutSecondary{Name: "backup", Addresses: []netip.Addr{netip.MustParseAddr("203.0.113.56")}},
		platform.RecordSecondaryStatus{
			Name:              "backup",
			VerifiedAddresses: []netip.Addr{netip.MustParseAddr("203.0.113.56")},
		},
		platform.PutSecondary{Name: "backup", Addresses: []netip.Addr{netip.MustParseAddr("203.0.113.57")}},
		platform.RemoveSecondary{Name: "away"},
		RaiseSerial{mustName("p-dns.test"), uint32(f.now) + 1000},
		platform.PutPool{ID: "third", Spec: testPoolSpec()},
		platform.PutPool{ID: "third", Spec: cosigned}, platform.RemovePool{ID: "third"},
		platform.RecordZoneStatus{Apex: mustName("p-dns.example"), Unresolvable: true},
		platform.RecordZoneStatus{Apex: mustName("p-dns.example"), Unresolvable: false}, Reschedule{},
		platform.RecordParentStatus{Apex: mustName("p-dns.test"), HasDS: true, AllServersSign: true},
		platform.RecordParentStatus{Apex: mustName("p-dns.test"), HasDS: false, AllServersSign: true},
		platform.PutZone{Apex: mustName("third.example"), Contact: mustName("hostmaster.p-dns.test")},
		platform.RemoveZone{Apex: mustName("third.example")},
		platform.PutNameServer{Label: "ns9", Addresses: nodeAddresses},
		withdrawing(1), withdrawing(2), withdrawing(1), // two would leave too few
		CheckConsistency{},
		AdvanceTime{To: f.now + 1},
	}
}

// commandsForRemainingEventTypes returns commands that emit the event types that the other command
// lists do not.
func commandsForRemainingEventTypes(f *fixture) []Command {
	lost := f.newDNSCheck(testID(3), health.Bad)
	lost.Check.PointsToOtherTenant = true
	return []Command{
		lost,
		f.newDNSCheck(testID(3)),
		nodes.MarkDown{Node: "node-3", Down: true}, nodes.MarkDown{Node: "node-3", Down: false},
		platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.99")}},
		platform.PutZone{Apex: mustName("p-dns.test"), Contact: mustName("dns.p-dns.test"), Internal: false},
		RecordClusterEvent{Action: NodeDeleted, Node: "node-3"},
		SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme"}}, // turns verification on, so that the next domain is pending
		newAddDomain(testID(92), "send.waits.test", zone.ModeDelegated, "zeta"), ChangeMode{testID(92), zone.ModeCNAME},
		SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme", VerificationDisabled: true}},
		RecordClusterEvent{Action: TimeConfirmed}, RecordClusterEvent{Action: ClusterRestored},
		RecordClusterEvent{Action: ClusterRecovered, Node: "node-1", NodesRemovedByRecovery: []string{"node-2"}},
	}
}

// TestRecordedLogHasEveryCommandType checks that the newest recorded log contains every command
// type, so that compatibility is tested for all of them.
func TestRecordedLogHasEveryCommandType(t *testing.T) {
	logs, err := filepath.Glob(filepath.Join(historyDir, "state-*.log"))
	if err != nil || len(logs) == 0 {
		t.Fatalf("no logs in %s: %v", historyDir, err)
	}
	// Glob sorts lexically, which puts state-10.log before state-9.log.
	slices.SortStableFunc(logs, func(a, b string) int { return len(a) - len(b) })
	missing := maps.Clone(pinnedCommandNames)
	for _, entries := range readLogFile(t, logs[len(logs)-1]) {
		for _, e := range entries {
			delete(missing, e.Command.Code())
		}
	}
	if len(missing) > 0 {
		t.Errorf("history log has no entry for %v; add them to commandsOfRemainingTypes and run \"make record\"", missing)
	}
}

func writeHistory(t *testing.T, path string) {
	t.Helper()
	f := newFixture(t)
	var log []byte
	f.onBatch = func(data []byte) {
		log = append(binary.BigEndian.AppendUint32(log, uint32(len(data))), data...)
	}
	f.st, f.raftIndex = Empty(), 0
	for _, c := range bootstrapCommands() {
		f.mustApply(c)
	}
	f.mustApply(SetStorageVersion{StorageVersion{Number: MaxStorageVersion}})
	for _, c := range commandsCreatingEverything() {
		f.entryTemplate.Reason = "history"
		f.mustApply(c)
	}
	f.advanceClock(10 * day)
	f.settle()
	for _, c := range commandsOfRemainingTypes(f) {
		f.mustApply(c)
	}
	for _, c := range commandsForRemainingEventTypes(f) {
		f.mustApply(c)
	}
	// A verified domain gains a record, and a claim renames its hosts.
	f.mustApply(SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme"}})
	f.mustApply(PatchDomain{ID: f.verifyDomain(testID(92)).ID, DMARC: new("v=DMARC1; p=none")})
	f.mustApply(newAddDomain(testID(70), "chooses.test", zone.ModeCNAME, "zeta"))
	f.mustApply(f.newDNSCheck(testID(70), health.Bad))
	f.mustApply(ChooseHosts{testID(70), "rp", "go"})
	f.mustApply(SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme", VerificationDisabled: true}})
	f.mustApply(f.newReceiverReport(testID(5), "large.test", 1, 90, 0))
	f.advanceClock(21 * day)
	f.mustApply(f.newReceiverReport(testID(5), "large.test", 1, 0, 90))
	f.applyBoundaryCases()
	f.runFor(day)
	f.entryTemplate.Idempotency = NewIdempotency("admin-1", "key-1", []byte("request"))
	f.entryTemplate.Precondition = Precondition{Absent: true}
	f.mustApply(SetRecords{
		Domain: testID(1),
		RRsets: []dnsdata.RRset{mustRRset("sub.send.customer.test", dnsdata.TypeNS, 300, "ns.other.test.")},
	})
	for suffix, data := range map[string][]byte{".snapshot": mustSnapshot(t, f.st), ".log": log} {
		if err := os.WriteFile(path+suffix, data, 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

const (
	// numRandomLogs is the number of random logs in each drawn-*.gz file of testdata/history. Each
	// has about 140 commands.
	numRandomLogs = 20
	// stateHashLen is the length in bytes of the state hash that follows each entry.
	stateHashLen = 8
)

// TestOldRandomLogsReplayIdentically detects changes in behavior that are not gated by a storage
// version. Such a change would make nodes of different releases diverge in their data or DNS
// answers. Each storage version has random logs and the log of writeHistory, with a stateHash after
// each entry. It also has dense and wide logs; see [denseLog] and [wideLog].
func TestOldRandomLogsReplayIdentically(t *testing.T) {
	for version := MinStorageVersion.Number; version <= MaxStorageVersion; version++ {
		for _, format := range []string{"drawn-%d.gz", "wide-%d.gz"} {
			name := fmt.Sprintf(format, version)
			t.Run(name, func(t *testing.T) { replayWithStateHashes(t, filepath.Join(historyDir, name), version) })
		}
	}
}

// replayWithStateHashes applies the logs in a gzip file, and compares the hash after each entry.
func replayWithStateHashes(t *testing.T, path string, version uint16) {
	r := logReplayer{st: Empty()}
	for data := readGzipFile(t, path); len(data) > 0; {
		end := 4 + binary.BigEndian.Uint32(data)
		entry := data[4:end]
		data = data[end:]
		what, err := r.apply(t, entry)
		if err != nil {
			t.Fatalf("%v; %s", err, changeAdvice(version))
		}
		if len(entry) == 0 {
			continue
		}
		if !bytes.Equal(data[:stateHashLen], stateHash(r.st)) {
			t.Fatalf("state after entry %d differs from the recorded one; the behavior of %s has changed; %s",
				r.index, what, changeAdvice(version))
		}
		data = data[stateHashLen:]
	}
}

// A logReplayer applies the entries of recorded logs.
type logReplayer struct {
	st       State
	index    uint64
	restorer restorer
}

// apply applies an entry, and describes it. An empty entry begins another log, a single byte is a
// step of a [restorer], and all others are batches of commands.
func (r *logReplayer) apply(t testing.TB, entry []byte) (string, error) {
	switch len(entry) {
	case 0:
		r.st, r.index = Empty(), 0
		return "", nil
	case 1:
		r.st = r.restorer.apply(t, r.st, entry[0])
		return "a restore", nil
	}
	entries, err := DecodeBatch(entry)
	if err != nil {
		return "", err
	}
	r.index++
	r.st, _, _ = r.st.Apply(r.index, entries)
	return commandNames(entries), nil
}

// These are the steps of a [restorer].
const (
	stepSaveBackup = 's'
	stepRestore    = 'r'
)

// A restorer saves and restores the backups of a recorded log, so that the log reaches the states
// that follow a restore.
type restorer struct{ backup State }

func (r *restorer) apply(t testing.TB, st State, step byte) State {
	if step == stepSaveBackup {
		r.backup = st
		return st
	}
	// The logs were recorded without restorePurgeDelay. Only one node restores, so releases may differ.
	next, err := r.backup.forNewCluster(st.Time(), 0, st.StorageVersion())
	if err != nil {
		t.Fatalf("forNewCluster: %v", err)
	}
	return next
}

// withStateHashes returns entries in the format that [replayWithStateHashes] reads.
func withStateHashes(t *testing.T, entries [][]byte) (b []byte) {
	r := logReplayer{st: Empty()}
	for _, entry := range entries {
		if _, err := r.apply(t, entry); err != nil {
			t.Fatal(err)
		}
		if len(entry) == 0 {
			b = append(b, 0, 0, 0, 0)
		} else {
			b = appendEntryWithStateHash(b, entry, r.st)
		}
	}
	return b
}

func commandNames(entries []Entry) string {
	var names []string
	for _, e := range entries {
		names = append(names, commandsByCode[e.Command.Code()].name)
	}
	return strings.Join(names, ", ")
}

func readGzipFile(t *testing.T, path string) []byte {
	t.Helper()
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	z, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}
	data, err := io.ReadAll(z)
	if err != nil {
		t.Fatal(err)
	}
	return data
}

// appendEntryWithStateHash appends a length-prefixed log entry to b, followed by the hash of st,
// the state after that entry.
func appendEntryWithStateHash(b, entry []byte, st State) []byte {
	return append(append(binary.BigEndian.AppendUint32(b, uint32(len(entry))), entry...), stateHash(st)...)
}

// stateHash returns a hash of the snapshot of st and of all records that st serves.
func stateHash(st State) []byte {
	h := sha256.New()
	_ = st.WriteSnapshot(h) // writing to a hash cannot fail
	for p := range st.PlatformConfig().AllZones() {
		fmt.Fprint(h, p.ServedRRsets())
	}
	for d := range st.Domains(ID{}) {
		fmt.Fprint(h, st.ServedRRsets(d))
	}
	return h.Sum(nil)[:stateHashLen]
}

// writeRandomLogs writes a gzip file to path. It contains the log in the file named log, followed
// by random and dense logs of the newest storage version. See TestOldSnapshotsAndLogsOpen.
func writeRandomLogs(t *testing.T, log, path string) {
	t.Helper()
	st, first := Empty(), []byte(nil)
	for i, entries := range readLogFile(t, log) {
		entry, err := EncodeBatch(entries)
		if err != nil {
			t.Fatal(err)
		}
		st, _, _ = st.Apply(uint64(i)+1, entries)
		first = appendEntryWithStateHash(first, entry, st)
	}
	draw := rapid.Custom(func(t *rapid.T) []byte {
		run := newRandomLogRun(t)
		for range batchesPerRun {
			run.applyRandomBatch()
		}
		return run.logWithStateHashes
	})
	data := append(first, 0, 0, 0, 0)
	for seed := range numRandomLogs {
		data = append(append(data, draw.Example(seed)...), 0, 0, 0, 0)
	}
	writeGzipFile(t, path, append(data, withStateHashes(t, denseLogsToRecord(t))...))
}

func writeGzipFile(t *testing.T, path string, data []byte) {
	t.Helper()
	var out bytes.Buffer
	z := gzip.NewWriter(&out)
	_, _ = z.Write(data) // writing to a buffer cannot fail
	if err := z.Close(); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, out.Bytes(), 0o644); err != nil {
		t.Fatal(err)
	}
}

// applyBoundaryCases applies commands on both sides of each threshold in the state machine, so that
// the recorded history detects a change to any of them.
func (f *fixture) applyBoundaryCases() {
	f.t.Helper()
	f.advanceClock(day)

	// A known receiver and a new one send identical reports about two domains.
	f.advanceClock(hour) // reports cover whole days
	f.mustApply(newAddDomain(testID(94), "send.early.test", zone.ModeDelegated, "zeta"))
	f.mustApply(newAddDomain(testID(95), "send.late.test", zone.ModeDelegated, "zeta"))
	for _, tc := range []struct {
		id              ID
		days            int64 // since the previous report
		passed, failed  uint32
		failedElsewhere uint32
	}{
		{testID(94), 0, 950, 50, 5},
		{testID(95), 0, 949, 51, 5},
		{testID(95), 0, 90, 0, 0},
		{testID(94), 1, 0, 9, 0},
		{testID(94), 1, 31, 10, 0},
		{testID(94), 5, 30, 10, 0},
		{testID(95), 1, 0, 10, 0}, // a key counts as new for a week
		{testID(94), 13, 0, 10, 0},
		{testID(94), 15, 0, 10, 0},
		{testID(95), 0, 90, 0, 5},
		{testID(95), 28, 90, 0, 5},
		{testID(95), 1, 90, 0, 5},
	} {
		f.advanceClock(tc.days * day)
		for _, receiver := range []string{"large.test", "new.test"} {
			c := f.newReceiverReport(tc.id, receiver, 1, tc.passed, tc.failed)
			c.Domains[0].Failed = tc.failedElsewhere
			f.mustApply(c)
		}
	}

	hidden := SetSettings{
		Settings: Settings{
			ClusterID:            "test",
			Brand:                "acme",
			VerificationDisabled: true,
			Settings:             platform.Settings{HideNodesBehindSecondaries: true},
		},
	}
	for i := range 2 {
		f.mustReject(hidden, apply.KindConflict, "hidden_primaries")
		label := "face" + strconv.Itoa(i)
		f.mustApply(platform.PutSecondary{
			Name:                 label,
			Addresses:            []netip.Addr{netip.AddrFrom4([4]byte{203, 0, byte(i), 60})},
			Secret:               fakeTSIGSecret(label, 1),
			ServesDelegatedZones: true,
		})
		f.mustApply(platform.RecordSecondaryStatus{Name: label, ListedInNS: new(true)})
	}
	f.mustApply(hidden)
	f.mustApply(SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme", VerificationDisabled: true}})
}
