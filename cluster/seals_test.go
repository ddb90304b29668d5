package cluster

import (
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"authd/keys"
	"authd/keys/keystest"
)

// versions is a KEK store that says it holds others.
type versions struct {
	keys.KEKStore
	held []uint16
}

func (v versions) Versions() []uint16 { return v.held }

// problemsOf is what a node says is wrong with it.
func problemsOf(n *Node) string {
	text := ""
	for _, w := range n.Issues() {
		text += w.Message + "\n"
	}
	return text
}

// wrongOf is what a node says under a code; empty: nothing.
func wrongOf(n *Node, code string) (says string) {
	for _, w := range n.Issues() {
		if w.Code == code {
			says += w.Message + "\n"
		}
	}
	return says
}

// The key-encryption key of another cluster, or one that lacks a version, is found
// before a signer asks; DNS goes on.
func TestReadyTellsThatPrivateHalvesCannotBeOpened(t *testing.T) {
	c := newTestCluster(t, 1)
	c.startAll()
	n := c.leader()
	seed(t, n)
	if k := wrongOf(n, "kek"); k != "" {
		t.Errorf("without any key: %+v", k)
	}
	for _, name := range []string{"a.customer.test.", "b.customer.test."} {
		claim(t, n, name)
	}
	if k := wrongOf(n, "kek"); k != "" {
		t.Errorf("with the right one: %+v", k)
	}
	right := c.keks
	for _, x := range []struct {
		keks keys.KEKStore
		says string
	}{
		{keys.NewMemoryKEKs([32]byte{2}), "cannot be opened"},
		{versions{right, []uint16{2, 3}}, "sealed under version 1 of the key-encryption key, and this node holds [2 3]"},
	} {
		c.stop("node-1")
		c.keks = x.keks
		c.start("node-1")
		n := c.leader()
		if k := wrongOf(n, "kek"); !strings.Contains(k, x.says) {
			t.Errorf("%+v, want %s", k, x.says)
		}
	}
}

// brokenGenerator is a source that makes nothing any more.
type brokenGenerator struct{ keys.PairSource }

func (brokenGenerator) Fault() error {
	return errors.New("the key generator's child ended: no entropy today")
}

func TestReadyTellsThatNoKeysAreMade(t *testing.T) {
	c := newTestCluster(t, 1)
	c.source = brokenGenerator{keystest.NewSource()}
	c.startAll()
	if k := wrongOf(c.leader(), "key_generator"); !strings.Contains(k, "no entropy today") {
		t.Errorf("%+v", k)
	}
}

// A node lives on with the keys that it read, but a restart would lose them.
func TestReadyTellsThatTheFileOfKeysIsGone(t *testing.T) {
	path := filepath.Join(t.TempDir(), "kek")
	if err := keys.CreateKEKFile(path, rand.Reader); err != nil {
		t.Fatal(err)
	}
	good, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	c := newTestCluster(t, 1)
	if c.keks, err = keys.OpenKEKFile(path); err != nil {
		t.Fatal(err)
	}
	c.startAll()
	n := c.leader()
	for _, x := range []struct {
		content []byte
		ok      bool
	}{{good, true}, {[]byte("not a key at all\n"), false}, {nil, false}, {good, true}} {
		if x.content == nil {
			err = os.Remove(path)
		} else {
			err = os.WriteFile(path, x.content, 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
		k := wrongOf(n, "kek_file")
		if (k == "") != x.ok || !x.ok && !strings.Contains(k, "copy the file of another node") {
			t.Errorf("%q: %+v", x.content, k)
		}
	}
}

// failedCommand is a KEK store whose command has failed.
type failedCommand struct{ keys.KEKStore }

func (failedCommand) CommandError() error { return errors.New("exit status 7") }

func TestKEKCommandFailureIsReported(t *testing.T) {
	c := newTestCluster(t, 1)
	c.keks = failedCommand{c.keks}
	c.startAll()
	const want = "exit status 7; this node keeps the keys"
	if got := wrongOf(c.leader(), "kek_command"); !strings.Contains(got, want) {
		t.Errorf("kek_command = %q, want it to contain %q", got, want)
	}
}
