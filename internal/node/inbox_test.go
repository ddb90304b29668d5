package node

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestReportsAreSavedOnce(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "reports")
	to := &savedReports{dir: dir}
	large := strings.Repeat("x", 5<<20) // of a customer with mail from everywhere
	for _, text := range []string{"one", large, "one"} {
		if err := to.save([]byte(text), 0); err != nil {
			t.Fatal(err)
		}
	}
	files, err := filepath.Glob(filepath.Join(dir, "*"))
	if err != nil || len(files) != 2 || !strings.HasSuffix(files[0], ".eml") || !strings.HasSuffix(files[1], ".eml") {
		t.Errorf("%v, %v", files, err)
	}
	if err := to.save([]byte("x"), 1<<62); err == nil || !strings.Contains(err.Error(), "free space there") {
		t.Errorf("the disk is short: %v", err)
	}
	if err := (&savedReports{dir: files[0]}).save([]byte("x"), 0); err == nil {
		t.Error("a report was saved below a file")
	}
}

func TestSavedReportsAreBounded(t *testing.T) {
	to := &savedReports{dir: t.TempDir()}
	big := filepath.Join(to.dir, "big.eml")
	if err := os.WriteFile(big, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(big, maxSaved-leastSaved); err != nil { // it takes no room on the disk
		t.Fatal(err)
	}
	if err := to.save([]byte("the last"), 0); err != nil {
		t.Error(err)
	}
	if err := to.save([]byte("one more"), 0); err == nil || !strings.Contains(err.Error(), "remove those that you have read") {
		t.Errorf("the directory is full: %v", err)
	}
	if err := os.Remove(big); err != nil {
		t.Fatal(err)
	}
	to.counted = time.Now().Add(-recountAfter)
	if err := to.save([]byte("one more"), 0); err != nil {
		t.Errorf("there is room again: %v", err)
	}
}
