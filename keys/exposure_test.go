package keys

import "testing"

// Restoring a backup from before an emergency brings the stolen key back, so it must keep the mark.
func TestBackupRestoreKeepsKeysMarkedCompromised(t *testing.T) {
	const at = 1_800_000_000
	first := Material{Algorithm: RSA2048, Selector: "s1", SealedPrivateKey: []byte{1}, Payload: "v=DKIM1; p=AAAA", SealedForKeyID: 1}
	backup, err := NewRing(UniqueSelectors, 0, at, []Material{first}, nil)
	if err != nil {
		t.Fatal(err)
	}
	current, err := backup.ForceRevoke(1, at+1)
	if err != nil {
		t.Fatal(err)
	}
	if got := backup.Exposures(at+2, DefaultPolicy()); len(got) != 0 {
		t.Errorf("Exposures of the backup = %+v, want none", got)
	}
	got := backup.AdjustBackupToReplace(current, at+2*TTLLong).Exposures(at+2*TTLLong, DefaultPolicy())
	if len(got) != 1 || got[0].Kind != ExposureSigning || got[0].CachedUntil != 0 {
		t.Errorf("Exposures after AdjustBackupToReplace = %+v, want one signing key with no end", got)
	}
}
