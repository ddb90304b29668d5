package node

import (
	"context"
	"crypto/rand"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"authd/cluster/keyring"
	"authd/keys"
	"authd/state"
	"authd/state/nodes"
)

func TestKEKInUseCannotBeReplaced(t *testing.T) {
	const other = " d3Jvbmcgd3Jvbmcgd3Jvbmcgd3Jvbmcgd3JvbmcgMTI="
	const right, wrong = testKEKLine, "1" + other
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	parse := func(text string) keys.KEKStore {
		store, err := keys.ParseKEKs([]byte(text))
		must(err)
		return store
	}
	binding := keyring.SecretSealBinding(nodes.RootSecretName)
	sealed, err := parse(right).Seal(rand.Reader, binding, []byte("secret"))
	must(err)
	st, _, _ := state.Empty().Apply(1, []state.Entry{
		{
			At:      1,
			Actor:   "test",
			Command: nodes.PutSecret{Secret: nodes.Secret{Name: nodes.RootSecretName, Sealed: sealed}},
		},
	})

	// The CA's key is encrypted with a different version than the root secret, as during a KEK
	// rotation.
	const third, wrongThird = "\n3 " + testKEK, "\n3" + other
	caKey, err := parse(right+third).SealWithVersion(rand.Reader, 3, keyring.CASealBinding(), []byte("key"))
	must(err)
	st, _, _ = st.Apply(2, []state.Entry{
		{
			At:      2,
			Actor:   "test",
			Command: nodes.SetCA{CA: nodes.CA{Certificate: []byte("certificate"), SealedKey: caKey}},
		},
	})

	if _, err := verifyKEKs(st, []uint16{1, 3}, parse(wrong+third), "kek"); err == nil {
		t.Error("verifyKEKs() with a wrong key for the root secret = nil, want an error")
	}

	for _, tt := range []struct {
		name, old, next string
		rejected        bool
	}{
		{"unchanged", right, right, false},
		{"corrected", wrong, right, false},
		{"new version", right, right + "\n2" + other, false},
		{"unused version corrected", right + "\n2" + other, right + "\n2 " + testKEK, false},
		{"other bytes", right, wrong, true},
		{"version dropped", right, "2" + other, true},
		{"second used version dropped", right + third, right, true},
		{"second used version changed", right + third, right + wrongThird, true},
		{"second used version corrected", right + wrongThird, right + third, false},
	} {
		check := func(source string, store keys.KEKStore, err error) {
			t.Helper()
			if (err != nil) != tt.rejected {
				t.Errorf("%s: %s = %v, want rejected = %t", tt.name, source, err, tt.rejected)
			}
			if _, err := store.Open(binding, sealed); err != nil {
				t.Errorf("%s: after %s, Open() = %v, want nil", tt.name, source, err)
			}
		}

		output := tt.old
		command := newCommandKEKStore(func(context.Context) (keys.KEKStore, error) { return parse(output), nil })
		must(command.refresh(t.Context()))
		protectKEKsInUse(command, func() state.State { return st })
		output = tt.next
		check("refresh()", command, command.refresh(t.Context()))

		path := filepath.Join(t.TempDir(), "kek")
		must(os.WriteFile(path, []byte(tt.old), 0o600))
		file, err := keys.OpenKEKFile(path)
		must(err)
		protectKEKsInUse(file, func() state.State { return st })
		must(os.WriteFile(path, []byte(tt.next+"\n"), 0o600)) // changes the size, in case the mtime is the same
		check("Fault()", file, file.(keys.FaultReporter).Fault())
	}
}

func TestKEKFileMustNotBeFIFO(t *testing.T) {
	path := filepath.Join(t.TempDir(), "kek")
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}
	_, openErr := keys.OpenKEKFile(path)
	_, readErr := readRegularFile(path)
	for name, err := range map[string]error{"OpenKEKFile": openErr, "readRegularFile": readErr} {
		if err == nil || !strings.Contains(err.Error(), "not a regular file") {
			t.Errorf("%s(FIFO) = %v, want an error that it is not a regular file", name, err)
		}
	}
}
