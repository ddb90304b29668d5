package cluster

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/keys"
	"authd/keys/keystest"
)

// fixedVersionsKEKs is a KEK store that reports the given versions instead of its own.
type fixedVersionsKEKs struct {
	keys.KEKStore
	versions []uint16
}

func (k fixedVersionsKEKs) Versions() []uint16 { return k.versions }

// issueMessages returns the messages of all issues of n, one per line.
func issueMessages(n *Node) string {
	text := ""
	for _, issue := range n.Issues() {
		text += issue.Message + "\n"
	}
	return text
}

// issuesOfKind returns the messages of the issues of n that have the given code, one per line.
func issuesOfKind(n *Node, kind api.IssueKind) (text string) {
	for _, issue := range n.Issues() {
		if issue.Kind == kind {
			text += issue.Message + "\n"
		}
	}
	return text
}

// wantCause checks that n reports an issue with the given cause.
func wantCause(t *testing.T, n *Node, cause Cause) {
	t.Helper()
	if !slices.ContainsFunc(n.Issues(), func(i Issue) bool { return i.Cause == cause }) {
		t.Errorf("%s has the issues %+v, want the cause %s", n.config.ID, n.Issues(), cause)
	}
}

// A KEK from another cluster, or a missing KEK version, is reported before a signer requests a key.
// The node keeps running.
func TestWrongKEKIsReported(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		n := c.settle()
		seedPlatform(t, n)
		if issue := issuesOfKind(n, "kek_unavailable"); issue != "" {
			t.Errorf("kek issue without any domain = %q, want none", issue)
		}
		for _, name := range []string{"a.customer.test.", "b.customer.test."} {
			addDomain(t, n, name)
		}
		if issue := issuesOfKind(n, "kek_unavailable"); issue != "" {
			t.Errorf("kek issue with the correct KEK = %q, want none", issue)
		}
		correctKEKs := c.keks
		for _, tc := range []struct {
			keks keys.KEKStore
			want string
		}{
			{keystest.NewKEKs([32]byte{2}), "cannot decrypt"},
			{fixedVersionsKEKs{correctKEKs, []uint16{2, 3}}, "but this node has only versions [2 3]"},
		} {
			c.stop("node-1")
			c.keks = tc.keks
			c.start("node-1")
			n := c.settle()
			if issue := issuesOfKind(n, "kek_unavailable"); !strings.Contains(issue, tc.want) {
				t.Errorf("kek issue = %q, want it to contain %q", issue, tc.want)
			}
		}
	})
}

// A brokenKeyGenerator is a key source that reports a fault.
type brokenKeyGenerator struct{ keys.PairSource }

func (brokenKeyGenerator) Fault() error {
	return errors.New("the key generator process exited: no entropy today")
}

func TestKeyGeneratorFailureIsReported(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.keySource = brokenKeyGenerator{keystest.NewSource()}
		c.startAll()
		c.settle()
		if issue := issuesOfKind(c.leader(), "rotation_stalled"); !strings.Contains(issue, "no entropy today") {
			t.Errorf("rotation_stalled issue = %q, want the generator's error", issue)
		}
	})
}

// A running node keeps the KEKs that it has read, but a restart would lose them.
func TestBrokenKEKFileIsReported(t *testing.T) {
	path := filepath.Join(t.TempDir(), "kek")
	if err := keystest.WriteKEKFile(path); err != nil {
		t.Fatal(err)
	}
	good, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		if c.keks, err = keys.OpenKEKFile(path); err != nil {
			t.Fatal(err)
		}
		c.startAll()
		n := c.settle()
		for _, tc := range []struct {
			content []byte
			ok      bool
		}{{good, true}, {[]byte("not a key at all\n"), false}, {nil, false}, {good, true}} {
			if tc.content == nil {
				err = os.Remove(path)
			} else {
				err = os.WriteFile(path, tc.content, 0o600)
			}
			if err != nil {
				t.Fatal(err)
			}
			issue := issuesOfKind(n, "kek_unavailable")
			if (issue == "") != tc.ok || !tc.ok && !strings.Contains(issue, "deliver keys to mail servers") {
				t.Errorf("kek_file issue for contents %q = %q, want an issue with the remedy: %t",
					tc.content, issue, !tc.ok)
			}
		}
	})
}

// failedCommandKEKs is a KEK store whose command has failed.
type failedCommandKEKs struct{ keys.KEKStore }

func (failedCommandKEKs) CommandError() error { return errors.New("exit status 7") }

func TestKEKCommandFailureIsReported(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.keks = failedCommandKEKs{c.keks}
		c.startAll()
		const want = "exit status 7; this node still has the KEK"
		c.settle()
		if got := issuesOfKind(c.leader(), "kek_unavailable"); !strings.Contains(got, want) {
			t.Errorf("kek_command = %q, want it to contain %q", got, want)
		}
	})
}
