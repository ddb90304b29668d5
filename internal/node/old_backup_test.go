package node

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base32"
	"encoding/binary"
	"fmt"
	"net/http"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
	"authd/state"
)

// oldBackupDir holds a backup that v0.12.0 saved, and what its cluster answered at the time. Its
// README describes the files.
const oldBackupDir = "../../testdata/history/v0.12.0/"

// sleepUntilOldBackup advances a synctest bubble's clock to just after the backup was saved, when
// its tokens and setup links had not expired.
func sleepUntilOldBackup() {
	time.Sleep(time.Until(time.Date(2026, time.December, 28, 19, 0, 0, 0, time.UTC)))
}

// TestRestoreOldBackup restores a backup of v0.12.0 into a new cluster, as "authd init --restore"
// does.
func TestRestoreOldBackup(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("authd init needs Linux")
	}
	exchanges := manifest{}.atStorageVersion(state.MaxStorageVersion, readExchanges(t, oldBackupDir+"answers.txt"))
	synctest.Test(t, func(t *testing.T) {
		sleepUntilOldBackup()
		n := restoreOnNewNode(t, oldBackupDir+"backup.snapshot", oldBackupDir+"recovery.key")
		status, err := n.client.GetStatus(t.Context())
		if got := status.StorageVersion.StorageVersion; err != nil || got != state.MaxStorageVersion {
			t.Errorf("storage version = %d, %v; want %d", got, err, state.MaxStorageVersion)
		}
		n.checkAnswers(exchanges, "")
		n.checkSignatures(exchanges, oldBackupDir+"pasted.zone")
		n.checkFirstSetupLinks()
		if t.Failed() {
			return
		}

		// The new cluster must finish the emergencies, and leave the customers' records as they are.
		for range 12 {
			n.runLeaderJobs()
			n.skip(15 * time.Minute)
		}
		n.checkAnswers(exchanges, " domain.records ")
		n.checkSignatures(exchanges, oldBackupDir+"pasted.zone")
		n.checkKeysAreGone(exchanges, "", `leaked=true public_key="(.+)"`)
		n.checkKeysAreGone(exchanges, n.detailsPath("stark", "handed-over.example"), `"retired".* public_key="(.+)"`)
		rotations, err := n.client.ListRotations(t.Context())
		must(t, err)
		for _, r := range rotations {
			wantFinished := r.Reason != "pasted key" // only the customer can remove that key
			if isFinished := r.FinishedAt != nil; r.Emergency && isFinished != wantFinished {
				t.Errorf("emergency %q has finished = %t, want %t", r.Reason, isFinished, wantFinished)
			}
		}
		sender, err := n.client.GetSender(t.Context(), "hooli", "stopped.example")
		if err != nil || sender.Action != api.ActionSend {
			t.Errorf("GetSender after an emergency that stopped signing = %+v, %v, want send", sender, err)
		}

		// The emergency for importer's stolen token had not marked its keys. It must replace those that
		// authd generated for that tenant, and spare imported keys and other tenants.
		const activeKey = `stage="active" public_key="(.+)"`
		n.checkKeysAreGone(exchanges, n.detailsPath("importer", "apex.example"), activeKey)
		n.checkAnswers(exchanges, n.detailsPath("importer", "shared-one.example")+" keys ")
		n.checkAnswers(exchanges, "/v1/dkim/migrated-one.example?")
		n.checkAnswers(exchanges, "/v1/dkim/migrated-two.example?")
		n.checkAnswers(exchanges, "/v1/dkim/acme.example?")

		// An emergency finds the other domain that shares an imported key.
		r, err := n.client.StartEmergency(t.Context(), api.StartEmergencyRequest{
			Selection: api.Selection{Domains: []string{"migrated-one.example"}},
			Reason:    "shared key",
		})
		must(t, err)
		if got := r.Exposure.Remaining; len(got) != 1 || got[0].Record != "s1._domainkey.migrated-two.example" {
			t.Errorf("keys that remain after an emergency = %+v, want only that of migrated-two.example", got)
		}
	})
}

// Files that later code has written would make the restore succeed, and prove nothing.
func TestOldBackupIsUnchanged(t *testing.T) {
	for name, want := range map[string]string{
		"answers.txt":     "f0678fac45da548df13c9fdb93b12880c8ec06ca51ca29031a9d80edd70c21ff",
		"backup.snapshot": "233874f408e43f3e785d7a4a138b3a3797c8314e25ea30074970a9313eaac215",
		"pasted.zone":     "4e5120bdaf9f914066c5a5284889870f4c5284103615fa330abea6f17623a966",
		"recovery.key":    "7c441f3a9fb8cae2e05c216b0ad5f62ab6cf875e85f9bc362bc76865ca48b75e",
	} {
		data, err := os.ReadFile(oldBackupDir + name)
		must(t, err)
		if got := fmt.Sprintf("%x", sha256.Sum256(data)); got != want {
			t.Errorf("SHA-256 of %s = %s, want %s; restore the file, and read the README beside it", name, got, want)
		}
	}
}

// checkFirstSetupLinks signs links without [state.Domain.LinkVariant]. They must stay ended for a
// domain that has it. New links must work for both.
func (n *simulatedNode) checkFirstSetupLinks() {
	n.t.Helper()
	key, err := n.node.Keyring.DerivedKey("set-up links")
	must(n.t, err)
	for name, want := range map[string]int{
		"relocated.example":   http.StatusOK,
		"handed-over.example": http.StatusUnauthorized,
	} {
		d, err := n.client.GetDomain(n.t.Context(), name)
		must(n.t, err)
		id, err := state.ParseID(d.ID)
		must(n.t, err)
		signed := binary.BigEndian.AppendUint32(id[:], uint32(time.Now().Add(time.Hour).Unix()))
		mac := hmac.New(sha256.New, key[:])
		mac.Write(slices.Concat(signed, make([]byte, 4), []byte(d.Tenant)))
		secret := base32.StdEncoding.WithPadding(base32.NoPadding).EncodeToString(append(signed, mac.Sum(nil)[:16]...))
		if got, _ := n.request(strings.ToLower(secret), "GET", "/v1/setup", ""); got != want {
			n.t.Errorf("a first link of %s gets status %d, want %d", name, got, want)
		}
		_, link := n.request("root", "POST", "/v1/domains/"+d.ID+"/setup-links", "{}")
		if got, _ := n.request(fmt.Sprint(jsonAt(link, "secret")), "GET", "/v1/setup", ""); got != http.StatusOK {
			n.t.Errorf("a new link of %s gets status %d, want 200", name, got)
		}
	}
}
