package mailauth

import (
	"slices"
	"strings"
	"testing"
)

func TestParseDMARC(t *testing.T) {
	type result struct {
		ok, malformed, strict bool
		policy                string
	}
	for text, want := range map[string]result{
		"v = DMARC1 ; P = Reject ; adkim = S ;":        {ok: true, strict: true, policy: "reject"},
		"v=DMARC1; p=reject; pct=all; adkim=x; y":      {ok: true, policy: "reject"},
		"v=DMARC1; rua=mailto:a@a.test":                {ok: true, policy: "none"},
		"v=DMARC1; p:reject; rua=mailto:a@a.test":      {ok: true, malformed: true, policy: "none"},
		"v=DMARC1; policy=reject; rua=mailto:a@a.test": {ok: true, malformed: true, policy: "none"},
		"v=DMARC1; p=none; sp quarantine":              {ok: true, malformed: true, policy: "none"},
		"v=DMARC1; p=rejct; rua=mailto:a@a.test":       {ok: true, malformed: true, policy: "none"},
		"v=DMARC1; p=reject; np=deny; rua=a@a.test":    {ok: true, malformed: true},
		"v=DMARC1":            {ok: true, malformed: true},
		"v=DMARC1, p=reject":  {},
		"v=dmarc1; p=reject":  {},
		" v=DMARC1; p=reject": {},
		"p=reject; v=DMARC1":  {},
	} {
		r, ok := ParseDMARC(text)
		if got := (result{ok, r.Malformed, r.StrictDKIM, r.Policy}); got != want {
			t.Errorf("ParseDMARC(%q) = %+v, want %+v", text, got, want)
		}
	}
}

// discover runs a tree walk over the given tags by domain. A vertical bar separates two records.
func discover(author string, tags map[string]string) (p DMARCPolicy, queried []string) {
	p, _ = DiscoverDMARC(author, func(domain string) (texts []string, _ error) {
		queried = append(queried, domain)
		for record := range strings.FieldsFuncSeq(tags[domain], func(r rune) bool { return r == '|' }) {
			texts = append(texts, "v=DMARC1; "+record)
		}
		return texts, nil
	})
	return p, queried
}

// The first rows follow the examples in RFC 9989, section 4.10.2 and appendix B.4.
func TestDiscoverDMARC(t *testing.T) {
	type records = map[string]string
	simple := records{"example.com": "p=reject; sp=quarantine; np=none", "signing.example.com": "p=none"}
	bank := records{"bank.example": "p=reject; psd=y", "giant.bank.example": "p=none"}
	for _, tt := range []struct {
		records        records
		author, signer string
		org, domain    string
		aligned        bool
	}{
		{records{"mail.example.com": "p=none", "example.com": "p=reject"},
			"a.mail.example.com", "example.com", "example.com", "example.com", true},
		{records{"mail.example.com": "p=none; psd=n", "example.com": "p=reject"},
			"a.mail.example.com", "example.com", "mail.example.com", "mail.example.com", false},
		{records{"com": "p=none; sp=reject; psd=y"}, "a.mail.example.com", "example.com", "example.com", "com", true},
		{simple, "example.com", "signing.example.com", "example.com", "example.com", true},
		{simple, "a.b.c.d.e.f.g.h.i.j.k.example.com", "signing.example.com", "example.com", "example.com", true},
		{bank, "giant.bank.example", "mail.giant.bank.example", "giant.bank.example", "giant.bank.example", true},
		{bank, "giant.bank.example", "mail.mega.bank.example", "giant.bank.example", "giant.bank.example", false},

		{records{"b.a.test": "p=none; adkim=s", "a.test": "p=reject"},
			"b.a.test", "a.test", "a.test", "b.a.test", false},
		{records{"b.a.test": "p=none; adkim=s|p=none", "a.test": "p=reject"},
			"b.a.test", "a.test", "a.test", "a.test", true},
		{nil, "b.a.test", "a.test", "b.a.test", "", true},
	} {
		p, _ := discover(tt.author, tt.records)
		signer, _ := discover(tt.signer, tt.records)
		got := []any{p.OrgDomain, p.Domain, p.AcceptsSigner(signer)}
		if want := []any{tt.org, tt.domain, tt.aligned}; !slices.Equal(got, want) {
			t.Errorf("From %s, d=%s, records %v: got %v, want %v", tt.author, tt.signer, tt.records, got, want)
		}
	}
	if _, got := discover("a.b.c.d.e.f.g.h.i.j.mail.example.com", nil); len(got) != 8 ||
		got[1] != "g.h.i.j.mail.example.com" {
		t.Errorf("queried %q, want 8 names, and the second with 7 labels", got)
	}
}

func FuzzRecords(f *testing.F) {
	f.Add("v=DKIM1; h=sha1:sha256; p=AA AA;")
	f.Add("v=DMARC1; p=reject; rua=mailto:a@a.test")
	f.Fuzz(func(t *testing.T, text string) {
		key, _ := DKIMKeyTag(text)
		if r, err := ParseDKIM(text); err == nil && (key == "") != (len(r.Key) == 0) {
			t.Errorf("ParseDKIM(%q) has the key %x, but p= is %q", text, r.Key, key)
		}
		if r, ok := ParseDMARC(text); ok && r.Policy == "" && !r.Malformed {
			t.Errorf("ParseDMARC(%q) has no policy, but is not malformed", text)
		}
	})
}
