package signing_test

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"net/http/httptest"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"

	"authd/cluster"
	"authd/cluster/fairqueue"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/keys"
	"authd/zone"
)

// BenchmarkSender compares the CPU time of the sender request with that of reading a tenant, on a
// real node and with the same token. Each request is for a random tenant, which has one domain in
// CNAME mode. It measures the whole request over HTTPS, and the handler alone.
func BenchmarkSender(b *testing.B) {
	secret := "authd_" + strings.Repeat("b", 43)
	for _, domains := range []int{100, 100_000} {
		b.Run(fmt.Sprint("domains=", domains), func(b *testing.B) {
			n, _, tlsConfig := startSigningNode(b)
			addSendingTenants(b, n, domains, secret)
			h := newHandlerForNode(b, n)
			for _, tt := range []struct{ name, path, want string }{
				{"tenant", "/v1/tenants/t#", `"id"`},
				{"sender", "/v1/tenants/t#/senders/help@customer-#.example", `"action":"send"`},
			} {
				paths := requestPaths{tt.path, domains}
				r := httptest.NewRequest("GET", paths.random(), nil)
				r.Header.Set("Authorization", "Bearer "+secret)
				reply := httptest.NewRecorder()
				h.ServeHTTP(reply, r)
				if !strings.Contains(reply.Body.String(), tt.want) {
					b.Fatalf("GET %s = %s, want %s", r.URL, reply.Body, tt.want)
				}
				b.Run(tt.name+"/https", func(b *testing.B) { benchmarkOverTLS(b, h, secret, tlsConfig, paths) })
				b.Run(tt.name+"/handler", func(b *testing.B) {
					b.ReportAllocs()
					runtime.GC()
					before := cpuTime(b, syscall.RUSAGE_SELF)
					for b.Loop() {
						r.URL.Path = paths.random()
						w := &discardResponseWriter{header: http.Header{}}
						h.ServeHTTP(w, r)
						if w.status != http.StatusOK {
							b.Fatalf("GET %s: status = %d, want 200", r.URL, w.status)
						}
					}
					reportCPUTime(b, cpuTime(b, syscall.RUSAGE_SELF)-before)
				})
			}
		})
	}
}

// addSendingTenants adds an app token with the given secret, and count tenants with one verified
// domain each.
func addSendingTenants(b *testing.B, n *cluster.Node, count int, secret string) {
	b.Helper()
	algorithms := []keys.Algorithm{keys.RSA}
	active, err := n.Keyring.GenerateKeys(b.Context(), fairqueue.Flow{Bucket: "acme"}, state.ID{}, algorithms, false)
	if err != nil {
		b.Fatal(err)
	}
	commands := []state.Command{
		state.SetSettings{Settings: state.Settings{ClusterID: "bench", VerificationDisabled: true}},
		accounts.AddAccessToken{
			Token: accounts.AccessToken{ID: "app", Hash: sha256.Sum256([]byte(secret)), Role: accounts.RoleApp},
		},
	}
	for i := range count {
		id := state.ID{0: byte(i), 1: byte(i >> 8), 2: byte(i >> 16), 15: 1}
		tenant := fmt.Sprint("t", i)
		name := mustParseHost(b, fmt.Sprintf("customer-%d.example", i))
		commands = append(commands,
			accounts.AddTenant{ID: tenant, Name: tenant},
			state.AddDomain{
				ID:               id,
				Name:             name,
				RegisteredDomain: name,
				Mode:             zone.ModeCNAME,
				Tenant:           tenant,
				Pool:             "default",
				Keys:             distinctKeys(active, i),
			})
	}
	commands = append(commands, state.SetSettings{Settings: state.Settings{ClusterID: "bench"}})
	for batch := range slices.Chunk(commands, 150) {
		results, _, err := n.Propose(b.Context(), cluster.Actor{ID: "bench"}, batch...)
		if err != nil || slices.ContainsFunc(results, func(r state.Result) bool { return r.Rejection != nil }) {
			b.Fatalf("Propose = %+v, %v, want success", results, err)
		}
	}
}

// distinctKeys returns copies of RSA keys with n written into their moduli. They cannot sign, but
// generating real keys would take hours.
func distinctKeys(list []keys.Key, n int) []keys.Key {
	list = slices.Clone(list)
	for i, k := range list {
		list[i].Payload = fmt.Sprintf("%s%08d%s", k.Payload[:100], n, k.Payload[108:])
	}
	return list
}
