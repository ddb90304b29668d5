package state

import (
	"archive/zip"
	"bytes"
	"errors"
	"io/fs"
	"reflect"
	"slices"
	"strings"
	"testing"

	"authd/keys"
	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/health"
	"authd/state/internal/cow"
	"authd/zone"
)

// snapshotOfV011 returns the snapshot in a data directory that v0.11.0 wrote. A backup has the same
// format, followed by a seal.
func snapshotOfV011(t *testing.T) []byte {
	t.Helper()
	archive, err := zip.OpenReader(historyDir + "/node-3.zip")
	if err != nil {
		t.Fatal(err)
	}
	defer archive.Close()
	paths, _ := fs.Glob(archive, "node-1/snapshots/*/state.bin")
	if len(paths) == 0 {
		t.Fatal("node-3.zip has no snapshot")
	}
	data, err := fs.ReadFile(archive, paths[len(paths)-1])
	if err != nil {
		t.Fatal(err)
	}
	return data
}

func TestSnapshotOfV011IsReadOnlyAsBackup(t *testing.T) {
	data := snapshotOfV011(t)
	if _, err := LoadTrustedSnapshot(bytes.NewReader(data), Empty()); !errors.Is(err, ErrIncompatibleRelease) {
		t.Errorf("LoadTrustedSnapshot: error = %v, want ErrIncompatibleRelease", err)
	}
	st, err := ReadUntrustedSnapshot(bytes.NewReader(data))
	if err != nil {
		t.Fatal(err)
	}
	if st.StorageVersion() != MinStorageVersion || st.DomainCount() == 0 {
		t.Errorf("got %d domains at %v, want some at %v", st.DomainCount(), st.StorageVersion(), MinStorageVersion)
	}
	st.domains.Scan(func(_ string, r storedDomain) bool {
		if format := r.encodedFields[len(ID{})]; format <= lastDomainFormatOfV011 {
			t.Errorf("a domain still has format %d", format)
		}
		return true
	})
	checkStateInvariants(t, st)
}

func TestBackupOlderThanV011IsRefused(t *testing.T) {
	_, frames, _ := bytes.Cut(snapshotOfV011(t), []byte("\n"))
	for _, number := range []uint16{1, 2} {
		header := StorageVersion{Number: number}.snapshotHeaderLine()
		_, err := ReadUntrustedSnapshot(bytes.NewReader(append(header, frames...)))
		if !errors.Is(err, ErrIncompatibleRelease) || !strings.Contains(err.Error(), "restore it with v0.11.0") {
			t.Errorf("storage version %d: error = %v, want ErrIncompatibleRelease with the remedy", number, err)
		}
	}
}

func TestLinksThatV011EndedStayEnded(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	id := f.addDelegatedDomain(1, "send.customer.test", "acme")
	w := f.st.fork()
	w.editDomain(id, func(_, d *Domain) Result {
		d.OldLinksEnded = true
		return resultChanged
	})
	f.st = w.State
	f.mustApply(ChangeMode{id, zone.ModeCNAME})
	f.reloadFromSnapshot()
	f.st = mustRestore(t, f.st, f.now)
	if !f.domain(id).OldLinksEnded {
		t.Error("after a change of mode, a restart and a restore, OldLinksEnded = false, want true")
	}
}

func TestTrackedTokenOfV011IsRefusedUntilItExpires(t *testing.T) {
	for expiresAt, isRefused := range map[int64]bool{0: true, startTime + day: true, startTime: false} {
		want := accounts.AccessToken{ID: "mx", Hash: [32]byte{9}, Role: accounts.RoleSigner, ExpiresAt: expiresAt}
		old := want
		old.OldTracked, old.OldSigner, old.OldCursor = true, "mx-1", 7
		w := Empty().fork()
		w.time = startTime
		w.storedVersion = StorageVersion{Number: storageVersionOfV011}
		w.watermarks.OldLastRetired = 7
		w.watermarks.OldSigners = keys.Watermark{{At: 9, UpTo: 8}}
		w.accounts.LoadToken(&old)
		var backup bytes.Buffer
		if err := w.State.WriteSnapshot(&backup); err != nil {
			t.Fatal(err)
		}
		st, err := ReadUntrustedSnapshot(&backup)
		if errors.Is(err, ErrIncompatibleRelease) != isRefused || (err != nil) != isRefused {
			t.Fatalf("expiry %d: error = %v, want a refusal: %t", expiresAt, err, isRefused)
		}
		if isRefused {
			continue
		}
		if got, _ := st.Accounts().Token("mx"); !reflect.DeepEqual(got, &want) {
			t.Errorf("token = %+v, want %+v", got, want)
		}
		if got := st.Watermarks(); !reflect.DeepEqual(got, Watermarks{}) {
			t.Errorf("Watermarks() = %+v, want no old fields", got)
		}
	}
}

func TestPoolTokenOfV011IsRefusedWhileValid(t *testing.T) {
	for _, fate := range []string{"valid", "expired", "revoked"} {
		want := accounts.AccessToken{ID: "mx", Hash: [32]byte{9}, Role: accounts.RoleSigner, Tenant: "acme"}
		if fate == "expired" {
			want.ExpiresAt = startTime
		}
		old := want
		old.OldPools = []string{"bulk"}
		w := Empty().fork()
		w.time = startTime
		w.storedVersion = StorageVersion{Number: storageVersionOfV011}
		find := (*accounts.Accounts).Token
		if fate == "revoked" {
			w.accounts.LoadHeader(accounts.SnapshotHeader{RevokedTokens: []accounts.AccessToken{old}})
			find = (*accounts.Accounts).RevokedToken
		} else {
			old.OldAncestors = []string{"a0"}
			w.accounts.LoadToken(&old)
		}
		st, err := ReadUntrustedSnapshot(bytes.NewReader(mustSnapshot(t, w.State)))
		isRefused := fate == "valid"
		if errors.Is(err, ErrIncompatibleRelease) != isRefused || (err != nil) != isRefused {
			t.Fatalf("%s token: error = %v, want a refusal: %t", fate, err, isRefused)
		}
		if err != nil {
			continue
		}
		if got, _ := find(st.Accounts(), "mx"); !reflect.DeepEqual(got, &want) {
			t.Errorf("%s token = %+v, want %+v", fate, got, want)
		}
	}
}

func TestLeakedImportOfV011StaysRefused(t *testing.T) {
	for _, isTransfer := range []bool{false, true} {
		f := newFixtureWithSharedKey(t)
		key := f.signingKey(testID(1)).Key.Payload
		f.startRotation(emergencyFor(testID(1), LeakSigned))
		w := f.st.fork()
		w.storedVersion = StorageVersion{Number: storageVersionOfV011}
		w.tombstones = Empty().fork().tombstones
		w.rotations = rotationList{{ID: testID(9), RotationSpec: RotationSpec{Scope: RotationScope{OldKey: key}}}}

		// Encode the domain as v0.11.0 did.
		d := f.domain(testID(1))
		c := domainCodec{out: slices.Clone(d.ID[:]), domainIDLabel: d.ID.label()}
		c.basicFields(d)
		c.formatVersion, c.out[len(d.ID)] = lastDomainFormatOfV011, lastDomainFormatOfV011
		if isTransfer {
			c.out[len(d.ID)+3] |= 1 << 3
		}
		c.lifecycle(d)
		c.health(d)
		c.time(&d.LeakCachedUntil)
		c.oldPoolChange()
		c.keys(d)
		c.dnsNames(d)
		c.rrsets(&d.Records)
		c.dmarcTotals(&d.DMARCTotals)
		cow.Put(&w.domains.Table, d.ID.tableKey(), storedDomain{string(c.out), d.Answers})

		var err error
		if f.st, err = ReadUntrustedSnapshot(bytes.NewReader(mustSnapshot(t, w.State))); err != nil {
			t.Fatal(err)
		}
		if got := f.st.rotations[0].Scope; got.Key != health.HashKey(key) || got.OldKey != "" {
			t.Errorf("scope = %+v, want only the hash of %q", got, key)
		}
		if isTransfer {
			f.wantSharingLeakedKey()
			continue
		}
		f.wantSharingLeakedKey(testID(2))
		f.mustReject(newImport(3, "zeta", "SHARED"), apply.KindConflict, "keys", "stolen")
	}
}
