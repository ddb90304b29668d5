package setuppage

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"authd/api"
	"authd/internal/i18n"
	"authd/internal/web/webui/webuitest"
)

const domainID = "5yga6p4qinol7qu4nyp72ou2bu"

// A change edits the data of a setup page as the API would after some event.
type change = func(*api.Setup)

// delegatedSetup returns a delegated domain whose customer has added no records, after changes.
func delegatedSetup(changes ...change) *api.Setup {
	s := &api.Setup{
		Appearance: api.Appearance{
			Name: "Acme", Color: "#1d56c9", HomeURL: "https://acme.example/", ReturnURL: "https://app.acme.example/",
			HelpContact: "help@acme.example", SetupBaseURL: "https://setup.acme.example",
			Tagline: "Your newsletters and receipts then come from your own name.", TaglineLanguage: "en",
		},
		TenantName: "Initech", FromDomain: "initech.example", Zone: "initech.example", DNSProvider: "GoDaddy",
		AvailableModes: []api.DomainMode{api.ModeDelegated, api.ModeCNAME},
		Domain: api.Domain{
			FromDomains: []string{"initech.example"},
			Name:        "send.initech.example",
			Mode:        api.ModeDelegated,
			State:       api.DomainPending,
		},
		LinkExpiresAt: time.Date(2027, 1, 17, 12, 0, 0, 0, time.UTC),
	}
	addRecord(s, api.PurposeDelegation, "NS", "send", domainID+".ns1")
	addRecord(s, api.PurposeDelegation, "NS", "send", domainID+".ns2")
	for _, c := range changes {
		c(s)
	}
	d := &s.Domain
	for i, r := range d.Records {
		if r.Fix == api.FixAdd {
			broken(i, r.Fix, "", "record-missing")(s)
		}
	}
	d.Status = api.StatusReady
	if i := slices.IndexFunc(d.Problems, func(p api.DomainProblem) bool { return p.Severity != "tip" }); i >= 0 {
		d.Problems[0], d.Problems[i] = d.Problems[i], d.Problems[0]
		d.Status = map[api.ResponsibleParty]api.DomainStatus{
			api.ResponsibleCustomer: api.StatusNeedsCustomer,
			api.ResponsibleOperator: api.StatusNeedsOperator,
			api.ResponsibleNone:     api.StatusWaiting,
		}[d.Problems[0].Responsible]
	}
	d.CanSend = len(d.Problems) == 0 || d.Problems[0].Severity != api.SeverityBlocking
	return s
}

// cnameSetup is like delegatedSetup for a domain in CNAME mode, which has five records.
func cnameSetup(changes ...change) *api.Setup {
	return delegatedSetup(slices.Insert(changes, 0, func(s *api.Setup) {
		s.Domain.Mode, s.Domain.Records = api.ModeCNAME, nil
		s.DNSProvider, s.NeedsTrailingDot = "Gandi", true
		for _, n := range []string{"1", "2", "3"} {
			addRecord(s, api.PurposeDKIM, "CNAME", "acme"+n+"._domainkey.send", "k"+n+"."+domainID+".dkim")
		}
		addRecord(s, api.PurposeBounce, "CNAME", "acme-bounce.send", domainID+".bounce")
		addRecord(s, api.PurposeTracking, "CNAME", "links.send", domainID+".click")
	})...)
}

func addRecord(s *api.Setup, purpose api.RecordPurpose, rrType, name, target string) {
	s.Domain.Records = append(s.Domain.Records, api.Record{
		Purpose: purpose, Type: rrType, Name: name + "." + s.Zone, Zone: s.Zone, RelativeName: name,
		Value: target + ".p-dns.example.", Status: api.RecordMissing, Fix: api.FixAdd,
	})
}

func verified(s *api.Setup) {
	s.Domain.State, s.Domain.VerifiedAt = api.DomainVerified, new(webuitest.Now())
	s.CheckedAt = s.Domain.VerifiedAt
	s.AvailableModes = []api.DomainMode{s.Domain.Mode}
}

func found(records ...int) change {
	return func(s *api.Setup) {
		for _, i := range records {
			s.Domain.Records[i].Status, s.Domain.Records[i].Fix = api.RecordFound, ""
		}
	}
}

func addProblem(s *api.Setup, p api.DomainProblem, code string, pairs ...string) {
	m := i18n.NewMessage(code, append([]string{"zone", s.Zone, "name", s.Domain.Name}, pairs...)...)
	p.Code = i18n.ProblemCode(code)
	p.Message, p.Remedy = i18n.English().FormatProblemAndRemedy(m)
	p.Until = new(webuitest.Now().Add(50 * time.Minute))
	s.Domain.Problems = append(s.Domain.Problems, p)
}

func tip(code string, pairs ...string) change {
	return func(s *api.Setup) { addProblem(s, api.DomainProblem{Severity: api.SeverityTip}, code, pairs...) }
}

// noPolicy asks the customer for a DMARC record.
func noPolicy(severity api.Severity) change {
	return func(s *api.Setup) {
		r := api.Record{
			Purpose: api.PurposeDMARC, Type: "TXT", Name: "_dmarc." + s.Zone, Zone: s.Zone, RelativeName: "_dmarc",
			Value: "v=DMARC1; p=none", Status: api.RecordMissing, Fix: api.FixAdd,
		}
		s.DMARCRecord = &r
		p := api.DomainProblem{Severity: severity, Responsible: api.ResponsibleCustomer, Record: r.Name}
		addProblem(s, p, "dmarc-missing", "name", r.RelativeName, "value", r.Value)
	}
}

func blocked(party api.ResponsibleParty, code string, pairs ...string) change {
	return func(s *api.Setup) {
		addProblem(s, api.DomainProblem{Severity: api.SeverityBlocking, Responsible: party}, code, pairs...)
	}
}

// all selects every record in [broken].
const all = -1

// broken gives a record a problem, which stops mail unless the first record is found.
func broken(record int, fix api.RecordFix, observed, code string, pairs ...string) change {
	return func(s *api.Setup) {
		for i := range s.Domain.Records {
			if record != i && record != all {
				continue
			}
			r := &s.Domain.Records[i]
			r.Status, r.Fix, r.Observed = api.RecordMissing, fix, observed
			if fix == "" {
				r.Status = api.RecordUnknown
			} else if observed != "" {
				r.Status = api.RecordIncorrect
			}
			p := api.DomainProblem{Severity: api.SeverityBlocking, Responsible: api.ResponsibleCustomer, Record: r.Name}
			if s.Domain.Records[0].Status == api.RecordFound {
				p.Severity = api.SeverityWarning
			}
			value := strings.TrimSuffix(r.Value, ".")
			defaults := []string{"type", r.Type, "name", r.RelativeName, "value", value, "wrong", r.Name}
			addProblem(s, p, code, append(defaults, pairs...)...)
		}
	}
}

// goldenQueries holds the query strings of the states that need one.
var goldenQueries = map[string]string{
	"declined": "?declined", "returned": justReturned, "repaired-and-propagating": justReturned,
}

// justReturned is the query of a customer who has just accepted the change at the DNS provider.
var justReturned = "?returned=" + strconv.FormatInt(webuitest.Now().Unix(), 10)

// goldenPageStates returns the states that a customer may see, keyed by the name of their golden
// file.
func goldenPageStates() map[string]*api.Setup {
	ns, cname := delegatedSetup, cnameSetup
	key := "v=DKIM1; k=rsa; p=" + strings.Repeat("MIIBIjANBgkqhkiG9w0B", 20)
	both, keys, five := found(0, 1), found(0, 1, 2), found(0, 1, 2, 3, 4)
	oneClick := func(s *api.Setup) { s.OneClickURL = "https://dcc.godaddy.example/apply?domain=initech.example" }
	shared := func(s *api.Setup) { s.UsedByOtherTenant = true }
	optional := func(s *api.Setup) { s.Domain.Problems[0].Severity = api.SeverityTip }
	oneMode := func(s *api.Setup) { s.AvailableModes = []api.DomainMode{s.Domain.Mode} }
	conflict := func(record string) change {
		return func(s *api.Setup) {
			s.Conflicts = []api.ExistingRecord{{Name: s.Domain.Name, Records: []string{record}}}
		}
	}
	return map[string]*api.Setup{
		"delegation":      ns(tip("provider-appends-zone", "provider", "GoDaddy")),
		"one-click":       ns(oneClick),
		"declined":        ns(oneClick),
		"returned":        ns(oneClick, verified, found(0)),
		"cnames":          cname(verified, keys),
		"one-dkim-record": cname(found(0)),
		"cname-mode-only": cname(oneMode),

		"another-account":                      ns(verified, both, shared),
		"another-account-and-a-missing-record": cname(verified, keys, shared),

		"name-has-zone-twice":       ns(verified, found(0), broken(1, api.FixName, "", "name-has-zone-twice")),
		"names-have-zone-twice":     ns(broken(all, api.FixName, "", "name-has-zone-twice")),
		"all-names-have-zone-twice": cname(oneClick, broken(all, api.FixName, "", "name-has-zone-twice")),
		"name-and-value-exchanged":  ns(verified, found(0), broken(1, api.FixName, "", "name-and-value-swapped")),
		"names-without-underscore-and-one-old-value": cname(
			broken(0, api.FixName, "", "name-without-underscore"),
			broken(1, api.FixName, "", "name-without-underscore"),
			broken(4, api.FixValue, "CNAME old.click.p-dns.example.", "value-outdated")),
		"all-values-have-zone-appended": ns(
			broken(all, api.FixValue, "NS p-dns.example.initech.example.", "value-without-trailing-dot")),
		"old-values": cname(verified, keys,
			broken(3, api.FixValue, "CNAME old.bounce.p-dns.example.", "value-outdated"),
			broken(4, api.FixType, `TXT "click"`, "wrong-type-txt")),
		"key-in-quotes": cname(verified,
			broken(0, api.FixValue, `TXT "„v=DKIM1`, "key-has-extra-characters", "value", key)),
		"key-copied": cname(verified, five, broken(1, api.FixType, "", "key-copied")),
		"domainkey-delegated-elsewhere": cname(broken(0, api.FixOther, "", "record-at-wrong-provider",
			"zone", "_domainkey.send.initech.example", "provider", "dkim.vendor.example")),
		"dns-at-other-provider": ns(tip("dns-at-other-provider", "provider", "ns1.old.example, ns2.old.example")),

		"conflict-with-mail":          ns(conflict("MX 10 mail.initech.example.")),
		"conflict-without-other-mode": ns(conflict("MX 10 mail.initech.example."), oneMode),
		"conflict-with-website":       ns(conflict("CNAME www.shops.example.")),
		"subdomains-unlistable":       ns(tip("preflight-existing-subdomains")),
		"subdomains-unknown":          ns(tip("preflight-subdomains-unknown")),
		"wildcard-stops":              cname(tip("preflight-wildcard-stops", "value", "send A 192.0.2.99")),
		"not-checked-yet": ns(tip("preflight-wildcard-unchecked"), tip("preflight-subdomains-unknown"),
			func(s *api.Setup) { s.DNSProvider = "" }),

		"nameservers-unreachable": ns(broken(all, "", "", "nameservers-unreachable")),
		"nameservers-stopped": cname(verified, five, func(s *api.Setup) {
			p := api.DomainProblem{Severity: api.SeverityWarning, Responsible: api.ResponsibleCustomer}
			addProblem(s, p, "nameservers-unreachable")
			s.Domain.MailDoubt = api.DoubtFailure
		}),
		"records-replaced": ns(verified, conflict("MX 10 mail.initech.example."),
			broken(all, api.FixOther, "MX 10 mail.initech.example.", "fixed-conflict-delegation-mx", "host", "send.initech.example")),
		"first-record-as-cname":       ns(broken(0, api.FixType, "CNAME "+domainID+".ns1.p-dns.example.", "wrong-type-cname")),
		"first-records-propagating":   ns(broken(all, api.FixWait, "", "record-not-on-all-nameservers")),
		"records-gone":                ns(verified),
		"records-gone-with-one-click": ns(verified, oneClick),
		"repaired-and-propagating":    ns(verified, oneClick),
		"one-went-missing-by-click":   cname(verified, keys, found(3), oneClick),
		"propagating": ns(verified, both,
			broken(1, api.FixWait, "", "record-not-on-all-nameservers")),
		"unconfirmed-failure": cname(verified, five, broken(4, api.FixValue, "CNAME old.example.", "value-outdated"),
			func(s *api.Setup) {
				s.Domain.Problems[0].Responsible = api.ResponsibleNone
				s.Domain.MailDoubt = api.DoubtRecord
			}),

		"key-not-ready":    ns(verified, both, blocked(api.ResponsibleNone, "key-not-ready")),
		"platform-problem": ns(verified, both, blocked(api.ResponsibleOperator, "platform-problem")),
		"strict-alignment": ns(verified, both,
			blocked(api.ResponsibleCustomer, "dmarc-strict-alignment", "name", "initech.example", "value", "adkim=r")),

		"done":             ns(verified, both),
		"done-cnames":      cname(verified, five),
		"done-with-a-hint": ns(verified, both, tip("mx-missing")),

		"policy-missing-from-the-start": ns(noPolicy(api.SeverityTip)),
		"policy-missing-before-the-key": ns(verified, both, blocked(api.ResponsibleNone, "key-not-ready"), noPolicy(api.SeverityTip)),
		"policy-missing-at-the-end":     ns(verified, both, noPolicy(api.SeverityTip)),
		"policy-doubled-at-the-end":     ns(verified, both, tip("dmarc-multiple-records", "count", "2")),
		"policy-lost":                   ns(verified, both, noPolicy(api.SeverityWarning)),
		"own-policy-lost": ns(verified, both, func(s *api.Setup) {
			p := api.DomainProblem{Severity: api.SeverityWarning, Responsible: api.ResponsibleCustomer}
			addProblem(s, p, "dmarc-lost", "name", "_dmarc")
		}),

		"done-and-a-mistyped-record-is-left": ns(verified, both,
			tip("record-obsolete", "type", "NS", "value", domainID+".ns1.p-dns.example")),
		"done-without-an-optional-record": cname(verified, five,
			broken(4, api.FixValue, "CNAME old.example.", "value-outdated"), optional),
		"done-with-an-unchecked-record": cname(verified, five, broken(4, "", "", "not-checked-yet"), optional),
		"done-with-dmarc-cname": ns(verified, both, func(s *api.Setup) {
			s.DMARCCNAMETarget = "_dmarc.reports.p-dns.test"
			s.DMARCRecord = &api.Record{
				Purpose: api.PurposeDMARC, Type: "CNAME", Name: "_dmarc." + s.Zone, Zone: s.Zone, RelativeName: "_dmarc",
				Value: s.DMARCCNAMETarget + ".", Status: api.RecordFound,
			}
		}),

		"known-panel": cname(verified, keys, func(s *api.Setup) {
			s.DNSProvider, s.NeedsTrailingDot = "Cloudflare", false
			s.ProviderHints = &api.DNSProviderHints{
				HelpURL: "https://cloudflare.example/help", FieldLabels: map[string]string{"CNAME": "Target"},
			}
		}),
		"provider-cannot-delegate": ns(tip("provider-no-ns-support", "provider", "Hostinger"), func(s *api.Setup) {
			s.DNSProvider = "Hostinger"
			s.ProviderHints = &api.DNSProviderHints{
				FieldLabels: map[string]string{"name": "Host"}, DelegationUnsupported: true,
			}
		}),
		"international": ns(func(s *api.Setup) {
			s.Zone, s.FromDomain = "xn--bcher-kva.example", "xn--bcher-kva.example"
			s.Domain.FromDomains = []string{s.FromDomain}
			s.Domain.Name = "xn--caf-dma.xn--bcher-kva.example"
			for i := range s.Domain.Records {
				s.Domain.Records[i].Name, s.Domain.Records[i].RelativeName = s.Domain.Name, "xn--caf-dma"
			}
		}),
	}
}
