package state

import (
	"testing"

	"authd/cluster/state/accounts"
)

// The version of the cluster decides, not that of the backup, because it says which releases apply
// the restore.
func TestRestoreReadsTokenNotesOnlyAtVersion2(t *testing.T) {
	lost := newFixture(t)
	token := lost.addToken("t", accounts.AccessToken{Role: accounts.RoleSigner, Note: "milter on mx-1"})
	for version, want := range map[uint16]bool{2: false, 3: true} {
		f := &fixture{t: t, st: Empty(), now: lost.now, entryTemplate: lost.entryTemplate}
		f.mustApply(SetSettings{Settings: Settings{ClusterID: "new"}})
		f.mustApply(SetStorageVersion{StorageVersion{Number: version}})
		if _, got := mustRestore(t, lost.st, f.st, f.st).Accounts().Token(token); got != want {
			t.Errorf("at storage version %d, the token survives the restore: %t, want %t", version, got, want)
		}
	}
}
