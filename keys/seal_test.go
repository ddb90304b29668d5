package keys

import (
	"bytes"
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
	return NewMemoryKEKs(key)
}

func TestOpenRequiresSameBindingAndIntactData(t *testing.T) {
	keks := randomKEKStore(t)
	binding := SealBinding{Owner: "abcdefghijklmnopqrstuvwxyz", Selector: "2611-abcdef", KeyID: 7}
	compact := []byte("one prime, the rest follows")
	sealed, err := keks.Seal(rand.Reader, binding, compact)
	if err != nil {
		t.Fatal(err)
	}
	if len(sealed) != len(compact)+SealedOverhead {
		t.Errorf("sealed to %d bytes, want %d", len(sealed), len(compact)+SealedOverhead)
	}
	if bytes.Contains(sealed, compact[:8]) {
		t.Error("the private key is in the sealed one")
	}
	got, err := keks.Open(binding, sealed)
	if err != nil || !bytes.Equal(got, compact) {
		t.Fatalf("opened to %q, %v", got, err)
	}
	for name, other := range map[string]SealBinding{
		"token":           {"bbcdefghijklmnopqrstuvwxyz", binding.Selector, 7},
		"selector":        {binding.Owner, "2611-abcdeg", 7},
		"key ID":          {binding.Owner, binding.Selector, 8},
		"border of texts": {binding.Owner + "2", "611-abcdef", 7},
		"no binding":      {},
	} {
		if _, err := keks.Open(other, sealed); err == nil {
			t.Errorf("it opens for another %s", name)
		}
	}
	for i := range sealed {
		altered := bytes.Clone(sealed)
		altered[i] ^= 1
		if _, err := keks.Open(binding, altered); err == nil {
			t.Errorf("it opens with byte %d altered", i)
		}
	}
	for length := range SealedOverhead + 1 {
		if _, err := keks.Open(binding, sealed[:length]); err == nil {
			t.Errorf("it opens when cut to %d bytes", length)
		}
	}
	if _, err := randomKEKStore(t).Open(binding, sealed); err == nil {
		t.Error("it opens under another key-encryption key")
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
		seen[string(sealed[versionSize:versionSize+nonceSize])] = true
	}
	if len(seen) != 100 {
		t.Errorf("%d nonces in 100 seals", len(seen))
	}
	if _, err := keks.Seal(strings.NewReader("short"), SealBinding{}, []byte("half")); err == nil {
		t.Error("sealed without a whole nonce")
	}
	if _, err := keks.Seal(rand.Reader, SealBinding{}, nil); err == nil {
		t.Error("sealed nothing")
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
	old, err := first.Seal(rand.Reader, SealBinding{KeyID: 1}, []byte("half"))
	if err != nil {
		t.Fatal(err)
	}
	recent, err := both.Seal(rand.Reader, SealBinding{KeyID: 1}, []byte("half"))
	if err != nil {
		t.Fatal(err)
	}
	for _, sealed := range [][]byte{old, recent} {
		if got, err := both.Open(SealBinding{KeyID: 1}, sealed); err != nil || string(got) != "half" {
			t.Errorf("opened to %q, %v", got, err)
		}
	}
	if _, err := first.Open(SealBinding{KeyID: 1}, recent); err == nil || !strings.Contains(err.Error(), "version 2, which this node does not hold") {
		t.Errorf("opening under an older KEK store: %v", err)
	}
	// The version is part of the associated data, so the same KEK under another version fails.
	renamed, err := OpenKEKFile(writeKEKFile(t, kekLine("2", 'a'), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	old[1] = 2
	if _, err := renamed.Open(SealBinding{KeyID: 1}, old); err == nil {
		t.Error("a sealed key opens under a version that was changed")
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
		"notes only":        {"# nothing\n", 0o600, "no key"},
		"no version":        {strings.Fields(good)[1], 0o600, "line 1: 1 fields"},
		"version 0":         {kekLine("0", 'a'), 0o600, "line 1: version"},
		"version too large": {kekLine("65536", 'a'), 0o600, "line 1: version"},
		"version twice":     {good + good, 0o600, "line 2: version 1 twice"},
		"not base64":        {"1 !!!!\n", 0o600, "not base64"},
		"short key":         {"1 AAAA\n", 0o600, "has 3 bytes, want 32"},
		"three fields":      {strings.TrimSpace(good) + " more\n", 0o600, "3 fields"},
		"oversize":          {strings.Repeat("#\n", maxKEKFileSize), 0o600, "more than 65536 bytes"},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := OpenKEKFile(writeKEKFile(t, tt.text, tt.mode))
			if err == nil {
				t.Fatal("it was opened")
			}
			if !strings.Contains(err.Error(), tt.want) {
				t.Errorf("refused with %q, want %q", err, tt.want)
			}
			if strings.Contains(err.Error(), strings.Fields(good)[1][:10]) {
				t.Errorf("the error quotes the key: %v", err)
			}
		})
	}
	if _, err := OpenKEKFile(filepath.Join(t.TempDir(), "none")); err == nil {
		t.Error("a file that is not there was opened")
	}
	if _, err := OpenKEKFile(t.TempDir()); err == nil || !strings.Contains(err.Error(), "not a regular file") {
		t.Errorf("a directory: %v", err)
	}
}

// systemd and Kubernetes provide secrets as group-readable files owned by root. Only root can
// choose their group.
func TestOnlyRootOwnedKEKFileMayBeGroupReadable(t *testing.T) {
	path := writeKEKFile(t, kekLine("1", 'a'), 0o440)
	isRoot := os.Getuid() == 0
	if _, err := OpenKEKFile(path); (err == nil) != isRoot {
		t.Errorf("as root: %t, mode 0440: %v", isRoot, err)
	}
	for _, mode := range []fs.FileMode{0o444, 0o460} {
		if err := os.Chmod(path, mode); err != nil {
			t.Fatal(err)
		}
		if _, err := OpenKEKFile(path); err == nil {
			t.Errorf("a file of mode %04o was opened", mode)
		}
	}
	if !isRoot {
		return
	}
	if err := errors.Join(os.Chown(path, 12345, 0), os.Chmod(path, 0o440)); err != nil {
		t.Fatal(err)
	}
	if _, err := OpenKEKFile(path); err == nil {
		t.Error("another user's file was opened that its group may read")
	}
}

func TestCreateKEKFileIsPrivateAndNeverOverwrites(t *testing.T) {
	path := filepath.Join(t.TempDir(), "kek")
	if err := CreateKEKFile(path, rand.Reader); err != nil {
		t.Fatal(err)
	}
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	if info.Mode().Perm() != 0o600 {
		t.Errorf("mode %04o", info.Mode().Perm())
	}
	before, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := OpenKEKFile(path); err != nil {
		t.Error(err)
	}
	if err := CreateKEKFile(path, rand.Reader); err == nil {
		t.Error("the file was replaced")
	}
	after, err := os.ReadFile(path)
	if err != nil || !bytes.Equal(before, after) {
		t.Errorf("the file has changed, %v", err)
	}
	missing := filepath.Join(t.TempDir(), "none")
	if err := CreateKEKFile(missing, strings.NewReader("short")); err == nil {
		t.Error("written without a whole key")
	}
	if _, err := os.Stat(missing); err == nil {
		t.Error("a file without a key stays")
	}
}
