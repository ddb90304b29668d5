//go:build lab

package state

import (
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"strconv"
	"testing"

	"authd/keys"
	"authd/zone"
)

// BenchmarkReplay applies the log entries of a bulk import to a state with 100,000 domains, or
// AUTHD_LAB_DOMAINS if that is set:
//
//	go test -tags lab -run '^$' -bench Replay -benchtime 10000x ./cluster/state
func BenchmarkReplay(b *testing.B) {
	domains := 100_000
	if n, err := strconv.Atoi(os.Getenv("AUTHD_LAB_DOMAINS")); err == nil {
		domains = n
	}
	base := newFixture(b)
	base.mustApply(SetSettings{Settings: Settings{ClusterID: "test", VerificationDisabled: true}})
	random := rand.NewChaCha8([32]byte{1})
	st, n := base.st, 0
	nextDomain := func() AddDomain {
		var id ID
		_, _ = random.Read(id[:])
		c := AddDomain{ID: id, Tenant: "acme", Pool: "default", Mode: zone.ModeCNAME}
		c.Name = mustName(fmt.Sprintf("customer-%d.test", n))
		c.RegisteredDomain = c.Name
		c.Keys = []keys.Key{realisticKey(random)}
		n++
		return c
	}
	for n < domains {
		var batch []Entry
		for range MaxBatchCommands {
			batch = append(batch, Entry{At: startTime, Actor: "admin-1", Command: nextDomain()})
		}
		st, _, _ = st.Apply(st.Index()+1, batch)
	}
	log := make([][]byte, b.N)
	for i := range log {
		var err error
		if log[i], err = EncodeBatch([]Entry{{At: startTime, Actor: "admin-1", Command: nextDomain()}}); err != nil {
			b.Fatal(err)
		}
	}
	runtime.GC()
	b.ReportAllocs()
	for b.ResetTimer(); len(log) > 0; log = log[1:] {
		entries, err := DecodeBatch(log[0])
		if err != nil {
			b.Fatal(err)
		}
		var results []Result
		if st, results, _ = st.Apply(st.Index()+1, entries); results[0].Rejection != nil {
			b.Fatal(results[0].Rejection)
		}
	}
}
