package e2e

import (
	"context"
	"fmt"
	"net"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"time"

	"authd/internal/connector/vendortest"
)

// worksForPostmark sets up a connector as docs/vendors.md says. Postmark is slow, has one domain already, and closes the account for a while.
// At each moment, authd check, authd signer list and /ready say the same.
func (h *hired) worksForPostmark() {
	const there, late = "mail.there.example", "mail.late.example"
	txt, cname := h.lookups()
	at := vendortest.NewPostmark("token", txt, cname)
	at.NegativeTTL = 0
	at.AddDomain(there, "")
	at.SetFaults(vendortest.Faults{ReplyDelay: 300 * time.Millisecond})
	account := httptest.NewServer(at)
	h.Cleanup(account.Close)

	h.must("pool", "set", "postmark", "--vendor", "postmark", "--tenants", "acme")
	h.must("token", "create", "--scope", "vendor:postmark", "--pools", "postmark", "--save", filepath.Join(h.dir, "postmark.token"))
	h.write("postmark.key", "token\n")
	h.configure(documented(h.T, "vendors.md", "nodes = [")+documented(h.T, "vendors.md", `vendor = "postmark"`)+fmt.Sprintf("endpoint = %q\n", account.URL),
		`"https://192.0.2.11:8301", "https://192.0.2.12:8301", "https://192.0.2.13:8301"`, fmt.Sprintf("%q", "https://"+loopback(h.api)),
		`"ca.pem"`, fmt.Sprintf("%q", filepath.Join(h.operated.dir, "ca.pem")))
	h.must("add", there, "--tenant", "acme", "--mode", "delegated", "--pool", "postmark")
	h.start()
	h.agree(there, false)

	if out, err := h.check(); err != nil {
		h.Errorf("all is well, and the check says %v: %s", err, out)
	}

	at.SetFaults(vendortest.Faults{AccountClosed: true})
	h.must("add", late, "--tenant", "acme", "--mode", "delegated", "--pool", "postmark")
	h.agree(late, true)
	if d := h.domain(there); !d.Mail.Ready() {
		h.Errorf("Postmark still sends for %s, and authd says %+v", there, d.Mail)
	}
	at.SetFaults(vendortest.Faults{})
	h.agree(late, false)
	for _, domain := range []string{there, late} {
		if _, err := at.Send(domain, []byte("From: shop@"+domain+"\r\n\r\nHello\r\n")); err != nil {
			h.Error(err)
		}
	}
}

// lookups are how a vendor asks DNS. It has no cache.
func (h *hired) lookups() (txt, cname vendortest.LookupFunc) {
	dns := &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", loopback(h.dns))
	}}
	txt = func(name string) ([]string, error) { return dns.LookupTXT(h.Context(), name+".") }
	cname = func(name string) ([]string, error) {
		target, err := dns.LookupCNAME(h.Context(), name+".")
		return []string{target}, err
	}
	return txt, cname
}

// agree waits until all views say whether Postmark refuses the access key, so that a domain is not ready.
func (h *hired) agree(domain string, wrong bool) {
	h.Helper()
	const refuses = "refuses the access key"
	client := h.client()
	h.until(fmt.Sprintf("%s, with an account that is closed: %t", domain, wrong), func() error {
		check, failed := h.run("check", domain)
		signers := h.must("signer", "list")
		list, err := client.Issues(h.Context())
		if err != nil {
			return err
		}
		for view, says := range map[string]string{"authd check": check, "authd signer list": signers, "/v1/wrong": vendorTroubles(list)} {
			if strings.Contains(says, "postmark "+refuses) != wrong {
				return fmt.Errorf("%s says %s", view, says)
			}
		}
		if (failed != nil) != wrong {
			return fmt.Errorf("authd check ends with %v: %s", failed, check)
		}
		return nil
	})
}
