package node

import (
	"errors"
	"net/netip"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"authd/cluster"
	"authd/internal/cmdenv"
)

func TestFailedInitCanBeRepeated(t *testing.T) {
	for _, name := range []string{"kek", "authd.toml", "ca.pem", "authority.pem", "data/installing"} {
		dir := t.TempDir()
		recovery := filepath.Join(dir, "recovery.key")
		obstacle := filepath.Join(dir, name) // a directory cannot be replaced
		if err := os.MkdirAll(obstacle+"/x", 0o700); err != nil {
			t.Fatal(err)
		}
		// Open is not called, because it would find an obstacle before anything is written.
		in := Installer{Config: dir + "/authd.toml", DataDir: dir + "/data", APIPort: apiPort}
		in.DNSListen = []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:53")}
		env := &cmdenv.Env{Ctx: t.Context(), Stdout: t.Output()}
		err := in.Init(env, InitFlags{Address: "127.0.0.1", RecoveryFile: recovery})
		if err == nil || holdsNode(dir+"/data") {
			t.Errorf("Init that cannot write %s = %v, want an error and no data", name, err)
		}
		err = errors.Join(os.RemoveAll(obstacle), initNode(t, dir, recovery, ""))
		if err != nil || !cluster.HasData(dir+"/data") {
			t.Errorf("Init after a failure to write %s = %v, want a new cluster", name, err)
		}
	}
}

func TestCheckListenAddrs(t *testing.T) {
	in := Installer{Config: t.TempDir() + "/authd.toml", DataDir: "data", APIPort: apiPort}
	in.DNSListen = []netip.AddrPort{netip.MustParseAddrPort("203.0.113.53:53")} // may be unassigned
	original := string(in.newConfig("127.0.0.1:7301"))
	for _, addr := range []string{"nothing", "127.0.0.1:8301", "127.0.0.1:8311", "0.0.0.0:7301"} {
		in.config = new(nodeConfig)
		in.text = []byte(strings.Replace(original, addr, "203.0.113.99:9000", 1))
		if err := in.configure("node-1", "127.0.0.1:7301"); err != nil {
			t.Fatal(err)
		}
		if err, wantErr := in.checkListenAddrs(), addr != "nothing"; (err != nil) != wantErr {
			t.Errorf("checkListenAddrs() with a foreign address for %s = %v, want an error: %t", addr, err, wantErr)
		}
	}
}

func requireRoot(t *testing.T) {
	t.Helper()
	if os.Getuid() != 0 {
		if os.Getenv("CI") == "true" {
			t.Fatal("only root can act as another user: run CI as root")
		}
		t.Skip("only root can act as another user")
	}
}

// "chown USER" leaves a directory with root's group. The kernel decides what its owner can read.
func TestRootDoesNotLendItsGroup(t *testing.T) {
	requireRoot(t)
	nobody, err := user.Lookup("nobody")
	if err != nil {
		t.Fatal(err)
	}
	nobodyUID, _ := strconv.Atoi(nobody.Uid)
	nobodyGID, _ := strconv.Atoi(nobody.Gid)
	const unlisted, other = 4321, 4322
	for _, tt := range []struct {
		uid, dirGID, fileGID int
		canRead              bool
	}{
		{nobodyUID, 0, 0, false},
		{nobodyUID, other, other, false},
		{nobodyUID, 0, nobodyGID, true},
		{unlisted, 0, 0, false},
		{unlisted, other, other, true},
	} {
		dir := t.TempDir()
		token := dir + "/token"
		err := errors.Join(
			os.Chmod(filepath.Dir(dir), 0o711), os.Chown(dir, tt.uid, tt.dirGID),
			os.WriteFile(token, nil, 0o600), os.Chown(token, 0, tt.fileGID), os.Chmod(token, 0o640),
		)
		if err != nil {
			t.Fatal(err)
		}
		err = AsConfigOwner(dir+"/agent.toml", func() error {
			_, err := os.ReadFile(token)
			return err
		})
		if (err == nil) != tt.canRead {
			t.Errorf("reading a file of 0:%d as the owner of a directory of %d:%d = %v, want success: %t",
				tt.fileGID, tt.uid, tt.dirGID, err, tt.canRead)
		}
	}
}

// The node's user can point links, and the paths in the configuration, at root's files.
func TestRootDoesNotLendItsRightsToNode(t *testing.T) {
	requireRoot(t)
	const user, secret = 4321, "only for root"
	for _, name := range []string{"", "data/lock", "data/set-aside", "backup.env", "authd.toml"} {
		dir, private := t.TempDir(), t.TempDir()
		victim, config := private+"/victim", dir+"/authd.toml"
		recovery := t.TempDir() + "/recovery.key"
		err := errors.Join(
			os.Chmod(filepath.Dir(dir), 0o711), os.Chown(dir, user, user),
			os.Chmod(private, 0o700), os.WriteFile(victim, []byte(secret), 0o600),
			initNode(t, dir, recovery, ""),
		)
		if err != nil {
			t.Fatal(err)
		}
		switch path := filepath.Join(dir, name); name {
		case "":
		case "authd.toml":
			text, _ := os.ReadFile(path)
			err = os.WriteFile(path, []byte(strings.Replace(string(text), "authority.pem", victim, 1)), 0o644)
		case "data/set-aside":
			err = os.Symlink(private, path)
		default:
			err = errors.Join(os.Remove(path), os.Symlink(victim, path))
		}
		if err != nil {
			t.Fatal(err)
		}
		c := RecoverCompromisedCmd{Config: config, RecoveryFile: recovery, Yes: true}
		err = c.Run(&cmdenv.Env{Ctx: t.Context(), Stdout: t.Output(), Stderr: t.Output()})
		if wantErr := name != ""; (err != nil) != wantErr {
			t.Errorf("recovery with a trap in %q = %v, want an error: %t", name, err, wantErr)
		}
		text, _ := os.ReadFile(victim)
		if files, _ := os.ReadDir(private); string(text) != secret || len(files) != 1 {
			t.Errorf("after a trap in %q, root has %v and the text %q, want no change", name, files, text)
		}
	}
}
