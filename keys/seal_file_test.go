package keys

import (
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// A running store picks up a version that is added to its file, and can seal with it.
func TestKEKStoreReloadsAddedVersions(t *testing.T) {
	path := filepath.Join(t.TempDir(), "kek")
	version1 := kekLine("1", 'a')
	if err := os.WriteFile(path, []byte(version1), 0o600); err != nil {
		t.Fatal(err)
	}
	keks, err := OpenKEKFile(path)
	if err != nil {
		t.Fatal(err)
	}
	other, err := OpenKEKFile(path) // Versions is never called on this store
	if err != nil {
		t.Fatal(err)
	}
	b := SealBinding{"token", "s1"}
	first, err := keks.Seal(rand.Reader, b, []byte("half"))
	if err != nil {
		t.Fatal(err)
	}
	version, err := AddKEKVersion(path)
	if err != nil || version != 2 {
		t.Fatalf("AddKEKVersion() = %d, %v; want 2, nil", version, err)
	}
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("file mode = %v, error %v; want 0600", info.Mode(), err)
	}
	if got := keks.Versions(); !slices.Equal(got, []uint16{1, 2}) {
		t.Errorf("Versions() = %v, want [1 2]", got)
	}
	second, err := keks.SealWithVersion(rand.Reader, 2, b, []byte("half"))
	if err != nil || SealingKEKVersion(second) != 2 || SealingKEKVersion(first) != 1 {
		t.Fatalf("sealed versions = %d and %d, error %v; want 1 and 2",
			SealingKEKVersion(first), SealingKEKVersion(second), err)
	}
	for _, sealed := range [][]byte{first, second} {
		if compact, err := other.Open(b, sealed); err != nil || string(compact) != "half" {
			t.Errorf("Open() = %q, %v; want the plaintext", compact, err)
		}
	}
	if _, err := keks.SealWithVersion(rand.Reader, 3, b, []byte("half")); err == nil ||
		!strings.Contains(err.Error(), "version 3") {
		t.Errorf("SealWithVersion(3) = %v, want an error that names version 3", err)
	}
	// A running store keeps its keys if the file becomes invalid.
	if err := os.WriteFile(path, []byte("garbage\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := keks.Versions(); !slices.Equal(got, []uint16{1, 2}) {
		t.Errorf("Versions() with an invalid file = %v, want [1 2]", got)
	}
	if _, err := AddKEKVersion(path); err == nil {
		t.Error("AddKEKVersion succeeded on an invalid file, want an error")
	}
	for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%q", "%x", "%d"} {
		if text := fmt.Sprintf(verb, keks); !strings.HasPrefix(text, "KEK store at version") {
			t.Errorf("Sprintf(%q, keks) = %s, want a description without keys", verb, text)
		}
	}
}

// The new version gets its own line even if the file does not end in a newline.
func TestAddKEKVersionHandlesMissingFinalNewline(t *testing.T) {
	path := writeKEKFile(t, strings.TrimSuffix(kekLine("7", 'a'), "\n"), 0o600)
	version, err := AddKEKVersion(path)
	if err != nil || version != 8 {
		t.Fatalf("AddKEKVersion() = %d, %v; want 8, nil", version, err)
	}
	keks, err := OpenKEKFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if sealed, err := keks.Seal(rand.Reader, SealBinding{"token", "s1"}, []byte("half")); err != nil ||
		SealingKEKVersion(sealed) != 8 || !slices.Equal(keks.Versions(), []uint16{7, 8}) {
		t.Errorf("Seal used version %d of %v, error %v; want 8 of [7 8]",
			SealingKEKVersion(sealed), keks.Versions(), err)
	}
	if text, err := os.ReadFile(path); err != nil || strings.Count(string(text), "\n") != 2 {
		t.Errorf("file has %d lines, error %v; want 2", strings.Count(string(text), "\n"), err)
	}
}
