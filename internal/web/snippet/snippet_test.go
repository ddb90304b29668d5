package snippet_test

import (
	"flag"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/hcl/v2"
	"github.com/hashicorp/hcl/v2/hclsyntax"
	"github.com/zclconf/go-cty/cty"

	"authd/api"
	"authd/internal/i18n"
	"authd/internal/web/snippet"
)

var update = flag.Bool("update", false, "rewrite the golden files")

// delegatedSetup returns the setup page data of a delegated domain.
func delegatedSetup() api.Setup {
	ns := func(server string) api.Record {
		return api.Record{
			Name:         "send.initech.example",
			RelativeName: "send",
			Type:         "NS",
			Value:        "5yga6p4qinol7qu4nyp72ou2bu." + server + ".p-dns.test.",
			TTL:          3600,
			Purpose:      api.PurposeDelegation,
			Status:       api.RecordMissing,
		}
	}
	return api.Setup{
		Appearance:    api.Appearance{Name: "Acme", HelpContact: "help@acme.example"},
		Zone:          "initech.example",
		DNSProvider:   "GoDaddy",
		Domain:        api.Domain{Name: "send.initech.example", Records: []api.Record{ns("ns1"), ns("ns2")}},
		FromDomain:    "send.initech.example",
		LinkExpiresAt: time.Date(2027, 1, 17, 12, 0, 0, 0, time.UTC),
	}
}

func cnameSetup() api.Setup {
	s := api.Setup{Domain: api.Domain{Name: "globex.example"}, DNSProvider: "Cloudflare"}
	s.Appearance.Name = "Acme"
	s.Zone, s.FromDomain = s.Domain.Name, s.Domain.Name
	add := func(host, rrType, value string, purpose api.RecordPurpose, status api.RecordStatus) {
		s.Domain.Records = append(s.Domain.Records, api.Record{
			Name:         host + ".globex.example",
			RelativeName: host,
			Type:         rrType,
			Value:        value,
			TTL:          3600,
			Purpose:      purpose,
			Status:       status,
		})
	}
	add("acme1._domainkey", "CNAME", "k1.b6tk3kfkxn4hnxvvwmrgjm4jwa.dkim.p-dns.test.", api.PurposeDKIM, api.RecordFound)
	add("acme2._domainkey", "CNAME", "k2.b6tk3kfkxn4hnxvvwmrgjm4jwa.dkim.p-dns.test.",
		api.PurposeDKIM, api.RecordMissing)
	add("acme3._domainkey", "CNAME", "k3.b6tk3kfkxn4hnxvvwmrgjm4jwa.dkim.p-dns.test.",
		api.PurposeDKIM, api.RecordMissing)
	add("acme-bounce", "CNAME", "bounce.b6tk3kfkxn4hnxvvwmrgjm4jwa.p-dns.test.", api.PurposeBounce, api.RecordMissing)
	return s
}

// addProblem adds a tip to s, and returns it.
func addProblem(s *api.Setup, code string, pairs ...string) *api.DomainProblem {
	p := api.DomainProblem{Code: i18n.ProblemCode(code), Severity: api.SeverityTip}
	p.Message, p.Remedy = i18n.English().FormatProblemAndRemedy(i18n.NewMessage(code, pairs...))
	s.Domain.Problems = append(s.Domain.Problems, p)
	return &s.Domain.Problems[len(s.Domain.Problems)-1]
}

// breakRecord gives record i a problem, and returns its text.
func breakRecord(s *api.Setup, i int, fix api.RecordFix, code string, pairs ...string) string {
	r := &s.Domain.Records[i]
	r.Status, r.Fix = api.RecordIncorrect, fix
	p := addProblem(s, code, append(pairs, "type", r.Type, "name", r.RelativeName, "value", r.Value)...)
	p.Record, p.Severity = r.Name, api.SeverityBlocking
	return p.Text()
}

func TestSnippetsMatchGoldenFiles(t *testing.T) {
	pasted := cnameSetup()
	breakRecord(&pasted, 0, api.FixType, "key-copied")
	for name, c := range map[string]struct {
		setup api.Setup
		o     snippet.Options
	}{
		"delegated": {delegatedSetup(), snippet.Options{SetupURL: "https://setup.acme.example/s/q7v2hd8k4m"}},
		"aliased":   {cnameSetup(), snippet.Options{}},
		"pasted":    {pasted, snippet.Options{}},
	} {
		for _, format := range snippet.Formats {
			got, err := snippet.Render(c.setup, format, c.o)
			if err != nil {
				t.Fatal(err)
			}
			file := "testdata/snippets/" + name + "-" + format
			if *update {
				if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
					t.Fatal(err)
				}
			}
			want, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			if got != string(want) {
				t.Errorf("%s snippet differs from %s (run with -update to rewrite it); got:\n%s", format, file, got)
			}
		}
	}
}

func TestInstructionsReflectCurrentState(t *testing.T) {
	s := delegatedSetup()
	addProblem(&s, "preflight-existing-mx", "name", s.Domain.Name)
	out := renderText(t, s)
	if !strings.Contains(out, "Before you begin:\n- People receive mail at") ||
		strings.Contains(out, "stay as they are") {
		t.Errorf("instructions lack the warning about existing mail records:\n%s", out)
	}
	for i := range s.Domain.Records {
		s.Domain.Records[i].Status = api.RecordFound
	}
	s.Domain.Status = api.StatusReady
	done := renderText(t, s)
	if !strings.Contains(done, "Everything is set up. Leave these records") || strings.Contains(done, "Please add") {
		t.Errorf("instructions ask for records that already exist:\n%s", done)
	}
	s.Domain.Status = api.StatusNeedsCustomer
	addProblem(&s, "dmarc-strict-alignment").Severity = api.SeverityBlocking
	if got := renderText(t, s); !strings.Contains(got, "adkim=s") || strings.Contains(got, "Everything is set up") {
		t.Errorf("instructions report completion although DMARC stops the mail:\n%s", got)
	}
	s = delegatedSetup()
	breakRecord(&s, 0, api.FixAdd, "record-missing")
	advice := breakRecord(&s, 1, api.FixValue, "ns-wrong-value", "wrong", "x.ns1.p-dns.test")
	if got := renderText(t, s); strings.Count(got, advice) != 1 {
		t.Errorf("instructions do not contain the advice for the incorrect record exactly once:\n%s", got)
	}
	s = delegatedSetup()
	s.NeedsTrailingDot = true
	if got := renderText(t, s); !strings.Contains(got, "ns1.p-dns.test.\n") {
		t.Errorf("instructions lack the trailing dot that the provider needs:\n%s", got)
	}
	s.DNSProvider = "OVHcloud"
	s.ProviderHints = &api.DNSProviderHints{HelpURL: "https://ovh.example/dns"}
	if got := renderText(t, s); !strings.Contains(got, "How to add records at OVHcloud: https://ovh.example/dns\n") {
		t.Errorf("instructions lack the provider's help link:\n%s", got)
	}
}

func renderText(t *testing.T, s api.Setup) string {
	t.Helper()
	got, err := snippet.Render(s, "text", snippet.Options{})
	if err != nil {
		t.Fatal(err)
	}
	return got
}

// parseTerraform parses a Terraform file with the HCL library and returns the evaluated attributes
// of each resource.
func parseTerraform(t *testing.T, text string) (resources []map[string]cty.Value) {
	t.Helper()
	file, diags := hclsyntax.ParseConfig([]byte(text), "snippet.tf", hcl.InitialPos)
	if diags.HasErrors() {
		t.Fatalf("parse Terraform: %s in:\n%s", diags, text)
	}
	zones := cty.EmptyObjectVal
	labels := map[string]bool{}
	for _, b := range file.Body.(*hclsyntax.Body).Blocks {
		if labels[strings.Join(b.Labels, ".")] {
			t.Errorf("duplicate block %s", b.Labels)
		}
		labels[strings.Join(b.Labels, ".")] = true
		if b.Type == "data" {
			zone := cty.ObjectVal(map[string]cty.Value{
				b.Labels[1]: cty.ObjectVal(map[string]cty.Value{"zone_id": cty.StringVal("Z1")}),
			})
			zones = cty.ObjectVal(map[string]cty.Value{b.Labels[0]: zone})
			continue
		}
		r := map[string]cty.Value{}
		for name, a := range b.Body.Attributes {
			v, diags := a.Expr.Value(&hcl.EvalContext{Variables: map[string]cty.Value{"data": zones}})
			if diags.HasErrors() {
				t.Fatalf("evaluate Terraform: %s in:\n%s", diags, text)
			}
			r[name] = v
		}
		resources = append(resources, r)
	}
	return resources
}

func TestTerraformContainsRequiredRecords(t *testing.T) {
	for _, s := range []api.Setup{delegatedSetup(), cnameSetup()} {
		var want []string
		for _, r := range s.Domain.Records {
			want = append(want, r.Name+" "+r.Type+" "+strings.TrimSuffix(r.Value, "."))
		}
		for _, format := range []string{"cloudflare", "route53"} {
			snippet, err := snippet.Render(s, format, snippet.Options{})
			if err != nil {
				t.Fatal(err)
			}
			var got []string
			for _, r := range parseTerraform(t, snippet) {
				if r["zone_id"].AsString() != "Z1" || r["ttl"].AsBigFloat().String() != "3600" {
					t.Errorf("resource = %v, want zone_id Z1 and ttl 3600", r)
				}
				values := []cty.Value{r["content"]}
				if format == "route53" {
					values = r["records"].AsValueSlice()
				}
				for _, v := range values {
					got = append(got, r["name"].AsString()+" "+r["type"].AsString()+" "+v.AsString())
				}
			}
			if strings.Join(got, "\n") != strings.Join(want, "\n") {
				t.Errorf("%s records:\n%s\nwant:\n%s", format, strings.Join(got, "\n"), strings.Join(want, "\n"))
			}
		}
	}
}

// User-supplied text must not be able to inject a record, a resource or an instruction.
func TestHostileTextCannotBreakOutOfASnippet(t *testing.T) {
	const attack = "Acme\r\nevil.example. 60 IN A 192.0.2.66\u2028\u0085resource \"x\" \"y\" {}\n${file(\"/etc/passwd\")}"
	benign := delegatedSetup()
	s := delegatedSetup()
	s.Appearance.Name = attack
	s.Appearance.HelpContact = attack
	s.DNSProvider = attack
	for _, format := range snippet.Formats {
		want, err := snippet.Render(benign, format, snippet.Options{SetupURL: "https://x"})
		if err != nil {
			t.Fatal(err)
		}
		got, err := snippet.Render(s, format, snippet.Options{SetupURL: "https://x" + attack})
		if err != nil {
			t.Fatal(err)
		}
		a, b := strings.Count(got, "\n"), strings.Count(want, "\n")
		if a != b || strings.ContainsAny(got, "\r\u2028\u0085") {
			t.Errorf("%s snippet has %d lines, want %d and no other line separators:\n%s", format, a, b, got)
		}
	}
	for _, bad := range []string{"", "a b.example", "a\nb.example", `a".example`,
		"a;b.example", "${x}.example", `a\046b.example`, "ä.example"} {
		name, value := delegatedSetup(), delegatedSetup()
		name.Domain.Records[1].Name = bad
		value.Domain.Records[1].Value = bad
		for _, format := range snippet.Formats {
			for _, s := range []api.Setup{name, value} {
				if got, err := snippet.Render(s, format, snippet.Options{}); err == nil {
					t.Errorf("Render(%s) accepted %q, want an error:\n%s", format, bad, got)
				}
			}
		}
	}
	if _, err := snippet.Render(benign, "bind", snippet.Options{}); err == nil ||
		!strings.Contains(err.Error(), `unknown format "bind", want one of text, zone`) {
		t.Errorf("Render(bind) error = %v, want an unknown format error", err)
	}
}

// Programs apply a snippet without asking, so every format must first warn about the records that a
// delegation would hide.
func TestSnippetsWarnOfHiddenRecords(t *testing.T) {
	for name, c := range map[string]struct {
		change  func(*api.Setup)
		warning string // empty if no warning is expected
	}{
		"no conflicts": {func(s *api.Setup) {}, ""},
		"no preflight result": {func(s *api.Setup) {
			addProblem(s, "preflight-subdomains-unknown", "name", s.Domain.Name)
		}, "Search your DNS settings for names that end in .send.initech.example"},
		"existing subdomain": {func(s *api.Setup) {
			addProblem(s, "preflight-existing-records", "name", "shop.send.initech.example")
		}, "There are other records at shop.send.initech.example, and our records would disable them."},
	} {
		s := delegatedSetup()
		s.Domain.Mode = api.ModeDelegated
		s.Domain.State = api.DomainPending
		c.change(&s)
		for _, format := range snippet.Formats {
			got, err := snippet.Render(s, format, snippet.Options{})
			if err != nil {
				t.Fatal(err)
			}
			hasWarning := strings.Contains(got, "would disable") || strings.Contains(got, "stop working")
			if !strings.Contains(got, c.warning) || hasWarning != (c.warning != "") {
				t.Errorf("%s: %s snippet has the wrong warning, want %q:\n%s", name, format, c.warning, got)
			}
		}
	}
}

// A record below a zone cut has no effect in the customer's zone, and name servers may reject a
// zone file that contains it.
func TestSnippetsOmitRecordsOfOtherZones(t *testing.T) {
	s := cnameSetup()
	r := &s.Domain.Records[1]
	r.Zone, r.RelativeName = "_domainkey.globex.example", "acme2"
	breakRecord(&s, 1, api.FixOther, "record-at-wrong-provider", "zone", r.Zone, "provider", "dkim.vendor.example")
	addProblem(&s, "dns-at-other-provider", "zone", "_dmarc.globex.example", "provider", "dmarc.vendor.example")
	for _, format := range snippet.Formats {
		got, err := snippet.Render(s, format, snippet.Options{})
		if err != nil {
			t.Fatal(err)
		}
		for _, want := range []string{"The DNS of _domainkey.globex.example is at dkim.vendor.example, so this record has no effect", "The DNS of _dmarc.globex.example is at dmarc.vendor.example."} {
			if !strings.Contains(got, want) {
				t.Errorf("%s snippet lacks %q:\n%s", format, want, got)
			}
		}
		for line := range strings.Lines(got) {
			if strings.Contains(line, "acme2._domainkey") &&
				!strings.HasPrefix(line, "#") && !strings.HasPrefix(line, ";") {
				t.Errorf("%s snippet adds a record below a zone cut: %s", format, line)
			}
		}
		if !strings.Contains(got, "acme-bounce") || !strings.Contains(got, "acme2") {
			t.Errorf("%s snippet does not mention both acme-bounce and acme2:\n%s", format, got)
		}
	}
}

// An imported domain can be ready without some records. Only those that exist can be left in place.
func TestFinishedInstructionsSetOptionalRecordsApart(t *testing.T) {
	s := cnameSetup()
	s.Domain.Status = api.StatusReady
	text, err := snippet.Render(s, "text", snippet.Options{})
	if err != nil {
		t.Fatal(err)
	}
	keep, optional, _ := strings.Cut(text, "This helps your mail")
	for _, r := range s.Domain.Records {
		isFound := r.Status == api.RecordFound
		if strings.Contains(keep, r.RelativeName) != isFound || strings.Contains(optional, r.RelativeName) == isFound {
			t.Errorf("%s is %s, but the instructions say:\n%s", r.Name, r.Status, text)
		}
	}
}
