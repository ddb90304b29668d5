package e2e

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"
)

// TestVendorGuide runs the commands of "Mail vendors" in docs/how-to/other-signers.md, and looks up
// the records that each vendor asks for.
func TestVendorGuide(t *testing.T) {
	markLongParallel(t)
	page, err := os.ReadFile("../../docs/how-to/other-signers.md")
	if err != nil {
		t.Fatal(err)
	}
	_, guide, found := strings.Cut(string(page), "\n## Mail vendors\n")
	if !found {
		t.Fatal(`the guide has no section "Mail vendors"`)
	}
	bin := filepath.Dir(buildAuthd(t))
	installFakePrograms(t, bin)
	s := &sendingSession{tourSession: startTourSession(t, bin)}
	run := func(text string) {
		t.Helper()
		for _, command := range regexp.MustCompile(`(?m)^    .+`).FindAllString(text, -1) {
			s.mustRun(command + " --wait")
		}
	}
	const domain = "mail.shop.example"
	check := func(prefix string, qtype uint16, want ...string) {
		t.Helper()
		got, err := s.resolver(qtype)(prefix + domain)
		slices.Sort(got)
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("%s%s %s = %q, %v, want %q", prefix, domain, dns.Type(qtype), got, err, want)
		}
	}

	private, err := rsa.GenerateKey(rand.Reader, 1024) // the size of Postmark's keys
	if err != nil {
		t.Fatal(err)
	}
	public, err := x509.MarshalPKIXPublicKey(&private.PublicKey)
	if err != nil {
		t.Fatal(err)
	}
	key := base64.StdEncoding.EncodeToString(public)
	// authd looks up a pool's includes. Only the simulated DNS provider is asked about .example.
	local := strings.NewReplacer(".com", ".example", ".org", ".example", ".net", ".example", "MIGf…", key,
		"spf.mtasv", "_spf.mtasv") // the provider reserves the label spf
	setup, revocation, _ := strings.Cut(local.Replace(guide), "To revoke")
	const addSPF = "curl -sSf -d type=TXT -d name=%s -d domain=%s -d 'value=v=spf1 -all' http://127.0.0.1:8310/add"
	for vendor, name := range map[string]string{"amazonses": "", "mailgun": "", "mtasv": "_spf"} {
		s.mustRun(fmt.Sprintf(addSPF, name, vendor+".example"))
	}
	run(setup)
	s.mustRun("curl -sSf -d domain=shop.example http://127.0.0.1:8310/all")
	s.waitUntil("authd has found the delegation, and serves the zone", func() bool {
		hosts, _ := s.resolver(dns.TypeMX)(domain)
		return len(hosts) > 0
	})
	check("token1._domainkey.", dns.TypeCNAME, "token1.dkim.amazonses.example.")
	check("bounce.", dns.TypeTXT, "v=spf1 include:amazonses.example ~all")
	check("bounce.", dns.TypeMX, "feedback-smtp.eu-central-1.amazonses.example.")
	check("", dns.TypeMX, "mx1.p-dns.test.")

	s.mustRun("authd domain set --wait --pool mailgun " + domain)
	check("pdk1._domainkey.", dns.TypeCNAME, "pdk1._domainkey.1a2b3.dkim1.mailgun.example.")
	check("", dns.TypeTXT, "v=spf1 include:mailgun.example ~all")
	check("", dns.TypeMX, "mxa.mailgun.example.", "mxb.mailgun.example.")

	s.mustRun("authd domain set --wait --pool postmark " + domain)
	check("20261201pm._domainkey.", dns.TypeTXT, "k=rsa; p="+key)
	check("pm-bounces.", dns.TypeCNAME, "pm.mtasv.example.")
	run(revocation)
	check("20261201pm._domainkey.", dns.TypeTXT)
}
