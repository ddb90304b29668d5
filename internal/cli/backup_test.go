package cli

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"authd/cluster/state"
	"authd/internal/cmdenv"
)

// A restore replaces all of a cluster's data, so the prompt must name the cluster and accept only
// "yes".
func TestRestoreRequiresConfirmation(t *testing.T) {
	var snapshot bytes.Buffer
	if err := state.Empty().WriteSnapshot(&snapshot); err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		if r.Method == http.MethodGet {
			w.Write(snapshot.Bytes())
		}
	}))
	defer server.Close()
	out := &bytes.Buffer{}
	sessionWithInput := func(answer string) *session {
		s, err := newSession(&cmdenv.Env{Ctx: t.Context(), Stdin: strings.NewReader(answer), Stdout: out, Stderr: out},
			&clientFlags{Addr: server.URL})
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	path := filepath.Join(t.TempDir(), "x.snapshot")
	if err := (&backupSaveCmd{File: path}).Run(sessionWithInput("")); err != nil {
		t.Fatal(err)
	}
	restore := &backupRestoreCmd{File: path}
	if err := restore.Run(sessionWithInput("")); err != nil {
		t.Fatal(err)
	}
	if err := restore.confirmRestore(sessionWithInput("y\n"), "something"); err == nil ||
		!strings.Contains(err.Error(), "nothing was changed") {
		t.Errorf("confirmRestore with answer y = %v, want an error with %q", err, "nothing was changed")
	}
	if err := restore.confirmRestore(sessionWithInput("yes\n"), "something"); err != nil ||
		!strings.Contains(out.String(), "The backup contains something.\nAll later changes to the cluster at "+
			server.URL) {
		t.Errorf("confirmRestore with answer yes = %v, printed %q, want nil and a prompt with the summary and %s",
			err, out, server.URL)
	}
}
