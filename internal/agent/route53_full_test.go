package agent

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/zone/transfer"
)

// Somebody with a few free accounts claims thousands of names. Customers who added their records need the room.
func TestNamesWithoutProofGiveWayAtAFullRoute53(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, z := newRoute53(t), newPlatformZone()
		of := func(i int) setName { return setName{domain(i, "k1") + "p-dns.test.", "TXT"} }
		add := func(from, to int) {
			z.unproven = map[setName]transfer.Record{}
			for i := from; i < to; i++ {
				z.unproven[of(i)] = transfer.Record{Name: of(i).name, Type: "TXT", TTL: 300, Value: publicKey("claimed")}
			}
		}
		z.edit(func() { add(0, 9_900) })
		h, stop := f.copying(z, t.TempDir())
		defer stop()
		sleep(10 * time.Minute)
		before := len(f.sets)
		z.edit(func() { add(0, 20_000) })
		sleep(10 * time.Minute)
		f.with(func() {
			if len(f.sets) != f.quota || before < 9_900 {
				t.Errorf("%d, and then %d records are there", before, len(f.sets))
			}
			for i := range 9_900 {
				if _, there := f.served[of(i)]; !there {
					t.Fatal("a newer name took the place of an older one")
				}
			}
		})
		z.edit(func() {
			for i := 30_000; i < 33_000; i++ {
				z.set(domain(i, "k1"), "TXT", publicKey("proven"))
			}
		})
		sleep(10 * time.Minute)
		f.with(func() {
			for i := 30_000; i < 33_000; i++ {
				if _, there := f.served[of(i)]; !there {
					t.Fatalf("a customer who added the records has no key at Route 53, which has %d records", len(f.served))
				}
			}
			if len(f.sets) != f.quota {
				t.Errorf("%d records are there", len(f.sets))
			}
		})
		if said := strings.Join(h.troubles(), "\n"); !strings.Contains(said, "so new customers wait until authd has found their records") || len(said) > 1000 {
			t.Errorf("the operator reads %.500s", said)
		}
	})
}

// Somebody proves thousands of names below one registered domain. There is room for customers who come later, and nothing goes that is there.
func TestProvenNamesBelowOneDomainDoNotFillRoute53(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, z := newRoute53(t), newPlatformZone()
		h, stop := f.copying(z, t.TempDir())
		defer stop()
		selectors := []string{"k1", "k2", "k3", "b", "c"}
		add := func(from, to int, owner func(i int) string) {
			z.edit(func() {
				for i := from; i < to; i++ {
					for _, k := range selectors {
						z.set(domain(i, k), "TXT", publicKey(owner(i)))
					}
				}
			})
			sleep(20 * time.Minute)
		}
		whole := func(from, to int) (count int) {
			f.with(func() {
				for i := from; i < to; i++ {
					there := 0
					for _, k := range selectors {
						if _, ok := f.served[setName{domain(i, k) + f.apex, "TXT"}]; ok {
							there++
						}
					}
					if there == len(selectors) {
						count++
					} else if there > 0 {
						t.Fatalf("%d of %d records of a domain are there", there, len(selectors))
					}
				}
			})
			return count
		}
		add(0, 2000, func(int) string { return "greedy" })
		had := whole(0, 2000)
		if had < 900 || had > 1000 {
			t.Errorf("%d domains of one share are there", had)
		}
		add(50_000, 50_800, func(i int) string { return fmt.Sprint("customer ", i) })
		if got := whole(50_000, 50_800); got != 800 {
			t.Errorf("%d of 800 customers are there", got)
		}
		if now := whole(0, 2000); now != had {
			t.Errorf("%d of the domains were there, and now %d are", had, now)
		}
		if said := strings.Join(h.troubles(), "\n"); !strings.Contains(said, "leave room for others") {
			t.Errorf("the operator reads %.500s", said)
		}
	})
}
