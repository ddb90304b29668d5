package agent

import (
	"context"
	"encoding/base64"
	"encoding/binary"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/zone"
	"authd/zone/transfer"
)

func TestCheckSaysWhatTheRoute53AccountLacks(t *testing.T) {
	for name, c := range map[string]struct {
		change func(f *route53Fake, h *hostedZone)
		want   string // empty: nothing is wrong
	}{
		"all is well":           {func(*route53Fake, *hostedZone) {}, ""},
		"no right to read":      {func(f *route53Fake, _ *hostedZone) { f.denied = "GET rrset" }, "the access key lacks a right: User is not authorized to perform GET rrset"},
		"to write":              {func(f *route53Fake, _ *hostedZone) { f.denied = "POST rrset" }, "the access key lacks a right"},
		"to follow":             {func(f *route53Fake, _ *hostedZone) { f.denied = "GET change" }, "the access key lacks a right"},
		"to see limits":         {func(f *route53Fake, _ *hostedZone) { f.denied = "GET hostedzonelimit" }, "the access key lacks a right"},
		"another zone":          {func(_ *route53Fake, h *hostedZone) { h.id = "Z2" }, "hosted_zone: Route 53 has no hosted zone Z2"},
		"a list without an end": {func(f *route53Fake, _ *hostedZone) { f.circles = true }, "it sends the same ones again"},
		"nearly full":           {func(f *route53Fake, _ *hostedZone) { f.quota = 2 }, "the hosted zone has more than 1 records, and room for 2: ask Amazon for a higher quota"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newRoute53(t)
				h := f.opened(newPlatformZone(), t.TempDir())
				c.change(f, h)
				var to strings.Builder
				wrong := h.try(t.Context(), &to, "one")
				if len(wrong) > 1 || (len(wrong) == 1) != (c.want != "") || c.want != "" && !strings.Contains(wrong[0].Error(), c.want) {
					t.Errorf("%v", wrong)
				}
				if len(f.sets) != 2 {
					t.Errorf("the check changed something: %v", f.sets)
				}
			})
		})
	}
}

// zoneSource is a node that gives a zone.
type zoneSource struct {
	key    transfer.Key
	serial uint32
}

func (s *zoneSource) Key(n zone.Name) (transfer.Key, bool) { return s.key, n == s.key.Name }

func (s *zoneSource) Zone(apex, _ zone.Name) (transfer.Zone, bool) {
	soa := []byte(apex + apex)
	for _, n := range []uint32{s.serial, 3600, 600, 86400, 300} {
		soa = binary.BigEndian.AppendUint32(soa, n)
	}
	text := zone.RRset{Owner: apex, Type: zone.TypeTXT, TTL: 60, Data: [][]byte{[]byte("\x03abc")}}
	return transfer.Zone{SOA: zone.RRset{Owner: apex, Type: zone.TypeSOA, TTL: 60, Data: [][]byte{soa}}, Records: slices.Values([]zone.RRset{text})}, true
}

// One node is off, and another one has an old copy.
func TestTheZoneIsCopiedFromTheNodeThatHasTheLatest(t *testing.T) {
	file := filepath.Join(t.TempDir(), "key")
	secret := []byte("secret of thirty-two octets long")
	if err := os.WriteFile(file, []byte("authd-route53 "+base64.StdEncoding.EncodeToString(secret)+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	key, err := transferKey(file)
	if err != nil {
		t.Fatal(err)
	}
	apex, err := zone.ParseHost("p-dns.test")
	if err != nil {
		t.Fatal(err)
	}
	at := &zoneAt{apex: apex, key: key, servers: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:1")}}
	if _, _, err := at.newest(t.Context()); err == nil {
		t.Error("no node answers, and there is no error")
	}
	for _, serial := range []uint32{7, 9, 8} {
		s, err := transfer.New(transfer.Config{Source: &zoneSource{key, serial}, Refused: func(_ netip.Addr, why string) { t.Error(why) }})
		if err != nil {
			t.Fatal(err)
		}
		server, err := zone.Listen(zone.ServerConfig{
			Listen: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:0")}, Workers: 1, Tree: zone.NewTree(), Signed: s, Logger: slog.New(slog.DiscardHandler),
		})
		if err != nil {
			t.Fatal(err)
		}
		defer func() {
			ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
			defer cancel()
			server.Close(ctx)
		}()
		at.servers = append(at.servers, server.Addresses()[0])
	}
	serial, copy, err := at.newest(t.Context())
	if err != nil || serial != 9 {
		t.Fatalf("the latest serial is %d: %v", serial, err)
	}
	serial, records, err := copy(t.Context())
	if want := (transfer.Record{Name: "p-dns.test.", Type: "TXT", TTL: 60, Value: `"abc"`}); err != nil || serial != 9 || len(records) != 1 || records[0] != want {
		t.Errorf("serial %d, %+v: %v", serial, records, err)
	}
}

func TestMistakesInAKeyOfTransfersAreNamed(t *testing.T) {
	for _, text := range []string{"", "authd-route53", "authd-route53 !", "a b c", strings.Repeat("a", 70) + " YWJj"} {
		file := filepath.Join(t.TempDir(), "key")
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := transferKey(file); err == nil || !strings.Contains(err.Error(), "must have the name of the key and its secret, as authd server show NAME --for route53 prints them") {
			t.Errorf("%q: %v", text, err)
		}
	}
}
