package dig

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"authd/test/guidetest"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// TestREADMETranscriptWithRealTools runs the transcript in README.md against the demo, on its
// default ports, with the installed curl and dig.
func TestREADMETranscriptWithRealTools(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	cmd := exec.Command(testbed.Build(l, ""), "dev")
	cmd.Dir = l.Dir
	demo := l.Start("dev", cmd)
	waitForOutput := func(pattern string) {
		t.Helper()
		l.Eventually(testbed.Timeout, "the demo to print "+pattern, func() error {
			output, err := os.ReadFile(demo.LogFile)
			if err == nil && !regexp.MustCompile(pattern).Match(output) {
				err = errors.New("it has not")
			}
			return err
		})
	}
	terminal := guidetest.Terminal{Dir: l.Dir, Tools: filepath.Dir(l.ProgramPath("dig")), Ports: strings.NewReplacer()}
	terminal.FollowREADME(t, "../..", waitForOutput)
	if demo.SignalAndWait(syscall.SIGINT); demo.Err != nil {
		t.Errorf("the demo exited with %v, want success", demo.Err)
	}
}
