package node

import (
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"

	"authd/cluster"
	"authd/internal/apiserver/servertest"
	"authd/internal/cmdenv"
	"authd/keys/keystest"
	"authd/state"
	"authd/state/accounts"
	"authd/state/audit"
)

func TestKeepNameServers(t *testing.T) {
	env := servertest.New(t)
	set := func(name, addr string) state.State {
		env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/"+name, `{"addresses":["`+addr+`"]}`)
		return env.State()
	}
	moved := set("ns2", "192.0.2.3")
	backup := set("ns2", "192.0.2.2")
	withSecondary := set("backup1", "192.0.2.3")
	for _, tt := range []struct {
		backup, old       state.State
		public            string
		wantMoves, wantIn string
	}{
		{backup, moved, "192.0.2.3", "[{ns2 [192.0.2.3]}]", "ns2 stays at [192.0.2.3]"},
		{backup, moved, "192.0.2.2", "[]", "no resolver would ask"},
		{backup, state.Empty(), "192.0.2.3", "[]", "no resolver would ask"},
		{withSecondary, moved, "192.0.2.53", "[]", "ns2 moves back to [192.0.2.2]"},
	} {
		var out strings.Builder
		moves, err := keepNameServers(&out, tt.backup, tt.old, netip.MustParseAddr(tt.public))
		if text := fmt.Sprint(&out, err); fmt.Sprint(moves) != tt.wantMoves || !strings.Contains(text, tt.wantIn) {
			t.Errorf("keepNameServers at %s = %v, %q; want %s, %q", tt.public, moves, text, tt.wantMoves, tt.wantIn)
		}
	}
}

func TestRestoredClusterDoesNotContinueLaterBackup(t *testing.T) {
	env := servertest.New(t)
	earlier := env.State()
	env.AddTenants("initech")
	later := env.State()
	env.Rebuild(t, earlier)
	if !continuesBackup(env.State(), earlier) {
		t.Error("continuesBackup(restored, its backup) = false, want true")
	}
	if continuesBackup(env.State(), later) {
		t.Error("continuesBackup(restored, a later backup) = true, want false")
	}

	restored := env.State()
	renames := make([]state.Entry, 1000)
	for i := range renames {
		renames[i].Command = accounts.PatchTenant{ID: "acme", Name: new(fmt.Sprint(i))}
	}
	busy := restored
	for range audit.MaxEvents/len(renames) + 2 {
		busy, _, _ = busy.Apply(busy.Index()+1, renames)
	}
	if seq, _ := restored.AuditLog().Head(); busy.AuditLog().LastEvicted() <= seq {
		t.Fatal("the audit log still reaches back to the restore")
	}
	if own, other := continuesBackup(busy, restored), continuesBackup(busy, later); !own || other {
		t.Errorf("continuesBackup = %t for its own past and %t for another, want true, false", own, other)
	}
}

// A change that only the old node's log has is either in the script, or the operator is warned.
func TestRestoreReadsOldLog(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("authd init needs Linux")
	}
	dir := t.TempDir()
	var backup state.State
	synctest.Test(t, func(t *testing.T) {
		flags := InitFlags{Address: "127.0.0.1", RecoveryFile: filepath.Join(dir, "recovery.key")}
		n := startSimulatedNode(t, filepath.Join(dir, "running"), flags, keystest.NewSource())
		backup = n.node.State()
		_, _, err := n.node.Propose(t.Context(), cluster.Actor{ID: "test"}, accounts.AddTenant{ID: "newer"})
		must(t, err)
		n.runLeaderJobs()
		must(t, os.CopyFS(filepath.Join(dir, "crashed"), os.DirFS(filepath.Join(dir, "running", "data"))))
	})
	in := Installer{Config: filepath.Join(dir, "running", "authd.toml")}
	must(t, in.Open())
	in.DataDir = filepath.Join(dir, "crashed")
	for _, isDamaged := range []bool{false, true} {
		if isDamaged {
			must(t, os.Remove(filepath.Join(in.DataDir, "raft.db")))
		}
		var out strings.Builder
		_, script, err := in.compareWithOldData(&cmdenv.Env{Stderr: &out}, new(backup), netip.Addr{})
		must(t, err)
		if strings.Contains(script, "-- newer") == isDamaged || strings.Contains(out.String(), "WARNING") != isDamaged {
			t.Errorf("with damage: %t, the restore printed %q, and the script is:\n%s", isDamaged, &out, script)
		}
	}
}
