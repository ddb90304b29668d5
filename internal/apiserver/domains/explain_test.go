package domains_test

import (
	"errors"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/servertest"
	"authd/internal/leader"
	"authd/zone"
)

// serveForeignKey makes the customer's DNS serve a DKIM record that authd does not manage.
func (h *fixture) serveForeignKey(selector, record string) {
	h.DNS.TXT = func(name string) []string {
		if name == selector+"._domainkey.customer.example" {
			return []string{record}
		}
		return nil
	}
}

func TestExplainDiagnoses(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	const delegated, cname = api.ModeDelegated, api.ModeCNAME
	for name, c := range map[string]struct {
		query       string
		setup       func(h *fixture)
		code        string // empty if there is no problem
		responsible api.ResponsibleParty
		message     string // a fragment of the problem's message or remedy
	}{
		"no problem":               {"orders@customer.example", func(h *fixture) { h.AddSigningDomain("send.customer.example", delegated) }, "", "", ""},
		"no problem in CNAME mode": {"customer.example", func(h *fixture) { h.AddSigningDomain("customer.example", cname) }, "", "", ""},
		"a name below the domain":  {"news.send.customer.example", func(h *fixture) { h.AddSigningDomain("send.customer.example", delegated) }, "", "", ""},
		"an unknown name":          {"stranger.example", func(h *fixture) {}, "domain_not_found", api.ResponsibleOperator, "authd add stranger.example"},
		"an unknown name when only the demo tenant is verified": {"stranger.example", func(h *fixture) {
			h.MustApply(state.SetSettings{Settings: state.Settings{VerificationDisabled: true, AlwaysVerifyTenant: "acme", ClusterID: "test"}})
		}, "domain_not_found", api.ResponsibleOperator, ""},
		"an unrelated name": {"other.example", func(h *fixture) { h.AddSigningDomain("send.customer.example", delegated) }, "domain_not_found", api.ResponsibleOperator, ""},
		"a suspended tenant": {"customer.example", func(h *fixture) {
			h.AddSigningDomain("customer.example", cname)
			h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":true}`)
		}, "tenant_suspended", api.ResponsibleOperator, "authd tenant set --no-suspended acme"},
		"a suspended tenant whose records are missing": {"customer.example", func(h *fixture) {
			h.AddDomainWithSetupLink("acme", "customer.example", cname)
			h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":true}`)
		}, "tenant_suspended", api.ResponsibleOperator, ""},
		"another tenant's mail": {"customer.example?tenant=globex", func(h *fixture) { h.AddSigningDomain("customer.example", cname) }, "wrong_tenant", api.ResponsibleOperator, "acme"},
		"a deleted domain": {"customer.example", func(h *fixture) {
			h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+h.AddSigningDomain("customer.example", cname).ID, "")
		}, "domain_deleting", api.ResponsibleOperator, "authd domain restore customer.example"},
		"a name above the signing scope": {"customer.example", func(h *fixture) {
			d := h.AddSigningDomain("send.customer.example", delegated)
			h.MustDo(http.StatusOK, "PATCH", "/v1/domains/"+d.ID, `{"signing_scope":"send.customer.example"}`)
		}, "name_not_covered", api.ResponsibleOperator, "signing_scope"},

		"no record yet":     {"customer.example", func(h *fixture) { h.AddDomainWithSetupLink("acme", "customer.example", cname) }, "record_missing", api.ResponsibleCustomer, "_domainkey.customer.example"},
		"no delegation yet": {"customer.example", func(h *fixture) { h.AddDomainWithSetupLink("acme", "send.customer.example", delegated) }, "record_missing", api.ResponsibleCustomer, "NS record"},
		"a delegation elsewhere": {"send.customer.example", func(h *fixture) {
			h.AddDomainWithSetupLink("acme", "send.customer.example", delegated)
			h.DNS.NS = []zone.Name{servertest.MustName("ns1.elsewhere.example")}
		}, "record_wrong", api.ResponsibleCustomer, "ns1.elsewhere.example"},
		"name servers that do not answer": {"customer.example", func(h *fixture) {
			h.AddDomainWithSetupLink("acme", "customer.example", cname)
			h.DNS.Err = errors.New("ns1.customer.example: no answer")
		}, "customer_dns_unreachable", api.ResponsibleCustomer, "no answer"},
		"a whole domain delegated to authd": {"send.customer.example", func(h *fixture) {
			h.SetCustomerRecords(h.AddDomainWithSetupLink("acme", "send.customer.example", delegated), "")
			h.DNS.Err = errors.New("ns1.customer.example: no answer")
			h.DNS.ApexDelegated = true
		}, "customer_dns_unreachable", api.ResponsibleCustomer, "enter its previous name servers again"},
		"records that are not committed yet": {"send.customer.example", func(h *fixture) {
			h.SetCustomerRecords(h.AddDomainWithSetupLink("acme", "send.customer.example", delegated), "")
		}, "verification_pending", api.ResponsibleNone, "authd check"},
		"a name that another tenant has verified": {"customer.example?tenant=globex", func(h *fixture) {
			h.AddSigningDomain("customer.example", cname)
			h.AddDomainWithSetupLink("globex", "customer.example", cname)
		}, "record_missing", api.ResponsibleCustomer, ""},

		"a key that is not generated yet": {"customer.example", func(h *fixture) {
			h.SetDNSVerification(true)
			h.MustDo(http.StatusOK, "POST", "/v1/import", `{"items":[{"domain":"customer.example","tenant":"acme","mode":"cname"}]}`)
			h.SetCustomerRecords(servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "GET", "/v1/domains/customer.example", "")), "")
			h.mustVerify("customer.example")
		}, "key_not_generated", api.ResponsibleNone, "Wait"},
		"a node that does not serve the first key": {"customer.example", func(h *fixture) {
			d := h.AddDomainWithSetupLink("acme", "customer.example", cname)
			h.SetCustomerRecords(d, "")
			h.mustVerify("customer.example")
			h.PendingPropagations = []leader.PropagationWait{{Key: d.Keys[0].ID, Node: "node-3", Since: h.ClusterTime, Reason: "it cannot be asked"}}
		}, "node_unreachable", api.ResponsibleOperator, "authd node mark-down node-3"},
		"a secondary that does not serve the first key": {"customer.example", func(h *fixture) {
			d := h.AddDomainWithSetupLink("acme", "customer.example", cname)
			h.SetCustomerRecords(d, "")
			h.mustVerify("customer.example")
			h.PendingPropagations = []leader.PropagationWait{{Key: d.Keys[0].ID, Node: "secondary backup1", Since: h.ClusterTime, Reason: "no answer"}}
		}, "secondary_unreachable", api.ResponsibleOperator, "authd nameserver mark-down backup1 --reason"},
		"clocks that disagree": {"customer.example", func(h *fixture) {
			h.SetCustomerRecords(h.AddDomainWithSetupLink("acme", "customer.example", cname), "")
			h.mustVerify("customer.example")
			h.NodeIssues = []cluster.Issue{{Code: "clock_skew", Message: "behind by 40s"}}
		}, "clock_skew", api.ResponsibleOperator, "behind by 40s"},
		"a first key that waits for caches": {"customer.example", func(h *fixture) {
			h.SetCustomerRecords(h.AddDomainWithSetupLink("acme", "customer.example", cname), "")
			h.mustVerify("customer.example")
		}, "key_not_ready", api.ResponsibleNone, "Wait"},

		"a lagging node": {"customer.example", func(h *fixture) {
			h.AddSigningDomain("customer.example", cname)
			h.PropagationErr = errors.New("waiting for node-2 (it is at index 5 of 9)")
		}, "", "", ""},
		"an unresolvable platform zone": {"customer.example", func(h *fixture) {
			h.AddSigningDomain("customer.example", cname)
			h.ParentZoneCheck = leader.ParentCheck{Status: "mismatch", DownReason: "its parent zone does not delegate it", Differences: []leader.ParentDifference{{Remedy: "enter the name servers"}}}
		}, "zone_unresolvable", api.ResponsibleOperator, "enter the name servers"},
		"a stale DS record of a platform zone": {"customer.example", func(h *fixture) {
			h.AddSigningDomain("customer.example", cname)
			h.ParentZoneCheck = leader.ParentCheck{Status: "mismatch", DownReason: "its parent zone has a DS record", Differences: []leader.ParentDifference{{Kind: "wrong_ds", Remedy: "remove the DS record"}}}
		}, "zone_unresolvable", api.ResponsibleOperator, "remove the DS record"},

		"unresolvable name servers of a delegated domain": {"send.customer.example", func(h *fixture) {
			h.AddSigningDomain("send.customer.example", delegated)
			h.ParentZoneCheck = leader.ParentCheck{Status: "mismatch", DownReason: "no server answers", Differences: []leader.ParentDifference{{Remedy: "change its addresses"}}}
		}, "zone_unresolvable", api.ResponsibleOperator, "change its addresses"},
		"name servers that do not answer this node": {"send.customer.example", func(h *fixture) {
			h.AddSigningDomain("send.customer.example", delegated)
			h.ParentZoneCheck = leader.ParentCheck{Status: "match", DownReason: "no server answers"}
		}, "zone_reachability_unknown", api.ResponsibleOperator, "dig +trace SOA p-dns.test"},
		"a parent zone that does not answer": {"customer.example", func(h *fixture) {
			h.AddSigningDomain("customer.example", cname)
			h.ParentZoneCheck = leader.ParentCheck{Status: "unknown", Detail: "no reply"}
		}, "zone_reachability_unknown", api.ResponsibleOperator, "no reply"},

		"no mail server": {"customer.example", func(h *fixture) { h.AddSigningDomain("customer.example", cname); h.SignerStatuses = nil }, "no_mail_server", api.ResponsibleMailAdmin, "docs/how-to/signing.md"},
		"a mail server with an old key": {"customer.example", func(h *fixture) {
			h.AddSigningDomain("customer.example", cname)
			h.RevokedUses = []leader.RevokedKeyUse{{Signer: h.SignerStatuses[0].Signer, NumKeys: 2, Since: h.ClusterTime - 600}}
		}, "mail_server_uses_revoked_keys", api.ResponsibleMailAdmin, "192.0.2.25"},
		"the agent on a node, which needs no token": {"customer.example", func(h *fixture) {
			h.AddSigningDomain("customer.example", cname)
			h.SignerStatuses = nil
			h.AddMailServer(h.Now, request.LocalActorID)
		}, "", "", ""},
		"a mail server without a valid token": {"customer.example", func(h *fixture) {
			h.AddSigningDomain("customer.example", cname)
			h.SignerStatuses = nil
			h.AddMailServer(h.Now, "revoked")
		}, "signer_token_invalid", api.ResponsibleMailAdmin, "authd token add --scope signer"},

		"a strict DMARC policy": {"customer.example", func(h *fixture) {
			h.AddSigningDomain("send.customer.example", delegated)
			h.DNS.TXT = func(name string) []string {
				if name == "_dmarc.customer.example" {
					return []string{"v=DMARC1; p=reject; adkim=s"}
				}
				return nil
			}
		}, "dmarc_strict_alignment", api.ResponsibleCustomer, "adkim=r"},
		"a strict policy, and mail from the domain itself": {"send.customer.example", func(h *fixture) {
			h.AddSigningDomain("send.customer.example", delegated)
			h.DNS.TXT = func(string) []string { return []string{"v=DMARC1; p=reject; adkim=s"} }
		}, "", "", ""},

		"a message without a signature":      {"customer.example?sent_message=true", func(h *fixture) { h.AddSigningDomain("customer.example", cname) }, "not_signed", api.ResponsibleMailAdmin, "authd agent check"},
		"a message signed by another domain": {"customer.example?sent_message=true&signature_keys=s1._domainkey.other.example", func(h *fixture) { h.AddSigningDomain("customer.example", cname) }, "not_signed", api.ResponsibleMailAdmin, ""},
		"a message with an unknown key":      {"customer.example?sent_message=true&signature_keys=x9._domainkey.customer.example", func(h *fixture) { h.AddSigningDomain("customer.example", cname) }, "key_unknown", api.ResponsibleMailAdmin, "x9"},
		"a message with a key from before authd": {"customer.example?sent_message=true&signature_keys=mail._domainkey.customer.example", func(h *fixture) {
			h.AddSigningDomain("customer.example", cname)
			h.serveForeignKey("mail", "v=DKIM1; k=ed25519; p=11qYAYKxCrfVS/7TyWQHOg7hcvPapiMlrwIaaPcHURo=")
		}, "", "", ""},
		"a message with a revoked foreign key": {"customer.example?sent_message=true&signature_keys=mail._domainkey.customer.example", func(h *fixture) {
			h.AddSigningDomain("customer.example", cname)
			h.serveForeignKey("mail", "v=DKIM1; k=rsa; p=")
		}, "key_unknown", api.ResponsibleMailAdmin, "its DNS record is unusable: reading key record: key record is revoked"},
		"a message with an old key whose record the customer deleted": {"customer.example?sent_message=true&signature_keys=k1._domainkey.customer.example", func(h *fixture) {
			d := h.AddSigningDomain("customer.example", cname)
			h.ConfirmStandbys(d.ID)
			h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", "")
			h.SetCustomerRecords(d, "k1")
		}, "key_record_missing", api.ResponsibleCustomer, "k1._domainkey.customer.example"},
		"a message with a revoked key and a valid one": {"customer.example?sent_message=true&signature_keys=k1._domainkey.customer.example,k2._domainkey.customer.example", func(h *fixture) {
			d := h.AddSigningDomain("customer.example", cname)
			h.ConfirmStandbys(d.ID)
			h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", "")
			h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/keys/k1/revoke", `{"reason":"test"}`)
		}, "", "", ""},
		"a message with a key that never signed": {"customer.example?sent_message=true&signature_keys=k2._domainkey.customer.example", func(h *fixture) { h.AddSigningDomain("customer.example", cname) }, "key_unknown", api.ResponsibleMailAdmin, "authd does not have this key, and it is not in DNS"},
		"a message signed with the active key":   {"customer.example?sent_message=true&signature_keys=s1._domainkey.other.example,k1._domainkey.Customer.example", func(h *fixture) { h.AddSigningDomain("customer.example", cname) }, "", "", ""},
		"a message with a revoked key": {"customer.example?sent_message=true&signature_keys=k1._domainkey.customer.example", func(h *fixture) {
			d := h.AddSigningDomain("customer.example", cname)
			h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/keys/"+d.Keys[0].Selector+"/revoke", `{"reason":"test","force":true}`)
		}, "key_revoked", api.ResponsibleMailAdmin, "k1"},
	} {
		t.Run(name, func(t *testing.T) {
			h := newFixture(t)
			c.setup(h)
			got := h.Explain(c.query)
			if len(got.Steps) == 0 || slices.ContainsFunc(got.Steps[:len(got.Steps)-1], func(s api.ExplanationStep) bool { return !s.OK && !s.Advisory }) {
				t.Errorf("steps = %+v, want at least one, and no failure before the last", got.Steps)
			}
			if c.code == "" {
				if got.Problem != nil {
					t.Errorf("problem = %+v, want none", got.Problem)
				}
				return
			}
			p := got.Problem
			if p == nil || p.Code != c.code || p.Responsible != c.responsible || !strings.Contains(p.Message+" "+p.Remedy, c.message) {
				t.Errorf("got %+v after %+v, want %s for %s with %q", p, got.Steps, c.code, c.responsible, c.message)
			}
		})
	}
}

func (h *fixture) mustVerify(domain string) {
	h.Helper()
	h.MustDo(http.StatusOK, "POST", "/v1/domains/"+domain+"/verify", "")
}

func TestExplainMentionsDomainWithMissingRecords(t *testing.T) {
	h := newFixture(t)
	h.AddSigningDomain("send.customer.example", api.ModeDelegated)
	h.AddDomainWithSetupLink("acme", "customer.example", api.ModeCNAME)
	if body := h.MustDo(http.StatusOK, "GET", "/v1/mail-check/orders@customer.example", "").Body.String(); !strings.Contains(body, "records of customer.example itself are missing from the customer's DNS. To list them, run: authd show customer.example") {
		t.Errorf("explanation = %s, want it to mention the missing records of customer.example", body)
	}
}

func TestExplainOmitsUncheckedDelegation(t *testing.T) {
	h := newFixture(t)
	h.AddSigningDomain("customer.example", api.ModeCNAME)
	for status, want := range map[leader.ParentStatus]bool{leader.ParentStatusSame: true, leader.ParentStatusNone: false} {
		h.ParentZoneCheck = leader.ParentCheck{Status: status}
		a := h.MustDo(http.StatusOK, "GET", "/v1/mail-check/customer.example", "")
		if got := strings.Contains(a.Body.String(), `"delegation"`); got != want {
			t.Errorf("parent status %s: has delegation step = %t, want %t: %s", status, got, want, a.Body)
		}
	}
}

func TestExplainWithFaultsAndBadInput(t *testing.T) {
	h := newFixture(t)
	h.AddSigningDomain("customer.example", api.ModeCNAME)
	h.MustDo(http.StatusNotFound, "GET", "/v1/mail-check/customer.example?tenant=nobody", "")
	h.PropagationErr = errors.New("waiting for node-2 (dial tcp 10.0.0.2:8311: connection refused)")
	if a := h.DoAs("app", "GET", "/v1/mail-check/customer.example", ""); strings.Contains(a.Body.String(), "10.0.0.2") || servertest.Decode[api.MailExplanation](h, a).Problem != nil {
		t.Errorf("explain with a lagging node = %d %s, want no problem and no node address", a.Code, a.Body)
	}
	h.PropagationErr = nil
	h.SetCustomerRecords(h.AddDomainWithSetupLink("acme", "new.example", api.ModeCNAME), "")
	h.mustVerify("new.example")
	h.NodeIssues = []cluster.Issue{{Code: "clock_skew", Message: "node-2 is behind by 40s"}}
	if a := h.DoAs("app", "GET", "/v1/mail-check/new.example", ""); servertest.Decode[api.MailExplanation](h, a).Problem.Code != "clock_skew" {
		t.Errorf("explain with a wrong clock = %d %s, want clock_skew", a.Code, a.Body)
	}
	acme, _ := h.State().Accounts().Tenant("acme")
	h.Handler.RateLimiter().Spend(domains.QueryLimitKeyPrefix+"acme", domains.DNSQueriesPerAllowedChange*acme.HourlyChangeLimit(), h.Now)
	h.Handler.RateLimiter().ChargeTenantExtra(domains.QueryLimitKeyPrefix, domains.DNSQueriesPerAllowedChange, acme, 700)
	h.Explain("customer.example") // the tenant's query limit does not reject the request
	for _, bad := range []string{"@", "a%20b", "x@", strings.Repeat("a", 300)} {
		if a := h.Do("GET", "/v1/mail-check/"+bad, ""); a.Code != http.StatusUnprocessableEntity || a.Problem.Field != "from" {
			t.Errorf("explain for %q = %d %s, want 422 for field from", bad, a.Code, a.Body)
		}
	}
}

func TestExplainWithHostileKeyNames(t *testing.T) {
	h := newFixture(t)
	h.SetCustomerRecords(h.AddDomainWithSetupLink("acme", "customer.example", api.ModeCNAME), "")
	h.mustVerify("customer.example")
	const path = "/v1/mail-check/customer.example?sent_message=true&signature_keys="
	for _, selector := range []string{"", ".", "*", "%00", "%ff", "%C4%B0", "%5C", strings.Repeat("a.", 4000)} {
		if a := h.Do("GET", path+selector+"._domainkey.customer.example", ""); a.Code != http.StatusOK {
			t.Errorf("explain with selector %.20q = %d %s, want 200", selector, a.Code, a.Body)
		}
	}
	if a := h.Do("GET", path+strings.Repeat("s._domainkey.customer.example,", 16)+"x", ""); a.Code != http.StatusUnprocessableEntity {
		t.Errorf("explain with 17 keys = %d %s, want 422", a.Code, a.Body)
	}
}

func TestRunbookListsExplainDiagnoses(t *testing.T) {
	var source []byte
	for _, file := range []string{"explain_steps.go", "advice.go", "advice_signers.go", "sending.go", "../../../cluster/state/sending_check.go", "../../../internal/dkimdiag/message.go"} {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		source = append(source, text...)
	}
	runbook, err := os.ReadFile("../../../docs/how-to/runbook.md")
	if err != nil {
		t.Fatal(err)
	}
	matches := regexp.MustCompile(`(?:Diagnosisf\(|Code\w* += )"(\w+)"`).FindAllStringSubmatch(string(source), -1)
	for _, match := range matches {
		if !strings.Contains(string(runbook), "`"+match[1]+"`") {
			t.Errorf("docs/how-to/runbook.md does not document the diagnosis %s", match[1])
		}
	}
	if len(matches) < 20 {
		t.Errorf("found %d diagnosis codes in the source, want at least 20", len(matches))
	}
}

func TestAssumedAlignmentIsQualified(t *testing.T) {
	for inherited, own := range map[string]string{"r": "s", "s": "r"} {
		h := newFixture(t)
		h.AddSigningDomain("customer.example", api.ModeCNAME)
		h.DNS.TXT = func(name string) []string {
			return map[string][]string{
				"_dmarc.customer.example":      {"v=DMARC1; p=reject; adkim=" + inherited},
				"_dmarc.news.customer.example": {"v=DMARC1; p=reject; adkim=" + own},
			}[name]
		}
		d := h.DomainByName("customer.example")
		if inherited == "s" {
			h.MustApply(state.RecordDNSCheck{ID: d.ID, Records: slices.Clone(d.Observed), UnalignedFrom: new(state.FromDomainSet(1))})
		}
		got := h.Explain("news.customer.example")
		if s := got.Sending; !s.HasWarning("alignment_not_checked") || s.CanSend() != (inherited == "r") || !s.CanSend() && !strings.Contains(s.Problem.Message, "assumes") {
			t.Errorf("inherited adkim=%s: sending = %+v, want a qualified decision under that policy", inherited, s)
		}
		if !slices.ContainsFunc(got.Steps, func(s api.ExplanationStep) bool { return s.Step == "dmarc_policy" && s.Advisory }) {
			t.Errorf("inherited adkim=%s: steps = %+v, want the live result as advice", inherited, got.Steps)
		}
		if s := h.Explain("customer.example").Sending; s.HasWarning("alignment_not_checked") {
			t.Errorf("warnings for the domain itself = %+v, want none about alignment", s.Warnings)
		}
	}
}
