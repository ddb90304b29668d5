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
	if err := CreateKEKFile(path, rand.Reader); err != nil {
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
	b := SealBinding{"token", "s1", 1}
	first, err := keks.Seal(rand.Reader, b, []byte("half"))
	if err != nil {
		t.Fatal(err)
	}
	version, err := AddKEKVersion(path)
	if err != nil || version != 2 {
		t.Fatalf("version %d, %v", version, err)
	}
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("%v, %v", info.Mode(), err)
	}
	if got := keks.Versions(); !slices.Equal(got, []uint16{1, 2}) {
		t.Errorf("it holds %v", got)
	}
	second, err := keks.SealWithVersion(rand.Reader, 2, b, []byte("half"))
	if err != nil || SealedVersion(second) != 2 || SealedVersion(first) != 1 {
		t.Fatalf("%v", err)
	}
	for _, sealed := range [][]byte{first, second} {
		if compact, err := other.Open(b, sealed); err != nil || string(compact) != "half" {
			t.Errorf("%q, %v", compact, err)
		}
	}
	if _, err := keks.SealWithVersion(rand.Reader, 3, b, []byte("half")); err == nil || !strings.Contains(err.Error(), "version 3") {
		t.Errorf("%v", err)
	}
	// A running store keeps its keys if the file becomes invalid.
	if err := os.WriteFile(path, []byte("garbage\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := keks.Versions(); !slices.Equal(got, []uint16{1, 2}) {
		t.Errorf("with a bad file it holds %v", got)
	}
	if _, err := AddKEKVersion(path); err == nil {
		t.Error("a version was added to a bad file")
	}
	for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%q", "%x", "%d"} {
		if text := fmt.Sprintf(verb, keks); !strings.HasPrefix(text, "KEK store of key-encryption key version") {
			t.Errorf("%s prints %s", verb, text)
		}
	}
}

// The new version gets its own line even if the file does not end in a newline.
func TestAddKEKVersionHandlesMissingFinalNewline(t *testing.T) {
	path := writeKEKFile(t, strings.TrimSuffix(kekLine("7", 'a'), "\n"), 0o600)
	version, err := AddKEKVersion(path)
	if err != nil || version != 8 {
		t.Fatalf("version %d, %v", version, err)
	}
	keks, err := OpenKEKFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if sealed, err := keks.Seal(rand.Reader, SealBinding{"token", "s1", 1}, []byte("half")); err != nil || SealedVersion(sealed) != 8 || !slices.Equal(keks.Versions(), []uint16{7, 8}) {
		t.Errorf("%v, %v", keks.Versions(), err)
	}
	if text, err := os.ReadFile(path); err != nil || strings.Count(string(text), "\n") != 2 {
		t.Errorf("%d lines, %v", strings.Count(string(text), "\n"), err)
	}
}
