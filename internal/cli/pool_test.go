package cli

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/testenv"
)

func TestSPFTakesBareAddresses(t *testing.T) {
	env := servertest.New(t)
	run := startAPI(t, env)
	for _, c := range NewCommandParser(t.Context()).Model.Leaves(false) {
		if findFlag(c, "--spf") != nil && c.Path() != "pool add" && c.Path() != "pool set" {
			t.Errorf("%s has --spf, which this test does not cover", c.FullPath())
		}
	}
	for _, tt := range []struct {
		verb, value string
		want        []string
	}{
		{"add", "192.0.2.1,2001:db8::1", []string{"ip4:192.0.2.1", "ip6:2001:db8::1"}},
		{"set", "192.0.2.0/24,2001:db8::/32", []string{"ip4:192.0.2.0/24", "ip6:2001:db8::/32"}},
		{"set", "ip4:192.0.2.1,ip6:2001:db8::1", []string{"ip4:192.0.2.1", "ip6:2001:db8::1"}},
		{"set", "", nil},
	} {
		run(ExitOK, "pool", tt.verb, "bare", "--spf", tt.value, "--yes")
		if got := servertest.Decode[api.Pool](t, env.Do("GET", "/v1/pools/bare", "")).SPF; !slices.Equal(got, tt.want) {
			t.Errorf("pool %s --spf %s stored %q, want %q", tt.verb, tt.value, got, tt.want)
		}
	}
	for _, value := range []string{"192.0.2.1/24", "192.0.2.0/33", "0.0.0.0/0", "192.0.2.256", "relay.example"} {
		run(ExitFailure, "pool", "set", "bare", "--spf", value, "--yes")
	}
}

// The warning asks no question, which would fail a command without --yes.
func TestPrivateAddressesGetWarning(t *testing.T) {
	testenv.MarkSlow(t)
	env := servertest.New(t)
	run := startAPI(t, env)
	d := env.AddDelegatedDomain("acme", "send.shop.example")
	for i, tt := range []struct {
		address   string
		isPrivate bool
	}{
		{"10.0.0.5", true}, {"172.31.0.5", true}, {"192.168.0.5", true}, {"fd00::5", true},
		{"127.0.0.1", true}, {"::1", true}, {"169.254.0.5", true}, {"fe80::5", true},
		{"192.0.2.5", false}, {"198.51.100.5", false}, {"203.0.113.5", false}, {"2001:db8::5", false},
	} {
		recordType, mechanism, length := "A", "ip4:"+tt.address, "/32"
		if strings.Contains(tt.address, ":") {
			recordType, mechanism, length = "AAAA", "ip6:"+tt.address, "/128"
		}
		name := fmt.Sprint("n", i)
		check := func(wantsWarning bool, args ...string) {
			t.Helper()
			out := run(ExitOK, args...)
			if strings.Contains(out, "private") != wantsWarning ||
				wantsWarning && !strings.Contains(out, "warning: "+tt.address) {
				t.Errorf("authd %q printed %q, want a warning = %t", args, out, wantsWarning)
			}
		}
		check(tt.isPrivate, "pool", "add", name, "--spf", "192.0.2.1,"+tt.address)
		check(tt.isPrivate, "pool", "set", name, "--spf", mechanism+length, "--dry-run")
		check(tt.isPrivate, "pool", "set", name, "--tracking", tt.address)
		check(false, "pool", "set", name, "--rotation-days", "30")
		for _, host := range []string{name + ".p-dns.test", name + "." + d.Name} {
			check(tt.isPrivate, "record", "set", host, recordType, tt.address)
			check(tt.isPrivate, "record", "add", "a."+host, recordType, tt.address)
			check(tt.isPrivate, "record", "set", "spf."+host, "TXT", "v=spf1 "+mechanism+" -all")
			check(false, "record", "set", "note."+host, "TXT", tt.address)
			check(false, "record", "delete", "a."+host, recordType, tt.address, "--yes")
		}
	}
}
