package cli

import (
	"slices"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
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
