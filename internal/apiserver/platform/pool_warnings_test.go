package platform_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

func TestPoolWarnsOfHostsWithoutAddress(t *testing.T) {
	env := newTestEnv(t)
	for _, record := range [][2]string{
		{"mx1/A", "192.0.2.25"}, {"six/AAAA", "2001:db8::25"}, {"alias/CNAME", "mx1.p-dns.test."}, {"words/TXT", "no address"},
		{"*.wild/A", "192.0.2.26"}, {"cut/NS", "ns.elsewhere.example."},
	} {
		env.MustDo(http.StatusOK, "PATCH", "/v1/zones/p-dns.test/records", servertest.RecordPatch(record[0], fmt.Sprintf(`{"ttl":300,"values":[%q]}`, record[1])))
	}
	for _, tt := range []struct{ host, message string }{
		{"mx1.p-dns.test.", ""}, {"six.p-dns.test.", ""}, {"ns1.p-dns.test.", ""},
		{"mx.wild.p-dns.test.", ""}, {"a.b.wild.p-dns.test.", ""}, {"mx.cut.p-dns.test.", ""}, {"mx.elsewhere.example.", ""},
		{"mx9.p-dns.test.", "mx[0].host: mx9.p-dns.test has no address in platform zone p-dns.test"},
		{"words.p-dns.test.", "has no address"}, {"p-dns.test.", "has no address"}, {"wild.p-dns.test.", "has no address"},
		{"alias.p-dns.test.", "alias.p-dns.test is an alias"},
	} {
		resp := env.MustDo(http.StatusOK, "PATCH", "/v1/pools/tried", fmt.Sprintf(`{"spf":["ip4:192.0.2.0/24"],"mx":[{"preference":10,"host":%q}]}`, tt.host))
		got := strings.Join(servertest.Decode[api.Pool](env, resp).Warnings, "; ")
		if tt.message == "" && got != "" || !strings.Contains(got, tt.message) {
			t.Errorf("MX %s: warnings = %q, want %q", tt.host, got, tt.message)
		}
	}
	missingHosts := `{"spf":["ip4:192.0.2.0/24"],"mx":[{"preference":10,"host":"mx1.p-dns.test."},{"preference":20,"host":"mx2.p-dns.test."}],"tracking":{"cname":"edge.p-dns.test."}}`
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/tried", missingHosts)
	warnings := func() []string {
		return servertest.Decode[api.Pool](env, env.MustDo(http.StatusOK, "GET", "/v1/pools/tried", "")).Warnings
	}
	if got := warnings(); len(got) != 2 || !strings.HasPrefix(got[0], "mx[1].host: ") || !strings.HasPrefix(got[1], "tracking.cname: ") {
		t.Errorf("warnings = %q, want one for mx[1].host and one for tracking.cname", got)
	}
	env.MustDo(http.StatusOK, "PATCH", "/v1/zones/p-dns.test/records", servertest.RecordPatch("mx2/AAAA", `{"ttl":300,"values":["2001:db8::26"]}`))
	env.MustDo(http.StatusOK, "PATCH", "/v1/zones/p-dns.test/records", servertest.RecordPatch("edge/CNAME", `{"ttl":300,"values":["edge.elsewhere.example."]}`))
	if got := warnings(); got != nil {
		t.Errorf("warnings after adding the hosts = %q, want none", got)
	}
}
