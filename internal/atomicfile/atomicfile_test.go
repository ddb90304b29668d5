package atomicfile

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestWriteReplacesAllOrNothing(t *testing.T) {
	for want, writeErr := range map[string]error{"new": nil, "old": errors.New("the disk is full")} {
		dir := t.TempDir()
		path := filepath.Join(dir, "file")
		if err := WriteBytes(path, []byte("old")); err != nil {
			t.Fatal(err)
		}
		err := Write(path, func(f *os.File) error {
			_, err := f.WriteString("new")
			if text, _ := os.ReadFile(path); string(text) != "old" {
				t.Errorf("during Write, the file holds %q, want %q", text, "old")
			}
			return errors.Join(err, writeErr)
		})
		text, _ := os.ReadFile(path)
		files, _ := os.ReadDir(dir)
		if !errors.Is(err, writeErr) || string(text) != want || len(files) != 1 {
			t.Errorf("Write = %v, and left %q among %v, want %v and only %q", err, text, files, writeErr, want)
		}
	}
}

// A sync leaves no trace, so this test makes it fail: the rename breaks the path to the directory.
func TestWriteSyncsDirectoryAfterRename(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.Symlink(".", "link"); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink("link/.", "parent"); err != nil {
		t.Fatal(err)
	}
	// The new file replaces the link through which its own directory is reached.
	err := WriteBytes("parent/link", nil)
	if e, ok := errors.AsType[*os.PathError](err); !ok || e.Path != "parent" {
		t.Errorf("WriteBytes = %v, want an error about the directory", err)
	}
}
