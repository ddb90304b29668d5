// Package servertest provides fixtures for tests of the API server. An [Env] is a complete API
// server with a fake [LocalNode], which needs no Raft, and a [FakeCustomerDNS]. [StartServer] starts
// a server on real sockets. Every response of an Env must match the OpenAPI documents; see
// [Handler].
//
// The package imports internal/apiserver, so tests that use it must be in external test packages.
package servertest

import (
	"bytes"
	"context"
	"encoding/json"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver"
	"authd/internal/apiserver/tokens"
	"authd/internal/i18n"
	"authd/internal/leader/webhook"
	"authd/keys"
	"authd/state"
	"authd/state/accounts"
	"authd/zone"
	"authd/zone/dnsdata"
)

// An Env is an API server for one test. [New] populates it with a platform zone, name servers,
// pools, two tenants, and a token for each role.
type Env struct {
	*testing.T
	*LocalNode
	Handler   *Handler
	Config    apiserver.Config // use Configure to change it
	DNS       *FakeCustomerDNS // the customers' name servers
	LogBuffer *bytes.Buffer
	Now       time.Time // use SetTime to change it
	clock     atomic.Pointer[time.Time]
	Tokens    map[string]string // secrets, keyed by role
}

// SetTime sets the server's clock. It is safe to call while background work from an earlier request
// is running.
func (e *Env) SetTime(at time.Time) {
	e.Now = at
	e.clock.Store(&at)
}

// State returns the state of the configured local node, which may be a real node.
func (e *Env) State() state.State { return e.Config.LocalNode.State() }

// LoadCatalog returns the built-in translations.
func LoadCatalog(t testing.TB) *i18n.Catalog {
	t.Helper()
	catalog, err := i18n.Load("")
	if err != nil {
		t.Fatal(err)
	}
	return catalog
}

// newEnv returns an Env that serves the state of r.
func newEnv(t *testing.T, r *LocalNode, options []func(*apiserver.Config)) *Env {
	t.Helper()
	e := &Env{T: t, LocalNode: r, DNS: &FakeCustomerDNS{}, LogBuffer: &bytes.Buffer{}, Tokens: map[string]string{}}
	e.SetTime(time.Unix(e.ClusterTime, 0))
	e.Config = apiserver.Config{
		LocalNode: e.LocalNode, Members: e.LocalNode, Propagation: e.LocalNode, Certificates: e.LocalNode, Snapshots: e.LocalNode,
		Keyring: e.LocalNode, DigestSigner: e.LocalNode, Leader: e.LocalNode, CustomerDNS: e.DNS,
		AllowedNetworks: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")},
		Logger:          slog.New(slog.NewTextHandler(e.LogBuffer, nil)),
		NodeID:          "node-1", Version: "test", Now: func() time.Time { return *e.clock.Load() },
		Webhooks: apiserver.NewWebhooks(webhook.New([]netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}, time.Now),
			e.LocalNode.DerivedKey, time.Now),
		Catalog: LoadCatalog(t),

		SwitchTimeout: time.Millisecond, // no leader runs by itself

		DNSStats: func() zone.Stats {
			return zone.Stats{
				Queries:     map[string]uint64{"udp/ipv4/TXT": 3},
				Responses:   map[string]uint64{"udp/NOERROR": 3},
				RateLimited: map[string]uint64{"answer": 1},
				Durations: map[string]zone.DurationHistogram{"udp": {
					Bounds: []time.Duration{2 * time.Microsecond, 4 * time.Microsecond},
					Counts: []uint64{1, 1, 1},
					Sum:    10 * time.Microsecond,
				}},
			}
		},
	}
	for _, option := range options {
		option(&e.Config)
	}
	e.Configure(func(*apiserver.Config) {})
	return e
}

// Clone returns an Env that starts with the state, time and tokens of e, but has its own API
// server. It takes new keys from source, which must not return a key that e has.
func (e *Env) Clone(t *testing.T, source keys.PairSource, options ...func(*apiserver.Config)) *Env {
	t.Helper()
	r := newLocalNode()
	r.CurrentState = e.State()
	r.ClusterTime = e.ClusterTime
	r.NumGeneratedIDs = e.NumGeneratedIDs
	r.keySource = source
	clone := newEnv(t, r, options)
	maps.Copy(clone.Tokens, e.Tokens)
	return clone
}

// New returns a populated [Env] with DNS verification disabled. The options modify the server's
// configuration.
func New(t *testing.T, options ...func(*apiserver.Config)) *Env {
	t.Helper()
	return NewAt(t, state.MaxStorageVersion, options...)
}

// NewAt is like [New], for the given storage version.
func NewAt(t *testing.T, version uint16, options ...func(*apiserver.Config)) *Env {
	t.Helper()
	e := newEnv(t, newLocalNode(), options)
	for _, role := range []string{"admin", "staff", "signer", "backup", "tls_proxy", "metrics", "app"} {
		e.AddToken(accounts.AccessToken{Role: accounts.Role(role), SignerEnforcesFromDomains: role == "signer"})
	}
	setVersion := state.SetStorageVersion{StorageVersion: state.StorageVersion{Number: version}}
	results, _, err := e.Config.LocalNode.Propose(context.Background(), cluster.Actor{ID: "test"}, setVersion)
	if err != nil || results[0].Rejection != nil {
		e.Fatalf("set storage version: error %v, results %v", err, results)
	}
	e.SetDNSVerification(false)
	e.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/ns1", `{"addresses":["192.0.2.53","2001:db8::53"]}`)
	e.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/ns2", `{"addresses":["198.51.100.53"]}`)
	e.MustDo(http.StatusOK, "PATCH", "/v1/zones/p-dns.test", `{"contact":"host.master@p-dns.test"}`)
	e.MustDo(http.StatusOK, "PATCH", "/v1/pools/default",
		`{"spf":["ip4:192.0.2.0/24"],"spf_all":"~all","mx":["10 mx1.p-dns.test."],
		"tracking":["192.0.2.80","2001:db8::80"],"dmarc_policy":"","algorithms":["rsa"],"rotation_days":90}`)
	e.MustDo(http.StatusOK, "PATCH", "/v1/pools/both", `{"spf":["ip4:198.51.100.0/24"],"algorithms":["rsa","ed25519"]}`)
	e.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"acme","name":"Acme"}`)
	e.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"globex","name":"Globex"}`)
	return e
}

// Configure modifies the configuration and replaces the API server with one that uses it.
func (e *Env) Configure(option func(*apiserver.Config)) {
	e.Helper()
	option(&e.Config)
	e.prober = e.Config.CustomerDNS
	e.Handler = &Handler{apiserver.New(e.Config), e.T}
}

// SetDNSVerification enables or disables DNS verification. While it is disabled, all customers'
// records count as found.
func (e *Env) SetDNSVerification(enabled bool) {
	e.Helper()
	s := e.State().Settings()
	s.ClusterID, s.Brand, s.VerificationDisabled = "test", "k", !enabled
	results, _, err := e.Config.LocalNode.Propose(context.Background(),
		cluster.Actor{ID: "test"}, state.SetSettings{Settings: s})
	if err != nil || results[0].Rejection != nil {
		e.Fatalf("set settings: error %v, results %v", err, results)
	}
}

// AddToken adds an access token directly to the state, stores its secret in e.Tokens, and returns
// the secret.
func (e *Env) AddToken(access accounts.AccessToken) string {
	e.Helper()
	secret := tokens.GenerateSecret(&access)
	results, _, err := e.Config.LocalNode.Propose(context.Background(),
		cluster.Actor{ID: "test"}, accounts.AddAccessToken{Token: access})
	if err != nil || results[0].Rejection != nil {
		e.Fatalf("add token: error %v, results %v", err, results)
	}
	e.Tokens[string(access.Role)] = secret
	return secret
}

// AddNumberedTenants adds n tenants, with the IDs 0, 1, … and the names "Shop 0", "Shop 1", ….
func (e *Env) AddNumberedTenants(n int) {
	e.Helper()
	for i := range n {
		id := strconv.Itoa(i)
		e.MustApply(accounts.AddTenant{ID: id, Name: "Shop " + id})
	}
}

// AddTenantSigners adds a signer token that is limited to each tenant. Their keys in
// e.Tokens are "acme's signer" and "globex's signer".
func (e *Env) AddTenantSigners() {
	e.Helper()
	unlimited := e.Tokens["signer"]
	for _, tenant := range []string{"acme", "globex"} {
		e.Tokens[tenant+"'s signer"] = e.AddToken(accounts.AccessToken{Role: accounts.RoleSigner, Tenant: tenant})
	}
	e.Tokens["signer"] = unlimited
}

// A Response is a recorded API response.
type Response struct {
	*httptest.ResponseRecorder
	Problem api.Problem // set if the body is a problem document
}

// Do sends a request with the admin token.
func (e *Env) Do(method, path, body string) Response {
	e.Helper()
	return e.DoAs("admin", method, path, body)
}

// DoAs sends a request with the token of the given role, or without a token if role is empty.
func (e *Env) DoAs(role, method, path, body string) Response {
	e.Helper()
	r := httptest.NewRequest(method, path, strings.NewReader(body))
	r.Header.Set("Content-Type", "application/json")
	if role != "" {
		r.Header.Set("Authorization", "Bearer "+e.Tokens[role])
	}
	return e.Send(r)
}

// Send sends r unmodified. It fails the test if the response has no index header, or is an
// incomplete problem document.
func (e *Env) Send(r *http.Request) Response {
	e.Helper()
	w := httptest.NewRecorder()
	e.Handler.ServeHTTP(w, r)
	resp := Response{ResponseRecorder: w}
	if w.Header().Get("Authd-Raft-Index") == "" {
		e.Errorf("%s %s: response has no Authd-Raft-Index header", r.Method, r.URL)
	}
	if w.Code >= 400 && w.Header().Get("Content-Type") == "application/problem+json" {
		if err := json.Unmarshal(w.Body.Bytes(), &resp.Problem); err != nil {
			e.Errorf("%s %s: decode problem document: %v", r.Method, r.URL, err)
		}
		if p := resp.Problem; p.Status != w.Code || p.Title == "" || p.Type == "" || p.Code == "" || p.Detail == "" {
			e.Errorf("%s %s: problem = %s, want a matching status, and a title, type, code and detail",
				r.Method, r.URL, w.Body)
		}
	}
	return resp
}

// MustDo is like [Env.Do], but fails the test unless the response has the given status.
func (e *Env) MustDo(status int, method, path, body string) Response {
	e.Helper()
	resp := e.Do(method, path, body)
	if resp.Code != status {
		e.Fatalf("%s %s: status = %d, want %d\n%s\n%s", method, path, resp.Code, status, resp.Body, e.LogBuffer)
	}
	return resp
}

// Decode decodes the JSON body of resp.
func Decode[T any](t testing.TB, resp Response) (v T) {
	t.Helper()
	if err := json.Unmarshal(resp.Body.Bytes(), &v); err != nil {
		t.Fatalf("decode response: %v: %s", err, resp.Body)
	}
	return v
}

// EncodedState returns the encoded state, for checking whether anything has changed. It resets the
// applied index, because a rejected command advances that too.
func (e *Env) EncodedState() []byte {
	e.Helper()
	var b bytes.Buffer
	st, _, _ := e.State().Apply(0, nil)
	if err := st.WriteSnapshot(&b); err != nil {
		e.Fatal(err)
	}
	return b.Bytes()
}

// AddDomain adds a domain to the default pool.
func (e *Env) AddDomain(tenant, domain string, mode api.DomainMode) api.Domain {
	e.Helper()
	e.AddTenants(tenant)
	body := api.NewDomain{Tenant: tenant, FromAddress: domain, Mode: mode, Pool: "default"}
	if mode == api.ModeCNAME && len(e.State().DomainsNamed(MustName(domain))) == 0 {
		return e.AddDomainWithSelectors(body, "k1", "k2", "k3")
	}
	return Decode[api.Domain](e, e.MustDo(http.StatusCreated, "POST", "/v1/domains", MustJSON(e.T, body)))
}

// AddDomainWithSelectors adds a domain whose CNAMEs have names that tests can refer to.
func (e *Env) AddDomainWithSelectors(body api.NewDomain, selectors ...string) api.Domain {
	e.Helper()
	e.customerNames = &state.CustomerNames{DKIMSelectors: selectors, Bounce: "k-bounce", Tracking: "links"}
	defer func() { e.customerNames = nil }()
	return Decode[api.Domain](e, e.MustDo(http.StatusCreated, "POST", "/v1/domains", MustJSON(e.T, body)))
}

// Import imports one item, which is an [api.ImportItem] or its JSON text.
func (e *Env) Import(item any) api.ImportResult {
	e.Helper()
	text, ok := item.(string)
	if !ok {
		text = MustJSON(e.T, item)
	}
	resp := e.MustDo(http.StatusOK, "POST", "/v1/import", `{"items":[`+text+`]}`)
	return Decode[api.ImportBatchResult](e, resp).Results[0]
}

// MustImport is like [Env.Import], but fails the test unless the domain is added.
func (e *Env) MustImport(item any) api.Domain {
	e.Helper()
	result := e.Import(item)
	if result.Status != "added" {
		e.Fatalf("import of %s = %s, %v, want added", result.Domain, result.Status, result.Problem)
	}
	return e.GetDomainAs("admin", result.DomainID)
}

// AddTenants adds those of the tenants that do not exist.
func (e *Env) AddTenants(ids ...string) {
	e.Helper()
	for _, id := range ids {
		if _, ok := e.State().Accounts().Tenant(id); !ok {
			e.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"`+id+`"}`)
		}
	}
}

// GetDetails returns a domain's details, which include its public keys.
func (e *Env) GetDetails(domain string) api.DomainDetails {
	e.Helper()
	return Decode[api.DomainDetails](e, e.MustDo(http.StatusOK, "GET", "/v1/domains/"+domain+"/details", ""))
}

// AddDelegatedDomain adds a domain in delegated mode. It is verified immediately unless DNS
// verification is enabled.
func (e *Env) AddDelegatedDomain(tenant, domain string) api.Domain {
	e.Helper()
	return e.AddDomain(tenant, domain, api.ModeDelegated)
}

// MustName parses a DNS name, and panics if it is invalid.
func MustName(text string) dnsdata.Name {
	n, err := dnsdata.ParseName(text)
	if err != nil {
		panic(err)
	}
	return n
}

// MustJSON returns v encoded as JSON.
func MustJSON(t *testing.T, v any) string {
	t.Helper()
	b, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// OnLocalSocket returns a copy of r that appears to have arrived on the node's Unix socket.
func OnLocalSocket(r *http.Request) *http.Request {
	return r.WithContext(context.WithValue(r.Context(), http.LocalAddrContextKey, &net.UnixAddr{Net: "unix"}))
}

// NewRequest returns a request without a token.
func NewRequest(method, path, body string) *http.Request {
	return httptest.NewRequest(method, path, strings.NewReader(body))
}

// ForSubtest returns an Env that shares the server, node and tokens of e, but reports failures
// to t. Only e can set the server's clock.
func (e *Env) ForSubtest(t *testing.T) *Env {
	return &Env{
		T:         t,
		LocalNode: e.LocalNode,
		Handler:   e.Handler,
		Config:    e.Config,
		DNS:       e.DNS,
		LogBuffer: e.LogBuffer,
		Now:       e.Now,
		Tokens:    e.Tokens,
	}
}

// DoContext is like [Env.Do], but uses ctx for the request.
func (e *Env) DoContext(ctx context.Context, method, path, body string) Response {
	e.Helper()
	r := NewRequest(method, path, body).WithContext(ctx)
	r.Header.Set("Authorization", "Bearer "+e.Tokens["admin"])
	return e.Send(r)
}

// PostAs sends a POST request with the given media type, using the token of the given role.
func (e *Env) PostAs(role, path, mediaType, body string) Response {
	e.Helper()
	r := httptest.NewRequest("POST", path, strings.NewReader(body))
	r.Header.Set("Content-Type", mediaType)
	r.Header.Set("Authorization", "Bearer "+e.Tokens[role])
	return e.Send(r)
}

// DomainByName returns the first domain with the given name from the state.
func (e *Env) DomainByName(domain string) *state.Domain {
	e.Helper()
	return e.State().DomainsNamed(MustName(domain + "."))[0]
}

// MustApply proposes c as the leader, and fails the test if it is rejected.
func (e *Env) MustApply(c state.Command) {
	e.Helper()
	results, _, err := e.Config.LocalNode.Propose(e.Context(), cluster.Actor{ID: "leader"}, c)
	if err != nil || results[0].Rejection != nil {
		e.Fatalf("apply %T: error %v, results %v", c, err, results)
	}
}

// AdvanceTime advances the server's clock and the cluster's time by d.
func (e *Env) AdvanceTime(d time.Duration) {
	e.ClusterTime += int64(d / time.Second)
	e.SetTime(time.Unix(e.ClusterTime, 0))
}

// GetSigningKeys returns the signing document at path, using the token of the given role.
func (e *Env) GetSigningKeys(role, path string) api.SigningDocument {
	e.Helper()
	resp := e.DoAs(role, "GET", path, "")
	if resp.Code != http.StatusOK {
		e.Fatalf("GET %s = %d %s, want 200\n%s", path, resp.Code, resp.Body, e.LogBuffer)
	}
	return Decode[api.VaultSigningReply](e, resp).Data
}

// ListIssues returns the critical issues and the warnings, in the form "severity kind subject".
func (e *Env) ListIssues() (list []string) {
	e.Helper()
	status := Decode[api.Status](e, e.MustDo(http.StatusOK, "GET", "/v1/status", ""))
	for _, i := range status.IssuesOf(api.IssueCritical, api.IssueWarning) {
		list = append(list, strings.TrimSpace(string(i.Severity)+" "+string(i.Kind)+" "+i.Subject))
	}
	return list
}

// HasMetric reports whether the output of /metrics contains the given line.
func (e *Env) HasMetric(line string) bool {
	return strings.Contains(e.DoAs("metrics", "GET", "/metrics", "").Body.String(), "\n"+line+"\n")
}

// SelectorsByStage returns the selectors of a domain's keys, grouped by key stage.
func (e *Env) SelectorsByStage(domain string) map[api.KeyStage][]string {
	byStage := map[api.KeyStage][]string{}
	for _, k := range e.GetDetails(domain).Keys {
		byStage[k.Stage] = append(byStage[k.Stage], k.Selector)
	}
	return byStage
}
