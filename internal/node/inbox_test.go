package node

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestDuplicateReportIsSavedOnce(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "reports")
	store := &dmarcReportStore{dir: dir}
	large := strings.Repeat("x", 5<<20) // a customer whose mail has many sources
	for _, text := range []string{"one", large, "one"} {
		if err := store.save([]byte(text), 0); err != nil {
			t.Fatal(err)
		}
	}
	files, err := filepath.Glob(filepath.Join(dir, "*"))
	if err != nil {
		t.Fatal(err)
	}
	if len(files) != 2 || !strings.HasSuffix(files[0], ".eml") || !strings.HasSuffix(files[1], ".eml") {
		t.Errorf("saved files = %v, want two .eml files", files)
	}
	if err := store.save([]byte("x"), 1<<62); err == nil || !strings.Contains(err.Error(), "free up disk space") {
		t.Errorf("save() below the disk reserve = %v, want an error about free space", err)
	}
	if err := (&dmarcReportStore{dir: files[0]}).save([]byte("x"), 0); err == nil {
		t.Error("save() with a file as the directory succeeded, want an error")
	}
}

func TestSavedReportsAreBounded(t *testing.T) {
	store := &dmarcReportStore{dir: t.TempDir()}
	big := filepath.Join(store.dir, "big.eml")
	if err := os.WriteFile(big, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(big, maxDMARCReportDirBytes-minBytesCountedPerReport); err != nil {
		// The file is sparse and uses no disk space.
		t.Fatal(err)
	}
	if err := store.save([]byte("the last"), 0); err != nil {
		t.Errorf("save() of the last report that fits: %v", err)
	}
	err := store.save([]byte("one more"), 0)
	if err == nil || !strings.Contains(err.Error(), "delete the reports that you have processed") {
		t.Errorf("save() in a full directory = %v, want an error about the limit", err)
	}
	if err := os.Remove(big); err != nil {
		t.Fatal(err)
	}
	store.countedAt = time.Now().Add(-reportDirRescanInterval)
	if err := store.save([]byte("one more"), 0); err != nil {
		t.Errorf("save() after removing a report = %v, want nil", err)
	}
}
