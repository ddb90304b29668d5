package keys

import (
	"bytes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func randomKEKStore(t *testing.T) KEKStore {
	t.Helper()
	var key [kekSize]byte
	if _, err := rand.Read(key[:]); err != nil {
		t.Fatal(err)
	}
	return newMemoryKEKs(key)
}

func TestOpenRequiresSameBindingAndIntactData(t *testing.T) {
	keks := randomKEKStore(t)
	binding := SealBinding{Owner: "abcdefghijklmnopqrstuvwxyz", Label: "2611-abcdef"}
	compact := []byte("one prime, the rest follows")
	sealed, err := keks.Seal(rand.Reader, binding, compact)
	if err != nil {
		t.Fatal(err)
	}
	if len(sealed) != len(compact)+SealedOverhead {
		t.Errorf("sealed to %d bytes, want %d", len(sealed), len(compact)+SealedOverhead)
	}
	if bytes.Contains(sealed, compact[:8]) {
		t.Error("the sealed key contains the plaintext, want it encrypted")
	}
	got, err := keks.Open(binding, sealed)
	if err != nil || !bytes.Equal(got, compact) {
		t.Fatalf("Open() = %q, %v; want the plaintext", got, err)
	}
	for name, other := range map[string]SealBinding{
		"different owner":        {"bbcdefghijklmnopqrstuvwxyz", binding.Label},
		"different label":        {binding.Owner, "2611-abcdeg"},
		"shifted field boundary": {binding.Owner + "2", "611-abcdef"},
		"empty binding":          {},
	} {
		if _, err := keks.Open(other, sealed); err == nil {
			t.Errorf("%s: Open succeeded, want an error", name)
		}
	}
	for i := range sealed {
		altered := bytes.Clone(sealed)
		altered[i] ^= 1
		if _, err := keks.Open(binding, altered); err == nil {
			t.Errorf("Open succeeded with byte %d altered, want an error", i)
		}
	}
	for length := range SealedOverhead + 1 {
		if _, err := keks.Open(binding, sealed[:length]); err == nil {
			t.Errorf("Open succeeded on the first %d bytes, want an error", length)
		}
	}
	if _, err := randomKEKStore(t).Open(binding, sealed); err == nil {
		t.Error("Open succeeded with another KEK, want an error")
	}
}

func TestEverySealHasAFreshNonce(t *testing.T) {
	keks := randomKEKStore(t)
	seen := map[string]bool{}
	for range 100 {
		sealed, err := keks.Seal(rand.Reader, SealBinding{}, []byte("half"))
		if err != nil {
			t.Fatal(err)
		}
		seen[string(sealed[kekVersionSize:kekVersionSize+nonceSize])] = true
	}
	if len(seen) != 100 {
		t.Errorf("100 seals used %d distinct nonces, want 100", len(seen))
	}
	if _, err := keks.Seal(strings.NewReader("short"), SealBinding{}, []byte("half")); err == nil {
		t.Error("Seal succeeded with a short random source, want an error")
	}
	if _, err := keks.Seal(rand.Reader, SealBinding{}, nil); err == nil {
		t.Error("Seal succeeded with an empty key, want an error")
	}
}

func writeKEKFile(t *testing.T, text string, mode fs.FileMode) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "kek")
	if err := os.WriteFile(path, []byte(text), mode); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(path, mode); err != nil {
		// Override the umask.
		t.Fatal(err)
	}
	return path
}

func kekLine(version string, fill byte) string {
	return version + " " + base64.StdEncoding.EncodeToString(bytes.Repeat([]byte{fill}, kekSize)) + "\n"
}

func TestKEKFileSealsWithLastVersionAndOpensAll(t *testing.T) {
	first, err := OpenKEKFile(writeKEKFile(t, kekLine("1", 'a'), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	both, err := OpenKEKFile(writeKEKFile(t, "# spring\n"+kekLine("1", 'a')+"\n  "+kekLine("2", 'b'), 0o400))
	if err != nil {
		t.Fatal(err)
	}
	old, err := first.Seal(rand.Reader, SealBinding{Label: "1"}, []byte("half"))
	if err != nil {
		t.Fatal(err)
	}
	recent, err := both.Seal(rand.Reader, SealBinding{Label: "1"}, []byte("half"))
	if err != nil {
		t.Fatal(err)
	}
	for _, sealed := range [][]byte{old, recent} {
		if got, err := both.Open(SealBinding{Label: "1"}, sealed); err != nil || string(got) != "half" {
			t.Errorf("Open() = %q, %v; want the plaintext", got, err)
		}
	}
	if _, err := first.Open(SealBinding{Label: "1"}, recent); err == nil ||
		!strings.Contains(err.Error(), "version 2, which this node does not have") {
		t.Errorf("Open with a store that lacks version 2 = %v, want an error that names the version", err)
	}
	// The version is part of the associated data, so the same KEK under another version fails.
	renamed, err := OpenKEKFile(writeKEKFile(t, kekLine("2", 'a'), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	old[1] = 2
	if _, err := renamed.Open(SealBinding{Label: "1"}, old); err == nil {
		t.Error("Open succeeded after the version was changed, want an error")
	}
}

func TestOpenKEKFileRejectsInvalidFiles(t *testing.T) {
	good := kekLine("1", 'a')
	for name, tt := range map[string]struct {
		text string
		mode fs.FileMode
		want string
	}{
		"group may write":   {good, 0o660, "has mode 0660"},
		"others may read":   {good, 0o604, "has mode 0604"},
		"others may write":  {good, 0o602, "has mode 0602"},
		"empty":             {"", 0o600, "no key"},
		"comments only":     {"# nothing\n", 0o600, "no key"},
		"no version":        {strings.Fields(good)[1], 0o600, "line 1: 1 fields"},
		"version 0":         {kekLine("0", 'a'), 0o600, "line 1: version"},
		"version too large": {kekLine("65536", 'a'), 0o600, "line 1: version"},
		"duplicate version": {good + good, 0o600, "line 2: duplicate version 1"},
		"not base64":        {"1 !!!!\n", 0o600, "not base64"},
		"short key":         {"1 AAAA\n", 0o600, "has 3 bytes, want 32"},
		"three fields":      {strings.TrimSpace(good) + " more\n", 0o600, "3 fields"},
		"oversize":          {strings.Repeat("#\n", maxKEKFileSize), 0o600, "more than 65536 bytes"},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := OpenKEKFile(writeKEKFile(t, tt.text, tt.mode))
			if err == nil {
				t.Fatal("OpenKEKFile succeeded, want an error")
			}
			if !strings.Contains(err.Error(), tt.want) {
				t.Errorf("OpenKEKFile() = %q, want an error containing %q", err, tt.want)
			}
			if strings.Contains(err.Error(), strings.Fields(good)[1][:10]) {
				t.Errorf("OpenKEKFile() = %v, want an error that does not quote the key", err)
			}
		})
	}
	if _, err := OpenKEKFile(filepath.Join(t.TempDir(), "none")); err == nil {
		t.Error("OpenKEKFile succeeded for a missing file, want an error")
	}
	if _, err := OpenKEKFile(t.TempDir()); err == nil || !strings.Contains(err.Error(), "not a regular file") {
		t.Errorf("OpenKEKFile(directory) = %v, want an error that it is not a regular file", err)
	}
}

// systemd and Kubernetes provide secrets as group-readable files owned by root. Only root can
// choose their group.
func TestOnlyRootOwnedKEKFileMayBeGroupReadable(t *testing.T) {
	path := writeKEKFile(t, kekLine("1", 'a'), 0o440)
	isRoot := os.Getuid() == 0
	store, err := OpenKEKFile(path)
	if (err == nil) != isRoot {
		t.Errorf("running as root = %t: OpenKEKFile(mode 0440) = %v, want success only as root", isRoot, err)
	}
	for _, mode := range []fs.FileMode{0o444, 0o460} {
		if err := os.Chmod(path, mode); err != nil {
			t.Fatal(err)
		}
		if _, err := OpenKEKFile(path); err == nil {
			t.Errorf("OpenKEKFile succeeded for mode %04o, want an error", mode)
		}
	}
	if !isRoot {
		return
	}
	if err := errors.Join(os.Chown(path, 12345, 0), os.Chmod(path, 0o440)); err != nil {
		t.Fatal(err)
	}
	if _, err := OpenKEKFile(path); err == nil {
		t.Error("OpenKEKFile succeeded for another user's group-readable file, want an error")
	}
	if store.(FaultReporter).Fault() == nil {
		t.Error("Fault() = nil after the file got that owner, want an error")
	}
}

// newMemoryKEKs returns a store that holds key as version 1.
func newMemoryKEKs(key [kekSize]byte) KEKStore {
	return &memoryKEKs{
		currentVersion:  1,
		aeadByVersion:   map[uint16]cipher.AEAD{1: newAEAD(key[:])},
		macKeyByVersion: map[uint16][32]byte{1: deriveMACKey(key[:])},
	}
}
