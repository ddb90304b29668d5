package cli

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"strconv"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/cmdenv"
)

// Readiness is tracked per vendor account, not per vendor, so the command must determine which
// account sends for the target pool.
func TestPoolMoveSelectsTargetAccount(t *testing.T) {
	list := &api.SignerList{
		Vendors: []api.VendorAccountSummary{
			{Name: "ses-eu", AccountStatus: api.VendorAccountStatus{Kind: "ses"}}, {Name: "ses-us", AccountStatus: api.VendorAccountStatus{Kind: "ses"}},
			{Name: "postmark", AccountStatus: api.VendorAccountStatus{Kind: "postmark"}},
		},
		Items: []api.SignerStatus{{Signer: api.Signer{Name: "mx-1"}, TokenValid: true}, {Signer: api.Signer{Name: "ses-eu"}, TokenValid: true}},
	}
	for _, tt := range []struct {
		from, to, account string
		want, wantErr     string
	}{
		{"ses", "postmark", "", "postmark", ""},
		{"ses", "", "", "mx-1", ""},
		{"postmark", "ses", "", "", "--account"},
		{"postmark", "ses", "ses-us", "ses-us", ""},
		{"ses", "ses", "ses-us", "ses-us", ""},
		{"ses", "ses", "ses-asia", "", "no connector has reported for account ses-asia"},
		{"postmark", "postmark", "", "", "--account"},
		{"ses", "mailgun", "", "", "no such signer has reported"},
	} {
		names, err := (&poolMoveDomainsCmd{Account: tt.account}).targetSenders(&api.Pool{PoolSpec: api.PoolSpec{Vendor: tt.from}}, &api.Pool{PoolSpec: api.PoolSpec{Vendor: tt.to}}, list)
		if got := strings.Join(names, " "); got != tt.want || (err == nil) != (tt.wantErr == "") || err != nil && !strings.Contains(err.Error(), tt.wantErr) {
			t.Errorf("targetSenders(from %q, to %q, account %q) = %q, %v, want %q and error %q", tt.from, tt.to, tt.account, got, err, tt.want, tt.wantErr)
		}
		if slices.Contains(names, "ses-eu") {
			t.Errorf("%+v: targetSenders includes ses-eu, want neither the old account nor a connector listed as a mail server", tt)
		}
	}
}

// The command sends one request per domain, so the server never asks for confirmation. The command
// must count the domains itself.
func TestPoolMoveConfirmsLargeMoves(t *testing.T) {
	for count, wantPrompt := range map[int]bool{minDomainsToConfirm - 1: false, minDomainsToConfirm: true} {
		changes := 0
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			var out any = api.Domain{ID: "x"}
			switch {
			case r.Method != http.MethodGet:
				changes++
				w.WriteHeader(http.StatusTeapot)
			case path.Dir(r.URL.Path) == "/v1/pools":
				out = api.Pool{ID: path.Base(r.URL.Path)}
			case r.URL.Path == "/v1/signers":
				out = api.SignerList{Items: []api.SignerStatus{{TokenValid: true}}}
			case r.URL.Path == "/v1/domains":
				out = api.DomainList{Items: slices.Repeat([]api.Domain{{ID: "x", State: api.DomainVerified}}, count)}
			}
			w.Header().Set("Content-Type", "application/json")
			if err := json.NewEncoder(w).Encode(out); err != nil {
				t.Error(err)
			}
		}))
		s, err := newSession(&cmdenv.Env{Ctx: t.Context(), Stdout: io.Discard, Stderr: io.Discard}, &clientFlags{Addr: server.URL})
		if err != nil {
			t.Fatal(err)
		}
		err = (&poolMoveDomainsCmd{From: "a", To: "b"}).Run(s)
		if prompted := strings.Contains(fmt.Sprint(err), "this moves 10 domains from pool a to b"); prompted != wantPrompt || (changes == 0) != wantPrompt {
			t.Errorf("moving %d domains made %d changes and returned %v, want confirmation before any change = %t", count, changes, err, wantPrompt)
		}
		server.Close()
	}
}

// A fakePoolAPI is a fake API server with pools and domains. A domain's ID is its index in domains.
// The pool named "postmark" sends through that vendor.
type fakePoolAPI struct {
	*testing.T
	domains []api.Domain
}

func (p *fakePoolAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var out any
	switch last := path.Base(r.URL.Path); {
	case r.URL.Path == "/v1/pools/postmark":
		out = api.Pool{ID: last, PoolSpec: api.PoolSpec{Vendor: last, RequiresExactFrom: true}}
	case path.Dir(r.URL.Path) == "/v1/pools":
		out = api.Pool{ID: last}
	case last == "signers":
		out = api.SignerList{Items: []api.SignerStatus{{TokenValid: true}}, Vendors: []api.VendorAccountSummary{{Name: "postmark", AccountStatus: api.VendorAccountStatus{Kind: "postmark"}}}}
	case last == "domains":
		out = api.DomainList{Items: slices.DeleteFunc(slices.Clone(p.domains), func(d api.Domain) bool { return d.Pool != r.URL.Query().Get("pool") })}
	default:
		i, _ := strconv.Atoi(last)
		var patch api.DomainPatch
		if json.NewDecoder(r.Body).Decode(&patch) == nil {
			p.domains[i].Pool = *patch.Pool
			p.domains[i].Labels = *patch.Labels
		}
		out = p.domains[i]
	}
	w.Header().Set("Content-Type", "application/json")
	if err := json.NewEncoder(w).Encode(out); err != nil {
		p.Error(err)
	}
}

func (p *fakePoolAPI) addDomain(name, pool string, vendors ...api.DomainVendorStatus) {
	p.domains = append(p.domains, api.Domain{
		ID: strconv.Itoa(len(p.domains)), Domain: name, RegisteredDomain: strings.TrimPrefix(name, "send."), Tenant: "acme", Pool: pool, State: api.DomainVerified, Vendors: vendors,
	})
}

// runMove runs "authd pool move". It returns the resulting pool of each domain and the command's
// standard error.
func (p *fakePoolAPI) runMove(from, to string) (pools []string, errOutput string, err error) {
	server := httptest.NewServer(p)
	defer server.Close()
	var stderr strings.Builder
	s, err := newSession(&cmdenv.Env{Ctx: p.Context(), Stdout: io.Discard, Stderr: &stderr}, &clientFlags{Addr: server.URL})
	if err != nil {
		p.Fatal(err)
	}
	err = (&poolMoveDomainsCmd{From: from, To: to}).Run(s)
	for _, d := range p.domains {
		pools = append(pools, d.Pool)
	}
	return pools, stderr.String(), err
}

func TestPoolMoveUndoesMovesInReverseOrder(t *testing.T) {
	p := &fakePoolAPI{T: t}
	for _, pool := range []string{"a", "b", "c"} {
		p.addDomain(pool+".example", pool)
	}
	for _, step := range [][3]string{{"a", "b", "b b c"}, {"b", "c", "c c c"}, {"c", "b", "b b c"}, {"b", "a", "a b c"}} {
		if pools, _, err := p.runMove(step[0], step[1]); err != nil || strings.Join(pools, " ") != step[2] {
			t.Fatalf("after move from %s to %s: pools = %s, want %s; error: %v", step[0], step[1], pools, step[2], err)
		}
	}
	for _, d := range p.domains {
		if len(d.Labels) > 0 {
			t.Errorf("%s has labels %v after all moves were undone, want none", d.Domain, d.Labels)
		}
	}
}

// Two kinds of domain cannot move: those that lack the wildcard record, and one whose From address
// the new vendor would reject.
func TestPoolMoveListsEveryBlockedDomain(t *testing.T) {
	p := &fakePoolAPI{T: t}
	ready := api.DomainVendorStatus{Name: "postmark", VendorStatus: api.VendorStatus{State: api.VendorReady}}
	p.addDomain("moves.example", "own", ready)
	p.addDomain("send.zed.example", "own", ready)
	want := []string{"send.zed.example: postmark would reject mail from zed.example, so the customer must add CNAME records. Run: authd add zed.example --tenant acme --pool postmark."}
	for i := range 2 * minDomainsToConfirm {
		name := fmt.Sprintf("c%d.example", i)
		reason := "the customer's DNS is missing the record *._domainkey." + name
		p.addDomain(name, "own", api.DomainVendorStatus{Name: "postmark", VendorStatus: api.VendorStatus{State: api.VendorFailed, Reason: reason}})
		want = append(want, name+": "+reason)
	}
	pools, errOutput, err := p.runMove("own", "postmark")
	if pools[0] != "postmark" || slices.Contains(pools[1:], "postmark") || !strings.Contains(fmt.Sprint(err), "21 blocked in own") {
		t.Errorf("pools = %s, error = %v, want only the first domain in postmark and an error that 21 stay", pools, err)
	}
	for _, line := range want {
		if !strings.Contains(errOutput, "\n"+line) {
			t.Errorf("standard error is missing %q:\n%s", line, errOutput)
		}
	}
}
