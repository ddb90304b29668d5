package cli

import (
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"authd/api"
	"authd/internal/node"
)

// kekCmd is `authd kek`.
type kekCmd struct {
	Add    node.AddKEKCmd `cmd:"" help:"Add a new key-encryption key to a file. Then copy the file to every node."`
	Rotate kekRotateCmd   `cmd:"" help:"Encrypt all private keys with another key-encryption key."`
}

func (kekCmd) Help() string {
	return `Each node has the key-encryption key in a file, or gets it from a program: docs/kek.md.
"authd status" says which versions are used.

    authd kek add /etc/authd-dns/kek
    authd kek rotate --version 2
`
}

// kekVersions lists the versions of the key-encryption key that are used, or are on a node.
func kekVersions(w *api.KEKStatus) []uint16 {
	var list []uint16
	for v := range w.KeysByVersion {
		n, _ := strconv.ParseUint(v, 10, 16)
		list = append(list, uint16(n))
	}
	for _, n := range w.Nodes {
		list = append(list, n.Versions...)
	}
	slices.Sort(list)
	return slices.Compact(list)
}

// kekMatters says whether the nodes differ in their versions, or there is more than one.
func kekMatters(w *api.KEKStatus) bool {
	versions := kekVersions(w)
	return len(versions) > 1 || w.Remaining > 0 || slices.ContainsFunc(w.Nodes, func(n api.KEKNode) bool { return n.Reachable && len(n.Versions) < len(versions) })
}

func printKEK(out io.Writer, w *api.KEKStatus) {
	row(out, "KEY-ENCRYPTION KEY", "PRIVATE KEYS", "NODES")
	for _, v := range kekVersions(w) {
		var on []string
		for _, n := range w.Nodes {
			if slices.Contains(n.Versions, v) {
				on = append(on, n.ID)
			}
		}
		row(out, fmt.Sprintf("version %d", v), w.KeysByVersion[strconv.Itoa(int(v))], strings.Join(on, " "))
	}
	if w.Remaining > 0 {
		fmt.Fprintf(out, "%s still to be encrypted with version %d\n", plural(w.Remaining, "private key"), w.Version)
	}
}

type kekRotateCmd struct {
	clientFlags

	Version uint16 `required:"" help:"The version to use. Every node must have it."`
	Reason  string `help:"Why, for the audit."`
}

func (kekRotateCmd) Help() string {
	return `Encrypts all private keys, including the cluster's CA key, with another version of the key-encryption key. Every
node must have that version. The work continues if you exit. Run the command again to see the progress.

Afterwards you may delete the old version from the nodes' files. Keep it elsewhere for as long as you keep
backups from before.

    authd kek add /etc/authd-dns/kek        # then copy the file to every node
    authd kek rotate --version 2 --reason "an operator left"
`
}

func (c *kekRotateCmd) Run(s *session) error {
	w, err := s.api.RotateKEK(s.Ctx, api.KEKRotation{Version: c.Version, Reason: c.Reason})
	if err != nil {
		return err
	}
	bar := newProgress(s.Stderr, "sealed anew", w.Remaining)
	total := w.Remaining
	for w.Remaining > 0 {
		select {
		case <-s.Ctx.Done():
			return s.Ctx.Err()
		case <-time.After(200 * time.Millisecond):
		}
		if w, err = s.api.KEK(s.Ctx); err != nil {
			return fmt.Errorf("it continues automatically; asking for the progress: %w", err)
		}
		bar.at(max(0, total-w.Remaining))
	}
	bar.end()
	return s.show(w, func(out io.Writer) {
		printKEK(out, &w)
		fmt.Fprintf(out, "Now add the line of version %d to the recovery file, or to the file kek, in your safe place. Without it, nobody can open the keys in new backups.\n", c.Version)
	})
}
