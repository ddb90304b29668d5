package node

import (
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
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

// A restore loses a domain that was imported after the backup, so the operator imports it again.
func TestRestoreRemembersStolenImport(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("authd init needs Linux")
	}
	importKey := func(n *simulatedNode, name string, pair int) api.ImportResult {
		key := api.SecretString(keystest.Pair(keystest.NumPairs - pair).PKCS8())
		batch, err := n.client.ImportDomains(n.t.Context(), api.ImportRequest{Items: []api.ImportItem{{
			Tenant:       "acme",
			Domain:       name,
			Mode:         api.ModeDelegated,
			ExistingKeys: []api.ExistingPrivateKey{{Selector: "s1", PrivateKey: key}},
		}}})
		must(n.t, err)
		return batch.Results[0]
	}
	dir := t.TempDir()
	flags := InitFlags{Address: "127.0.0.1", RecoveryFile: filepath.Join(dir, "recovery.key")}
	backup := filepath.Join(dir, "backup")
	synctest.Test(t, func(t *testing.T) {
		n := startSimulatedNode(t, dir, flags, keystest.NewSource())
		mustDo := func(method, path, body string) {
			if status, reply := n.request("root", method, path, body); status >= http.StatusBadRequest {
				t.Fatalf("%s %s = %d, %v, want success", method, path, status, reply)
			}
		}
		mustDo("PATCH", "/v1/nameservers/ns1", `{"addresses":["127.0.0.1"]}`)
		mustDo("PATCH", "/v1/zones/p-dns.test", `{"contact":"dns@p-dns.test"}`)
		mustDo("PATCH", "/v1/pools/default", `{"spf":["ip4:192.0.2.0/24"]}`)
		must(t, os.WriteFile(backup, n.saveBackup(), 0o600))
		importKey(n, "send.robbed.example", 1)
		importKey(n, "send.other.example", 2)
		mustDo("POST", "/v1/rotations/emergency", `{"domains":["send.robbed.example"],"reason":"test"}`)
		n.runLeaderJobs()
	})
	flags.Restore = backup
	flags.Replace, flags.Yes = true, true
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Hour) // the simulated clock has started again
		n := startSimulatedNode(t, dir, flags, keystest.NewSource())
		if got := importKey(n, "send.robbed.example", 1); !strings.Contains(fmt.Sprint(got.Problem), "stolen") {
			t.Errorf("import of the stolen key = %s, %v, want it refused as stolen", got.Status, got.Problem)
		}
		if got := importKey(n, "send.other.example", 2); got.Status != "added" {
			t.Errorf("import of the other key = %s, %v, want added", got.Status, got.Problem)
		}
	})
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
		later, err := in.compareWithOldData(&cmdenv.Env{Stderr: &out}, new(backup), netip.Addr{}, false)
		must(t, err)
		script := later.script
		if strings.Contains(script, "-- newer") == isDamaged || strings.Contains(out.String(), "WARNING") != isDamaged {
			t.Errorf("with damage: %t, the restore printed %q, and the script is:\n%s", isDamaged, &out, script)
		}
	}
}

// The restored node refuses a token and a tenant from its first answer on, unless --exact is given.
func TestRestoreKeepsEndingsUnlessExact(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("authd init needs Linux")
	}
	for _, isExact := range []bool{false, true} {
		dir := t.TempDir()
		flags := InitFlags{Address: "127.0.0.1", RecoveryFile: filepath.Join(dir, "recovery.key")}
		backup := filepath.Join(dir, "backup")
		synctest.Test(t, func(t *testing.T) {
			n := startSimulatedNode(t, dir, flags, keystest.NewSource())
			propose := func(commands ...state.Command) {
				_, _, err := n.node.Propose(t.Context(), cluster.Actor{ID: "test"}, commands...)
				must(t, err)
			}
			token := accounts.AccessToken{ID: "mx", Hash: [32]byte{1}, Role: accounts.RoleSigner}
			propose(accounts.AddTenant{ID: "spammer"}, accounts.AddAccessToken{Token: token})
			must(t, os.WriteFile(backup, n.saveBackup(), 0o600))
			propose(accounts.PatchTenant{ID: "spammer", Suspended: new(true)}, accounts.RevokeAccessToken{ID: "mx"})
			n.runLeaderJobs()
		})
		flags.Restore = backup
		flags.Replace, flags.Yes, flags.Exact = true, true, isExact
		synctest.Test(t, func(t *testing.T) {
			time.Sleep(time.Hour) // the simulated clock has started again
			restored := startSimulatedNode(t, dir, flags, keystest.NewSource()).node.State().Accounts()
			_, isValid := restored.Token("mx")
			if tenant, _ := restored.Tenant("spammer"); isValid != isExact || tenant.Suspended == isExact {
				t.Errorf("with --exact=%t, the token is valid: %t, and the tenant suspended: %t",
					isExact, isValid, tenant.Suspended)
			}
		})
	}
}

func TestListEndings(t *testing.T) {
	if got := listEndings(state.Endings{Thefts: []state.Theft{{}}}); got != "" {
		t.Errorf("listEndings(a theft that the backup knows) = %q, want nothing", got)
	}
	theft := state.Theft{Name: servertest.MustName("shop.example"), Selectors: []string{"k1"}}
	got := listEndings(state.Endings{
		Tokens:  []*accounts.AccessToken{{ID: "4be0"}},
		Tenants: []*accounts.Tenant{{ID: "spammer"}, {ID: "gone", Deleted: true}},
		Thefts:  slices.Repeat([]state.Theft{theft}, maxEndingsListed+2),
	})
	const deleted = "come back suspended:\n  \"gone\"\n"
	for _, want := range []string{"4be0", "spammer", deleted, "shop.example  k1", "and 2 more", "--exact"} {
		if !strings.Contains(got, want) {
			t.Errorf("listEndings lacks %q:\n%s", want, got)
		}
	}
}
