package zone

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"authd/zone/dnsdata"
)

// relevantCAA returns the CAA value that a CA would apply to host (RFC 8659, section 3). It queries
// host and then each parent, following CNAMEs, until it finds a record. customerDNS holds the
// customer's own records, by name and type.
func relevantCAA(t *testing.T, r *Responder, customerDNS map[string]string, host string) string {
	t.Helper()
	for n := mustParseName(t, host); n != dnsdata.Root; n = n.Parent() {
		if value := customerDNS[n.Host()+" CAA"]; value != "" {
			return value
		}
		qname := n
		if target := customerDNS[n.Host()+" CNAME"]; target != "" {
			qname = mustParseName(t, target)
		}
		var reply dns.Msg
		packet := append([]byte{0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0}, qname...)
		if err := reply.Unpack(r.Reply(nil, append(packet, 1, 1, 0, classIN), true)); err != nil {
			t.Fatal(err)
		}
		for _, rr := range reply.Answer {
			if caa, ok := rr.(*dns.CAA); ok {
				return caa.Value
			}
		}
	}
	return ""
}

// The customer authorizes one CA for the whole domain, while the platform uses another for tracking
// hosts.
func TestPoolCAAOverridesCustomerCAA(t *testing.T) {
	const id = "aaaaaaaaaaaaaaaaaaaaaaaaaa"
	customerDNS := map[string]string{
		"customer.test CAA":         "customers-ca.example",
		"links.customer.test CNAME": id + ".click.p.example",
	}
	for poolCA, want := range map[string]string{"our-ca.example": "our-ca.example", "": "customers-ca.example"} {
		idx := newTestIndex(t, delegatedPlan(t, "send.customer.test", strings.Repeat("b", 26)), cnamePlan(t, id))
		pool := testPool(t)
		if poolCA != "" {
			pool.CAA = []string{poolCA}
		}
		e := idx.Edit()
		e.SetPool(1, mustRenderPool(t, pool))
		e.Commit()
		r := NewResponder(idx, "")
		for _, host := range []string{"links.customer.test", "click.send.customer.test"} {
			if got := relevantCAA(t, r, customerDNS, host); got != want {
				t.Errorf("with pool CA %q: relevant CAA = %q for %s, want %q", poolCA, got, host, want)
			}
		}
		if got := relevantCAA(t, r, customerDNS, "www.customer.test"); got != "customers-ca.example" {
			t.Errorf("relevant CAA for www.customer.test = %q, want customers-ca.example", got)
		}
	}
}

func TestCAAIssuerValidation(t *testing.T) {
	for _, good := range []string{"letsencrypt.org", "ca.example; accounturi=https://ca.example/acct/1",
		"ca.example;validationmethods=http-01,tls-alpn-01; account=230123"} {
		if err := CheckCAAIssuer(good); err != nil {
			t.Errorf("CheckCAAIssuer(%s) = %v, want nil", good, err)
		}
	}
	for bad, wantErr := range map[string]string{
		"":                            "must begin with the CA's domain",
		";":                           "must begin with the CA's domain",
		`0 issue "letsencrypt.org"`:   "not the whole record",
		"https://letsencrypt.org/":    "not a URL",
		"letsencrypt.org, ca.example": "not the whole record",
		"ca.example;":                 "name=value",
		"ca.example; accounturi":      "name=value",
		"ca.example; accounturi=123":  "the URL of your account",
		"ca.example; a=b c=d":         "separated by semicolons",
		"ca.example\n":                "printable ASCII",
		"ca.exämple":                  "printable ASCII",
	} {
		if err := CheckCAAIssuer(bad); err == nil || !strings.Contains(err.Error(), wantErr) {
			t.Errorf("CheckCAAIssuer(%q) = %v, want an error containing %q", bad, err, wantErr)
		}
	}
	pool := testPool(t)
	pool.CAA = []string{"ca.example"}
	pool.TrackingAddresses = nil
	pool.TrackingCNAME = mustParseName(t, "edge.example")
	if _, err := RenderPool(pool); err == nil {
		t.Error("RenderPool with CAA records beside a CNAME succeeded, want an error")
	}
}

func TestScopedAddressIsRejected(t *testing.T) {
	if _, _, err := addressesToRDATA([]netip.Addr{netip.MustParseAddr("fe80::1%eth0")}); err == nil {
		t.Error("addressesToRDATA with a scoped IPv6 address succeeded, want an error")
	}
}
