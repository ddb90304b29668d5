package signer

import (
	"bytes"
	"encoding/json"
	"math/rand/v2"
	"net/mail"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/d--j/go-milter"

	"authd/api"
	"authd/internal/agent/agenttest"
	"authd/internal/agent/keystore"
	"authd/test/testnet"
)

func TestMilterChecksTenantLogins(t *testing.T) {
	env := startMilter(t, nil)
	env.cluster.SigningDocsByDomain["shop/"+sampleFromDomain] = env.cluster.SigningDocsByDomain[sampleFromDomain]
	env.cluster.SigningDocsByDomain["shop/new.example"] = env.cluster.SigningDocsByDomain["new.example"]
	env.cluster.Alignments = map[agenttest.Sender]api.AlignmentResult{
		{"shop", sampleFromDomain, sampleFromDomain}:        api.AlignmentOwnDomain,
		{"shop", sampleFromDomain, ""}:                      api.AlignmentOwnDomain,
		{"shop", "new.example", ""}:                         api.AlignmentOwnDomain,
		{"shop", "purged.example", ""}:                      api.AlignmentOwnDomain,
		{"shop", "other.example", ""}:                       api.AlignmentUnknownDomain,
		{"shop", sampleFromDomain, "bank.example"}:          api.AlignmentForeignMailFrom,
		{"shop", sampleFromDomain, "xn--bcher-kva.example"}: api.AlignmentForeignMailFrom,
		{"newcomer", sampleFromDomain, ""}:                  api.AlignmentFallbackAddress,
		{"newcomer", "purged.example", ""}:                  api.AlignmentFallbackAddress,
		{"shop", "from-a-later-node.example", ""}:           "quarantine",
	}
	// check sends a message. The result must start with want, which is "signed", "unsigned" or an
	// SMTP reply.
	check := func(login, from, mailFrom, want string) {
		t.Helper()
		env.mailFrom = mailFrom
		message, got := env.passThroughMilter(t,
			smtpClient{"unknown", "198.51.100.1", login, "", milter.FamilyInet}, typicalHeader(from), "x\r\n")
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
	check("shop", "other.example", "", "550 5.7.1 Your login may not send as other.example")
	check("shop", "new.example", "", "451 4.7.0 new.example cannot send now")
	check("shop", "purged.example", "", "451 4.7.0 authd cannot sign")
	check("newcomer", sampleFromDomain, "", "signed")
	env.cluster.NoKeyReasons["purged.example"] = api.CodeNoSigningDomain + ": no domain"
	check("newcomer", "purged.example", "", "451 4.7.0 authd cannot sign")
	check("shop", "from-a-later-node.example", "", "451")
	check("shop", "bank.example", "", "550 5.7.1 Your login may not send as bank.example.")
	check("shop", sampleFromDomain, "b@Bank.Example.", "550 5.7.1 Your login may not send as bank.example.")
	check("shop", sampleFromDomain, "b@Bücher.example", "550 5.7.1 Your login may not send as xn--bcher-kva.example.")
	check("shop", sampleFromDomain, "b", "550 5.1.7")
	check("shop", "localhost", "", "550 5.6.0")
	check("../shop", sampleFromDomain, "", "550 5.7.1")
	check(strings.Repeat("x", 1000), sampleFromDomain, "", "550 5.7.1")

	env.cluster.Alignments[agenttest.Sender{"newcomer", sampleFromDomain, `"Via-shop"@notify.example`}] =
		api.AlignmentForeignFallback
	check("newcomer", sampleFromDomain, `"Via-shop"@Notify.example.`, `550 5.7.1 MAIL FROM "\"Via-shop\"@notify.example"`)

	// Two tenants have approvals and cached keys when they are suspended. One is resumed.
	for _, tenant := range []string{"spammer", "debtor"} {
		env.cluster.SigningDocsByDomain[tenant+"/"+sampleFromDomain] = env.cluster.SigningDocsByDomain[sampleFromDomain]
		env.cluster.Alignments[agenttest.Sender{tenant, sampleFromDomain, sampleFromDomain}] = api.AlignmentOwnDomain
		check(tenant, sampleFromDomain, "b@"+sampleFromDomain, "signed")
		env.cluster.Alignments[agenttest.Sender{tenant, "other.example", ""}] = api.AlignmentTenantSuspended
		check(tenant, "other.example", "", "550 5.7.1 The account "+tenant+" is suspended")
	}
	check("debtor", sampleFromDomain, "b@"+sampleFromDomain, "signed")

	// While the nodes are down, only previously approved senders pass, and only for the hold
	// period.
	env.cluster.SetDown(true, "one", "two")
	check("shop", sampleFromDomain, "b@"+sampleFromDomain, "signed")
	check("debtor", sampleFromDomain, "b@"+sampleFromDomain, "signed")
	check("spammer", sampleFromDomain, "b@"+sampleFromDomain, "451")
	check("shop", "other.example", "", "451")
	check("shop", "bank.example", "", "451")
	check("shop", sampleFromDomain, "b@bank.example", "451")
	check("newcomer", sampleFromDomain, "", "451") // the approval was for one local part
	check("thief", sampleFromDomain, "b@"+sampleFromDomain, "451")
	env.clock.Advance(keystore.DefaultMaxAge + 1)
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
			t.Errorf("envelopeDomain(%q) = %q, but parsing that domain again returns %q, %t",
				address, domain, again, ok)
		}
	})
}

var mailboxTests = []struct{ from, want string }{
	{`jane@shop.example`, "shop.example"},
	{` <jane+x=y@Shop.Example> `, "shop.example"},
	{`J. O'Doe (Sales) <jane@shop.example>`, "shop.example"},
	{`"Doe, Jane" <jane@shop.example>`, "shop.example"},
	{`"Jane \"JD\" Doe"<jane@shop.example>`, "shop.example"},
	{`"I <3 tea" <jane@shop.example>`, "shop.example"},
	{`"jane@gmail.example via Acme" <x@shop.example>`, "shop.example"},
	{`=?UTF-8?Q?Doe=2C_Jan=C3=A9?= =?utf-8?b?w6k=?= <jane@shop.example>`, "shop.example"},
	{`"=?ISO-2022-JP?B?GyRCOzNFRBsoQg==?=" <jane@shop.example>`, "shop.example"},
	{"Gesch\xe4ft <jane@shop.example>", "shop.example"},
	{`Jané <jané@Bücher.example>`, "xn--bcher-kva.example"},

	{``, ""},
	{`"<a@evil.example> (" <ceo@bank.example>)`, ""},
	{`ceo@evil.example(x).bank.example, <a@evil.example>`, ""},
	{`ceo@bank.example <a@evil.example>`, ""},
	{`Acme, Inc. <a@evil.example>`, ""},
	{`"<ceo@bank.example>" <a@evil.example>`, ""},
	{`"\" ceo@bank.example, \"" <a@evil.example>`, ""},
	{`(ceo@bank.example) <a@evil.example>`, ""},
	{`a@evil.example (<ceo@bank.example>)`, ""},
	{`<a@evil.example> <ceo@bank.example>`, ""},
	{`<ceo@bank.example .evil.example>`, ""},
	{`a@evil.example, b@evil.example`, ""},
	{`Team: a@evil.example;`, ""},
	{`<@bank.example:a@evil.example>`, ""},
	{`"ceo@bank.example"@evil.example`, ""},
	{`ceo%bank.example@evil.example`, ""},
	{`=?utf-8?q?ceo=40bank.example=00?=@evil.example`, ""},
	{`=?utf-8?q?"?= ceo@bank.example, " <a@evil.example>`, ""},
	{`=?utf-8?q?a?=?utf-8?q?"?= ceo@bank.example, " <a@evil.example>`, ""},
	{"\"ceo@bank.example\x00\" <a@evil.example>", ""},
	{`a@[192.0.2.1]`, ""},
	{`a@evil.example.`, ""},
	{`a@straße.example`, ""},
	{`a@ｅvil.example`, ""},
	{strings.Repeat("x", 970) + ` <ceo@bank.example.evil.example>`, ""},
}

func TestMailboxDomain(t *testing.T) {
	for _, tt := range mailboxTests {
		if _, got, ok := parseMailbox(tt.from); got != tt.want || ok != (tt.want != "") {
			t.Errorf("parseMailbox(%q) = %q, %t, want %q", tt.from, got, ok, tt.want)
		}
	}
}

func TestMilterRejectsAmbiguousAuthor(t *testing.T) {
	env := startMilter(t, nil)
	env.cluster.SigningDocsByDomain["shop/"+sampleFromDomain] = env.cluster.SigningDocsByDomain[sampleFromDomain]
	env.cluster.Alignments = map[agenttest.Sender]api.AlignmentResult{{"shop",
		sampleFromDomain, ""}: api.AlignmentOwnDomain}
	env.mailFrom = ""
	ownAddress := "<a@" + sampleFromDomain + ">"
	for _, tt := range []struct{ from, other, want string }{
		{"\"Doe, Jane\"\r\n\t" + ownAddress, "a\n b", ""},
		{`"` + ownAddress + ` (" <ceo@bank.example>)`, "", "550 5.6.0 From: must be one plain address"},
		{"ceo@" + sampleFromDomain + "(x).bank.example, " + ownAddress,
			"", "550 5.6.0 From: must be one plain address"},
		{"\"\rFrom: ceo@bank.example\rX: \" " + ownAddress, "", "550 5.6.0 A header field contains a bare CR"},
		{ownAddress, "a\rFrom: ceo@bank.example", "550 5.6.0 A header field contains a bare CR"},
	} {
		fields := []headerField{{"X-Other", " " + tt.other}, {"From", " " + tt.from}}
		_, got := env.passThroughMilter(t,
			smtpClient{"unknown", "198.51.100.1", "shop", "", milter.FamilyInet}, fields, "x\r\n")
		if !strings.HasPrefix(got, tt.want) || (got == "") != (tt.want == "") {
			t.Errorf("passThroughMilter(%q) = %q, want %q", fields, got, tt.want)
		}
	}
}

// randomHostileFromValue returns a well-formed From: value with up to five hostile insertions.
func randomHostileFromValue(r *rand.Rand) string {
	pick := func(s ...string) string { return s[r.IntN(len(s))] }
	parts := []string{pick("", "Jane ", `"Doe, Jane" `), "<", "a", "@", "evil.example", ">"}
	switch r.IntN(4) {
	case 0:
		parts = parts[2:5]
	case 1, 2:
		parts = append([]string{`"`, pick("x", "ceo@bank.example", "<ceo@bank.example>"), `"`}, parts...)
	}
	for range r.IntN(6) {
		parts = slices.Insert(parts, r.IntN(len(parts)+1), pick(
			`"`, `"`, `\`, `\"`, "(", ")", "(x)", "<", ">", "[", "]", ",",
			";", ":", "@", ".", " ", "\t", "x", "é", "\u00a0", "\x00",
			"ceo@bank.example", "<ceo@bank.example>", "ceo@bank.example,",
			".bank.example", "@bank.example:", "<a@evil.example>",
			"=?utf-8?q?", `=?utf-8?q?"?=`, "?=", "=22",
			"=?utf-8?q?ceo=40bank.example=2C?=", "=?utf-8?b?PGNlb0BiYW5rLmV4YW1wbGU+?="))
	}
	return strings.Join(parts, "")
}

// pythonFromParserScript reads From: values as JSON. For each, it writes the domains that Python's
// two address parsers find. A parser that fails finds none.
const pythonFromParserScript = `
import email.policy, email.utils, json, sys
def modern(value):
    try:
        return [a.domain for a in email.policy.default.header_factory("From", value).addresses]
    except Exception:
        return []
def legacy(value):
    return [a.rpartition("@")[2] for _, a in email.utils.getaddresses([value]) if a]
json.dump([[modern(v), legacy(v)] for v in json.load(sys.stdin)], sys.stdout)
`

func TestMailboxDomainAgreesWithPython(t *testing.T) {
	python := testnet.RequirePrograms(t, "python3")[0]
	var accepted []string
	seen := map[string]bool{}
	r := rand.New(rand.NewPCG(1, 2))
	for range 100_000 {
		from := randomHostileFromValue(r)
		if _, _, ok := parseMailbox(from); ok && !seen[from] {
			seen[from] = true
			accepted = append(accepted, from)
		}
	}
	if len(accepted) < 1000 {
		t.Fatalf("parseMailbox accepted %d generated values, want at least 1000", len(accepted))
	}
	input, err := json.Marshal(accepted)
	if err != nil {
		t.Fatal(err)
	}
	oracle := exec.CommandContext(t.Context(), python, "-X", "utf8", "-c", pythonFromParserScript)
	oracle.Stdin = bytes.NewReader(input)
	oracle.Stderr = t.Output()
	output, err := oracle.Output()
	if err != nil {
		t.Fatal(err)
	}
	var results [][2][]string
	if err := json.Unmarshal(output, &results); err != nil || len(results) != len(accepted) {
		t.Fatalf("Python returned %d results, %v, want %d", len(results), err, len(accepted))
	}
	unparsed := 0
	for i, from := range accepted {
		_, got, _ := parseMailbox(from)
		for _, domains := range results[i] {
			if len(domains) == 0 {
				unparsed++ // A receiver that finds no author authenticates none.
			} else if len(domains) > 1 || keystore.NormalizeDomain(domains[0]) != got {
				t.Errorf("parseMailbox(%q) = %q, want a rejection: Python finds %q", from, got, domains)
			}
		}
	}
	t.Logf("compared %d values; Python found no address %d times", len(accepted), unparsed)
	if unparsed > len(accepted)/10 {
		t.Errorf("Python found no address %d times in %d values, want at most a tenth", unparsed, len(accepted))
	}
}

func FuzzMailboxDomain(f *testing.F) {
	for _, tt := range mailboxTests {
		f.Add(tt.from)
	}
	f.Fuzz(func(t *testing.T, from string) {
		_, got, ok := parseMailbox(from)
		addrs, err := mail.ParseAddressList(from)
		if !ok || err != nil {
			return
		}
		if len(addrs) != 1 ||
			keystore.NormalizeDomain(addrs[0].Address[strings.LastIndexByte(addrs[0].Address, '@')+1:]) != got {
			t.Errorf("parseMailbox(%q) = %q, want a rejection: net/mail finds %v", from, got, addrs)
		}
	})
}
