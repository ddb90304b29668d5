package state

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

// newVerifyingFixtureAt is like newFixtureRequiringVerification, for the given storage version.
func newVerifyingFixtureAt(t testing.TB, version uint16) *fixture {
	f := newFixtureAt(t, version)
	f.mustApply(SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme"}})
	return f
}

// addCheckedDomain adds send.shop.test with the ID testID(1), applies a check with the given
// results, and gives the domain its keys.
func (f *fixture) addCheckedDomain(mode zone.Mode, results ...health.Result) ID {
	f.t.Helper()
	id := f.mustApply(newAddDomain(testID(1), "send.shop.test", mode, "acme")).ID
	f.mustApply(f.newDNSCheck(id, results...))
	f.runFor(2 * hour)
	return id
}

// servedKeys returns the DKIM records with a key that are served for the domain id.
func (f *fixture) servedKeys(id ID) (list []string) {
	d, ok := f.st.Domain(id)
	if !ok {
		return nil
	}
	for _, s := range f.st.ServedRRsets(d) {
		if text := string(slices.Concat(s.Data...)); strings.Contains(text, "v=DKIM1") && health.HashKey(text[1:]) != 0 {
			list = append(list, text)
		}
	}
	return list
}

// Only a working link host delays the purge, and only since version 5. It never prolongs a key.
func TestPurgeWaitsForWorkingLinks(t *testing.T) {
	const good, bad = health.Good, health.Bad
	lose := func(f *fixture, results ...health.Result) {
		for range 2 {
			f.mustApply(f.newDNSCheck(testID(1), results...))
			f.runFor(health.LostAfter)
		}
		f.mustHaveState(testID(1), DomainLost)
	}
	for _, tc := range []struct {
		name           string
		mode           zone.Mode
		found          []health.Result // for three keys, the bounce host and the link host
		then           func(*fixture)
		keyDays, purge int64
	}{
		{"CNAMEs", zone.ModeCNAME, nil, nil, 22, 60},
		{"delegation", zone.ModeDelegated, nil, nil, 22, 60},
		{"no link record", zone.ModeCNAME, []health.Result{good, good, good, good, bad}, nil, 22, 22},
		{"pool without links", zone.ModeDelegated, nil, func(f *fixture) { f.mustApply(putPoolWithLinks(false)) }, 22, 22},
		{"claim", zone.ModeCNAME, []health.Result{bad, bad, bad, good}, nil, 16, 16},
		{"lost but for links", zone.ModeCNAME, nil, func(f *fixture) { lose(f, bad, bad, bad, good) }, 22, 60},
		{"lost CNAMEs", zone.ModeCNAME, nil, func(f *fixture) { lose(f, bad) }, 22, 22},
		{"lost delegation", zone.ModeDelegated, nil, func(f *fixture) { lose(f, bad) }, 0, 22},
	} {
		for _, version := range []uint16{4, MaxStorageVersion} {
			t.Run(fmt.Sprint(tc.name, "/", version), func(t *testing.T) {
				f := newVerifyingFixtureAt(t, version)
				id := f.addCheckedDomain(tc.mode, tc.found...)
				if tc.then != nil {
					tc.then(f)
				}
				purge := tc.purge
				if version == 4 {
					purge = min(purge, 22)
				}
				host := f.domain(id).TrackingDomain()
				f.mustApply(DeleteDomain{ID: id})
				f.runFor(hour) // so that no sample falls on a deadline
				for n := range purge {
					if hasKeys := len(f.servedKeys(id)) > 0; hasKeys != (n < tc.keyDays) {
						t.Fatalf("day %d: served keys = %q, want some for %d days", n, f.servedKeys(id), tc.keyDays)
					}
					if _, ok := f.st.Sending().DomainOfTrackingHost(host); !ok && tc.purge == 60 {
						t.Fatalf("day %d: %s gets no certificate", n, host)
					}
					f.mustHaveState(id, DomainDeleting)
					f.runFor(day)
				}
				if _, ok := f.st.Domain(id); ok {
					t.Errorf("the domain exists after %d days, want it purged", purge)
				}
				f.checkInvariants()
			})
		}
	}
}

// An import has sent mail before any check has verified it.
func TestPurgeWaitsForLinksOfUnverifiedImport(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	add := newAddDomain(testID(1), "shop.test", zone.ModeCNAME, "acme")
	add.Imported = true
	f.mustApply(add)
	f.mustApply(f.newDNSCheck(add.ID, health.Bad, health.Bad, health.Bad, health.Good))
	f.mustApply(DeleteDomain{ID: add.ID})
	if got := f.domain(add.ID).DeleteAt - f.now; got != 60*day {
		t.Errorf("the purge is due in %d seconds, want 60 days", got)
	}
}

// A domain without a retired key keeps its standby for as long as version 4 kept the domain.
func TestStandbyOfDeletedDomainEndsAfter16Days(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	id := f.mustApply(newAddDomain(testID(1), "shop.test", zone.ModeCNAME, "acme")).ID
	f.mustApply(f.newDNSCheck(id))
	f.mustApply(DeleteDomain{ID: id}) // before the name servers have the first key
	for _, want := range []int{1, 0} {
		f.runFor(16*day - hour)
		if got := f.servedKeys(id); len(got) != want {
			t.Errorf("day %d: served keys = %q, want %d", (f.now-startTime)/day, got, want)
		}
	}
	f.mustHaveState(id, DomainDeleting)
}

func TestDomainThatWaitsForItsLinks(t *testing.T) {
	for _, mode := range []zone.Mode{zone.ModeCNAME, zone.ModeDelegated} {
		f := newFixtureRequiringVerification(t)
		id := f.addCheckedDomain(mode)
		formerKeys := f.servedKeys(id)
		f.mustApply(DeleteDomain{ID: id})
		f.runFor(30 * day)
		served := f.st.ServedRRsets(f.domain(id))
		for _, typ := range []dnsdata.Type{dnsdata.TypeA, dnsdata.TypeMX} {
			if !slices.ContainsFunc(served, func(s dnsdata.RRset) bool { return s.Type == typ }) {
				t.Errorf("mode %v: no %s record is served on day 30", mode, typ)
			}
		}
		f.mustReject(accounts.DeleteTenant{ID: "acme"}, apply.KindConflict, "tenant")

		rival := *f
		rival.mustApply(newAddDomain(testID(2), "send.shop.test", mode, "zeta"))
		rival.verifyDomain(testID(2))
		rival.checkSending("zeta", "send.shop.test", "send")

		f.mustApply(RestoreDomain{ID: id})
		f.verifyDomain(id)
		f.runFor(3 * hour)
		f.checkSending("acme", "send.shop.test", "send")
		got := f.servedKeys(id)
		if len(got) != 2 || slices.Contains(formerKeys, got[0]) || slices.Contains(formerKeys, got[1]) {
			t.Errorf("mode %v: keys after the restore = %q, want two that are not in %q", mode, got, formerKeys)
		}
	}
}

// Version 4 revokes no standby, and its deletions keep their date when the version rises.
func TestDeletionOfVersion4(t *testing.T) {
	f := newVerifyingFixtureAt(t, 4)
	id := f.addCheckedDomain(zone.ModeCNAME)
	f.mustApply(DeleteDomain{ID: id})
	want := f.domain(id).DeleteAt

	raised := *f
	raised.mustApply(SetStorageVersion{newestVersion})
	raised.runFor(day)
	raised.mustApply(DeleteDomain{ID: id})
	if got := raised.domain(id).DeleteAt; got != want {
		t.Errorf("DeleteAt after the raise = %d, want %d", got, want)
	}

	seq := lastEventSeq(f.st)
	f.runFor(23 * day)
	history := strings.Join(f.eventsAfter(id, seq), "\n")
	if strings.Count(history, "was revoked") != 1 {
		t.Errorf("history:\n%s\nwant one revocation, of the retired key", history)
	}
}
