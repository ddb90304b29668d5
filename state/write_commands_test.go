package state

import (
	"bytes"
	"fmt"
	"log"
	"net/netip"
	"reflect"
	"strings"
	"testing"

	"authd/internal/testenv"
	"authd/keys"
	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/health"
	"authd/state/nodes"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// pinnedCommandNames lists every command code. A code must not change once it is released,
// because running clusters have them in their logs and snapshots.
var pinnedCommandNames = map[apply.Code]string{
	1: "SetSettings", 2: "Reschedule", 3: "CheckConsistency", 4: "SetCookieSecret", 5: "SetKEK",
	6: "SetStorageVersion", 8: "PutSecret", 9: "Reseal",
	11: "RecordClusterEvent", 12: "SetCA", 14: "AdmitNode", 15: "EndJoin",
	16: "MarkDown", 17: "PutZone", 18: "RemoveZone", 19: "RecordZoneStatus", 20: "PutNameServer",
	21: "RemoveNameServer", 22: "PutSecondary", 23: "RemoveSecondary", 24: "RecordSecondaryStatus", 25: "RaiseSerial",
	26: "PutPool", 27: "RemovePool", 28: "AddTenant", 29: "PatchTenant", 30: "AddAccessToken",
	31: "RevokeAccessToken", 32: "AddWebhook", 33: "RemoveWebhook", 35: "ReplayWebhook",
	36: "RecordDeliveries", 37: "AddDomain", 38: "PatchDomain", 39: "RecordDNSCheck",
	41: "AddSetupLink", 42: "DeleteTenant", 43: "ChangeMode", 44: "DeleteDomain", 45: "RestoreDomain",
	47: "SetRecords", 48: "AdvanceDomain", 49: "RecordWatermarks", 50: "RequestRotation",
	52: "StartRotation", 53: "AdvanceRotations", 54: "CancelRotation",
	57: "RecordDMARCReport", 58: "RecordParentStatus",
	61: "EndSession", 62: "AdvanceTime", 70: "SetFromNames", 91: "MarkTokenPolling",
	92: "ChooseHosts", 93: "RecordPublishedNodes", 94: "ConfirmRevocation",
}

// exampleCommands returns one command of each type, with every field set.
func exampleCommands() []Command {
	text := "x"
	names := []dnsdata.Name{mustName("customer.test")}
	customerNames := CustomerNames{[]string{"acme1", "acme2"}, "bounce", "links"}
	m := fakeKey(keys.RSA, "AAAA")
	m.Imported = true
	addresses := []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1")}
	settings := Settings{VerificationDisabled: true, ClusterID: "c", Brand: "acme", AlwaysVerifyTenant: "initech",
		KeyTiming: keys.DefaultTiming(),
		Settings: platform.Settings{
			HideNodesBehindSecondaries: true,
			DMARCReportHost:            mustName("reports.p-dns.test"),
			DMARCPolicyName:            mustName("_dmarc.reports.p-dns.test"),
			ACMEDirectoryURL:           "https://ca.example/directory",
		}}
	pool := platform.PoolSpec{
		Open: true,
		Fallback: platform.Fallback{
			LocalPart: "via-{tenant}",
			Domain:    mustName("notify.test"),
			Owner:     "platform",
		},
		CosigningDomain:   mustName("platform.test"),
		CosigningTenant:   "platform",
		ReplyHost:         mustName("mx2.p-dns.test"),
		CAA:               []string{"ca.example"},
		SPF:               []string{"include:vendor.example"},
		SPFAll:            "~all",
		MX:                []zone.MX{{Preference: 10, Host: mustName("mx1.p-dns.test")}},
		TrackingAddresses: addresses,
		TrackingCNAME:     mustName("edge.example"),
		DMARC:             "v=DMARC1; p=none",
		RotationPolicy:    keys.DefaultPolicy(),
	}
	settings.StorageVersionPinned = true
	settings.DomainConnect = platform.DomainConnect{Provider: "acme.example", PublicKey: "key"}
	settings.Appearance = Appearance{
		Name:            "Acme",
		Color:           "#1d56c9",
		Logo:            "data:x",
		HomeURL:         "https://acme.example/",
		ReturnURL:       "https://app.acme.example/",
		HelpContact:     "help@acme.example",
		Tagline:         "It is yours.",
		SetupBaseURL:    "https://setup.acme.example",
		TaglineLanguage: "en",
	}
	advice := health.Advice{Code: "code", Args: "args", Observed: "observed"}
	return []Command{
		SetSettings{Settings: settings, DomainConnectKey: []byte{1}},
		platform.PutZone{Apex: mustName("p-dns.test"), Contact: mustName("hostmaster.p-dns.test"), Internal: true},
		platform.PutNameServer{Label: "ns1", Addresses: addresses},
		platform.PutPool{ID: "default", Spec: pool},
		accounts.AddTenant{ID: "acme", Name: "Acmé", Pool: "default"},
		accounts.PatchTenant{ID: "acme", Suspended: new(true), Pool: &text, Name: &text, ByAdmin: true},
		AddDomain{
			ID: testID(1), Name: mustName("send.customer.test"), Mode: zone.ModeCNAME,
			Tenant: "acme", Pool: "default", FromNames: names,
			DMARC: "v=DMARC1; p=none", RegisteredDomain: mustName("customer.test"),
			IsPublicSuffix: true, AllowApexDelegation: true,
			BoundTargets: BoundTargets{Keys: names, Bounce: names[0], Tracking: names[0], DMARC: names[0]},
			Keys:         []keys.Key{m}, ImportedKeys: []ImportedKey{{"old", m}},
			CustomerNames: customerNames, SigningScope: names[0],
			PurchasedDomain: mustName("customer.test"), Recovered: true, Imported: true,
		},
		PatchDomain{ID: testID(1), Pool: &text, DMARC: &text, SigningScope: &names[0]},
		RecordDNSCheck{testID(1), 1, health.Check{
			Findings: []health.Finding{
				{Subject: health.Bounce, Result: health.Bad, Advice: advice, CopyOf: 1, TTL: 2},
			},
			Tips:                   []health.Advice{advice},
			Blind:                  true,
			CountsAtOnce:           true,
			MayConfirm:             true,
			PointsToOtherTenant:    true,
			NSECTTL:                3,
			SigningScopeLabelCount: 2,
			ZoneApexLabelCount:     2,
			Provider:               "provider",
		}},
		platform.RecordZoneStatus{Apex: mustName("p-dns.test"), Unresolvable: true},
		platform.RecordParentStatus{Apex: mustName("p-dns.test"), HasDS: true, AllServersSign: true, Resolvable: true},
		platform.RecordPublishedNodes{Nodes: platform.PublishedNodes{{ID: "node-1", Addresses: addresses, Withdrawn: true}}},
		AddSetupLink{testID(1), 5},
		accounts.DeleteTenant{ID: "acme"},
		ChangeMode{testID(1), zone.ModeCNAME},
		DeleteDomain{testID(1), true},
		RestoreDomain{testID(1)},
		SetFromNames{testID(1), names},
		ChooseHosts{testID(1), "rp", "go"},
		accounts.MarkTokenPolling{ID: "a1"},
		RecordDMARCReport{1, startTime, startTime + 1, []DMARCReportDomain{
			{testID(1), []DMARCReportKey{{1, 2, 3, 4, VerdictPassing}}, 4, []DMARCFailureSource{{addresses[0], 4}}},
		}, "a@b.test", 1},
		RecordClusterEvent{NodeMoved, "node-4", "192.0.2.14:7301", true, []string{"node-3"}},
		SetRecords{mustName("p-dns.test"), testID(1),
			[]dnsdata.RRset{mustRRset(`a\200\000b.p-dns.test`, dnsdata.TypeTXT, 300, "x")}, ReplaceAllTypes, [][]byte{{1}}},
		AdvanceDomain{testID(1), []keys.Key{m}, true},
		RecordWatermarks{1, 2},
		RequestRotation{testID(1)},
		StartRotation{testID(1), RotationSpec{
			RotationScope{"acme", "default", []ID{testID(1)}, true, 1, "p=key"}, StolenOne, "old", true,
			&oldStolenToken{accounts.AccessToken{ID: "a1"}, names},
			[]oldStolenToken{{accounts.AccessToken{ID: "a2", Tenant: "acme"}, names}},
		}},
		AdvanceRotations{},
		CancelRotation{testID(1)},
		ConfirmRevocation{testID(1)},
		SetKEK{2},
		SetStorageVersion{StorageVersion{MaxStorageVersion, "v1.1.0"}},
		Reseal{[]ResealedKey{{testID(1), []byte{0, 1}, []byte{0, 2}, "root"}}},
		nodes.PutSecret{
			Secret:  nodes.Secret{Name: "root", Sealed: bytes.Repeat([]byte{1}, keys.SealedOverhead+32)},
			Replace: true,
		},
		accounts.AddWebhook{
			Webhook: accounts.Webhook{
				ID:                   "h1",
				URL:                  "https://hooks.example/",
				Types:                []string{"domain.*"},
				Note:                 "note",
				LastDeliveredSeq:     5,
				CreatedAt:            8,
				FailingSince:         9,
				DisabledReason:       "gone",
				CursorRevision:       11,
				RestoreNoticePending: true,
				Pending:              []accounts.SeqRange{{First: 2, Last: 3}},
			},
		},
		accounts.RemoveWebhook{ID: "h1"},
		accounts.ReplayWebhook{ID: "h1", After: new(uint64(5))},
		accounts.RecordDeliveries{
			ID:               "h1",
			Revision:         1,
			LastDeliveredSeq: 5,
			FailingSince:     6,
			RestoreAnnounced: true,
			Gone:             true,
			Pending:          []accounts.SeqRange{{First: 2, Last: 3}},
		},
		platform.PutSecondary{
			Name:      "backup",
			Addresses: addresses,
			Secret: &nodes.Secret{
				Name:   "secondary-backup",
				Sealed: bytes.Repeat([]byte{1}, keys.SealedOverhead+32),
			},
			ServesDelegatedZones: true,
			SignsZones:           true,
			NotifyTargets:        addresses,
		},
		platform.RemoveSecondary{Name: "backup", Immediate: true},
		platform.RecordSecondaryStatus{
			Name:              "backup",
			ListedInNS:        new(true),
			MarkedDown:        new(true),
			VerifiedAddresses: addresses,
			LoadedZone:        mustName("p-dns.test"),
			PendingZones:      []dnsdata.Name{mustName("q-dns.test")},
		},
		RaiseSerial{mustName("p-dns.test"), 7},
		accounts.AddAccessToken{
			Token: accounts.AccessToken{ID: "a1", Hash: [32]byte{1}, Role: accounts.RoleAdmin,
				AllowedSubnets: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}, ExpiresAt: 5, CreatedAt: 6,
				Note: "note", Tenant: "acme", OldPools: []string{"default"},
				SignerEnforcesFromDomains: true, RemoteSigningOnly: true, MaxSignaturesPerMinute: 600,
				OldAncestors: []string{"a0"}, Polls: true, OldTracked: true, OldSigner: "mx1", OldCursor: 7},
		},
		accounts.RevokeAccessToken{ID: "a1", OtherIDs: []string{"a2"}, CreatedSince: 1, SparedID: "a3"},
		accounts.EndSession{Session: accounts.EndedSession{CookieHash: [32]byte{1}, ExpiresAt: 5}},
		platform.RemoveZone{Apex: mustName("p-dns.test")},
		platform.RemovePool{ID: "default"},
		platform.RemoveNameServer{Label: "ns1"},
		Reschedule{},
		nodes.SetCookieSecret{Secret: fakeCookieSecret(1)},
		CheckConsistency{},
		AdvanceTime{To: 1},
		nodes.SetCA{CA: nodes.CA{Certificate: []byte{1}, SealedKey: []byte{2}}},
		nodes.AdmitNode{ID: "node-4", Address: "192.0.2.14:7301", Voter: true},
		nodes.EndJoin{ID: "node-4", NodeRemoved: true},
		nodes.MarkDown{Node: "node-4", Down: true},
	}
}

func TestMain(m *testing.M) {
	testenv.ConfigureRapid()
	// Many tests apply the examples, and would panic on one that has no row.
	for _, c := range exampleCommands() {
		if _, ok := lookupCommand(c.Code()); !ok {
			log.Fatalf("%T has no row in commandsByCode: add one with define", c)
		}
	}
	m.Run()
}

// fakeCookieSecret returns a secret whose bytes are all n.
func fakeCookieSecret(n byte) (s zone.CookieSecret) {
	for i := range s {
		s[i] = n
	}
	return s
}

func TestCommandCodesArePinned(t *testing.T) {
	inTable := make(map[apply.Code]string)
	inExamples := make(map[apply.Code]string)
	for code, c := range commandsByCode {
		if c.name != "" {
			inTable[apply.Code(code)] = c.name
		}
	}
	for _, c := range exampleCommands() {
		inExamples[c.Code()] = reflect.TypeOf(c).Name()
	}
	for code, name := range inTable {
		if pinnedCommandNames[code] != name {
			t.Errorf("%s has the code %d: add that to pinnedCommandNames. An existing code must not change.", name, code)
		}
		if inExamples[code] != name {
			t.Errorf("%s has no example: add one to exampleCommands", name)
		}
	}
	for code, name := range pinnedCommandNames {
		if inTable[code] == "" {
			t.Errorf("%s has no row in commandsByCode: add one with define", name)
		}
	}
}

func TestCommandEncodingRoundTrip(t *testing.T) {
	for _, c := range exampleCommands() {
		t.Run(reflect.TypeOf(c).Name(), func(t *testing.T) {
			checkAllFieldsSet(t, reflect.ValueOf(c), reflect.TypeOf(c).Name())
			want := Entry{
				At:           startTime,
				Actor:        "admin-1",
				ActorKind:    ActorToken,
				Source:       "192.0.2.9:1234",
				Reason:       "é",
				Idempotency:  NewIdempotency("admin-1", "key", []byte("x")),
				Precondition: Precondition{Exists: true, Absent: true, ETags: []apply.ETag{1, 1 << 63}},
				Command:      c,
			}
			data, err := EncodeBatch([]Entry{want, want})
			if err != nil {
				t.Fatal(err)
			}
			second, err := EncodeBatch([]Entry{want, want})
			if err != nil || !bytes.Equal(data, second) {
				t.Fatalf("EncodeBatch is not deterministic (error: %v)", err)
			}
			got, err := DecodeBatch(data)
			if err != nil {
				t.Fatal(err)
			}
			if !reflect.DeepEqual(got, []Entry{want, want}) {
				t.Errorf("decoded entry:\n%+v\nwant:\n%+v", got[0], want)
			}
		})
	}
}

// checkAllFieldsSet checks that v has no zero field. The round trip could not detect the loss of
// such a field.
func checkAllFieldsSet(t *testing.T, v reflect.Value, path string) {
	t.Helper()
	switch v.Kind() {
	case reflect.Struct:
		if v.Type().PkgPath() == "net/netip" {
			return
		}
		for i := range v.NumField() {
			if v.Type().Field(i).Tag.Get("cbor") == "-" {
				continue // not encoded
			}
			checkAllFieldsSet(t, v.Field(i), path+"."+v.Type().Field(i).Name)
		}
	case reflect.Slice, reflect.Map, reflect.String:
		if v.Len() == 0 {
			t.Errorf("%s is empty; set it in exampleCommands", path)
		}
	case reflect.Pointer:
		if v.IsNil() {
			t.Errorf("%s is nil; set it in exampleCommands", path)
		}
	default:
		if v.IsZero() {
			t.Errorf("%s is zero; set it in exampleCommands", path)
		}
	}
}

func TestDecodeBatchRejectsInvalidInput(t *testing.T) {
	valid, err := EncodeBatch([]Entry{{At: 1, Command: RestoreDomain{testID(1)}}})
	if err != nil {
		t.Fatal(err)
	}
	raw := func(body any) []byte {
		b, err := apply.Marshal(body)
		if err != nil {
			t.Fatal(err)
		}
		return append([]byte{batchFormatVersion}, b...)
	}
	for name, data := range map[string][]byte{
		"no data":         {},
		"another version": append([]byte{batchFormatVersion + 1}, valid[1:]...),
		"truncated":       valid[:len(valid)-1],
		"trailing bytes":  append(bytes.Clone(valid), 0),
		"no entries":      raw([]any{}),
		"not an array":    raw(map[int]int{}),
		"short envelope":  raw([]any{[]any{RestoreDomain{}.Code(), 1, "", ""}}),
		"an unknown code": raw([]any{[]any{9999, 1, "", "", "", map[int]any{}, nil, nil, 0, nil}}),
		"an unknown field": raw([]any{
			[]any{RestoreDomain{}.Code(), 1, "", "", "", map[int]any{1: make([]byte, 16), 2: 1}, nil, nil, 0, nil},
		}),
		"short ID": raw([]any{
			[]any{RestoreDomain{}.Code(), 1, "", "", "", map[int]any{1: make([]byte, 15)}, nil, nil, 0, nil},
		}),
		"long ID": raw([]any{
			[]any{RestoreDomain{}.Code(), 1, "", "", "", map[int]any{1: make([]byte, 17)}, nil, nil, 0, nil},
		}),
		"number instead of string": raw([]any{
			[]any{accounts.AddTenant{}.Code(), 1, "", "", "", map[int]any{1: 5}, nil, nil, 0, nil},
		}),
		"an unknown actor kind": raw([]any{
			[]any{Reschedule{}.Code(), 1, "", "", "", map[int]any{}, nil, nil, 3, nil},
		}),
		"a time before 1970": raw([]any{
			[]any{Reschedule{}.Code(), -1, "", "", "", map[int]any{}, nil, nil, 0, nil},
		}),
		"reason too long": raw([]any{
			[]any{Reschedule{}.Code(), 1, "", "",
				strings.Repeat("x", apply.MaxReasonLen+1), map[int]any{}, nil, nil, 0, nil},
		}),
	} {
		if entries, err := DecodeBatch(data); err == nil {
			t.Errorf("%s: DecodeBatch = %+v, want an error", name, entries)
		}
	}
	if _, err := DecodeBatch(raw([]any{[]any{9999, 1, "", "", "", map[int]any{}, nil, nil, 0, nil}})); err == nil ||
		!strings.Contains(err.Error(), "install the release") {
		t.Errorf("DecodeBatch of an unknown code: error = %v, want one that tells the operator to upgrade", err)
	}
}

func TestBatchLimits(t *testing.T) {
	e := Entry{At: 1, Command: Reschedule{}}
	tooMany := make([]Entry, MaxBatchCommands+1)
	for i := range tooMany {
		tooMany[i] = e
	}
	if _, err := EncodeBatch(tooMany); err == nil {
		t.Error("EncodeBatch with too many commands succeeded, want an error")
	}
	if _, err := EncodeBatch(nil); err == nil {
		t.Error("EncodeBatch(nil) succeeded, want an error")
	}
	if _, err := EncodeBatch([]Entry{{At: 1}}); err == nil {
		t.Error("EncodeBatch with a nil command succeeded, want an error")
	}
	tooLarge := Entry{At: 1, Command: accounts.AddTenant{ID: "a", Name: strings.Repeat("x", maxBatchBytes)}}
	if _, err := EncodeBatch([]Entry{tooLarge}); err == nil {
		t.Error("EncodeBatch with too many bytes succeeded, want an error")
	}
	if _, err := DecodeBatch(append([]byte{batchFormatVersion}, make([]byte, maxBatchBytes)...)); err == nil {
		t.Error("DecodeBatch with too many bytes succeeded, want an error")
	}
}

// unknownCommand is a command whose code no release uses.
type unknownCommand struct{}

func (unknownCommand) Code() apply.Code { return 9999 }

func TestApplyPanicsOnUnknownCommand(t *testing.T) {
	defer func() {
		msg := fmt.Sprint(recover())
		if !strings.Contains(msg, "install the release") {
			t.Errorf("panic message = %q, want one that tells the operator to upgrade", msg)
		}
	}()
	Empty().Apply(1, []Entry{{At: 1, Command: unknownCommand{}}})
	t.Error("Apply did not panic")
}
