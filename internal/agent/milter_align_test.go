package agent

import (
	"strings"
	"testing"

	"github.com/d--j/go-milter"

	"authd/api"
)

func TestMilterChecksTenantLogins(t *testing.T) {
	env := startMilter(t, nil)
	env.cluster.signingDocsByDomain["shop/"+sampleFromDomain] = env.cluster.signingDocsByDomain[sampleFromDomain]
	env.cluster.signingDocsByDomain["shop/new.example"] = env.cluster.signingDocsByDomain["new.example"]
	env.cluster.alignments = map[tenantSender]api.AlignmentResult{
		{"shop", sampleFromDomain, sampleFromDomain}:        api.AlignmentOwnDomain,
		{"shop", sampleFromDomain, ""}:                      api.AlignmentOwnDomain,
		{"shop", "new.example", ""}:                         api.AlignmentOwnDomain,
		{"shop", "other-pool.example", ""}:                  api.AlignmentOwnDomain,
		{"shop", "other.example", ""}:                       api.AlignmentUnknownDomain,
		{"shop", sampleFromDomain, "bank.example"}:          api.AlignmentForeignMailFrom,
		{"shop", sampleFromDomain, "xn--bcher-kva.example"}: api.AlignmentForeignMailFrom,
		{"newcomer", sampleFromDomain, ""}:                  api.AlignmentFallbackAddress,
		{"newcomer", "other-pool.example", ""}:              api.AlignmentFallbackAddress,
		{"shop", "from-a-later-node.example", ""}:           "quarantine",
	}
	// check sends a message. The result must start with want, which is "signed", "unsigned" or an
	// SMTP reply.
	check := func(login, from, mailFrom, want string) {
		t.Helper()
		env.mailFrom = mailFrom
		message, got := env.passThroughMilter(t, smtpClient{"unknown", "198.51.100.1", login, "", milter.FamilyInet}, typicalHeader(from), "x\r\n")
		if got == "" {
			got = "unsigned"
			if signers, _ := env.verify(message); len(signers) > 0 {
				got = "signed"
			}
		}
		if !strings.HasPrefix(got, want) {
			t.Errorf("login %.20q, From %s, MAIL FROM <%s>: got %q, want %q", login, from, mailFrom, got, want)
		}
	}
	check("shop", sampleFromDomain, "b@"+sampleFromDomain, "signed")
	check("shop", sampleFromDomain, "", "signed")
	check("shop", "other.example", "", "unsigned")
	check("shop", "new.example", "", "451 4.7.0 new.example cannot send yet")
	check("shop", "other-pool.example", "", "550 5.7.1 This mail server cannot sign")
	check("newcomer", sampleFromDomain, "", "signed")
	env.cluster.noKeyReasons["other-pool.example"] = api.CodeNoSigningDomain + ": no domain"
	check("newcomer", "other-pool.example", "", "451 4.7.0 This mail server cannot sign")
	check("shop", "from-a-later-node.example", "", "451")
	check("shop", "bank.example", "", "550 5.7.1 Your login may not send as bank.example.")
	check("shop", sampleFromDomain, "b@Bank.Example.", "550 5.7.1 Your login may not send as bank.example.")
	check("shop", sampleFromDomain, "b@Bücher.example", "550 5.7.1 Your login may not send as xn--bcher-kva.example.")
	check("shop", sampleFromDomain, "b", "550 5.1.7")
	check("shop", "localhost", "", "550 5.6.0")
	check("../shop", sampleFromDomain, "", "550 5.7.1")
	check(strings.Repeat("x", 1000), sampleFromDomain, "", "550 5.7.1")

	// While the nodes are down, only previously approved senders pass, and only for the hold
	// period.
	env.cluster.setDown(true, "one", "two")
	check("shop", sampleFromDomain, "b@"+sampleFromDomain, "signed")
	check("shop", "other.example", "", "451")
	check("shop", "bank.example", "", "451")
	check("shop", sampleFromDomain, "b@bank.example", "451")
	check("newcomer", sampleFromDomain, "", "451") // the approval was for one local part
	check("thief", sampleFromDomain, "b@"+sampleFromDomain, "451")
	env.clock.advance(defaultMaxAge + 1)
	check("shop", sampleFromDomain, "b@"+sampleFromDomain, "451")
}

var envelopeTests = []struct{ address, want string }{
	{"b@bank.example", "bank.example"},
	{"b+x=y.example@BANK.example.", "bank.example"},
	{`"b@evil.example"@bank.example`, "bank.example"},
	{"b%evil.example@bank.example", "bank.example"},
	{"b@bücher.example", "xn--bcher-kva.example"},
	{"b", ""},
	{"bank.example", ""},
	{"b@", ""},
	{"b@bank", ""},
	{"b@bank.example..", ""},
	{"bank.example!b", ""},
	{"b%bank.example", ""},
	{`"b@bank.example"`, ""},
	{"b@[192.0.2.1]", ""},
	{"b@bank.example@evil.example", ""},
	{"@bank.example:b@evil.example", ""},
	{"b@bank.example (@evil.example", ""},
	{"b@bank.example> <b@evil.example", ""},
	{"b@straße.example", ""},
	{"b@ba\u200dnk.example", ""},
}

func TestEnvelopeDomain(t *testing.T) {
	for _, tt := range envelopeTests {
		if got, ok := envelopeDomain(tt.address); got != tt.want || ok != (tt.want != "") {
			t.Errorf("envelopeDomain(%q) = %q, %t, want %q", tt.address, got, ok, tt.want)
		}
	}
}

func FuzzEnvelopeDomain(f *testing.F) {
	for _, tt := range envelopeTests {
		f.Add(tt.address)
	}
	f.Fuzz(func(t *testing.T, address string) {
		domain, ok := envelopeDomain(address)
		if !ok || address == "" {
			return
		}
		if again, ok := envelopeDomain("b@" + domain); !ok || again != domain {
			t.Errorf("envelopeDomain(%q) = %q, but parsing that domain again returns %q, %t", address, domain, again, ok)
		}
	})
}
