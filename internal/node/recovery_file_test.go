package node

import (
	"bytes"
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
	"authd/cluster/keyring"
	"authd/internal/cmdenv"
	"authd/keys"
	"authd/keys/keystest"
)

// initNode creates a cluster whose files are in dir.
func initNode(t *testing.T, dir, recoveryFile, kekCommand string) error {
	if runtime.GOOS != "linux" {
		t.Skip("authd init needs Linux")
	}
	in := Installer{
		Config:     filepath.Join(dir, "authd.toml"),
		DataDir:    filepath.Join(dir, "data"),
		DNSListen:  []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:53")},
		APIPort:    apiPort,
		KEKCommand: kekCommand,
	}
	if err := in.Open(); err != nil {
		return err
	}
	env := &cmdenv.Env{Ctx: t.Context(), Stdout: t.Output()}
	return in.Init(env, InitFlags{Address: "127.0.0.1", RecoveryFile: recoveryFile})
}

// After a machine is lost, the recovery file is the only copy of the cluster's keys.
func TestRecoveryFileHasAllKeys(t *testing.T) {
	old, next := t.TempDir(), t.TempDir()
	recovery := filepath.Join(t.TempDir(), "recovery.key")
	if err := initNode(t, old, recovery, ""); err != nil {
		t.Fatal(err)
	}
	r, err := readRecoveryFile(recovery)
	if err != nil {
		t.Fatal(err)
	}
	r.kek = newKEKLine(1)
	for want, text := range map[string][]byte{"not a complete": r.encode()[:500], "needs version 1": r.encode()} {
		err := initNode(t, next, writeFile(t, "bad.key", string(text)), "")
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Init with a bad recovery file = %v, want an error with %q", err, want)
		}
	}
	if err := initNode(t, next, recovery, ""); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"kek", "authority.pem", "ca.pem", "backup.env"} {
		want, err := os.ReadFile(filepath.Join(old, name))
		if err != nil {
			t.Fatal(err)
		}
		if got, err := os.ReadFile(filepath.Join(next, name)); err != nil || !bytes.Equal(want, got) {
			t.Errorf("the second cluster's %s differs from the first one's (error %v)", name, err)
		}
	}
}

// After a rotation, the recovery file's CA needs a version that the nodes have deleted.
func TestRestoreAfterKEKRotationKeepsCA(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("authd init needs Linux")
	}
	read := func(dir, name string) []byte {
		text, err := os.ReadFile(filepath.Join(dir, name))
		must(t, err)
		return text
	}
	old, next, second := t.TempDir(), t.TempDir(), newKEKLine(2)
	flags := InitFlags{Address: "127.0.0.1", RecoveryFile: filepath.Join(old, "recovery.key")}
	synctest.Test(t, func(t *testing.T) {
		n := startSimulatedNode(t, old, flags, keystest.NewSource())
		for _, name := range []string{"kek", "recovery.key"} {
			must(t, replaceFile(filepath.Join(old, name), append(read(old, name), second...), 0o600))
		}
		time.Sleep(time.Minute)
		_, err := n.client.RotateKEK(t.Context(), api.RotateKEKRequest{TargetVersion: 2})
		must(t, err)
		n.runLeaderJobs()
		flags.Restore = writeFile(t, "backup", string(n.saveBackup()))

		must(t, CreateSecretFile(filepath.Join(next, "kek"), second))
		startSimulatedNode(t, next, flags, keystest.NewSource()).saveBackup()
	})
	if !bytes.Equal(read(next, "ca.pem"), read(old, "ca.pem")) {
		t.Error("the restored cluster has another CA")
	}
}

func TestRestoreOmitsOldKEKs(t *testing.T) {
	line := func(version string) string { return version + " " + strings.Repeat(version, 42) + "A=\n" }
	second, err := keys.ParseKEKs([]byte(line("2")))
	if err != nil {
		t.Fatal(err)
	}
	ca, err := cluster.NewCA(second, "test")
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct{ backup, want []uint16 }{
		{nil, []uint16{1, 2, 3}},
		{[]uint16{1, 2}, []uint16{1, 2, 3}},
		{[]uint16{2}, []uint16{2, 3}},
		{[]uint16{3}, []uint16{2, 3}},
	} {
		r := recoveryFile{ca: ca, kek: []byte(line("1") + line("2") + line("3"))}
		r.dropOldKEKs(tt.backup)
		keks, err := keys.ParseKEKs(r.kek)
		if err != nil {
			t.Fatal(err)
		}
		if got := keks.Versions(); !slices.Equal(got, tt.want) {
			t.Errorf("versions extracted for a backup with %v = %v, want %v", tt.backup, got, tt.want)
		}
	}
}

// Operators keep a recovery file for years, so every release must read that of the first.
func TestRecordedRecoveryFileOpens(t *testing.T) {
	r, err := readRecoveryFile("../../testdata/history/recovery-1.key")
	if err != nil {
		t.Fatal(err)
	}
	keks, err := keys.ParseKEKs(r.kek)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := keks.Open(keyring.CASealBinding(), r.ca.SealedKey); err != nil {
		t.Errorf("opening the CA's key: %v", err)
	}
}
