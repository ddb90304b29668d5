// Package servertest has what the tests of the API share: a [House], which is a whole API whose [Replica] needs no Raft, and servers on
// real sockets. Customers' DNS says what a test wants.
//
// It imports internal/apiserver. So tests that use it are outside the package that they test.
package servertest

import (
	"bytes"
	"context"
	"encoding/json"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver"
	"authd/internal/apiserver/tokens"
	"authd/internal/i18n"
	"authd/internal/webhook"
	"authd/keys"
	"authd/zone"
)

// House is an API with its replica, platform zone, name servers, pools, two
// tenants and a token of each scope.
type Env struct {
	*testing.T
	*Replica
	Handler   *apiserver.Handler
	Config    apiserver.Config // change it with Configure
	DNS       *FakeCustomerDNS // what the customers' name servers answer
	LogBuffer *bytes.Buffer
	Now       time.Time // change it with SetTime
	clock     atomic.Pointer[time.Time]
	Tokens    map[string]string // secret by scope
}

// SetTime sets the clock. Some work of the server goes on after a reply.
func (h *Env) SetTime(at time.Time) {
	h.Now = at
	h.clock.Store(&at)
}

// AllWords are the sentences that authd has for customers.
func LoadCatalog(t testing.TB) *i18n.Catalog {
	t.Helper()
	all, err := i18n.Load("")
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// open returns a house that serves the data of r.
func open(t *testing.T, r *Replica, changes []func(*apiserver.Config)) *Env {
	t.Helper()
	h := &Env{T: t, Replica: r, DNS: &FakeCustomerDNS{}, LogBuffer: &bytes.Buffer{}, Tokens: map[string]string{}}
	h.SetTime(time.Unix(h.ClusterTime, 0))
	h.Config = apiserver.Config{
		ConfirmTimeout: time.Millisecond,
		Replica:        h.Replica, Members: h.Replica, Propagation: h.Replica, Certificates: h.Replica, Snapshots: h.Replica, KeyAccessLog: h.Replica, Keyring: h.Replica, DigestSigner: h.Replica, KeyUsage: h.Replica, Leader: h.Replica, CustomerDNS: h.DNS, AllowedNetworks: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}, Logger: slog.New(slog.NewTextHandler(h.LogBuffer, nil)),
		NodeID: "node-1", Version: "test", Now: func() time.Time { return *h.clock.Load() },
		Webhooks: apiserver.NewWebhooks(webhook.New([]netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}, time.Now), h.Replica.DerivedKey, time.Now),
		Catalog:  LoadCatalog(t),
		DNSStats: func() zone.Stats {
			return zone.Stats{Queries: map[string]uint64{"udp/ipv4/TXT": 3}, Responses: map[string]uint64{"udp/NOERROR": 3},
				RateLimited: map[string]uint64{"answer": 1}, Durations: map[string]zone.DurationHistogram{"udp": {
					Bounds: []time.Duration{2 * time.Microsecond, 4 * time.Microsecond}, Counts: []uint64{1, 1, 1}, Sum: 10 * time.Microsecond,
				}}}
		},
	}
	for _, change := range changes {
		change(&h.Config)
	}
	h.Configure(func(*apiserver.Config) {})
	return h
}

// Clone returns a house that starts with the data, time and tokens of h, but has its own API
// server. It takes new keys from source, which must not return a key that h has.
func (h *Env) Clone(t *testing.T, source keys.PairSource, changes ...func(*apiserver.Config)) *Env {
	t.Helper()
	r := newReplica()
	r.CurrentState, r.ClusterTime = h.State(), h.ClusterTime
	r.NumIDs, r.minted = h.NumIDs, h.minted
	r.source = source
	clone := open(t, r, changes)
	maps.Copy(clone.Tokens, h.Tokens)
	return clone
}

// New opens a house, with a configuration that is changed so.
func New(t *testing.T, changes ...func(*apiserver.Config)) *Env {
	t.Helper()
	h := open(t, newReplica(), changes)
	for _, scope := range []string{"admin", "read", "support", "signer", "backup", "edge", "metrics", "app"} {
		h.AddToken(accounts.AccessToken{Scope: accounts.Scope(scope), EnforcesFrom: scope == "signer"})
	}
	founded := state.SetStorageVersion{StorageVersion: state.StorageVersion{Number: state.MaxStorageVersion}}
	if results, _, err := h.Propose(context.Background(), cluster.Actor{ID: "test"}, founded); err != nil || results[0].Rejection != nil {
		h.Fatal(err, results)
	}
	h.SetVerification(false)
	h.MustDo(http.StatusOK, "PUT", "/v1/servers/ns1", `{"addresses":["192.0.2.53","2001:db8::53"]}`)
	h.MustDo(http.StatusOK, "PUT", "/v1/servers/ns2", `{"addresses":["198.51.100.53"]}`)
	h.MustDo(http.StatusOK, "PUT", "/v1/zones/p-dns.test", `{"contact":"host.master@p-dns.test"}`)
	h.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"spf":["ip4:192.0.2.0/24"],"spf_all":"~all","mx":[{"preference":10,"host":"mx1.p-dns.test."}],
		"click":{"a":["192.0.2.80"],"aaaa":["2001:db8::80"],"cname":""},"dmarc":"","dkim":{"algorithms":["rsa2048"],"period":"2160h"}}`)
	h.MustDo(http.StatusOK, "PATCH", "/v1/pools/both", `{"spf":["ip4:198.51.100.0/24"],"dkim":{"algorithms":["rsa2048","ed25519"]}}`)
	h.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"acme","name":"Acme"}`)
	h.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"globex","name":"Globex"}`)
	h.AddToken(accounts.AccessToken{Scope: accounts.ScopeVendor, Vendor: "postmark", Pools: []string{"default"}})
	h.AddToken(accounts.AccessToken{Scope: "tenant:acme"})
	h.AddToken(accounts.AccessToken{Scope: "tenant:globex"})
	return h
}

// Configure serves the API with another configuration from now on.
func (h *Env) Configure(change func(*apiserver.Config)) {
	h.Helper()
	change(&h.Config)
	var err error
	if h.Handler, err = apiserver.New(h.Config); err != nil {
		h.Fatal(err)
	}
}

// ChecksDNS says whether the customers' DNS decides. Without, all of their records count as found.
func (h *Env) SetVerification(decide bool) {
	h.Helper()
	s := state.Settings{ClusterID: "test", Brand: "k", VerificationDisabled: !decide}
	if results, _, err := h.Propose(context.Background(), cluster.Actor{ID: "test"}, state.SetSettings{Settings: s}); err != nil || results[0].Rejection != nil {
		h.Fatal(err, results)
	}
}

// Grant adds a token beside the API.
func (h *Env) AddToken(access accounts.AccessToken) string {
	h.Helper()
	secret := tokens.GenerateSecret(&access)
	results, _, err := h.Propose(context.Background(), cluster.Actor{ID: "test"}, accounts.AddAccessToken{Token: access})
	if err != nil || results[0].Rejection != nil {
		h.Fatal(err, results)
	}
	h.Tokens[string(access.Scope)] = secret
	return secret
}

// Answer is a reply with its body read.
type Response struct {
	*httptest.ResponseRecorder
	Problem api.Problem // where it is one
}

// Ask sends a request as admin.
func (h *Env) Do(method, path, body string) Response {
	h.Helper()
	return h.As("admin", method, path, body)
}

// As sends a request with the token of a scope.
func (h *Env) As(scope, method, path, body string) Response {
	h.Helper()
	r := httptest.NewRequest(method, path, strings.NewReader(body))
	r.Header.Set("Content-Type", "application/json")
	if scope != "" {
		r.Header.Set("Authorization", "Bearer "+h.Tokens[scope])
	}
	return h.Send(r)
}

// Send sends a request as it is.
func (h *Env) Send(r *http.Request) Response {
	h.Helper()
	w := httptest.NewRecorder()
	h.Handler.ServeHTTP(w, r)
	for began := time.Now(); h.Handler.Setup().HasRunningPreflights() && time.Since(began) < 200*time.Millisecond; { // with what asks the test's own DNS
		time.Sleep(100 * time.Microsecond)
	}
	out := Response{ResponseRecorder: w}
	if w.Header().Get("X-Authd-Index") == "" {
		h.Errorf("%s %s: the reply has no X-Authd-Index", r.Method, r.URL)
	}
	if w.Code >= 400 && w.Header().Get("Content-Type") == "application/problem+json" {
		if err := json.Unmarshal(w.Body.Bytes(), &out.Problem); err != nil {
			h.Errorf("%s %s: the problem is no JSON: %v", r.Method, r.URL, err)
		}
		if p := out.Problem; p.Status != w.Code || p.Title == "" || p.Type == "" || p.Code == "" || p.Detail == "" {
			h.Errorf("%s %s: the problem is not complete: %s", r.Method, r.URL, w.Body)
		}
	}
	return out
}

// Must sends a request as admin that has to come to a status.
func (h *Env) MustDo(status int, method, path, body string) Response {
	h.Helper()
	a := h.Do(method, path, body)
	if a.Code != status {
		h.Fatalf("%s %s: %d, not %d\n%s\n%s", method, path, a.Code, status, a.Body, h.LogBuffer)
	}
	return a
}

// Read decodes a reply into T.
func Decode[T any](t testing.TB, a Response) (v T) {
	t.Helper()
	if err := json.Unmarshal(a.Body.Bytes(), &v); err != nil {
		t.Fatalf("%v in %s", err, a.Body)
	}
	return v
}

// image is the machine as bytes but for its index, which a refused command
// advances too: to see whether anything changed.
func (h *Env) Snapshot() []byte {
	h.Helper()
	var b bytes.Buffer
	m, _, _ := h.State().Apply(0, nil)
	if err := m.WriteSnapshot(&b); err != nil {
		h.Fatal(err)
	}
	return b.Bytes()
}

// Claim adds a domain and gives it as the API shows it, with public keys.
func (h *Env) AddDomain(tenant, domain, mode string) api.Domain {
	h.Helper()
	body := api.NewDomain{Tenant: tenant, Domain: domain, Mode: mode, Pool: "default"}
	if mode == "cname" && len(h.State().DomainsNamed(MustName(domain))) == 0 { // short ones, for the tests to name
		body.Names = &api.CNAMELabels{DKIM: []string{"k1", "k2", "k3"}, Bounce: "k-bounce", Tracking: "links"}
	}
	return h.GetDomainWithKeys(Decode[api.Domain](h, h.MustDo(http.StatusCreated, "POST", "/v1/domains", MustJSON(h.T, body))))
}

// WithKeys is a domain with its public keys, which other replies do not have.
func (h *Env) GetDomainWithKeys(d api.Domain) api.Domain {
	h.Helper()
	return Decode[api.Domain](h, h.MustDo(http.StatusOK, "GET", "/v1/domains/"+d.ID+"?keys=true", ""))
}

// Live adds a delegated domain that is verified.
func (h *Env) AddDelegatedDomain(tenant, domain string) api.Domain {
	h.Helper()
	return h.AddDomain(tenant, domain, "delegated")
}

// MustName reads a name that a test wrote.
func MustName(text string) zone.Name {
	n, err := zone.ParseName(text)
	if err != nil {
		panic(err)
	}
	return n
}

// JSONText is a value as JSON.
func MustJSON(t *testing.T, v any) string {
	t.Helper()
	b, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// NewRequest is a request without a token.
func NewRequest(method, path, body string) *http.Request {
	return httptest.NewRequest(method, path, strings.NewReader(body))
}

// ContextWithoutTime is one whose time is over.
func ExpiredContext() (context.Context, context.CancelFunc) {
	return context.WithDeadline(context.Background(), time.Unix(0, 0))
}

// In is the same house for a test within its test.
func (h *Env) ForSubtest(t *testing.T) *Env {
	return &Env{T: t, Replica: h.Replica, Handler: h.Handler, LogBuffer: h.LogBuffer, Tokens: h.Tokens}
}

// Within sends a request as admin with a context.
func (h *Env) DoContext(ctx context.Context, method, path, body string) Response {
	h.Helper()
	r := NewRequest(method, path, body).WithContext(ctx)
	r.Header.Set("Authorization", "Bearer "+h.Tokens["admin"])
	return h.Send(r)
}

// Text sends zone text with the token of a scope.
func (h *Env) PostAs(scope, path, media, body string) Response {
	h.Helper()
	r := httptest.NewRequest("POST", path, strings.NewReader(body))
	r.Header.Set("Content-Type", media)
	r.Header.Set("Authorization", "Bearer "+h.Tokens[scope])
	return h.Send(r)
}

// Named is the first domain with a name.
func (h *Env) DomainByName(domain string) *state.Domain {
	h.Helper()
	return h.State().DomainsNamed(MustName(domain + "."))[0]
}

// Apply has the leader carry out a command, which must not be refused.
func (h *Env) MustApply(c state.Command) {
	h.Helper()
	results, _, err := h.Propose(h.Context(), cluster.Actor{ID: "leader"}, c)
	if err != nil || results[0].Rejection != nil {
		h.Fatal(err, results)
	}
}

// Sees commits what a DNS check found, for each record.
func (h *Env) ObserveRecords(d api.Domain, records ...state.RecordStatus) {
	h.Helper()
	id, err := state.ParseID(d.ID)
	if err != nil {
		h.Fatal(err)
	}
	known, _ := h.State().Domain(id)
	c := state.RecordDNSCheck{ID: id, Records: make([]state.ObservedRecord, known.ObservedCount())}
	for i := range c.Records {
		c.Records[i] = state.ObservedRecord{Status: records[min(i, len(records)-1)], ProvesOwnership: i == 0}
	}
	if results, _, err := h.Propose(context.Background(), cluster.Actor{ID: "test"}, c); err != nil || results[0].Rejection != nil {
		h.Fatal(err, results)
	}
}

// Later lets some time pass, also for the cluster.
func (h *Env) AdvanceTime(d time.Duration) {
	h.ClusterTime += int64(d / time.Second)
	h.SetTime(time.Unix(h.ClusterTime, 0))
}

// Confirm does what the rotator does once every node answers the standbys.
func (h *Env) ConfirmStandbys(token string) {
	h.Helper()
	id, err := state.ParseID(token)
	if err != nil {
		h.Fatal(err)
	}
	d, _ := h.State().Domain(id)
	var commands []state.Command
	ring := d.Ring()
	for _, k := range ring.Keys {
		if ring.NeedsConfirmation(k) {
			commands = append(commands, state.StepKey{Domain: id, Step: keys.Step{Kind: keys.StepConfirm, Algorithm: k.Algorithm, KeyID: k.ID}})
		}
	}
	results, _, err := h.Propose(h.Context(), cluster.Actor{ID: "rotator"}, commands...)
	if err != nil {
		h.Fatal(err)
	}
	for _, r := range results {
		if r.Rejection != nil {
			h.Fatal(r.Rejection)
		}
	}
}

// Signing is what a mail server gets at a path with keys.
func (h *Env) GetSigningKeys(scope, path string) api.SigningDocument {
	h.Helper()
	a := h.As(scope, "GET", path, "")
	if a.Code != http.StatusOK {
		h.Fatalf("%s: %d %s\n%s", path, a.Code, a.Body, h.LogBuffer)
	}
	return Decode[api.VaultSigningReply](h, a).Data
}

// ListWrong is what the list has, but for what a platform has never had, and the mail servers that most tests lack.
func (h *Env) ListIssues() (list []string) {
	h.Helper()
	for _, w := range Decode[api.IssueList](h, h.MustDo(http.StatusOK, "GET", "/v1/wrong", "")).Items {
		if w.Message == "" || w.Remedy == "" || w.Responsible == "" {
			h.Errorf("nobody knows what to do: %+v", w)
		}
		if w.Urgency != api.UrgencyLater && w.Code != "no_mail_server" {
			list = append(list, strings.TrimSpace(w.Urgency+" "+w.Code+" "+w.Subject))
		}
	}
	return list
}

// Metric says whether the metrics have a line.
func (h *Env) HasMetric(line string) bool {
	return strings.Contains(h.As("metrics", "GET", "/metrics", "").Body.String(), "\n"+line+"\n")
}

// Stages are the selectors of a domain by stage.
func SelectorsByStage(d api.Domain) map[string][]string {
	by := map[string][]string{}
	for _, k := range d.Keys {
		by[k.Stage] = append(by[k.Stage], k.Selector)
	}
	return by
}

// Rotate replaces the keys of a domain in an emergency.
func (h *Env) EmergencyRotate(token, body string) api.RotateResponse {
	h.Helper()
	r := Decode[api.RotateResponse](h, h.MustDo(http.StatusOK, "POST", "/v1/domains/"+token+"/rotate", body))
	if r.Emergency == nil || r.ID != token {
		h.Fatalf("no emergency in the reply: %+v", r)
	}
	return r
}
