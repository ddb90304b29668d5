package domains_test

import (
	"bytes"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/servertest"
	"authd/internal/cli/importfile"
	"authd/keys/keystest"
)

// importBody returns an import request for domains in both modes, with two invalid items.
func importBody(dry bool) string {
	items := []string{}
	for i := range domains.ImportBatchSize + 6 {
		mode := []string{"delegated", "cname"}[i%2]
		items = append(items, fmt.Sprintf(`{"line":%d,"tenant":"t%d","domain":"send%d.customer%d.example","mode":%q,"pool":"ed"}`, i+2, i%5, i, i, mode))
	}
	items[3] = `{"line":5,"tenant":"t1","domain":"*.customer.example","mode":"cname"}`
	items[40] = `{"line":42,"tenant":"t1","domain":"a.customer.example","mode":"cname","pool":"nope"}`
	return fmt.Sprintf(`{"dry_run":%v,"items":[%s]}`, dry, strings.Join(items, ","))
}

func newImportFixture(t *testing.T) *fixture {
	h := newFixture(t)
	h.MustDo(http.StatusOK, "PATCH", "/v1/pools/ed", `{"algorithms":["ed25519"]}`)
	return h
}

func TestImportReportsEachItem(t *testing.T) {
	h := newImportFixture(t)
	out := servertest.Decode[api.ImportBatchResult](h,
		h.MustDo(http.StatusOK, "POST", "/v1/import?wait=propagated&reason=migration", importBody(false)))
	if out.AddedCount != domains.ImportBatchSize+4 || out.RejectedCount != 2 || out.ExistingCount != 0 {
		t.Errorf("import added %d, rejected %d and found %d existing, want %d, 2 and 0",
			out.AddedCount, out.RejectedCount, out.ExistingCount, domains.ImportBatchSize+4)
	}
	if len(out.Results) != domains.ImportBatchSize+6 {
		t.Errorf("import has %d results, want %d", len(out.Results), domains.ImportBatchSize+6)
	}
	for i, r := range out.Results {
		bad := i == 3 || i == 40
		if r.Line != i+2 {
			t.Errorf("result %d = %+v, want line %d", i, r, i+2)
		}
		if bad != (r.Status == "rejected") {
			t.Errorf("result %d = %+v, want rejected = %t", i, r, bad)
		}
		if bad != (r.Problem != nil) || bad != (r.DomainID == "") {
			t.Errorf("result %d = %+v, want a problem if it was rejected, and otherwise an ID", i, r)
		}
	}
	if p := out.Results[3].Problem; p.Field != "domain" || p.Status != 422 {
		t.Errorf("problem for the wildcard name = %+v, want 422 for field domain", p)
	}
	if p := out.Results[40].Problem; p.Field != "pool" {
		t.Errorf("problem for the unknown pool = %+v, want field pool", p)
	}
	if h.State().DomainCount() != out.AddedCount || len(h.WaitedIndexes) != 1 {
		t.Errorf("state has %d domains after waiting for indexes %v, want %d and one wait",
			h.State().DomainCount(), h.WaitedIndexes, out.AddedCount)
	}
	list := servertest.Decode[api.TenantList](h, h.MustDo(http.StatusOK, "GET", "/v1/tenants", ""))
	if len(list.Items) != 7 {
		t.Errorf("listed %d tenants, want 7", len(list.Items))
	}
}

// If a tenant cannot be added, its item is rejected for that reason, and not because the tenant is
// missing.
func TestImportReportsInvalidTenant(t *testing.T) {
	h := newImportFixture(t)
	for _, dry := range []string{"true", "false"} {
		out := servertest.Decode[api.ImportBatchResult](h, h.MustDo(http.StatusOK, "POST", "/v1/import",
			`{"dry_run":`+dry+`,"items":[{"tenant":"Big Corp","domain":"send.big.example","mode":"delegated","pool":"ed"}]}`))
		p := out.Results[0].Problem
		if p == nil {
			t.Fatalf("dry run %s: problem = %+v, want one", dry, p)
		}
		if p.Field != "tenant" || p.Status != 422 {
			t.Errorf("dry run %s: problem = %+v, want 422 for the field tenant", dry, p)
		}
		if !strings.Contains(p.Detail, `"Big Corp"`) || !strings.Contains(p.Detail, "hyphens") {
			t.Errorf("dry run %s: problem = %+v, want the invalid ID and the rule", dry, p)
		}
	}
}

func TestImportIsIdempotent(t *testing.T) {
	h := newImportFixture(t)
	first := servertest.Decode[api.ImportBatchResult](h,
		h.MustDo(http.StatusOK, "POST", "/v1/import", importBody(false)))
	before := h.EncodedState()
	again := servertest.Decode[api.ImportBatchResult](h,
		h.MustDo(http.StatusOK, "POST", "/v1/import?wait=propagated", importBody(false)))
	if len(h.WaitedIndexes) != 1 || h.WaitedIndexes[0] != h.State().Index() {
		t.Errorf("waited for indexes %v, want only %d", h.WaitedIndexes, h.State().Index())
	}
	if again.AddedCount != 0 || again.ExistingCount != first.AddedCount || again.RejectedCount != 2 {
		t.Errorf("second import added %d, found %d existing and rejected %d, want 0, %d and 2",
			again.AddedCount, again.ExistingCount, again.RejectedCount, first.AddedCount)
	}
	if string(before) != string(h.EncodedState()) {
		t.Error("the second import changed the state")
	}
	for i := range again.Results {
		if again.Results[i].DomainID != first.Results[i].DomainID {
			t.Errorf("second result = %+v, want the ID of %+v", again.Results[i], first.Results[i])
		}
	}
}

func TestImportDryRunMatchesRealRun(t *testing.T) {
	h := newImportFixture(t)
	before := h.EncodedState()
	dry := servertest.Decode[api.ImportBatchResult](h, h.MustDo(http.StatusOK, "POST", "/v1/import", importBody(true)))
	if string(before) != string(h.EncodedState()) || !dry.DryRun {
		t.Error("the dry run changed the state, or its response is not marked as a dry run")
	}
	actual := servertest.Decode[api.ImportBatchResult](h,
		h.MustDo(http.StatusOK, "POST", "/v1/import", importBody(false)))
	if dry.AddedCount != actual.AddedCount || dry.RejectedCount != actual.RejectedCount {
		t.Errorf("dry run added %d and rejected %d, want %d and %d as in the real run",
			dry.AddedCount, dry.RejectedCount, actual.AddedCount, actual.RejectedCount)
	}
	for i := range dry.Results {
		if dry.Results[i].Status != actual.Results[i].Status {
			t.Errorf("line %d: dry run status = %s, want %s",
				dry.Results[i].Line, dry.Results[i].Status, actual.Results[i].Status)
		}
	}
	again := servertest.Decode[api.ImportBatchResult](h,
		h.MustDo(http.StatusOK, "POST", "/v1/import", importBody(true)))
	if again.ExistingCount != actual.AddedCount || again.AddedCount != 0 {
		t.Errorf("dry run after the import = %+v, want %d existing and none added", again, actual.AddedCount)
	}
}

func TestImportRejectsDuplicateItem(t *testing.T) {
	h := newImportFixture(t)
	item := `{"line":%d,"tenant":"acme","domain":"send.customer.example","mode":"delegated","pool":"ed"}`
	for _, dry := range []bool{true, false} {
		body := fmt.Sprintf(`{"dry_run":%v,"items":[`+item+","+item+`]}`, dry, 1, 2)
		out := servertest.Decode[api.ImportBatchResult](h, h.MustDo(http.StatusOK, "POST", "/v1/import", body))
		if out.AddedCount != 1 || out.RejectedCount != 1 || out.Results[1].Problem.Code != "conflict" {
			t.Errorf("dry run %v: import = %+v, want one added and one conflict", dry, out)
		}
	}
}

// An item exists if the same tenant has a domain with its name, in either mode, that is not
// scheduled for deletion.
func TestImportRecognizesExistingDomains(t *testing.T) {
	h := newImportFixture(t)
	h.AddDelegatedDomain("acme", "send.customer.example")
	deleting := h.AddDelegatedDomain("acme", "send.leaving.example")
	h.SetDNSVerification(true)
	h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+deleting.ID, "")
	item := func(tenant, domain, mode string) string {
		return fmt.Sprintf(`{"tenant":%q,"domain":%q,"mode":%q,"pool":"ed"}`, tenant, domain, mode)
	}
	body := `{"items":[` + strings.Join([]string{
		item("acme", "send.customer.example", "delegated"), item("acme", "send.customer.example", "cname"),
		item("globex", "send.customer.example", "delegated"), item("acme", "send.leaving.example", "delegated"),
	}, ",") + `]}`
	out := servertest.Decode[api.ImportBatchResult](h, h.MustDo(http.StatusOK, "POST", "/v1/import", body))
	for i, want := range []string{"exists", "exists", "added", "rejected"} {
		if out.Results[i].Status != want {
			t.Errorf("item %d: %+v, want %s", i+1, out.Results[i], want)
		}
	}
	if got := fmt.Sprint(out.Results[1].DifferingFields); got != "map[mode:delegated pool:default]" {
		t.Errorf("differing fields = %s, want mode delegated and pool default", got)
	}
	many := `{"items":[` + strings.Repeat("{},", 100_000) + `{}]}`
	if a := h.Do("POST", "/v1/import", many); a.Code != http.StatusUnprocessableEntity || a.Problem.Field != "items" {
		t.Errorf("import of 100,001 items = %d %.200s, want 422 for field items", a.Code, a.Body)
	}
}

func TestImportKeepsTargetsAndKeys(t *testing.T) {
	h := newFixture(t)
	item := api.ImportItem{Line: 1,
		Tenant: "initech", Domain: "old.example", Mode: api.ModeCNAME, Pool: "default",
		CNAMETargets: &api.CNAMETargets{Bounce: "b1.live.p-dns.test"},
		ExistingKeys: []api.ExistingPrivateKey{
			{Selector: "s1", PrivateKey: api.SecretString(keystest.Pair(61).PKCS8())},
		},
	}
	for _, dry := range []bool{true, false} {
		out := servertest.Decode[api.ImportBatchResult](h, h.MustDo(http.StatusOK, "POST", "/v1/import",
			servertest.MustJSON(t, api.ImportRequest{Items: []api.ImportItem{item}, DryRun: dry})))
		if out.AddedCount != 1 {
			t.Fatalf("dry run %v: item was not added: %+v", dry, out.Results[0].Problem)
		}
	}
	d := servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "GET", "/v1/domains/old.example", ""))
	if d.Tenant != "initech" {
		t.Errorf("imported domain = %+v, want the tenant initech", d)
	}
	if d.Records[3].Value != "b1.live.p-dns.test." {
		t.Errorf("imported domain = %+v, want the given bounce target", d)
	}
	if h.GetDetails(d.ID).Keys[0].PublicKey != keystest.Pair(61).Payload() {
		t.Errorf("imported domain = %+v, want the given key", d)
	}
}

// Repeating an import after the leader was lost has the same result, whether or not the first batch
// was applied.
func TestImportResumesAfterUnknownOutcome(t *testing.T) {
	for _, applied := range []bool{false, true} {
		h := newImportFixture(t)
		h.ProposeErr = cluster.ErrOutcomeUnknown
		h.ApplyDespiteProposeErr = applied
		a := h.Do("POST", "/v1/import", importBody(false))
		if a.Code != http.StatusServiceUnavailable || a.Problem.Code != "outcome_unknown" {
			t.Fatalf("import = %d %s, want 503 outcome_unknown", a.Code, a.Body)
		}
		existing := h.State().DomainCount()
		if (existing > 0) != applied {
			t.Errorf("applied = %v: state has %d domains, want some only if the batch was applied", applied, existing)
		}
		h.ProposeErr = nil
		out := servertest.Decode[api.ImportBatchResult](h,
			h.MustDo(http.StatusOK, "POST", "/v1/import", importBody(false)))
		if out.ExistingCount != existing || out.AddedCount+out.ExistingCount != domains.ImportBatchSize+4 {
			t.Errorf("repeated import added %d and found %d existing, want %d existing and %d in all",
				out.AddedCount, out.ExistingCount, existing, domains.ImportBatchSize+4)
		}
		if h.State().DomainCount() != domains.ImportBatchSize+4 {
			t.Errorf("DomainCount() = %d, want %d", h.State().DomainCount(), domains.ImportBatchSize+4)
		}
	}
}

// If the leader is lost between two batches, the response must not claim that nothing changed.
func TestPartialImportReportsUnknownOutcome(t *testing.T) {
	h := newImportFixture(t)
	batches := 0
	h.OnPropose = func() {
		batches++
		if batches == 2 {
			h.ProposeErr = cluster.ErrNoLeader
		}
	}
	a := h.Do("POST", "/v1/import", importBody(false))
	if a.Code != http.StatusServiceUnavailable || a.Problem.Code != api.CodeOutcomeUnknown ||
		!strings.Contains(a.Problem.Detail, "the request was only partly applied") {
		t.Errorf("import = %d %s, want 503 outcome_unknown stating that a part was carried out", a.Code, a.Body)
	}
	if h.State().DomainCount() == 0 {
		t.Error("state has no domains, want those of the first batch")
	}
}

// Targets in other providers' zones cannot be kept. The domain gets new ones, and the response
// lists the records to change.
func TestImportListsRecordsThatCustomersMustChange(t *testing.T) {
	h := newFixture(t)
	item := api.ImportItem{Line: 7,
		Tenant: "initech", Domain: "old.example", Mode: api.ModeCNAME,
		DKIMSelectors: []string{"s1", "s2"},
		ChosenHosts:   api.ChosenHosts{ReturnPathDomain: "em42.old.example", TrackingDomain: "url42.old.example"},
		CNAMETargets: &api.CNAMETargets{
			DKIM:     []string{"s1.u42.live.p-dns.test", "s2.u42.provider.example"},
			Bounce:   "u42.live.p-dns.test",
			Tracking: "u42.provider.example",
		},
		ExistingKeys: []api.ExistingPrivateKey{
			{Selector: "s1", PrivateKey: api.SecretString(keystest.Pair(61).PKCS8())},
		},
	}
	send := func(dry bool) api.ImportResult {
		t.Helper()
		out := servertest.Decode[api.ImportBatchResult](h, h.MustDo(http.StatusOK, "POST", "/v1/import",
			servertest.MustJSON(t, api.ImportRequest{Items: []api.ImportItem{item}, DryRun: dry})))
		return out.Results[0]
	}
	var lists [3]string
	for i, want := range []string{"added", "added", "exists"} {
		r := send(i == 0)
		if r.Status != want || len(r.RecordsToChange) != 2 {
			t.Fatalf("result = %+v with problem %v, want status %s and 2 records to change", r, r.Problem, want)
		}
		for _, c := range r.RecordsToChange {
			lists[i] += fmt.Sprintln(c.Name, c.Type, c.OldValue, c.NewValue != "")
		}
	}
	const want = "s2._domainkey.old.example CNAME s2.u42.provider.example. true\nurl42.old.example CNAME u42.provider.example. true\n"
	if lists[0] != strings.ReplaceAll(want, "true", "false") || lists[1] != want || lists[2] != want {
		t.Errorf("records to change = %q, want %q, without new values in the dry run", lists, want)
	}
	d := servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "GET", "/v1/domains/old.example", ""))
	if d.Records[0].Value != "s1.u42.live.p-dns.test." || !strings.HasSuffix(d.Records[1].Value, ".p-dns.test.") {
		t.Errorf("records = %+v, want the first target kept and the second moved to p-dns.test", d.Records)
	}

	// A target can belong to only one domain.
	item.Domain, item.ChosenHosts = "second.example", api.ChosenHosts{}
	if r := send(false); r.Status != "rejected" || r.Problem.Field != "cname_targets.dkim[0]" ||
		len(r.Problem.ConflictingDomainIDs) != 1 {
		t.Errorf("second domain with the same target = %+v with problem %v, want a conflict for targets.keys[0]",
			r, r.Problem)
	}
}

// An import reports the fields in which an existing domain differs from its item.
func TestImportReportsDifferences(t *testing.T) {
	h := newFixture(t)
	h.AddDomain("acme", "mail.customer.example", api.ModeCNAME)
	client, err := api.NewClient(api.ClientConfig{
		NodeAddresses: []string{"http://127.0.0.1"},
		Token:         h.Tokens["admin"],
		Transport:     h.Handler.InProcessTransport("192.0.2.1:1"),
	})
	if err != nil {
		t.Fatal(err)
	}
	differences := func() []importfile.Difference {
		list, err := importfile.Read(strings.NewReader("tenant,domain,mode,pool\nacme,mail.customer.example,delegated,both\n"), nil)
		if err != nil {
			t.Fatal(err)
		}
		out, err := importfile.Import(t.Context(), client, list.Items, func(int) {})
		if err != nil || len(out.Accepted)-out.Added != 1 {
			t.Fatalf("Import() = %+v, %v, want one existing domain", out, err)
		}
		return out.Differences
	}
	var fields []string
	for _, d := range differences() {
		fields = append(fields, d.Field+"="+d.CurrentValue)
	}
	if got := strings.Join(fields, " "); got != "mode=cname pool=default" {
		t.Errorf("differences = %s, want mode=cname pool=default", got)
	}
}

func TestRejectedImportItemLeavesTenantUnchanged(t *testing.T) {
	h := newImportFixture(t)
	out := servertest.Decode[api.ImportBatchResult](h, h.MustDo(http.StatusOK, "POST", "/v1/import", `{"items":[
		{"tenant":"rejected","domain":"a.p-dns.test","mode":"delegated","pool":"ed"},
		{"tenant":"acme","tenant_name":"Renamed","domain":"b.p-dns.test","mode":"delegated","pool":"ed"},
		{"tenant":"mixed","domain":"c.p-dns.test","mode":"delegated","pool":"ed"},
		{"tenant":"mixed","domain":"send.mixed.example","mode":"delegated","pool":"ed"}]}`))
	if out.AddedCount != 1 || out.RejectedCount != 3 {
		t.Errorf("import added %d and rejected %d, want 1 and 3", out.AddedCount, out.RejectedCount)
	}
	for id, want := range map[string]string{"rejected": "", "acme": "Acme", "mixed": "mixed"} {
		got := ""
		if tenant, ok := h.State().Accounts().Tenant(id); ok {
			got = tenant.Name
		}
		if got != want {
			t.Errorf("name of tenant %s = %q, want %q", id, got, want)
		}
	}
}

const lostID = "snhw5kq2dj3zt6mfx4cpeb7rua"

func itemWithID(tenant, domain, id string) api.ImportItem {
	return api.ImportItem{Tenant: tenant, Domain: domain, Mode: api.ModeCNAME, ID: id}
}

// A new cluster must ask for the records that the customer has copied from the lost one. It must
// not sign while a resolver may still have the lost cluster's key under the same selector.
func TestImportByIDKeepsRecordsAndWaitsForCaches(t *testing.T) {
	for _, mode := range []api.DomainMode{api.ModeCNAME, api.ModeDelegated} {
		lost := newFixture(t)
		lost.NumGeneratedIDs += 1000
		body := servertest.MustJSON(t, api.NewDomain{Tenant: "acme", FromAddress: "customer.example", Mode: mode})
		old := servertest.Decode[api.Domain](t, lost.MustDo(http.StatusCreated, "POST", "/v1/domains", body))

		h := newFixture(t)
		h.SetDNSVerification(true)
		d := h.MustImport(api.ImportItem{Tenant: "acme", Domain: old.Name, Mode: mode, ID: old.ID})
		if got, want := requiredRecords(d), requiredRecords(old); !slices.Equal(got, want) {
			t.Errorf("%s: records = %q, want %q", mode, got, want)
		}
		h.ObserveAllRecords(d.Name, "acme")
		h.runFor(59 * time.Minute)
		h.wantStages(d.ID, "standby")
		h.runFor(10 * time.Minute)
		if d := h.GetDomainAs("admin", d.ID); !h.CanSend(d) {
			t.Errorf("%s: the domain cannot send after the caches have expired: %+v", mode, d.Problems)
		}
	}
}

func TestImportRefusesID(t *testing.T) {
	h := newFixture(t)
	live := h.AddDomain("acme", "live.example", api.ModeCNAME)
	deleted := h.AddDomain("acme", "deleted.example", api.ModeCNAME)
	purged := h.AddDomain("acme", "purged.example", api.ModeCNAME)
	h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+deleted.ID, "")
	h.MustDo(http.StatusNoContent, "POST", "/v1/domains/"+purged.ID+"/purge?reason=gone", "")
	before := h.EncodedState()
	for _, tt := range []struct{ tenant, domain, id, want string }{
		{"globex", "live.example", live.ID, "already in use"},
		{"acme", "other.example", live.ID, "already in use"},
		{"acme", "deleted.example", deleted.ID, "already in use"},
		{"globex", "deleted.example", deleted.ID, "already in use"},
		{"acme", "purged.example", purged.ID, "cannot be reused"},
		{"newcomer", "purged.example", purged.ID, "cannot be reused"},
		{"acme", "live.example", lostID, "exists with the ID " + live.ID},
		{"acme", "new.example", strings.Repeat("a", len(lostID)), "not zero"},
		{"acme", "new.example", lostID[1:], "26 characters"},
		{"acme", "new.example", strings.ToUpper(lostID), "26 characters"},
		{"acme", "new.example", strings.Repeat(lostID, 10_000), "26 characters"},
		{"acme", "new.example", lostID[:25] + "b", "last character"},
	} {
		r := h.Import(itemWithID(tt.tenant, tt.domain, tt.id))
		if p := r.Problem; p == nil || p.Field != "id" || !strings.Contains(p.Detail, tt.want) || len(p.Detail) > 500 {
			t.Errorf("import of %s for %s with the ID %.30s = %s, %.500v, want a short rejection of id with %q",
				tt.domain, tt.tenant, tt.id, r.Status, p, tt.want)
		}
	}
	if r := h.Import(itemWithID("acme", "live.example", live.ID)); r.Status != "exists" {
		t.Errorf("import of a domain with its own ID = %s, %v, want exists", r.Status, r.Problem)
	}
	if !bytes.Equal(h.EncodedState(), before) {
		t.Error("the imports changed the state")
	}
}

func TestImportGivesIDToOneItem(t *testing.T) {
	for _, dryRun := range []bool{true, false} {
		h := newFixture(t)
		body := servertest.MustJSON(t, api.ImportRequest{DryRun: dryRun, Items: []api.ImportItem{
			itemWithID("acme", "a.example", lostID),
			itemWithID("globex", "a.example", lostID),
		}})
		out := servertest.Decode[api.ImportBatchResult](t, h.MustDo(http.StatusOK, "POST", "/v1/import", body))
		if out.Results[0].Status != "added" || out.Results[1].Status != "rejected" {
			t.Errorf("dry run %t: results = %+v, want only the first added", dryRun, out.Results)
		}
	}
}

// An application that could choose an ID would let a tenant take over the records of a lost domain.
func TestOnlyAdminSuppliesID(t *testing.T) {
	h := newFixture(t)
	body := servertest.MustJSON(t, api.ImportRequest{Items: []api.ImportItem{itemWithID("acme", "a.example", lostID)}})
	if resp := h.DoAs("app", "POST", "/v1/import", body); resp.Code != http.StatusForbidden {
		t.Errorf("import by the application = %d %s, want 403", resp.Code, resp.Body)
	}
	resp := h.DoAs("app", "POST", "/v1/domains", `{"tenant":"acme","from":"a.example","id":"`+lostID+`"}`)
	if resp.Code != http.StatusUnprocessableEntity {
		t.Errorf("adding a domain with an ID = %d %s, want 422", resp.Code, resp.Body)
	}
	h.MustDo(http.StatusNotFound, "GET", "/v1/domains/"+lostID, "")
}

// A tenant can add one name in both modes, so it must be able to get both back.
func TestImportByIDRecoversBothModes(t *testing.T) {
	cname := itemWithID("acme", "send.a.example", lostID)
	delegated := itemWithID("acme", "send.a.example", "b6yt3xw7gq2lhd5ufr4kmz2jce")
	delegated.Mode = api.ModeDelegated
	orders := [][][]api.ImportItem{{{cname, delegated}}, {{cname}, {delegated}}, {{delegated}, {cname}}}
	for _, requests := range orders {
		h := newFixture(t)
		for _, want := range []string{"added", "exists"} {
			for _, items := range requests {
				body := servertest.MustJSON(t, api.ImportRequest{Items: items})
				resp := h.MustDo(http.StatusOK, "POST", "/v1/import", body)
				for i, r := range servertest.Decode[api.ImportBatchResult](t, resp).Results {
					if string(r.Status) != want || r.DomainID != items[i].ID {
						t.Errorf("import of %+v = %+v, want %s with that ID", items[i], r, want)
					}
				}
			}
		}
	}
}

// All customers of a help desk have the same CNAME from hd1._domainkey to
// hd1._domainkey.helpdesk.test, and the help desk moves that zone to authd. The shared key keeps
// signing for each customer until they add their own CNAMEs.
func TestImportDomainsWithSharedCNAMETarget(t *testing.T) {
	const name = "hd1._domainkey.helpdesk.test"
	h := newFixture(t)
	h.SetDNSVerification(true)
	h.MustDo(http.StatusOK, "PATCH", "/v1/zones/helpdesk.test",
		`{"contact":"host.master@helpdesk.test","used_for_new_domains":false}`)
	h.MustDo(http.StatusOK, "PATCH", "/v1/records/helpdesk.test",
		servertest.RecordPatch("hd1._domainkey/TXT", `{"values":["`+keystest.Pair(61).Payload()+`"]}`))
	var items []api.ImportItem
	for _, tenant := range []string{"acme", "globex"} {
		items = append(items, api.ImportItem{
			Tenant:        tenant,
			Domain:        tenant + ".example",
			Mode:          api.ModeCNAME,
			DKIMSelectors: []string{"hd1", "hd2"},
			ExistingKeys: []api.ExistingPrivateKey{
				{Selector: "hd1", PrivateKey: api.SecretString(keystest.Pair(61).PKCS8())},
			},
		})
	}
	out := servertest.Decode[api.ImportBatchResult](h,
		h.MustDo(http.StatusOK, "POST", "/v1/import", servertest.MustJSON(t, api.ImportRequest{Items: items})))
	if out.AddedCount != 2 {
		t.Fatalf("import = %+v, want 2 domains added", out)
	}
	cnames := map[string]string{
		"hd1._domainkey.acme.example":   name,
		"hd1._domainkey.globex.example": name,
		"hd1._domainkey.victim.example": name,
	}
	h.DNS.CNAMEs = cnames
	stateAndSlot := func(domain string) string {
		t.Helper()
		h.mustVerify(domain)
		d := h.DomainByName(domain)
		return d.State.String() + " " + strings.Join(h.SelectorsByStage(domain)[api.KeyActive], " ")
	}
	for _, domain := range []string{"acme.example", "globex.example"} {
		if got := stateAndSlot(domain); got != "verified hd1" {
			t.Errorf("state and active slot of %s = %q, want \"verified hd1\"", domain, got)
		}
	}

	// An attacker claims another customer's domain with the shared selector, which proves nothing.
	h.AddDomainWithSelectors(api.NewDomain{Tenant: "globex", FromAddress: "victim.example"}, "hd1", "hd2")
	if got := stateAndSlot("victim.example"); got != "pending " {
		t.Errorf("state and active slot of the attacker's claim = %q, want pending without a key", got)
	}

	// Now acme adds its own CNAME. The next key signs as soon as receivers can see it.
	for _, r := range h.GetDomainAs("admin", "acme.example").Records {
		if r.Name == "hd2._domainkey.acme.example" {
			cnames[r.Name] = r.Value
		}
	}
	h.mustVerify("acme.example")
	h.runFor(2 * time.Hour)
	h.runFor(2 * time.Hour)
	h.wantStages("acme.example", "retired active")
	h.wantStages("globex.example", "active")
}
