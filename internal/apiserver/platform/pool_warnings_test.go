package platform_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

func TestPoolWarnsOfHostsThatCannotTakeMail(t *testing.T) {
	h := newHouse(t)
	for _, record := range [][2]string{
		{"mx1/A", "192.0.2.25"}, {"six/AAAA", "2001:db8::25"}, {"alias/CNAME", "mx1.p-dns.test."}, {"words/TXT", "no address"},
		{"*.wild/A", "192.0.2.26"}, {"cut/NS", "ns.elsewhere.example."},
	} {
		h.MustDo(http.StatusOK, "PUT", "/v1/zones/p-dns.test/records/"+record[0], fmt.Sprintf(`{"ttl":300,"values":[%q]}`, record[1]))
	}
	for _, x := range []struct{ host, message string }{
		{"mx1.p-dns.test.", ""}, {"six.p-dns.test.", ""}, {"ns1.p-dns.test.", ""},
		{"mx.wild.p-dns.test.", ""}, {"a.b.wild.p-dns.test.", ""}, {"mx.cut.p-dns.test.", ""}, {"mx.elsewhere.example.", ""},
		{"mx9.p-dns.test.", "mx[0].host: mx9.p-dns.test has no address in the platform zone p-dns.test"},
		{"words.p-dns.test.", "has no address"}, {"p-dns.test.", "has no address"}, {"wild.p-dns.test.", "has no address"},
		{"alias.p-dns.test.", "alias.p-dns.test is an alias"},
	} {
		a := h.MustDo(http.StatusOK, "PATCH", "/v1/pools/tried", fmt.Sprintf(`{"spf":["ip4:192.0.2.0/24"],"mx":[{"preference":10,"host":%q}]}`, x.host))
		got := strings.Join(servertest.Decode[api.Pool](h, a).Warnings, "; ")
		if x.message == "" && got != "" || !strings.Contains(got, x.message) {
			t.Errorf("%s: warned %q, want %q", x.host, got, x.message)
		}
	}
	bare := `{"spf":["ip4:192.0.2.0/24"],"mx":[{"preference":10,"host":"mx1.p-dns.test."},{"preference":20,"host":"mx2.p-dns.test."}],"click":{"cname":"edge.p-dns.test."}}`
	h.MustDo(http.StatusOK, "PATCH", "/v1/pools/tried", bare)
	show := func() []string {
		return servertest.Decode[api.Pool](h, h.MustDo(http.StatusOK, "GET", "/v1/pools/tried", "")).Warnings
	}
	if got := show(); len(got) != 2 || !strings.HasPrefix(got[0], "mx[1].host: ") || !strings.HasPrefix(got[1], "click.cname: ") {
		t.Errorf("warned %q", got)
	}
	h.MustDo(http.StatusOK, "PUT", "/v1/zones/p-dns.test/records/mx2/AAAA", `{"ttl":300,"values":["2001:db8::26"]}`)
	h.MustDo(http.StatusOK, "PUT", "/v1/zones/p-dns.test/records/edge/CNAME", `{"ttl":300,"values":["edge.elsewhere.example."]}`)
	if got := show(); got != nil {
		t.Errorf("once they are there: %q", got)
	}
}

func TestPoolWarnsOfADelegationThatItsVendorRefuses(t *testing.T) {
	h := newHouse(t)
	for vendor, warns := range map[string]bool{`"vendor":"ses","own_from":true`: true, `"vendor":"mailgun","own_from":false`: false} {
		pool := servertest.Decode[api.Pool](h, h.MustDo(http.StatusOK, "PATCH", "/v1/pools/tried", `{"delegated":true,`+vendor+`}`))
		if got := strings.Join(pool.Warnings, "; "); strings.Contains(got, "delegated: ses refuses") != warns {
			t.Errorf("%s: warned %q", vendor, got)
		}
	}
}

// Without a vendor, the mail hosts of a pool also get the replies to delegated names. The vendor's hosts would lose them.
func TestPoolLeavesAVendorOnlyWithoutItsMailHosts(t *testing.T) {
	const bounces, own = `{"preference":10,"host":"feedback-smtp.eu-central-1.amazonses.com."}`, `{"preference":20,"host":"mx1.p-dns.test."}`
	h := newHouse(t)
	for _, c := range []struct {
		had, change string
		refused     bool
	}{
		{bounces, `{"vendor":""}`, true},
		{bounces, `{"vendor":"","mx":[` + own + `,` + bounces + `]}`, true},
		{bounces, `{"vendor":"","mx":[{"preference":10,"host":"mx.elsewhere.example."}]}`, false},
		{bounces, `{"vendor":"","replies":"mx1.p-dns.test"}`, false},
		{own, `{"vendor":""}`, false},
	} {
		h.MustDo(http.StatusOK, "PATCH", "/v1/pools/leaves", `{"vendor":"ses","replies":"","mx":[`+c.had+`]}`)
		if a := h.Do("PATCH", "/v1/pools/leaves", c.change); (a.Code != http.StatusOK) != c.refused || c.refused && a.Problem.Field != "mx" {
			t.Errorf("%s: %d %s", c.change, a.Code, a.Body)
		}
	}
}
