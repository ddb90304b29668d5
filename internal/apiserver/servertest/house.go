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
func (e *Env) SetTime(at time.Time) {
	e.Now = at
	e.clock.Store(&at)
}

// AllWords are the sentences that authd has for customers.
func LoadCatalog(t testing.TB) *i18n.Catalog {
	t.Helper()
	catalog, err := i18n.Load("")
	if err != nil {
		t.Fatal(err)
	}
	return catalog
}

// open returns a house that serves the data of r.
func newEnv(t *testing.T, r *Replica, options []func(*apiserver.Config)) *Env {
	t.Helper()
	e := &Env{T: t, Replica: r, DNS: &FakeCustomerDNS{}, LogBuffer: &bytes.Buffer{}, Tokens: map[string]string{}}
	e.SetTime(time.Unix(e.ClusterTime, 0))
	e.Config = apiserver.Config{
		ConfirmTimeout: time.Millisecond,
		Replica:        e.Replica, Members: e.Replica, Propagation: e.Replica, Certificates: e.Replica, Snapshots: e.Replica, KeyAccessLog: e.Replica, Keyring: e.Replica, DigestSigner: e.Replica, KeyUsage: e.Replica, Leader: e.Replica, CustomerDNS: e.DNS, AllowedNetworks: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}, Logger: slog.New(slog.NewTextHandler(e.LogBuffer, nil)),
		NodeID: "node-1", Version: "test", Now: func() time.Time { return *e.clock.Load() },
		Webhooks: apiserver.NewWebhooks(webhook.New([]netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}, time.Now), e.Replica.DerivedKey, time.Now),
		Catalog:  LoadCatalog(t),
		DNSStats: func() zone.Stats {
			return zone.Stats{Queries: map[string]uint64{"udp/ipv4/TXT": 3}, Responses: map[string]uint64{"udp/NOERROR": 3},
				RateLimited: map[string]uint64{"answer": 1}, Durations: map[string]zone.DurationHistogram{"udp": {
					Bounds: []time.Duration{2 * time.Microsecond, 4 * time.Microsecond}, Counts: []uint64{1, 1, 1}, Sum: 10 * time.Microsecond,
				}}}
		},
	}
	for _, option := range options {
		option(&e.Config)
	}
	e.Configure(func(*apiserver.Config) {})
	return e
}

// Clone returns a house that starts with the data, time and tokens of h, but has its own API
// server. It takes new keys from source, which must not return a key that h has.
func (e *Env) Clone(t *testing.T, source keys.PairSource, options ...func(*apiserver.Config)) *Env {
	t.Helper()
	r := newReplica()
	r.CurrentState, r.ClusterTime = e.State(), e.ClusterTime
	r.NumIDs, r.numSelectors = e.NumIDs, e.numSelectors
	r.source = source
	clone := newEnv(t, r, options)
	maps.Copy(clone.Tokens, e.Tokens)
	return clone
}

// New opens a house, with a configuration that is changed so.
func New(t *testing.T, options ...func(*apiserver.Config)) *Env {
	t.Helper()
	e := newEnv(t, newReplica(), options)
	for _, scope := range []string{"admin", "read", "support", "signer", "backup", "edge", "metrics", "app"} {
		e.AddToken(accounts.AccessToken{Scope: accounts.Scope(scope), EnforcesFrom: scope == "signer"})
	}
	setVersion := state.SetStorageVersion{StorageVersion: state.StorageVersion{Number: state.MaxStorageVersion}}
	if results, _, err := e.Propose(context.Background(), cluster.Actor{ID: "test"}, setVersion); err != nil || results[0].Rejection != nil {
		e.Fatal(err, results)
	}
	e.SetVerification(false)
	e.MustDo(http.StatusOK, "PUT", "/v1/servers/ns1", `{"addresses":["192.0.2.53","2001:db8::53"]}`)
	e.MustDo(http.StatusOK, "PUT", "/v1/servers/ns2", `{"addresses":["198.51.100.53"]}`)
	e.MustDo(http.StatusOK, "PUT", "/v1/zones/p-dns.test", `{"contact":"host.master@p-dns.test"}`)
	e.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"spf":["ip4:192.0.2.0/24"],"spf_all":"~all","mx":[{"preference":10,"host":"mx1.p-dns.test."}],
		"click":{"a":["192.0.2.80"],"aaaa":["2001:db8::80"],"cname":""},"dmarc":"","dkim":{"algorithms":["rsa2048"],"period":"2160h"}}`)
	e.MustDo(http.StatusOK, "PATCH", "/v1/pools/both", `{"spf":["ip4:198.51.100.0/24"],"dkim":{"algorithms":["rsa2048","ed25519"]}}`)
	e.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"acme","name":"Acme"}`)
	e.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"globex","name":"Globex"}`)
	e.AddToken(accounts.AccessToken{Scope: accounts.ScopeVendor, Vendor: "postmark", Pools: []string{"default"}})
	e.AddToken(accounts.AccessToken{Scope: "tenant:acme"})
	e.AddToken(accounts.AccessToken{Scope: "tenant:globex"})
	return e
}

// Configure serves the API with another configuration from now on.
func (e *Env) Configure(option func(*apiserver.Config)) {
	e.Helper()
	option(&e.Config)
	var err error
	if e.Handler, err = apiserver.New(e.Config); err != nil {
		e.Fatal(err)
	}
}

// ChecksDNS says whether the customers' DNS decides. Without, all of their records count as found.
func (e *Env) SetVerification(enabled bool) {
	e.Helper()
	s := state.Settings{ClusterID: "test", Brand: "k", VerificationDisabled: !enabled}
	if results, _, err := e.Propose(context.Background(), cluster.Actor{ID: "test"}, state.SetSettings{Settings: s}); err != nil || results[0].Rejection != nil {
		e.Fatal(err, results)
	}
}

// Grant adds a token beside the API.
func (e *Env) AddToken(access accounts.AccessToken) string {
	e.Helper()
	secret := tokens.GenerateSecret(&access)
	results, _, err := e.Propose(context.Background(), cluster.Actor{ID: "test"}, accounts.AddAccessToken{Token: access})
	if err != nil || results[0].Rejection != nil {
		e.Fatal(err, results)
	}
	e.Tokens[string(access.Scope)] = secret
	return secret
}

// Answer is a reply with its body read.
type Response struct {
	*httptest.ResponseRecorder
	Problem api.Problem // where it is one
}

// Ask sends a request as admin.
func (e *Env) Do(method, path, body string) Response {
	e.Helper()
	return e.As("admin", method, path, body)
}

// As sends a request with the token of a scope.
func (e *Env) As(scope, method, path, body string) Response {
	e.Helper()
	r := httptest.NewRequest(method, path, strings.NewReader(body))
	r.Header.Set("Content-Type", "application/json")
	if scope != "" {
		r.Header.Set("Authorization", "Bearer "+e.Tokens[scope])
	}
	return e.Send(r)
}

// Send sends a request as it is.
func (e *Env) Send(r *http.Request) Response {
	e.Helper()
	w := httptest.NewRecorder()
	e.Handler.ServeHTTP(w, r)
	for start := time.Now(); e.Handler.Setup().HasRunningPreflights() && time.Since(start) < 200*time.Millisecond; { // with what asks the test's own DNS
		time.Sleep(100 * time.Microsecond)
	}
	resp := Response{ResponseRecorder: w}
	if w.Header().Get("X-Authd-Index") == "" {
		e.Errorf("%s %s: the reply has no X-Authd-Index", r.Method, r.URL)
	}
	if w.Code >= 400 && w.Header().Get("Content-Type") == "application/problem+json" {
		if err := json.Unmarshal(w.Body.Bytes(), &resp.Problem); err != nil {
			e.Errorf("%s %s: the problem is no JSON: %v", r.Method, r.URL, err)
		}
		if p := resp.Problem; p.Status != w.Code || p.Title == "" || p.Type == "" || p.Code == "" || p.Detail == "" {
			e.Errorf("%s %s: the problem is not complete: %s", r.Method, r.URL, w.Body)
		}
	}
	return resp
}

// Must sends a request as admin that has to come to a status.
func (e *Env) MustDo(status int, method, path, body string) Response {
	e.Helper()
	resp := e.Do(method, path, body)
	if resp.Code != status {
		e.Fatalf("%s %s: %d, not %d\n%s\n%s", method, path, resp.Code, status, resp.Body, e.LogBuffer)
	}
	return resp
}

// Read decodes a reply into T.
func Decode[T any](t testing.TB, resp Response) (v T) {
	t.Helper()
	if err := json.Unmarshal(resp.Body.Bytes(), &v); err != nil {
		t.Fatalf("%v in %s", err, resp.Body)
	}
	return v
}

// image is the machine as bytes but for its index, which a refused command
// advances too: to see whether anything changed.
func (e *Env) Snapshot() []byte {
	e.Helper()
	var b bytes.Buffer
	st, _, _ := e.State().Apply(0, nil)
	if err := st.WriteSnapshot(&b); err != nil {
		e.Fatal(err)
	}
	return b.Bytes()
}

// Claim adds a domain and gives it as the API shows it, with public keys.
func (e *Env) AddDomain(tenant, domain, mode string) api.Domain {
	e.Helper()
	body := api.NewDomain{Tenant: tenant, Domain: domain, Mode: mode, Pool: "default"}
	if mode == "cname" && len(e.State().DomainsNamed(MustName(domain))) == 0 { // short ones, for the tests to name
		body.Names = &api.CNAMELabels{DKIM: []string{"k1", "k2", "k3"}, Bounce: "k-bounce", Tracking: "links"}
	}
	return e.GetDomainWithKeys(Decode[api.Domain](e, e.MustDo(http.StatusCreated, "POST", "/v1/domains", MustJSON(e.T, body))))
}

// WithKeys is a domain with its public keys, which other replies do not have.
func (e *Env) GetDomainWithKeys(d api.Domain) api.Domain {
	e.Helper()
	return Decode[api.Domain](e, e.MustDo(http.StatusOK, "GET", "/v1/domains/"+d.ID+"?keys=true", ""))
}

// Live adds a delegated domain that is verified.
func (e *Env) AddDelegatedDomain(tenant, domain string) api.Domain {
	e.Helper()
	return e.AddDomain(tenant, domain, "delegated")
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
func (e *Env) ForSubtest(t *testing.T) *Env {
	return &Env{T: t, Replica: e.Replica, Handler: e.Handler, LogBuffer: e.LogBuffer, Tokens: e.Tokens}
}

// Within sends a request as admin with a context.
func (e *Env) DoContext(ctx context.Context, method, path, body string) Response {
	e.Helper()
	r := NewRequest(method, path, body).WithContext(ctx)
	r.Header.Set("Authorization", "Bearer "+e.Tokens["admin"])
	return e.Send(r)
}

// Text sends zone text with the token of a scope.
func (e *Env) PostAs(scope, path, mediaType, body string) Response {
	e.Helper()
	r := httptest.NewRequest("POST", path, strings.NewReader(body))
	r.Header.Set("Content-Type", mediaType)
	r.Header.Set("Authorization", "Bearer "+e.Tokens[scope])
	return e.Send(r)
}

// Named is the first domain with a name.
func (e *Env) DomainByName(domain string) *state.Domain {
	e.Helper()
	return e.State().DomainsNamed(MustName(domain + "."))[0]
}

// Apply has the leader carry out a command, which must not be refused.
func (e *Env) MustApply(c state.Command) {
	e.Helper()
	results, _, err := e.Propose(e.Context(), cluster.Actor{ID: "leader"}, c)
	if err != nil || results[0].Rejection != nil {
		e.Fatal(err, results)
	}
}

// Sees commits what a DNS check found, for each record.
func (e *Env) ObserveRecords(d api.Domain, records ...state.RecordStatus) {
	e.Helper()
	id, err := state.ParseID(d.ID)
	if err != nil {
		e.Fatal(err)
	}
	stored, _ := e.State().Domain(id)
	c := state.RecordDNSCheck{ID: id, Records: make([]state.ObservedRecord, stored.ObservedCount())}
	for i := range c.Records {
		c.Records[i] = state.ObservedRecord{Status: records[min(i, len(records)-1)], ProvesOwnership: i == 0}
	}
	if results, _, err := e.Propose(context.Background(), cluster.Actor{ID: "test"}, c); err != nil || results[0].Rejection != nil {
		e.Fatal(err, results)
	}
}

// Later lets some time pass, also for the cluster.
func (e *Env) AdvanceTime(d time.Duration) {
	e.ClusterTime += int64(d / time.Second)
	e.SetTime(time.Unix(e.ClusterTime, 0))
}

// Confirm does what the rotator does once every node answers the standbys.
func (e *Env) ConfirmStandbys(domainID string) {
	e.Helper()
	id, err := state.ParseID(domainID)
	if err != nil {
		e.Fatal(err)
	}
	d, _ := e.State().Domain(id)
	var commands []state.Command
	ring := d.Ring()
	for _, k := range ring.Keys {
		if ring.NeedsConfirmation(k) {
			commands = append(commands, state.StepKey{Domain: id, Step: keys.Step{Kind: keys.StepConfirm, Algorithm: k.Algorithm, KeyID: k.ID}})
		}
	}
	results, _, err := e.Propose(e.Context(), cluster.Actor{ID: "rotator"}, commands...)
	if err != nil {
		e.Fatal(err)
	}
	for _, r := range results {
		if r.Rejection != nil {
			e.Fatal(r.Rejection)
		}
	}
}

// Signing is what a mail server gets at a path with keys.
func (e *Env) GetSigningKeys(scope, path string) api.SigningDocument {
	e.Helper()
	resp := e.As(scope, "GET", path, "")
	if resp.Code != http.StatusOK {
		e.Fatalf("%s: %d %s\n%s", path, resp.Code, resp.Body, e.LogBuffer)
	}
	return Decode[api.VaultSigningReply](e, resp).Data
}

// ListWrong is what the list has, but for what a platform has never had, and the mail servers that most tests lack.
func (e *Env) ListIssues() (list []string) {
	e.Helper()
	for _, issue := range Decode[api.IssueList](e, e.MustDo(http.StatusOK, "GET", "/v1/wrong", "")).Items {
		if issue.Message == "" || issue.Remedy == "" || issue.Responsible == "" {
			e.Errorf("nobody knows what to do: %+v", issue)
		}
		if issue.Urgency != api.UrgencyLater && issue.Code != "no_mail_server" {
			list = append(list, strings.TrimSpace(issue.Urgency+" "+issue.Code+" "+issue.Subject))
		}
	}
	return list
}

// Metric says whether the metrics have a line.
func (e *Env) HasMetric(line string) bool {
	return strings.Contains(e.As("metrics", "GET", "/metrics", "").Body.String(), "\n"+line+"\n")
}

// Stages are the selectors of a domain by stage.
func SelectorsByStage(d api.Domain) map[string][]string {
	byStage := map[string][]string{}
	for _, k := range d.Keys {
		byStage[k.Stage] = append(byStage[k.Stage], k.Selector)
	}
	return byStage
}

// Rotate replaces the keys of a domain in an emergency.
func (e *Env) EmergencyRotate(domainID, body string) api.RotateResponse {
	e.Helper()
	r := Decode[api.RotateResponse](e, e.MustDo(http.StatusOK, "POST", "/v1/domains/"+domainID+"/rotate", body))
	if r.Emergency == nil || r.ID != domainID {
		e.Fatalf("no emergency in the reply: %+v", r)
	}
	return r
}
